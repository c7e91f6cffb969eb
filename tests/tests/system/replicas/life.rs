//! A replica's commands, status and failures.

use super::{MINUTE, catch_up, log, reported, same, start, wait_for};
use crate::branch_starts::files_at;
use crate::bucket::trimming::write_until_trimmed;
use crate::collection::{flush_early, set_history, wait_collected};
use ironpage_tests::platform::text;
use ironpage_tests::{Cluster, Platform, signal, wait_until};
use serde_json::json;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

#[test]
fn a_replica_follows_with_a_token_that_cannot_write_and_shows_its_lag() {
    let cluster = Cluster::prepare("replica-tls");
    cluster.must(&["up", "--detach", "--no-restart", "--tls", "--port-base", &cluster.port_base.to_string()]);
    cluster.sql("create table t as select 1 id");
    start(&cluster);
    assert_eq!(cluster.sql_on("r", "table t"), "1");
    for (sql, words) in [("insert into t values (2)", "read-only transaction"), ("select pg_promote()", "cannot be promoted")] {
        assert!(cluster.try_sql_on("r", "postgres", sql).unwrap_err().contains(words), "{sql}");
    }
    crate::secure::scopes::check_replica(&cluster, "r");

    cluster.sql_on("r", "select pg_wal_replay_pause()");
    wait_for(&cluster, "select pg_get_wal_replay_pause_state()", "paused");
    cluster.sql("insert into t select generate_series(2, 1000)");
    wait_until("the lag shows", MINUTE, || {
        let replica = reported(&cluster);
        replica["lag_bytes"].as_u64() > Some(50_000) && replica["lag_ms"].as_u64() > Some(500)
    });
    assert!(cluster.must(&["status"]).contains("REPLICA") && cluster.must(&["endpoint", "list"]).contains("replica"));
    cluster.sql_on("r", "select pg_wal_replay_resume()");
    assert_eq!(same(&cluster, "select count(*) from t"), "1000");
    wait_until("the lag is gone", MINUTE, || reported(&cluster)["lag_ms"] == 0);
    cluster.must(&["endpoint", "stop", "r"]);
    assert!(reported(&cluster).is_null());
}

#[test]
fn a_replica_that_is_a_minute_behind_is_a_problem() {
    let cluster = Cluster::up("replica-problem");
    start(&cluster);
    cluster.sql_on("r", "select pg_wal_replay_pause()");
    wait_for(&cluster, "select pg_get_wal_replay_pause_state()", "paused");
    cluster.sql("create table t as select 1 id");
    cluster.must(&["status", "--check"]);
    wait_until("the lag is a problem", 2 * MINUTE, || cluster.json(&["status"])["problems"][0]["subject"] == "replica r");
    cluster.must_fail(1, &["status", "--check"]);
    cluster.sql_on("r", "select pg_wal_replay_resume()");
    wait_until("the problem is gone", MINUTE, || cluster.json(&["status"])["problems"][0].is_null());
}

#[test]
fn a_replica_counts_lag_while_it_hears_only_the_pageserver_and_one_safekeeper() {
    let cluster = Cluster::up("replica-island");
    start(&cluster);
    let lag_ms = || {
        let branch: serde_json::Value =
            serde_json::from_str(&cluster.http("GET", "/v1/tenants/main/branches/main", "").body).unwrap();
        branch["replicas"][0]["lag_ms"].as_u64().unwrap()
    };
    let frozen = [0, 1].map(|number| cluster.nth("safekeeper", number).pid.unwrap());
    frozen.iter().for_each(|pid| signal(*pid, libc::SIGSTOP));
    wait_until("the lag grows", MINUTE, || lag_ms() > 6000);
    signal(frozen[0], libc::SIGCONT);
    wait_until("a majority ends the lag", MINUTE, || lag_ms() == 0);
    signal(frozen[1], libc::SIGCONT);
}

#[test]
fn a_replica_that_runs_without_reporting_is_a_problem() {
    let cluster = Cluster::up("replica-unreported");
    start(&cluster);
    let supervisor = crate::control::parent_of(cluster.process("postgres", "r").pid.unwrap());
    signal(supervisor, libc::SIGSTOP);
    wait_until("status names it", MINUTE, || cluster.must(&["status"]).contains("replica r: runs, but does not report"));
    signal(supervisor, libc::SIGCONT);
    wait_until("the problem is gone", MINUTE, || cluster.json(&["status"])["problems"][0].is_null());
}

