//! What cannot be imported or exported, and what the user is told about it.

use ironpage_tests::stock::{must, tool};
use ironpage_tests::{Cluster, Stock, Tenant};
use std::os::unix::fs::FileExt;
use std::path::Path;

fn refused(cluster: &Cluster, arguments: &[&str], wanted: &[&str]) {
    let output = cluster.ironpage(arguments);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {said}");
    for wanted in wanted {
        assert!(said.contains(wanted), "{arguments:?}: no '{wanted}' in: {said}");
    }
}

fn copy(from: &Path, to: &Path) {
    must(tool("/usr/bin/cp").arg("-a").arg(from).arg(to));
}

/// Changes bytes of a file in place.
fn patch(file: &Path, at: u64, bytes: &[u8]) {
    std::fs::OpenOptions::new().write(true).open(file).unwrap().write_all_at(bytes, at).unwrap();
}

#[test]
fn what_cannot_be_imported_is_refused_with_the_way_out() {
    let dir = Stock::scratch("refusals");
    let stock = Stock::init(&dir.join("source"), &["-k"]);
    let path = |name: &str| dir.join(name).to_string_lossy().into_owned();
    let tenant = Tenant::named("import-refusals");
    let cluster = tenant.cluster;
    let import = |what: &str, wanted: &[&str]| refused(cluster, &["import", what, "--tenant", tenant.name], wanted);

    import(&path("nowhere"), &["no such directory"]);
    import(&path(""), &["PG_VERSION", "SHOW data_directory"]);
    stock.start();
    import(&path("source"), &["a server runs on it", "pg_ctl stop", "postgres://"]);
    stock.sql("create table damaged as select g, md5(g::text) from generate_series(1, 5000) g");
    let file = stock.sql("select pg_relation_filepath('damaged')");
    must(stock.client("pg_basebackup").arg("-D").arg(dir.join("tars")).args(["-Ft", "-X", "fetch", "--no-sync", "-c", "fast"]));
    stock.sql("select pg_switch_wal()");
    must(tool("pg_ctl").arg("-D").arg(&stock.dir).args(["stop", "-m", "immediate"]));
    import(&path("source"), &["was not shut down cleanly", "pg_ctl stop -m fast"]);
    stock.start();
    stock.stop();

    // Another release, according to PG_VERSION, and then according to pg_control.
    copy(&stock.dir, &dir.join("old"));
    std::fs::write(dir.join("old/PG_VERSION"), "14\n").unwrap();
    import(&path("old"), &["Postgres 14", "pg_upgrade"]);
    std::fs::write(dir.join("old/PG_VERSION"), "15\n").unwrap();
    patch(&dir.join("old/global/pg_control"), 12, &202_107_181u32.to_le_bytes());
    import(&path("old"), &["catalog version 202107181", "only Postgres 15, 16, 17 and 18"]);
    copy(&stock.dir, &dir.join("torn-control"));
    patch(&dir.join("torn-control/global/pg_control"), 100, &[0x55]);
    import(&path("torn-control"), &["pg_control", "CRC"]);

    copy(&stock.dir, &dir.join("damaged"));
    patch(&dir.join("damaged").join(&file), 3 * 8192 + 5000, &[0x55; 4]);
    import(&path("damaged"), &["block 3", &file, "checksum", "pg_checksums"]);
    let running = Stock::on(&dir.join("damaged"));
    running.start();
    import(&running.url(), &["block 3", "the server has damaged pages"]);
    running.stop();
    // The second of a table's three files is missing.
    copy(&stock.dir, &dir.join("gap"));
    let first = dir.join("gap").join(&file);
    copy(&first, &first.with_extension("2"));
    std::fs::OpenOptions::new().write(true).open(&first).unwrap().set_len(1 << 30).unwrap();
    import(&path("gap"), &[&format!("{file}.1 is missing"), "restore a backup"]);
    for missing in ["pg_multixact/offsets/0000", "pg_xact/0000", "global/pg_control"] {
        std::fs::remove_file(dir.join("gap").join(missing)).unwrap();
        import(&path("gap"), &[missing, " backup"]);
    }
    copy(&stock.dir, &dir.join("no-wal"));
    for segment in std::fs::read_dir(dir.join("no-wal/pg_wal")).unwrap().flatten().filter(|entry| entry.path().is_file()) {
        std::fs::OpenOptions::new().write(true).open(segment.path()).unwrap().set_len(0).unwrap();
    }
    import(&path("no-wal"), &["checkpoint", "is not in its WAL"]);
    std::fs::remove_dir_all(dir.join("no-wal/pg_wal")).unwrap();
    std::fs::create_dir(dir.join("no-wal/pg_wal")).unwrap();
    import(&path("no-wal"), &["last checkpoint, is missing", "restore a backup"]);

    // Tars that are cut off, at the end and within a file, and a file that is no tar.
    let base = dir.join("tars/base.tar");
    let length = std::fs::metadata(&base).unwrap().len();
    let cut = |length: u64| std::fs::OpenOptions::new().write(true).open(&base).unwrap().set_len(length).unwrap();
    cut(length - 1024);
    import(&path("tars"), &["base.tar", "read to its end", "take a new backup"]);
    cut(length / 2 + 100);
    import(&path("tars/base.tar"), &["base.tar", "read to its end"]);
    std::fs::write(&base, "no tar at all").unwrap();
    import(&path("tars/base.tar"), &["base.tar"]);

    import("postgres://127.0.0.1:1/postgres", &["127.0.0.1:1", "psql failed"]);
    refused(cluster, &["import", &path("source"), "--tenant", "a/b"], &["a/b", "cannot be a name"]);

    // All that has left nothing behind, so the name is free.
    // A full disk can leave an incomplete page, so that gives only a warning.
    let table = stock.dir.join(&file);
    patch(&table, std::fs::metadata(&table).unwrap().len(), &[0; 4096]);
    let output = cluster.ironpage(&["import", &path("source"), "--tenant", tenant.name]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("warning: ignored") && said.contains(&file), "{said}");
    // Without --tenant, the tenant is named after the source. Only a second source of the same name needs the option.
    cluster.must(&["import", &path("source")]);
    assert!(cluster.must(&["tenant", "list"]).contains("\nsource "));
    refused(cluster, &["import", &path("source")], &["'source' already", "--tenant"]);
    import(&path("source"), &["'import-refusals' has a branch 'main' already"]);

    refused(cluster, &["export", "main", &path("source"), "--tenant", tenant.name], &["not empty"]);
    refused(cluster, &["export", "nothing", &path("out"), "--tenant", tenant.name], &["nothing"]);
    assert!(!dir.join("out").exists());
    std::fs::remove_dir_all(dir).unwrap();
}

