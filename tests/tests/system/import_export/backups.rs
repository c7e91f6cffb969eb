//! Sources other than a directory that was shut down: tars, base backups, running servers, other Postgres timelines.

use super::{assert_same, source};
use ironpage_tests::stock::{amcheck, dump, must, tool};
use ironpage_tests::{Cluster, Stock};
use std::path::Path;
use std::process::Command;

fn import_and_compare(cluster: &Cluster, tenant: &str, what: &str, whole: &str) {
    let output = cluster.ironpage(&["import", what, "--tenant", tenant]);
    assert!(output.status.success(), "{what}: {}", String::from_utf8_lossy(&output.stderr));
    cluster.must(&["endpoint", "start", tenant, "--tenant", tenant]);
    assert_same(what, whole, &dump(cluster.client("pg_dumpall", tenant)));
    amcheck(cluster.client("pg_amcheck", tenant));
    cluster.must(&["endpoint", "stop", tenant]);
}

pub(super) fn basebackup(stock: &Stock, to: &Path, arguments: &[&str]) {
    must(stock.client("pg_basebackup").arg("-D").arg(to).args(["-c", "fast", "--no-sync"]).args(arguments));
}

#[test]
fn backups_of_every_form_come_in() {
    let dir = Stock::scratch("backups");
    let stock = source(&dir, 10, &["-k"]);
    let whole = dump(stock.client("pg_dumpall"));
    let path = |name: &str| dir.join(name).to_string_lossy().into_owned();
    let mapping = format!("{}={}", path("space"), path("plain-space"));
    basebackup(&stock, &dir.join("plain"), &["-Fp", "-X", "stream", "-T", &mapping]);
    basebackup(&stock, &dir.join("tars"), &["-Ft", "-X", "stream"]);
    basebackup(&stock, &dir.join("packed"), &["-Ft", "-z", "-X", "fetch"]);
    let cluster = Cluster::up("import-backups");
    import_and_compare(&cluster, "plain", &path("plain"), &whole);
    import_and_compare(&cluster, "tars", &path("tars/base.tar"), &whole);
    import_and_compare(&cluster, "packed", &path("packed"), &whole);
    import_and_compare(&cluster, "running", &stock.url(), &whole);

    // A base.tar that was unpacked by hand has only a line in a map for its tablespace, until that is unpacked too.
    let unpack = |tar: &str, to: &str| {
        std::fs::create_dir_all(path(to)).unwrap();
        must(Command::new("tar").args(["-xf", &path(tar), "-C", &path(to)]));
    };
    unpack("tars/base.tar", "unpacked");
    unpack("tars/pg_wal.tar", "unpacked/pg_wal");
    let space = stock.sql("select oid from pg_tablespace where spcname = 'space'");
    let said = cluster.must_fail(1, &["import", &path("unpacked"), "--tenant", "unpacked"]);
    assert!(said.contains(&format!("unpack {space}.tar")), "{said}");
    unpack(&format!("tars/{space}.tar"), &format!("unpacked/pg_tblspc/{space}"));
    import_and_compare(&cluster, "unpacked", &path("unpacked"), &whole);
    stock.stop();

    // A tar of a server's directory, after the server was shut down.
    must(tool("/usr/bin/tar").args(["-C", &path(""), "-cf", &path("lying.tar"), "source"]));
    let output = cluster.ironpage(&["import", &path("lying.tar"), "--tenant", "lying"]);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && said.contains("tablespace"), "its tablespace is not in it: {said}");

    // No copy is left, and a tenant whose import failed does not exist.
    let left = std::fs::read_dir(&cluster.dir)
        .unwrap()
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("ironpage-import-"));
    assert_eq!(left.count(), 0);
    let again = cluster.ironpage(&["import", &path("source"), "--tenant", "lying"]);
    assert!(again.status.success(), "{}", String::from_utf8_lossy(&again.stderr));
    drop(cluster);
    std::fs::remove_dir_all(dir).unwrap();
}