#[test]
fn the_status_of_a_project_names_a_replica_that_runs_without_reporting() {
    let platform = Platform::up("replica-project", &[]);
    let project = platform.project("shop");
    let made = platform.must("POST", &format!("{}/endpoints", project.branch_path), &json!({ "kind": "replica" }));
    platform.sql(text(&made["connection"]["uri"]), "select");
    let check = ["--project", "shop", "status", "--check"];
    platform.cluster.must(&check);
    let supervisor = crate::control::parent_of(platform.cluster.process("postgres", text(&made["endpoint"]["id"])).pid.unwrap());
    signal(supervisor, libc::SIGSTOP);
    let is_named = || String::from_utf8_lossy(&platform.cluster.ironpage(&check).stdout).contains("its lag is unknown");
    wait_until("status names it", MINUTE, is_named);
    signal(supervisor, libc::SIGCONT);
}

/// Starts a replica, and freezes the pageserver and that many safekeepers. Returns their pids, and the replica's log.
fn freeze_storage(cluster: &Cluster, safekeepers: usize) -> (Vec<i32>, std::path::PathBuf) {
    cluster.sql("create table t as select 1 id");
    start(cluster);
    assert_eq!(cluster.sql_on("r", "select id from t, pg_sleep(0)"), "1");
    let daemons =
        [cluster.nth("pageserver", 0)].into_iter().chain((0..safekeepers).map(|number| cluster.nth("safekeeper", number)));
    let (pids, log) = (Vec::from_iter(daemons.map(|daemon| daemon.pid.unwrap())), cluster.process("postgres", "r").log);
    pids.iter().for_each(|pid| signal(*pid, libc::SIGSTOP));
    (pids, log)
}

#[test]
fn an_idle_replica_that_hears_a_majority_of_the_safekeepers_goes_on_without_the_pageserver() {
    let cluster = Cluster::up("replica-majority");
    let (pids, _) = freeze_storage(&cluster, 1);
    assert_eq!(cluster.sql_on("r", "select id from t, pg_sleep(70)"), "1");
    pids.iter().for_each(|pid| signal(*pid, libc::SIGCONT));
    cluster.sql("insert into t values (2)");
    assert_eq!(same(&cluster, "select sum(id) from t"), "3");
}

#[test]
fn a_replica_that_hears_nothing_from_the_storage_for_a_minute_stops_answering() {
    stops_answering(&Cluster::up("replica-deaf"), 3);
}

#[test]
fn a_replica_that_hears_only_one_safekeeper_for_a_minute_stops_answering() {
    stops_answering(&Cluster::up("replica-minority"), 2);
}

fn stops_answering(cluster: &Cluster, frozen_safekeepers: usize) {
    let (pids, file) = freeze_storage(cluster, frozen_safekeepers);
    let has_stopped = || std::fs::read_to_string(&file).unwrap().contains("was stopped: it may be over a minute behind");
    wait_until("the replica stops", 2 * MINUTE, has_stopped);
    pids.iter().for_each(|pid| signal(*pid, libc::SIGCONT));
    cluster.sql("insert into t values (2)");
    assert_eq!(same(cluster, "select sum(id) from t"), "3");
}

#[test]
fn a_replica_stays_one_and_stays_with_its_branch() {
    let cluster = Cluster::up("replica-verbs");
    cluster.sql("create table t as select 1 id");
    let then = cluster.sql("select pg_current_wal_lsn()");
    cluster.sql("insert into t values (2)");
    start(&cluster);
    cluster.must(&["endpoint", "start", "past", "--at", &then]);
    for (line, words) in [
        ("main --replica", "reads and writes"),
        ("past --replica", "shows a point in time"),
        ("r --take-over", "is a replica"),
        (&format!("r --at {then}"), "is a replica"),
        ("other --replica --branch at-past", "cannot have replicas"),
    ] {
        let said = cluster.must_fail(1, &Vec::from_iter(["endpoint", "start"].into_iter().chain(line.split(' '))));
        assert!(said.contains(words), "{line}: {said}");
    }
    cluster.must(&["branch", "restore", "main", "--at", &then]);
    cluster.sql("insert into t values (3)");
    assert_eq!(same(&cluster, "select sum(id) from t"), "4");
    cluster.must(&["restart"]);
    cluster.must(&["endpoint", "stop", "r"]);
    cluster.must(&["endpoint", "start", "r"]);
    cluster.sql("insert into t values (4)");
    assert_eq!(same(&cluster, "select sum(id) from t"), "8");

    // It can stop while its replay waits for a page.
    cluster.sql("create table cold as select 1 id; create index on cold using brin(id)");
    cluster.must(&["endpoint", "stop", "r"]);
    start(&cluster);
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.sql("insert into cold values (2)");
    wait_until("replay waits", MINUTE, || log(&cluster).contains("waiting for the pageserver"));
    cluster.must(&["endpoint", "stop", "r"]);
}

