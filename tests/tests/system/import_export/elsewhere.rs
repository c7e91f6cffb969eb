//! Sources from machines that differ from this one: the user is told what they need before anything is copied.

use super::backups::basebackup;
use super::endpoint_sql;
use ironpage_tests::stock::{dump, must, tool};
use ironpage_tests::{Cluster, Stock, Tenant, skip_without_icu};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Checks what a refused import says. If it had copied anything, there would be a line about the space that it needs.
fn refused(tenant: &Tenant, source: &str, wanted: &[&str]) {
    let said = tenant.must_fail(1, &["import", source]);
    for wanted in wanted {
        assert!(said.contains(wanted), "{source}: no '{wanted}' in: {said}");
    }
    assert!(!said.contains("for a copy") && !said.contains("base backup of"), "{source} was copied: {said}");
}

/// Adds lines to a stopped server's postgresql.conf.
fn configure(stock: &Stock, lines: &str) {
    let path = stock.dir.join("postgresql.conf");
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + lines).unwrap();
}

#[test]
fn wal_segments_of_another_size_are_refused_with_the_command_that_resizes_them() {
    let dir = Stock::scratch("segment-size");
    let stock = Stock::init(&dir.join("source"), &["--wal-segsize=4"]);
    let tenant = Tenant::named("import-segment-size");
    let path = stock.dir.to_string_lossy().into_owned();
    let wanted = ["WAL segments have 4 MiB", "pg_resetwal --wal-segsize=16"];
    refused(&tenant, &path, &wanted);
    stock.start();
    refused(&tenant, &stock.url(), &wanted);
    stock.stop();
    must(tool("pg_resetwal").arg("--wal-segsize=16").arg(&stock.dir));
    tenant.must(&["import", &path]);
    std::fs::remove_dir_all(dir).unwrap();
}

/// Builds own_wal.c.
fn library(dir: &Path) -> PathBuf {
    let headers = must(tool("pg_config").arg("--includedir-server"));
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/import_export/own_wal.c");
    let library = dir.join("own_wal.so");
    must(Command::new("cc").args(["-shared", "-fPIC", "-O", "-I", &headers, "-o"]).arg(&library).arg(source));
    library
}

