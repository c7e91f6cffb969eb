//! Two of three safekeepers are lost for good.

use super::{MINUTE, assert_settled, dir_of, kill, replace, safekeeper, said, wipe};
use crate::bucket::writer::Writer;
use crate::bucket::{assert_says, up_on, wait_uploaded};
use crate::crash::lsn;
use crate::logical::LOGICAL;
use crate::replicas;
use crate::stopped_ingest::replace_pageserver;
use crate::subscriptions::{drop_inherited, publisher, wait_for_durable_rows};
use ironpage_tests::s3::{Fault, Server, Verb};
use ironpage_tests::{Cluster, Outcome, eventually, signal, wait_until};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::FromRawFd;
use std::process::Output;
use std::ptr::{null, null_mut};
use std::time::Duration;

/// Runs a command with a terminal as its input, on which `answer` is typed.
fn on_terminal(cluster: &Cluster, arguments: &[&str], answer: &str) -> Output {
    let (mut ours, mut theirs) = (0, 0);
    // SAFETY: openpty fills in two new descriptors, which nobody else owns, and accepts null for the rest.
    let (mut ours, theirs) = unsafe {
        assert_eq!(libc::openpty(&mut ours, &mut theirs, null_mut(), null(), null()), 0);
        (File::from_raw_fd(ours), File::from_raw_fd(theirs))
    };
    writeln!(ours, "{answer}").unwrap();
    cluster.command(arguments).stdin(theirs).output().unwrap()
}

fn lsn_of(text: &Value) -> u64 {
    lsn(text.as_str().unwrap_or_else(|| panic!("{text} is no LSN")))
}

fn flushed(cluster: &Cluster) -> u64 {
    lsn(&cluster.sql("select pg_current_wal_flush_lsn()"))
}

/// What `status` says about branch main, once its endpoint has noticed that it has no quorum.
fn exact_loss(cluster: &Cluster) -> Value {
    eventually("the endpoint has told how far it acknowledged", MINUTE, || {
        Some(cluster.json(&["status"])["losses"][0].take()).filter(|loss| loss["more_may_be_lost"] == false)
    })
}

fn lose_majority(cluster: &Cluster) {
    for id in [1, 2] {
        kill(cluster, id);
        wipe(cluster, id);
    }
}

/// `up` must start the daemons that are left, and name the way out.
fn failed_up(cluster: &Cluster) {
    assert_says(&cluster.must_fail(1, &["up", "--no-restart"]), "`ironpage safekeeper abandon 1 2`");
    assert_eq!(cluster.branch("main").survives_failures, Some(-1));
}

#[test]
fn a_current_survivor_goes_on_with_every_commit() {
    let cluster = Cluster::up("abandon-current");
    let written = Writer::start(&cluster, "main").stop();
    let (timeline, committed) = (cluster.branch("main").id, flushed(&cluster));
    cluster.wait_safekeepers_level(MINUTE);
    lose_majority(&cluster);
    let mut waiting = cluster.session();
    waiting.send("create table never_acknowledged()");
    let loss = exact_loss(&cluster);
    assert!(lsn_of(&loss["kept_lsn"]) >= committed && loss["certainly_lost_to_lsn"].is_null(), "{loss}");
    assert!(loss["kept_time"].is_string(), "{loss}");
    let status = cluster.must(&["status"]);
    for part in ["branch 'main' cannot commit", "`ironpage safekeeper abandon 1 2`", "nothing is lost", "no quorum"] {
        assert_says(&status, part);
    }

    let (abandon, name) = (["safekeeper", "abandon", "1", "2"], cluster.dir.file_name().unwrap().to_str().unwrap());
    let refused = on_terminal(&cluster, &abandon, "yes");
    assert_says(&String::from_utf8_lossy(&refused.stderr), "'yes' is not the cluster's name");
    assert_eq!((refused.status.code(), waiting.answer(Default::default())), (Some(1), Outcome::Waiting));
    let confirmed = on_terminal(&cluster, &abandon, name);
    assert!(confirmed.status.success(), "{confirmed:?}\n{}", cluster.log_ends());
    assert!(matches!(waiting.answer(MINUTE), Outcome::Failed(_)));
    assert_settled(&cluster, &[3, 4, 5], 3);
    assert_eq!(cluster.branch("main").id, timeline);
    kill(&cluster, 3);
    cluster.sql("create table afterwards()");
    written.check(&cluster);
    wait_uploaded(&cluster);
}