/// Another server would read the pages that these files lack as empty ones.
#[test]
fn the_files_of_an_endpoint_pass_for_no_servers() {
    let tenant = Tenant::create("endpoint-files");
    let (cluster, main) = (tenant.cluster, tenant.start("main"));
    let said = cluster.try_sql_on(&main, "postgres", "select pg_backup_start('copy')").expect_err("a backup of a cache");
    assert!(said.contains("ironpage export"), "{said}");
    // Override the only setting in the directory that names the extension.
    tenant.sql("alter system set shared_preload_libraries = 'auto_explain'");
    let dir = cluster.process("postgres", &main).data_dir;
    tenant.must(&["endpoint", "stop", &main]);
    let output = tool("postgres").args(["--single", "-D"]).arg(&dir).arg("postgres").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("backup_label"), "{said}");
    let wanted = ["data directory of an Ironpage endpoint", "ironpage export"];
    refused(cluster, &["import", &dir.to_string_lossy(), "--tenant", "copied"], &wanted);
    tenant.must(&["endpoint", "start", &main]);
}

#[test]
fn an_import_reports_an_outdated_control_file_and_a_missing_database() {
    let stock = Stock::init(&Stock::scratch("bad-copies").join("source"), &[]);
    let control = stock.dir.join("global/pg_control");
    let outdated = std::fs::read(&control).unwrap();
    stock.start();
    stock.sql("create database shop oid 20000");
    stock.stop();
    let current = std::fs::read(&control).unwrap();
    let tenant = Tenant::named("import-bad-copies");
    let import = ["import", stock.dir.to_str().unwrap(), "--tenant", tenant.name];

    patch(&control, 0, &outdated);
    refused(tenant.cluster, &import, &["is too new", "copied at different times"]);
    assert!(!tenant.cluster.must(&["tenant", "list"]).contains(tenant.name));

    patch(&control, 0, &current);
    std::fs::remove_dir_all(stock.dir.join("base/20000")).unwrap();
    let output = tenant.cluster.ironpage(&import);
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && said.contains("warning: database 'shop' is unusable"), "{said}");
}