/// The backup's WAL names a directory of the live server. Recovering a copy would write to it.
#[test]
fn a_tablespace_made_during_a_backup_is_not_written_to() {
    let dir = Stock::scratch("new-tablespace");
    let stock = Stock::init(&dir.join("source"), &[]);
    stock.start();
    stock.sql("alter system set wal_keep_size = '1GB'");
    stock.sql("select pg_reload_conf()");
    let backup = dir.join("backup");
    basebackup(&stock, &backup, &["-X", "stream"]);
    let space = dir.join("space");
    must(tool("/usr/bin/mkdir").arg(&space));
    stock.sql(&format!("create tablespace space location '{}'", space.display()));
    stock.sql("create table t tablespace space as select g from generate_series(1, 1000) g");
    stock.sql("checkpoint");
    stock.sql("update t set g = -g");
    stock.sql("select pg_switch_wal()");
    stock.stop();
    // Let the backup's WAL go on past all of that.
    must(tool("/usr/bin/sh").args(["-c", "cp -f \"$0\"/pg_wal/0* \"$1\"/pg_wal/"]).arg(&stock.dir).arg(&backup));
    let cluster = Cluster::up("import-new-tablespace");
    let said = cluster.must_fail(1, &["import", &backup.to_string_lossy(), "--tenant", "copied"]);
    assert!(said.contains("was created after the checkpoint") && said.contains("take the backup again"), "{said}");
    stock.start();
    assert_eq!(stock.sql("select count(*) from t where g < 0"), "1000");
    stock.stop();
    drop(cluster);
    std::fs::remove_dir_all(dir).unwrap();
}

/// Deduplicated files are hard links in a tar. The target of a symbolic link is not in the tar.
#[test]
fn links_in_a_tar_are_files_or_refused() {
    let dir = Stock::scratch("links");
    let stock = Stock::init(&dir.join("source"), &[]);
    stock.start();
    stock.sql("create extension amcheck");
    stock.sql("create table t as select g from generate_series(1, 10000) g");
    let (whole, file) = (dump(stock.client("pg_dumpall")), stock.sql("select pg_relation_filepath('t')"));
    stock.stop();
    let cluster = Cluster::up("import-links");
    let shell = |script: &str| must(tool("/usr/bin/sh").args(["-ec", script]).arg(&dir).arg(&file));
    let tar = dir.join("links.tar").to_string_lossy().into_owned();
    // Also with a file that tar was given twice, and with a symbolic link where no data lies.
    shell(
        "cd \"$0\"; ln \"source/$1\" source/base/zz; mkdir base; mv source base; ln -s /etc/passwd base/source/notes; \
         tar -cf links.tar base base/source/PG_VERSION; rm base/source/notes; mv base/source .",
    );
    import_and_compare(&cluster, "hard", &tar, &whole);
    shell("cd \"$0\"; mv \"source/$1\" elsewhere; ln -s \"$0/elsewhere\" \"source/$1\"; tar -cf links.tar source");
    let said = cluster.must_fail(1, &["import", &tar, "--tenant", "soft"]);
    assert!(said.contains(&file) && said.contains("symbolic link") && said.contains("--dereference"), "{said}");
    drop(cluster);
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_server_on_another_postgres_timeline_comes_in() {
    let dir = Stock::scratch("timelines");
    let stock = Stock::init(&dir.join("source"), &[]);
    stock.start();
    stock.sql("create table t as select g from generate_series(1, 1000) g");
    basebackup(&stock, &dir.join("promoted"), &["-X", "stream"]);
    stock.stop();
    let promoted = Stock::on(&dir.join("promoted"));
    std::fs::write(promoted.dir.join("recovery.signal"), "").unwrap();
    let conf = promoted.dir.join("postgresql.auto.conf");
    std::fs::write(&conf, std::fs::read_to_string(&conf).unwrap() + "restore_command = 'false'\n").unwrap();
    promoted.start();
    ironpage_tests::wait_until("it is promoted", std::time::Duration::from_secs(30), || {
        promoted.sql("select pg_is_in_recovery()") == "f"
    });
    promoted.sql("insert into t select g from generate_series(1, 500) g");
    let timeline = promoted.sql("select substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)");
    assert_eq!(timeline, "00000002");
    let whole = dump(promoted.client("pg_dumpall"));
    promoted.stop();
    let cluster = Cluster::up("import-timelines");
    let said = cluster.ironpage(&["import", &promoted.dir.to_string_lossy(), "--tenant", "promoted"]);
    assert!(said.status.success(), "{said:?}");
    cluster.must(&["endpoint", "start", "promoted", "--tenant", "promoted"]);
    assert_same("promoted", &whole, &dump(cluster.client("pg_dumpall", "promoted")));
    // The server's WAL goes on, and can be read from its first record on.
    let postgres = cluster.process("postgres", "promoted");
    let psql = |sql: &str| must(cluster.client("psql", "promoted").args(["-XAtq", "-d", "postgres", "-c", sql]));
    let start = psql("select redo_lsn from pg_control_checkpoint()");
    psql("insert into t select g from generate_series(1, 500) g");
    let end = psql("select pg_current_wal_flush_lsn()");
    let records = must(tool("pg_waldump").arg("-p").arg(postgres.data_dir.join("pg_wal")).args(["-s", &start, "-e", &end]));
    assert!(records.lines().count() > 500 && records.lines().next().unwrap().contains("CHECKPOINT_SHUTDOWN"), "{records}");
    drop(cluster);
    std::fs::remove_dir_all(dir).unwrap();
}