#[test]
fn the_bucket_and_the_pageserver_make_up_for_a_survivor_that_is_far_behind() {
    let cluster = Cluster::up("abandon-behind");
    kill(&cluster, 3);
    let writer = Writer::start(&cluster, "main");
    cluster.sql("select pg_switch_wal()");
    let (written, committed) = (writer.stop(), flushed(&cluster));
    wait_uploaded(&cluster);
    cluster.must(&["down"]);
    [1, 2].into_iter().for_each(|id| wipe(&cluster, id));
    failed_up(&cluster);
    let loss = &cluster.json(&["status"])["losses"][0];
    assert!(lsn_of(&loss["kept_lsn"]) >= committed && loss["certainly_lost_to_lsn"].is_null(), "{loss}");
    assert_says(&cluster.must(&["status"]), "may be lost: anything later");

    // The command can be continued, also after a restart, and then asks nothing.
    assert_says(&said(&cluster, &["safekeeper", "abandon", "1", "2", "--yes", "--no-wait"]), "may be lost");
    cluster.must(&["down"]);
    cluster.ironpage(&["up", "--detach", "--no-restart"]);
    cluster.must(&["safekeeper", "abandon", "1", "2"]);
    cluster.start();
    assert_settled(&cluster, &[3, 4, 5], 3);
    written.check(&cluster);
    cluster.sql("create table afterwards()");
    wait_uploaded(&cluster);
}

#[test]
fn commits_that_only_the_lost_safekeepers_had_are_reported_as_certainly_lost() {
    let cluster = Cluster::up("abandon-lost");
    cluster.sql("create table t(i int); insert into t values (1)");
    let mut session = cluster.session();
    session.must("insert into t values (2)");
    let kept = flushed(&cluster);
    cluster.wait_safekeepers_level(MINUTE);
    kill(&cluster, 3);
    cluster.kill(&cluster.nth("pageserver", 0));
    let acknowledged = lsn(&session.must("insert into t values (3) returning pg_current_wal_insert_lsn()"));
    lose_majority(&cluster);
    // A running Postgres would send its WAL to the survivor. So it crashes, once it has noticed that it has no quorum.
    let postgres = cluster.process("postgres", "main");
    wait_until("Postgres has noticed", MINUTE, || postgres.data_dir.join("ironpage.stalled").exists());
    cluster.kill(&postgres);
    failed_up(&cluster);
    let loss = exact_loss(&cluster);
    assert!((kept..acknowledged).contains(&lsn_of(&loss["kept_lsn"])), "{loss}");
    assert!(lsn_of(&loss["certainly_lost_to_lsn"]) > acknowledged, "{loss}");
    let status = cluster.must(&["status"]);
    assert!(status.contains("certainly lost: the commits from there to") && status.contains("nothing else is lost"), "{status}");

    let answer = cluster.json(&["safekeeper", "abandon", "1", "2", "--yes"]);
    assert_eq!((&answer["added"], &answer["losses"][0]["kept_lsn"]), (&json!([4, 5]), &loss["kept_lsn"]));
    assert_settled(&cluster, &[3, 4, 5], 3);
    cluster.sql("insert into t values (4)");
    cluster.set_and_restart(&[]);
    assert_eq!(cluster.sql("select string_agg(i::text, ' ' order by i) from t"), "1 2 4");
}