#[test]
fn a_replica_that_lags_keeps_its_history_and_gets_trimmed_wal() {
    let cluster = Cluster::up("replica-behind");
    let _pageserver = flush_early(&cluster);
    set_history(&cluster, "main", 0);
    cluster.sql("create table t as select g id, 1 n from generate_series(1, 5000) g");
    start(&cluster);
    let receiver = || cluster.sql_on("r", "select pid from pg_stat_wal_receiver where status = 'streaming'").parse().ok();
    let receiver = ironpage_tests::eventually("the replica streams", MINUTE, receiver);
    signal(receiver, libc::SIGSTOP);
    cluster.sql("update t set n = 2");
    cluster.sql(&format!("create table more as select {} from generate_series(1, 14000) g", crate::collection::NOISE));
    let later = cluster.sql("select pg_current_wal_lsn()");
    cluster.kill(&cluster.nth("safekeeper", 2));
    write_until_trimmed(&cluster, "main");
    assert_eq!(cluster.sql_on("r", "select sum(n) from t"), "5000");

    // The next receiver asks for WAL that only the bucket has.
    [libc::SIGTERM, libc::SIGCONT].into_iter().for_each(|number| signal(receiver, number));
    assert_eq!(same(&cluster, "select sum(n), (select count(*) from filler) from t"), "10000|14000");
    wait_collected(&cluster, "main", &later);
    catch_up(&cluster);
    assert_eq!(log(&cluster).matches("ready after").count(), 1);
}

#[test]
fn a_replica_that_cannot_store_wal_restarts_after_it() {
    let cluster = Cluster::up("replica-stuck");
    cluster.sql("create table t as select 1 id");
    start(&cluster);
    let next = cluster.sql("select pg_walfile_name(pg_current_wal_lsn() + 16 * 1024 * 1024)");
    let wal = cluster.process("postgres", "r").data_dir.join("pg_wal");
    std::fs::set_permissions(&wal, std::os::unix::fs::PermissionsExt::from_mode(0o500)).unwrap();
    assert!(!wal.join(next).exists());
    cluster.sql("select pg_switch_wal(); insert into t values (2)");
    assert_eq!(same(&cluster, "select sum(id) from t"), "3");
    assert!(log(&cluster).contains("it cannot store or read the next WAL"));
}

#[test]
fn damaged_wal_comes_from_another_safekeeper_and_damage_on_its_own_disk_restarts_it() {
    let cluster = Cluster::up("replica-damage");
    cluster.sql("create table t(id int)");
    cluster.set_and_restart(&[("work_mem", "77MB")]);
    start(&cluster);
    assert_eq!(cluster.sql_on("r", "show work_mem"), "77MB");
    // Returns the segment and an offset among the new rows.
    let insert = || {
        let before = cluster.sql("select pg_current_wal_insert_lsn()");
        cluster.sql("insert into t select generate_series(1, 2000)");
        let place =
            cluster.sql(&format!("select file_name, file_offset from pg_walfile_name_offset('{before}'::pg_lsn + 50000)"));
        place.split_once('|').map(|(name, offset)| (name.to_string(), offset.parse::<u64>().unwrap())).unwrap()
    };
    let damage =
        |file: PathBuf, offset| File::options().write(true).open(file).unwrap().write_all_at(&[0x55; 64], offset).unwrap();

    // Each safekeeper lacks another record.
    let supervisor = crate::control::parent_of(cluster.process("postgres", "r").pid.unwrap());
    signal(supervisor, libc::SIGSTOP);
    cluster.sql("select pg_logical_emit_message(true, 'fills the socket', repeat('x', 12000000))");
    cluster.sql("select pg_switch_wal()");
    let places = [0, 1, 2].map(|_| insert());
    cluster.sql("select pg_switch_wal()");
    cluster.sql("insert into t values (0)");
    catch_up_pageserver(&cluster);
    for (number, (name, offset)) in places.into_iter().enumerate() {
        damage(files_at(&cluster.nth("safekeeper", number), &cluster.branch("main").id).unwrap().join(name), offset);
    }
    signal(supervisor, libc::SIGCONT);
    assert_eq!(same(&cluster, "select count(*) from t"), "6001");
    assert_eq!(log(&cluster).matches("ready after").count(), 1);

    cluster.sql_on("r", "select pg_wal_replay_pause()");
    wait_for(&cluster, "select pg_get_wal_replay_pause_state()", "paused");
    let (name, offset) = insert();
    wait_for(&cluster, &format!("select pg_last_wal_receive_lsn() >= '{}'", cluster.sql("select pg_current_wal_lsn()")), "t");
    damage(cluster.process("postgres", "r").data_dir.join("pg_wal").join(name), offset);
    cluster.sql_on("r", "select pg_wal_replay_resume()");
    assert_eq!(same(&cluster, "select count(*) from t"), "8001");
}

/// A new branch waits for the pageserver.
fn catch_up_pageserver(cluster: &Cluster) {
    cluster.wait_safekeepers_level(MINUTE);
    cluster.must(&["branch", "create", "ingested"]);
}
