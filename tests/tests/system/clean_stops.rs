//! After a clean stop an endpoint continues like a stock server.

use crate::time_travel::beside::kill_supervisor;
use ironpage_tests::stock::tool;
use ironpage_tests::{Cluster, alive, eventually, signal, wait_until};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const MINUTE: Duration = Duration::from_secs(60);

/// The directory with everything that a running endpoint has on its machine.
fn local_dir(cluster: &Cluster, endpoint: &str) -> PathBuf {
    let dir = cluster.process("postgres", endpoint).data_dir.parent().unwrap().to_path_buf();
    assert!(dir.ends_with(format!("endpoints/{endpoint}")), "{dir:?}");
    dir
}

fn bundles(cluster: &Cluster) -> Vec<PathBuf> {
    fs::read_dir(cluster.dir.join("pageserver-1/clean-stops")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn times_logged(cluster: &Cluster, endpoint: &str, text: &str) -> usize {
    fs::read_to_string(cluster.dir.join(format!("logs/postgres-{endpoint}.log"))).unwrap().matches(text).count()
}

#[test]
fn a_clean_stop_keeps_what_wal_does_not_have() {
    let cluster = Cluster::up("clean-stop");
    cluster.sql("alter system set shared_preload_libraries = pg_stat_statements, pg_prewarm");
    cluster.sql("create extension pg_stat_statements; create extension pg_buffercache");
    cluster.set_and_restart(&[("autovacuum", "off")]);
    cluster.sql("create sequence s");
    cluster.sql("create unlogged table u as select generate_series(1, 1000) i");
    cluster.sql("create table t(i int, filler text)");
    cluster.sql("insert into t select i, repeat('x', 500) from generate_series(1, 5000) i");
    cluster.sql("delete from t where i % 2 = 0");
    cluster.sql("vacuum t");
    assert_eq!(cluster.sql("select nextval('s')"), "1");
    cluster.sql("delete from t where i % 3 = 0");
    let dead = "select n_dead_tup from pg_stat_user_tables where relname = 't'";
    let before = eventually("dead rows are counted", MINUTE, || Some(cluster.sql(dead)).filter(|dead| dead != "0"));
    let size = cluster.sql("select pg_relation_size('t')");

    // No query reads t between a start and this check, so only autoprewarm can have loaded its blocks.
    let buffered =
        "select count(*) * 8192 from pg_buffercache where relfilenode = pg_relation_filenode('t') and relforknumber = 0";
    let wait_prewarmed = || wait_until("autoprewarm has loaded the table", MINUTE, || cluster.sql(buffered) == size);

    // The files pass through the local copy first, and then through the pageserver's disk.
    let local = local_dir(&cluster, "main");
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!((times_logged(&cluster, "main", "fetched statistics"), bundles(&cluster).len()), (0, 0));
    wait_prewarmed();
    cluster.must(&["down"]);
    fs::remove_dir_all(&local).unwrap();
    fs::write(bundles(&cluster)[0].with_extension("0.tmp"), "an unfinished upload").unwrap();
    cluster.start();
    assert_eq!((times_logged(&cluster, "main", "fetched statistics"), bundles(&cluster).len()), (1, 0));
    wait_prewarmed();
    assert_eq!(cluster.sql("select nextval('s')"), "2");
    assert_eq!(cluster.sql("select count(*) from u"), "1000");
    assert_eq!(cluster.sql(dead), before);
    assert_ne!(cluster.sql("select count(*) from pg_stat_statements where query like 'create unlogged table%'"), "0");
    // Rows go where the free space map says that there is room.
    cluster.sql("insert into t select i, repeat('y', 500) from generate_series(1, 1500) i");
    assert_eq!(cluster.sql("select pg_relation_size('t')"), size);

    // A start that fails because of a setting takes nothing away.
    cluster.sql("alter system set shared_buffers = '7000GB'");
    cluster.must(&["endpoint", "stop", "main"]);
    assert!(!cluster.ironpage(&["endpoint", "start", "main"]).status.success());
    fs::remove_dir_all(&local).unwrap();
    cluster.must(&["endpoint", "start", "main", "--reset-setting", "shared_buffers"]);
    assert_eq!(cluster.sql("select count(*) from u"), "1000");

    // As on a stock server, a crash empties unlogged tables. What is logged stays.
    cluster.sql("insert into u values (0)");
    let resets = times_logged(&cluster, "main", "unlogged tables are reset");
    kill_supervisor(&cluster, "main");
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(times_logged(&cluster, "main", "unlogged tables are reset"), resets + 1);
    assert_eq!(cluster.sql("select count(*) from u"), "0");
    assert_eq!(cluster.sql("select count(*) from t"), "3167");
}

/// A timed checkpoint takes half a minute to begin. One that the amount of WAL causes is spread out in the same way.
fn begin_spread_checkpoint(cluster: &Cluster) {
    let logged = |text| times_logged(cluster, "main", text);
    cluster.sql("checkpoint");
    let (begun, completed) = (logged("checkpoint starting: wal"), logged("checkpoint complete"));
    cluster.sql("insert into t select generate_series(1, 100000)");
    cluster.sql("select pg_switch_wal(); insert into t values (0); select pg_switch_wal()");
    wait_until("a checkpoint begins", MINUTE, || logged("checkpoint starting: wal") > begun);
    assert_eq!(logged("checkpoint complete"), completed, "the checkpoint is under way");
}

#[test]
fn a_stop_during_a_checkpoint_keeps_as_much_as_any_other_and_so_does_pg_ctl() {
    let cluster = Cluster::up("checkpoint-stop");
    cluster.set_and_restart(&[("min_wal_size", "32MB"), ("max_wal_size", "64MB"), ("checkpoint_timeout", "1d")]);
    cluster.sql("create table t(i int); create unlogged table u as select generate_series(1, 1000) i");
    let kept = "select count(*), pg_stat_get_tuples_inserted('u'::regclass) from u";
    // The supervisor starts Postgres again whenever somebody else has ended it.
    let pg_ctl = |arguments: &[&str]| {
        let old = cluster.process("postgres", "main");
        let log = old.data_dir.join("pg_ctl.log");
        tool("pg_ctl").arg("-D").arg(&old.data_dir).arg("-l").arg(log).args(arguments).output().unwrap();
        wait_until("another postmaster runs", MINUTE, || {
            cluster.process("postgres", "main").pid.is_some_and(|pid| Some(pid) != old.pid)
        });
        cluster.wait_ready(MINUTE);
    };

    begin_spread_checkpoint(&cluster);
    cluster.set_and_restart(&[]);
    assert_eq!(cluster.sql(kept), "1000|1000");
    for arguments in [&["stop"][..], &["restart", "-m", "smart"]] {
        begin_spread_checkpoint(&cluster);
        pg_ctl(arguments);
        assert_eq!(cluster.sql(kept), "1000|1000", "after pg_ctl {arguments:?}");
    }
    assert_eq!(times_logged(&cluster, "main", "discarded"), 0);

    pg_ctl(&["stop", "-m", "immediate"]);
    assert_eq!(cluster.sql(kept), "0|0");
    assert_eq!(times_logged(&cluster, "main", "are discarded: Postgres did not shut down cleanly"), 1);
}

#[test]
fn a_stop_during_the_start_of_postgres_keeps_unlogged_tables() {
    let cluster = Cluster::up("stop-in-start");
    cluster.sql("create unlogged table u as select 1");
    let dir = local_dir(&cluster, "main");
    let find_supervisor = || {
        let pid_file =
            fs::read_dir(&dir).ok()?.flatten().find_map(|it| fs::read_to_string(it.path().join("postmaster.pid")).ok())?;
        let stat = fs::read_to_string(format!("/proc/{}/stat", pid_file.split_once('\n')?.0)).ok()?;
        stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse::<i32>().ok()
    };
    let logged = |text| times_logged(&cluster, "main", text);
    cluster.must(&["endpoint", "stop", "main"]);
    wait_until("a stop comes before the walproposer's start", 2 * MINUTE, || {
        let (mut start, began) = (cluster.command(&["endpoint", "start", "main"]).spawn().unwrap(), Instant::now());
        // The stop must come within milliseconds, so this does not sleep.
        let attempts = std::iter::repeat_with(find_supervisor).take_while(|_| began.elapsed() < MINUTE);
        let supervisor = attempts.flatten().next().unwrap();
        signal(supervisor, libc::SIGINT);
        start.wait().unwrap();
        wait_until("the endpoint has stopped", MINUTE, || !alive(supervisor));
        logged("checkpoint starting: shutdown") > logged("walproposer continues term")
    });
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(cluster.sql("table u"), "1");
}

#[test]
fn an_unlogged_gist_index_finds_each_row_once_after_a_restart() {
    let cluster = Cluster::up("clean-stop-gist");
    let insert = |rows: u32| {
        cluster.sql(&format!(
            "set statement_timeout = '30s'; insert into u select point(random(), random()) from generate_series(1, {rows})"
        ))
    };
    cluster.sql("create unlogged table u(p point); create index on u using gist(p)");
    insert(30_000);
    for (restarts, is_local) in [(1, true), (2, false)] {
        let local = local_dir(&cluster, "main");
        cluster.must(&["endpoint", "stop", "main"]);
        if !is_local {
            fs::remove_dir_all(local).unwrap();
        }
        cluster.must(&["endpoint", "start", "main"]);
        // This changes the pages up to the root.
        cluster.sql(&format!("insert into u values (point({restarts} + 1, {restarts} + 1))"));
        let found =
            "set enable_seqscan = off; set enable_bitmapscan = off; select count(*) from u where p <@ box '(-9,-9),(9,9)'";
        assert_eq!(cluster.sql(found), cluster.sql("select count(*) from u"));
        insert(1_000);
    }
    assert_eq!(cluster.sql("select count(*) from u"), "32002");
}

#[test]
fn any_endpoint_of_the_branch_gets_what_a_stop_left_but_only_once() {
    let cluster = Cluster::up("moved-stop");
    let rows = |endpoint| cluster.sql_on(endpoint, "select count(*) from u");
    // Several pieces of a bundle.
    cluster.sql("create unlogged table u(i int primary key); insert into u select generate_series(1, 100000)");
    cluster.must(&["endpoint", "stop", "main"]);
    let bundle = bundles(&cluster).remove(0);
    let first = fs::read(&bundle).unwrap();

    // A child does not inherit the bundle, and its own is deleted with it.
    cluster.must(&["branch", "create", "child"]);
    cluster.must(&["endpoint", "start", "child"]);
    assert_eq!(rows("child"), "0");
    cluster.must(&["endpoint", "stop", "child"]);
    assert_eq!(bundles(&cluster).len(), 2);
    cluster.must(&["branch", "delete", "child"]);
    wait_until("the child's bundle is gone", MINUTE, || bundles(&cluster).len() == 1);

    cluster.must(&["endpoint", "start", "other", "--branch", "main"]);
    assert_eq!(rows("other"), "100000");
    cluster.sql_on("other", "delete from u where i = 77777");
    cluster.must(&["endpoint", "stop", "other"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(rows("main"), "99999", "main's own copy is outdated");
    assert_eq!(times_logged(&cluster, "main", "is discarded: the WAL ended at"), 1);

    // After a crash, neither a local copy nor an old bundle brings rows back.
    kill_supervisor(&cluster, "main");
    fs::write(&bundle, first).unwrap();
    cluster.must(&["endpoint", "start", "other"]);
    assert_eq!(rows("other"), "0");
    assert!(!bundle.exists());

    // No part of a damaged bundle is used.
    cluster.sql_on("other", "insert into u values (1)");
    cluster.must(&["endpoint", "stop", "other"]);
    let mut bytes = fs::read(&bundle).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&bundle, bytes).unwrap();
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(rows("main"), "0");
    assert_eq!((times_logged(&cluster, "main", "the copy is damaged"), bundle.exists()), (1, false));
}

#[test]
fn a_damaged_local_copy_gives_way_to_the_pageservers_or_the_log_says_why_tables_are_empty() {
    let cluster = Cluster::up("damaged-stop");
    cluster.sql("create unlogged table u as select generate_series(1, 1000) i");
    let file = local_dir(&cluster, "main").join("kept/files").join(cluster.sql("select pg_relation_filepath('u')"));
    let sum_after = |damage: &dyn Fn(Vec<u8>)| {
        cluster.must(&["endpoint", "stop", "main"]);
        damage(fs::read(&file).unwrap());
        cluster.must(&["endpoint", "start", "main"]);
        cluster.sql("select coalesce(sum(i), 0) from u")
    };
    let logged = |text: &str| times_logged(&cluster, "main", text);
    let flip = |mut bytes: Vec<u8>| {
        bytes[8184] ^= 4;
        fs::write(&file, bytes).unwrap();
    };
    assert_eq!(sum_after(&flip), "500500");
    assert_eq!(sum_after(&|_| fs::remove_file(&file).unwrap()), "500500");
    let resets = logged("are reset, as after a crash");
    assert_eq!((logged("its checksum is wrong"), logged("fetched statistics"), resets), (1, 2, 1));
    let cut_and_lose_bundle = |bytes: Vec<u8>| {
        fs::write(&file, &bytes[..8192]).unwrap();
        fs::remove_file(&bundles(&cluster)[0]).unwrap();
    };
    assert_eq!(sum_after(&cut_and_lose_bundle), "0");
    assert_eq!((logged("has 8192 bytes instead of"), logged("are reset, as after a crash")), (1, resets + 1));
    assert_eq!(logged(file.to_str().unwrap()), 3);
}

#[test]
fn the_files_stay_local_if_the_pageserver_is_full_or_hangs_or_is_down() {
    let cluster = Cluster::up("local-stop");
    cluster.sql("create unlogged table u as select generate_series(1, 100000) i");
    let pageserver = cluster.nth("pageserver", 0);
    let pid = pageserver.pid.unwrap();
    let limit_files = |bytes: &str| {
        let arguments = [format!("--pid={pid}"), format!("--fsize={bytes}:unlimited")];
        assert!(std::process::Command::new("prlimit").args(arguments).status().unwrap().success());
    };
    let restart = |warnings: usize, repair: &dyn Fn()| {
        let stopped = cluster.ironpage(&["endpoint", "stop", "main"]);
        repair();
        assert!(stopped.status.success(), "{stopped:?}");
        assert_eq!((times_logged(&cluster, "main", "stay on this machine"), bundles(&cluster).len()), (warnings, 0));
        cluster.must(&["endpoint", "start", "main"]);
        assert_eq!(cluster.sql("select count(*) from u"), "100000");
    };
    limit_files("2097152");
    restart(1, &|| limit_files("unlimited"));
    signal(pid, libc::SIGSTOP);
    restart(2, &|| signal(pid, libc::SIGCONT));
    cluster.kill(&pageserver);
    restart(3, &|| cluster.start());
}

#[test]
fn an_unlogged_relation_whose_file_was_missing_at_the_stop_fails_instead_of_being_empty() {
    let cluster = Cluster::up("missing-unlogged");
    for table in ["a", "b", "c", "intact"] {
        cluster.sql(&format!(
            "create unlogged table {table}(i int primary key); insert into {table} select generate_series(1, 1000)"
        ));
    }
    let restart = || ["stop", "start"].map(|verb| cluster.must(&["endpoint", verb, "main"]));
    cluster.set_and_restart(&[("autovacuum", "off")]);
    let data_dir = cluster.process("postgres", "main").data_dir;
    for (relation, fork) in [("a_pkey", "_init"), ("b_pkey", ""), ("c", "_init")] {
        fs::remove_file(data_dir.join(cluster.sql(&format!("select pg_relation_filepath('{relation}')")) + fork)).unwrap();
    }
    let count = |table: &str| cluster.try_sql(&format!("select count(*) from {table} where i = 5"));
    for starts in 1..=2 {
        restart();
        assert_eq!(times_logged(&cluster, "main", "was missing at the last stop"), 3 * starts);
        for table in ["a", "b", "c"] {
            assert!(count(table).unwrap_err().contains("could not open file"), "{table}");
        }
    }
    cluster.sql("reindex index a_pkey; reindex index b_pkey; truncate c");
    restart();
    assert_eq!(["a", "b", "c", "intact"].map(|table| count(table).unwrap()), ["1", "1", "0", "1"]);
    assert_eq!(times_logged(&cluster, "main", "was missing at the last stop"), 6);
}

#[test]
fn a_stop_without_a_quorum_warns_that_unlogged_tables_are_lost() {
    let cluster = Cluster::up("no-quorum-stop");
    cluster.sql("create table t(i int); create unlogged table u as select 1");
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    (0..2).for_each(|number| cluster.kill(&cluster.nth("safekeeper", number)));
    for endpoint in ["main", "dev"] {
        cluster.sql_on(endpoint, "set synchronous_commit = off; insert into t values (1)");
    }
    let assert_warns = |command: &[&str], endpoint: &str| {
        let output = cluster.ironpage(command);
        let said = String::from_utf8_lossy(&output.stderr);
        let warning = format!("endpoint {endpoint}: it did not stop cleanly, so its unlogged tables and statistics are lost");
        assert!(output.status.success() && said.matches(&warning).count() == 1, "{command:?}: {said}");
    };

    // The user gives up waiting, and follows the advice of the first command.
    let mut waiting = cluster.command(&["endpoint", "stop", "dev"]).spawn().unwrap();
    wait_until("the stop has begun", MINUTE, || cluster.process("postgres", "dev").phase == "stopping");
    waiting.kill().unwrap();
    waiting.wait().unwrap();
    assert_warns(&["endpoint", "stop", "dev", "--immediate"], "dev");

    assert_warns(&["down"], "main");
    cluster.start();
    assert_eq!(cluster.sql("select count(*) from u"), "0");
    assert!(!String::from_utf8_lossy(&cluster.ironpage(&["down"]).stderr).contains("warning"));
}