#[test]
fn neither_a_replica_nor_a_slot_goes_on_behind_commits_that_are_given_up() {
    for has_slot in [false, true] {
        let cluster = Cluster::up(&format!("abandon-readers-{has_slot}"));
        cluster.set_and_restart(&[LOGICAL]);
        cluster.sql("create table t(i int); insert into t values (1)");
        if has_slot {
            cluster.sql("select pg_create_logical_replication_slot('s', 'test_decoding')");
        }
        replicas::start(&cluster);
        let (mut session, rows) = (cluster.session(), "select string_agg(i::text, ' ' order by i) from t");
        session.must("insert into t values (2)");
        let shows = |expected: &str| {
            wait_until(expected, MINUTE, || cluster.try_sql_on("r", "postgres", rows).is_ok_and(|said| said == expected))
        };
        shows("1 2");
        cluster.wait_safekeepers_level(MINUTE);
        let mut reader = cluster.session_on("r");
        reader.must(rows);
        kill(&cluster, 3);
        cluster.kill(&cluster.nth("pageserver", 0));
        session.must("insert into t values (3)");
        wait_until("the replica has the commit", MINUTE, || reader.must(rows) == "1 2 3");
        cluster.must(&["endpoint", "stop", "main", "--immediate"]);
        lose_majority(&cluster);
        failed_up(&cluster);
        wait_until("the report names the replica", MINUTE, || cluster.must(&["status"]).contains("read replica r shows later"));

        assert_says(&said(&cluster, &["safekeeper", "abandon", "1", "2", "--yes"]), "certainly lost");
        cluster.start();
        cluster.sql("insert into t values (4)");
        shows("1 2 4");
        assert_eq!(cluster.sql("select count(*) from pg_replication_slots where plugin is not null"), "0");
    }
}

#[test]
fn the_report_names_the_slots_that_are_dropped() {
    let cluster = Cluster::up("abandon-slots");
    cluster.set_and_restart(&[LOGICAL]);
    cluster.sql("select pg_create_logical_replication_slot('feed', 'test_decoding')");
    wait_until("the pageserver has the slot", MINUTE, || cluster.must(&["status"]).contains("feed"));
    lose_majority(&cluster);
    assert_says(&said(&cluster, &["safekeeper", "abandon", "1", "2", "--yes"]), "drops its replication slots: feed");
}

#[test]
fn a_branch_with_a_slot_keeps_the_commits_that_its_survivor_does_not_know_to_be_committed() {
    let cluster = Cluster::up("abandon-tail");
    cluster.set_and_restart(&[LOGICAL]);
    let mut session = cluster.session();
    session.must("create table t as select 1 i");
    session.must("select pg_create_logical_replication_slot('s', 'test_decoding')");
    // The same statement as below, so that Postgres has cached the pages that it needs.
    session.must("insert into t values (2) returning pg_current_wal_insert_lsn()");
    cluster.kill(&cluster.nth("pageserver", 0));
    kill(&cluster, 1);
    let in_tail = session.must("insert into t values (3) returning pg_current_wal_insert_lsn()");
    // It stores the position of the last commit only now and then.
    kill(&cluster, 3);
    cluster.must(&["endpoint", "stop", "main", "--immediate"]);
    kill(&cluster, 2);
    [1, 2].into_iter().for_each(|id| wipe(&cluster, id));
    failed_up(&cluster);

    cluster.must(&["safekeeper", "abandon", "1", "2", "--yes"]);
    cluster.start();
    cluster.sql("insert into t values (4)");
    let state = "select sum(i), (select count(*) from pg_replication_slots where plugin is not null) from t";
    assert_eq!(cluster.sql(state), "10|0");
    wait_uploaded(&cluster);
    cluster.must(&["down"]);
    fs::remove_dir_all(cluster.dir.join("pageserver-1")).unwrap();
    cluster.start();
    assert_eq!(cluster.sql(state), "10|0");

    // This needs the survivor's WAL, which only the bucket has by now.
    cluster.must(&["branch", "create", "past", "--at", &in_tail]);
    cluster.must(&["endpoint", "start", "past"]);
    assert_eq!(cluster.try_sql_on("past", "postgres", "select sum(i) from t").as_deref(), Ok("3"));
}