#[test]
fn an_extension_with_wal_of_its_own_kind_is_refused_by_its_name() {
    let dir = Stock::scratch("own-wal");
    let library = library(&dir).to_string_lossy().into_owned();
    let stock = Stock::init(&dir.join("source"), &[]);
    configure(&stock, &format!("shared_preload_libraries = 'auto_explain, {library}'\nwal_keep_size = '1GB'\n"));
    let tenant = Tenant::named("import-own-wal");
    let wanted = ["extension 'own_wal'", "WAL of its own kind", "shared_preload_libraries", "pg_dump"];
    stock.start();
    refused(&tenant, &stock.url(), &wanted);
    // The backup does not say what its server preloads, but it has such WAL.
    let backup = dir.join("backup");
    basebackup(&stock, &backup, &["-X", "stream"]);
    stock.sql(&format!("create function write_own_wal() returns pg_lsn as '{library}' language c"));
    stock.sql("select write_own_wal()");
    stock.sql("select pg_switch_wal()");
    stock.stop();
    must(tool("/usr/bin/sh").args(["-c", "cp -f \"$0\"/pg_wal/0* \"$1\"/pg_wal/"]).arg(&stock.dir).arg(&backup));
    std::fs::write(backup.join("postgresql.conf"), "").unwrap();
    refused(&tenant, &backup.to_string_lossy(), &["WAL of its own kind", "resource manager 128, at 0/"]);
    refused(&tenant, &stock.dir.to_string_lossy(), &wanted);
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_locale_that_this_machine_lacks_is_named_before_anything_is_copied() {
    let dir = Stock::scratch("locales");
    let stock = Stock::init(&dir.join("source"), &[]);
    stock.start();
    stock.sql("create database ventas");
    // As on a machine that has this locale.
    stock.sql("update pg_database set datcollate = 'es_XX.UTF-8', datctype = 'es_XX.UTF-8' where datname = 'ventas'");
    let tenant = Tenant::named("import-locales");
    let wanted = ["es_XX.UTF-8 (database 'ventas')", "localedef -i es_XX -f UTF-8 es_XX.UTF-8"];
    refused(&tenant, &stock.url(), &wanted);
    let backup = dir.join("backup");
    basebackup(&stock, &backup, &["-X", "stream"]);
    refused(&tenant, &backup.to_string_lossy(), &wanted);
    let tars = dir.join("tars");
    basebackup(&stock, &tars, &["-Ft", "-X", "stream"]);
    refused(&tenant, &tars.to_string_lossy(), &wanted);
    stock.stop();
    refused(&tenant, &stock.dir.to_string_lossy(), &wanted);
    // The same for a setting with which the endpoint's Postgres would not start.
    stock.start();
    stock.sql("drop database ventas");
    stock.stop();
    configure(&stock, "timezone = 'Atlantis/Harbour'\n");
    refused(&tenant, &stock.dir.to_string_lossy(), &["\"TimeZone\": \"Atlantis/Harbour\"", "--config FILE"]);
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_backup_needs_no_template1_and_other_collation_versions_are_told() {
    if skip_without_icu() {
        return;
    }
    let dir = Stock::scratch("collations");
    let stock = Stock::init(&dir.join("source"), &[]);
    stock.start();
    stock.sql("create database \"Shop\" template template0 locale_provider icu icu_locale 'de'");
    stock.sql_in("Shop", "create table words (word text primary key, other text collate \"sv-x-icu\" unique)");
    stock.sql_in("Shop", "insert into words select md5(g::text), md5(g::text) from generate_series(1, 1000) g");
    let cluster = Cluster::up("import-collations");
    let import = |tenant: &str| -> String {
        let output = cluster.ironpage(&["import", &stock.url(), "--tenant", tenant]);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{said}");
        said
    };
    let said = import("same");
    assert!(!said.contains("REINDEX"), "the same machine sorts alike: {said}");

    stock.sql("update pg_database set datcollversion = '153.1' where datname = 'Shop'");
    stock.sql("update pg_database set datcollversion = '2.1' where datname = 'postgres'");
    stock.sql_in("Shop", "update pg_collation set collversion = '153.2' where collname in ('sv-x-icu', 'fi-x-icu')");
    stock.sql("update pg_database set datistemplate = false where datname = 'template1'");
    stock.sql("drop database template1");
    let whole = dump(stock.client("pg_dumpall"));
    let said = import("other");
    for wanted in [
        "text was sorted by ICU collations 153.1, and this machine has",
        "text was sorted by glibc 2.1, and this machine has glibc",
        "REINDEX DATABASE \"Shop\"",
        "ALTER DATABASE \"Shop\" REFRESH COLLATION VERSION",
        "ALTER COLLATION \"pg_catalog\".\"sv-x-icu\" REFRESH VERSION",
    ] {
        assert!(said.contains(wanted), "no '{wanted}' in: {said}");
    }
    assert!(!said.contains("fi-x-icu"), "no index is sorted by it: {said}");
    stock.stop();
    cluster.must(&["endpoint", "start", "other", "--tenant", "other"]);
    super::assert_same("without template1", &whole, &dump(cluster.client("pg_dumpall", "other")));
    // The advice works.
    let run = |sql: &str| must(cluster.client("psql", "other").args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-d", "Shop", "-c", sql]));
    for sql in [
        "REINDEX DATABASE \"Shop\"",
        "ALTER DATABASE \"Shop\" REFRESH COLLATION VERSION",
        "ALTER COLLATION \"pg_catalog\".\"sv-x-icu\" REFRESH VERSION",
    ] {
        run(sql);
    }
    assert_eq!(endpoint_sql(&cluster, "other", "select datcollversion = '153.1' from pg_database where datname = 'Shop'"), "f");
    drop(cluster);
    std::fs::remove_dir_all(dir).unwrap();
}