#[test]
fn a_subscription_does_not_go_on_behind_changes_that_are_given_up() {
    let (publisher, subscribe) = publisher("abandon-publisher");
    let cluster = Cluster::up("abandon-subscriber");
    cluster.sql("create table t(i int primary key)");
    cluster.sql(&subscribe);
    wait_for_durable_rows(&cluster, "1");
    cluster.wait_safekeepers_level(MINUTE);
    cluster.must(&["endpoint", "stop", "main", "--immediate"]);
    lose_majority(&cluster);
    cluster.must(&["safekeeper", "abandon", "1", "2", "--yes"]);
    cluster.start();
    drop_inherited(&cluster, "main", &publisher);
}

/// Table t has the rows 1 and 2. Only the pageserver has the second, and `abandon` waits until the store accepts it.
fn abandoning_without_uploads(store: &Server, name: &str) -> Cluster {
    let cluster = up_on(store, name, Duration::from_secs(1));
    cluster.sql("create table t as select 1 i");
    wait_uploaded(&cluster);
    store.inject(Fault::Busy.rule().on(Verb::Put));
    kill(&cluster, 3);
    let acknowledged = lsn(&cluster.sql("insert into t values (2) returning pg_current_wal_insert_lsn()"));
    wait_until("the pageserver has it", MINUTE, || lsn(&cluster.branch("main").last_record_lsn) > acknowledged);
    cluster.must(&["endpoint", "stop", "main", "--immediate"]);
    lose_majority(&cluster);
    failed_up(&cluster);
    let timeline = cluster.branch("main").id;
    cluster.must(&["safekeeper", "abandon", "1", "2", "--yes", "--no-wait"]);
    wait_until("status says why it waits", MINUTE, || cluster.must(&["status"]).contains("once the bucket has its last commits"));
    assert_eq!(cluster.branch("main").id, timeline);
    cluster
}

#[test]
fn a_pageserver_that_loses_its_disk_during_abandon_gives_up_no_commit_unasked() {
    for gets_disk_back in [false, true] {
        let store = Server::start();
        let cluster = abandoning_without_uploads(&store, &format!("abandon-disk-{gets_disk_back}"));
        let (pageserver, aside) = (cluster.nth("pageserver", 0), cluster.dir.join("aside"));
        cluster.kill(&pageserver);
        fs::rename(&pageserver.data_dir, &aside).unwrap();
        store.heal();
        cluster.ironpage(&["up", "--detach", "--no-restart"]);
        wait_until("status says what may be lost", MINUTE, || cluster.must(&["status"]).contains("may lack commits that"));
        assert_says(&cluster.must_fail(1, &["safekeeper", "abandon", "1", "2"]), "is not recovered");

        if gets_disk_back {
            cluster.kill(&cluster.nth("pageserver", 0));
            fs::remove_dir_all(&pageserver.data_dir).unwrap();
            fs::rename(&aside, &pageserver.data_dir).unwrap();
            cluster.ironpage(&["up", "--detach", "--no-restart"]);
        } else {
            cluster.must(&["tenant", "recover", "main", "--accept-loss"]);
        }
        cluster.must(&["safekeeper", "abandon", "1", "2"]);
        cluster.start();
        assert_eq!(cluster.sql("select sum(i) from t"), if gets_disk_back { "3" } else { "1" });
        cluster.sql("create table afterwards()");
        wait_uploaded(&cluster);
    }
}

#[test]
fn a_new_timeline_takes_no_commit_before_the_bucket_has_what_it_begins_with() {
    let store = Server::start();
    let cluster = abandoning_without_uploads(&store, "abandon-unwritable");
    let timeline = cluster.branch("main").id;
    store.heal();
    wait_until("it goes on", 2 * MINUTE, || cluster.branch("main").id != timeline);
    cluster.must(&["safekeeper", "abandon", "1", "2"]);
    cluster.start();
    store.inject(Fault::Busy.rule().on(Verb::Put));
    cluster.sql("insert into t values (3)");
    let pageserver = cluster.nth("pageserver", 0);
    cluster.kill(&pageserver);
    fs::remove_dir_all(pageserver.data_dir).unwrap();
    store.heal();
    cluster.start();
    cluster.set_and_restart(&[]);
    assert_eq!(cluster.sql("select sum(i) from t"), "6");
}

#[test]
fn no_commit_of_the_survivor_is_given_up_because_ingest_has_stopped() {
    for has_slot in [false, true] {
        let cluster = Cluster::up(&format!("abandon-stopped-{has_slot}"));
        cluster.set_and_restart(&[LOGICAL]);
        cluster.sql("create table t as select 1 i");
        if has_slot {
            cluster.sql("select pg_create_logical_replication_slot('s', 'test_decoding')");
        }
        let timeline = cluster.branch("main").id;
        replace_pageserver(&cluster, "logical-message-unknown");
        cluster.sql("insert into t select 2 from pg_logical_emit_message(true, 'test', 'of a later version')");
        cluster.wait_safekeepers_level(MINUTE);
        wait_until("ingest has stopped", MINUTE, || cluster.branch("main").ingest_stopped.is_some());
        cluster.must(&["endpoint", "stop", "main", "--immediate"]);
        lose_majority(&cluster);
        cluster
            .command(&["safekeeper", "abandon", "1", "2", "--yes", "--no-wait"])
            .env("IRONPAGE_FAULT", "logical-message-unknown")
            .output()
            .unwrap();
        if has_slot {
            wait_until("status says why it waits", MINUTE, || cluster.must(&["status"]).contains("it has replication slots"));
        } else {
            wait_until("the survivor goes on", MINUTE, || cluster.branch("main").survives_failures == Some(1));
        }
        assert_eq!(cluster.branch("main").id, timeline);

        cluster.kill(&cluster.nth("pageserver", 0));
        cluster.ironpage(&["up", "--detach", "--no-restart"]);
        cluster.must(&["safekeeper", "abandon", "1", "2"]);
        cluster.start();
        let state = "select sum(i), (select count(*) from pg_replication_slots where plugin is not null) from t";
        assert_eq!(cluster.sql(state), "3|0");
    }
}

#[test]
fn what_is_reported_as_kept_survives_a_kill_of_the_pageserver_and_an_early_start_finds_the_new_timeline() {
    let cluster = Cluster::up("abandon-memory");
    let mut session = cluster.session();
    session.must("create table t as select 1 i");
    kill(&cluster, 3);
    let acknowledged = lsn(&session.must("insert into t values (2) returning pg_current_wal_insert_lsn()"));
    wait_until("the pageserver has it", MINUTE, || lsn(&cluster.branch("main").last_record_lsn) > acknowledged);
    cluster.must(&["endpoint", "stop", "main", "--immediate"]);
    lose_majority(&cluster);
    failed_up(&cluster);
    assert!(lsn_of(&cluster.json(&["status"])["losses"][0]["kept_lsn"]) > acknowledged);
    cluster.kill(&cluster.nth("pageserver", 0));
    failed_up(&cluster);

    cluster.must(&["safekeeper", "abandon", "1", "2", "--yes", "--no-wait"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(cluster.sql("select sum(i) from t"), "3");
}

#[test]
fn the_final_report_calls_no_commit_lost_that_a_running_endpoint_has_saved() {
    let cluster = Cluster::prepare("abandon-saved");
    cluster.must(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    let mut session = cluster.session();
    session.must("create table t(i int); insert into t values (1)");
    cluster.wait_safekeepers_level(MINUTE);
    let daemons = [safekeeper(&cluster, 1), safekeeper(&cluster, 2), safekeeper(&cluster, 3), cluster.nth("pageserver", 0)];
    daemons[2..].iter().for_each(|daemon| signal(daemon.pid.unwrap(), libc::SIGSTOP));
    session.must("insert into t values (2)");
    for id in [1, 2] {
        fs::rename(dir_of(&cluster, id), cluster.dir.join(format!("lost-{id}"))).unwrap();
    }
    daemons.iter().for_each(|daemon| cluster.kill(daemon));
    // The process monitor starts the survivor, which then waits for a peer to confirm its disk.
    wait_until("the loss is reported", MINUTE, || cluster.must(&["status"]).contains("unless its running endpoint"));

    let said = said(&cluster, &["safekeeper", "abandon", "1", "2", "--yes"]);
    let last = said.split_once("The final report").unwrap_or_else(|| panic!("{said}")).1;
    assert!(!last.contains("certainly lost"), "{said}");
    assert_eq!(cluster.sql("select sum(i) from t"), "3");
}

#[test]
fn a_survivor_whose_longer_log_is_of_an_older_term_does_not_replace_later_commits() {
    let cluster = Cluster::up("abandon-diverged");
    cluster.sql("create table t(i int); insert into t values (1)");
    let (timeline, aside) = (cluster.branch("main").id, cluster.dir.join("unmounted"));
    let mut waiting = cluster.session();
    let diverges_at = flushed(&cluster);
    [1, 2].into_iter().for_each(|id| kill(&cluster, id));
    waiting.send("insert into t select 2 from generate_series(1, 50000)");
    let end_of_log = || safekeeper(&cluster, 3).counters["flush_lsn:main"];
    wait_until("safekeeper 3 alone has much more WAL", MINUTE, || end_of_log() > diverges_at + (2 << 20));
    cluster.must(&["endpoint", "stop", "main", "--immediate"]);
    cluster.must(&["down"]);

    // The others elect a primary, which writes other WAL at the same positions.
    fs::rename(dir_of(&cluster, 3), &aside).unwrap();
    cluster.start();
    cluster.sql("insert into t values (3)");
    assert!(flushed(&cluster) < diverges_at + (2 << 20));
    wait_uploaded(&cluster);
    cluster.must(&["down"]);
    fs::rename(&aside, dir_of(&cluster, 3)).unwrap();
    [1, 2].into_iter().for_each(|id| wipe(&cluster, id));
    failed_up(&cluster);
    assert!(lsn_of(&cluster.json(&["status"])["losses"][0]["kept_lsn"]) < diverges_at + (2 << 20));

    cluster.must(&["safekeeper", "abandon", "1", "2", "--yes"]);
    cluster.start();
    assert_settled(&cluster, &[3, 4, 5], 3);
    assert_ne!(cluster.branch("main").id, timeline);
    assert_eq!(cluster.sql("select string_agg(i::text, ' ' order by i) from t"), "1 3");
}

#[test]
fn the_pageserver_goes_on_with_commits_that_the_bucket_lacks_when_all_safekeepers_are_lost() {
    let cluster = Cluster::up("abandon-all");
    assert_eq!([1, 2].map(|id| replace(&cluster, id)), [4, 5]);
    let (written, committed) = (Writer::start(&cluster, "main").stop(), flushed(&cluster));
    wait_until("the pageserver has all", MINUTE, || lsn(&cluster.branch("main").last_record_lsn) >= committed);
    for id in [3, 4, 5] {
        kill(&cluster, id);
        wipe(&cluster, id);
    }
    assert_says(&cluster.must(&["status"]), "`ironpage safekeeper abandon 3 4 5`");
    cluster.must(&["safekeeper", "abandon", "3", "4", "5", "--yes"]);
    assert_settled(&cluster, &[6, 7, 8], 3);
    written.check(&cluster);
    cluster.sql("create table afterwards()");
    wait_uploaded(&cluster);
}

#[test]
fn wal_that_a_child_has_come_off_is_never_written_again() {
    let cluster = Cluster::up("abandon-child");
    cluster.sql("create table t(i int); insert into t values (1)");
    let timeline = cluster.branch("main").id;
    wait_uploaded(&cluster);
    kill(&cluster, 3);
    cluster.sql("insert into t values (2)");
    cluster.must(&["branch", "create", "kid"]);
    let fork = lsn(&cluster.branch("kid").parent_lsn.unwrap());
    // The pageserver forgets what it had in memory. The bucket may or may not have it.
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.must(&["endpoint", "stop", "main", "--immediate"]);
    lose_majority(&cluster);
    failed_up(&cluster);
    let loss = &cluster.json(&["safekeeper", "abandon", "1", "2", "--yes"])["losses"][0];
    assert!(lsn_of(&loss["kept_lsn"]) >= fork || lsn_of(&loss["certainly_lost_to_lsn"]) >= fork, "{loss}");
    cluster.start();
    assert_ne!(cluster.branch("main").id, timeline);
    assert_eq!(cluster.sql("select min(i) from t"), "1");
}
