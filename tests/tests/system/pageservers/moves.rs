//! Tenants move while clients work.

use super::{MINUTE, column, move_to, on_store, owner, up, wait_healthy, with_etcd};
use crate::bad_input::disk::Disk;
use crate::bucket::writer::Writer;
use crate::bucket::{assert_says, items, restore};
use crate::collection::Load;
use ironpage_tests::etcd::Etcd;
use ironpage_tests::s3::{Fault, Server};
use ironpage_tests::{Cluster, Outcome, eventually, keeps_within, signal, wait_until};
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

const TINY_CACHE: [(&str, &str); 3] = [("shared_buffers", "2MB"), ("ironpage.cache_size", "8MB"), ("ironpage.prewarm_size", "0")];
const BALANCED: &str = "select count(distinct sum) from (select sum(abalance) from pgbench_accounts union all \
    select sum(bbalance) from pgbench_branches union all select sum(delta) from pgbench_history) sums";

/// Runs `work` while `step` is repeated. Returns the longest step.
fn beside(mut step: impl FnMut() + Send, work: impl FnOnce()) -> Duration {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let steps = scope.spawn(|| {
            let mut longest = Duration::ZERO;
            while !is_done.load(Relaxed) {
                let began = Instant::now();
                step();
                longest = longest.max(began.elapsed());
                std::thread::sleep(Duration::from_millis(5));
            }
            longest
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_done.store(true, Relaxed);
        outcome.map_or_else(|panic| std::panic::resume_unwind(panic), |()| steps.join().unwrap())
    })
}

#[test]
fn ten_moves_under_pgbench_end_no_session_fail_no_transaction_and_pause_reads_for_under_a_second() {
    let (store, cluster) = (Server::start(), Cluster::prepare("moves-pgbench"));
    let etcd = Etcd::beside(&cluster);
    up(&cluster, 3, &[on_store(&store), with_etcd(&etcd)].concat());
    cluster.pgbench(&["-i", "-q", "-s", "2"]);
    cluster.sql("create unlogged table scratch as select generate_series(1, 1000) g");
    cluster.set_and_restart(&TINY_CACHE);
    let (postmaster, mut reader) = (cluster.process("postgres", "main").pid, cluster.session());
    // pgbench ends at the first failed transaction or lost connection.
    let mut pgbench = Load(cluster.pgbench_start(&["-n", "-c", "2", "-R", "100", "-T", "3600"]));
    let (mut number, mut moves) = (0, 0);
    keeps_within("the longest read during ten moves", Duration::from_secs(1), || {
        let fetched = cluster.counter("fetched_pages");
        let read = || {
            number = (number + 7919) % 200_000;
            assert_eq!(reader.must(&format!("select count(*) from pgbench_accounts where aid = {}", number + 1)), "1");
        };
        let longest = beside(read, || {
            for _ in 0..10 {
                moves += 1;
                move_to(&cluster, "main", moves % 3 + 1);
                assert!(pgbench.is_running(), "pgbench has ended at move {moves}");
            }
        });
        let fetched = cluster.counter("fetched_pages") - fetched;
        println!("the longest read took {longest:?}; the endpoint has fetched {fetched} pages");
        assert!(fetched > 200, "the cache is too large for this test");
        longest
    });
    drop(pgbench);
    assert_eq!(reader.must(BALANCED), "1");
    assert_eq!(reader.must("select count(*) from scratch"), "1000");
    assert_eq!(cluster.process("postgres", "main").pid, postmaster);
    wait_healthy(&cluster);
}

#[test]
fn a_sleeping_tenant_moves_with_its_commits_and_its_unlogged_rows() {
    let (store, cluster) = (Server::start(), Cluster::prepare("moves-sleeping"));
    up(&cluster, 2, &on_store(&store));
    // The bundle has two parts.
    cluster.sql("create unlogged table scratch as select g, repeat('x', 1000) filler from generate_series(1, 18000) g");
    let written = Writer::start(&cluster, "main").stop();
    cluster.must(&["endpoint", "stop", "main"]);
    move_to(&cluster, "main", 2);
    fs::remove_dir_all(cluster.dir.join("endpoints/main")).unwrap();
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(cluster.sql("select count(*) from scratch"), "18000");
    wait_until("the used bundle is deleted", MINUTE, || !store.objects().keys().any(|key| key.contains("/clean-stops/")));
    written.check(&cluster);

    // A restore brings back the tenants of all pageservers.
    cluster.must(&["tenant", "create", "other"]);
    assert_eq!(owner(&cluster, "other"), 1);
    cluster.must(&["down"]);
    let new = Cluster::prepare("moves-restored");
    let report = restore(&new, &store.arguments(), &[]);
    assert!(
        report["had_stopped"] == true && items(&report["damage"]).is_empty() && items(&report["losses"]).is_empty(),
        "{report}"
    );
    assert_eq!(items(&report["restored"]).len(), 2, "{report}");
    written.check(&new);
}

#[test]
fn an_endpoint_that_stops_during_a_move_leaves_its_unlogged_rows_with_the_new_pageserver() {
    let (store, cluster) = (Server::start(), Cluster::prepare("moves-stopping"));
    up(&cluster, 2, &on_store(&store));
    cluster.sql("create unlogged table scratch as select 7");
    store.inject(Fault::Slow(Duration::from_secs(3)).rule().keys_containing("/inventor"));
    cluster.must(&["tenant", "move", "main", "--to", "2", "--no-wait"]);
    wait_until("the owner uploads", MINUTE, || cluster.json(&["pageserver", "list"])["moves"][0]["step"] != "downloading");
    let read_log = || fs::read_to_string(cluster.dir.join("logs/postgres-main.log")).unwrap();
    std::thread::scope(|scope| {
        let stop = scope.spawn(|| cluster.must(&["endpoint", "stop", "main"]));
        wait_until("the stop meets the move", MINUTE, || read_log().contains("wait for the tenant's move") || stop.is_finished());
        store.heal();
    });
    let log = read_log();
    assert!(!log.contains("stay on this machine"), "{log}");
    fs::remove_dir_all(cluster.dir.join("endpoints/main")).unwrap();
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(cluster.sql("table scratch"), "7");
}

#[test]
fn requests_and_read_only_endpoints_do_not_notice_moves() {
    let cluster = Cluster::prepare("moves-requests");
    up(&cluster, 3, &[]);
    cluster.sql("create table t as select generate_series(1, 200000) g");
    cluster.set_and_restart(&TINY_CACHE);
    cluster.must(&["endpoint", "start", "past", "--branch", "main", "--at", &cluster.sql("select pg_current_wal_flush_lsn()")]);
    let (mut past, mut count) = (cluster.session_on("past"), 0);
    let ask = |method: &str, path: &str, body: &str, statuses: &[u16]| {
        let answer = cluster.http(method, &format!("/v1/tenants{path}"), body);
        assert!(statuses.contains(&answer.status), "{method} {path}: {} {}", answer.status, answer.body);
        answer.body
    };
    let requests = || {
        count += 1;
        ask("POST", "/main/branches", &format!(r#"{{"name": "b{count}", "from": "main"}}"#), &[201]);
        ask("GET", &format!("/main/branches/b{count}"), "", &[200]);
        assert_says(&ask("GET", "", "", &[200]), r#""name":"main""#);
        ask("DELETE", &format!("/main/branches/b{count}"), "", &[202, 204]);
        ask("GET", &format!("/main/branches/b{count}"), "", &[404]);
        assert_eq!(past.must("select sum(g) from t"), "20000100000");
    };
    beside(requests, || [2, 3, 1, 3, 2, 1].into_iter().for_each(|to| move_to(&cluster, "main", to)));
    assert!(count > 2, "only {count} rounds of requests");
}

#[test]
fn a_tenant_that_cannot_be_attached_goes_back_without_force() {
    let cluster = Cluster::prepare("moves-stuck");
    up(&cluster, 2, &[]);
    cluster.sql("create table t as select 1 g");
    // An attach needs a directory of this name.
    let marks = cluster.nth("pageserver", 1).data_dir.join("in-transit");
    fs::remove_dir(&marks).and_then(|()| fs::write(&marks, "")).unwrap();
    cluster.must(&["pageserver", "drain", "1", "--no-wait"]);
    wait_until("the list shows the obstacle", MINUTE, || {
        cluster.must(&["pageserver", "list"]).contains("takes it over; it waits")
    });
    cluster.must_fail(1, &["status", "--check"]);
    assert_says(&cluster.must(&["pageserver", "list"]), "draining");
    move_to(&cluster, "main", 1);
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    assert_eq!(cluster.sql_on("dev", "select g from t"), "1");
}

#[test]
fn a_full_pageserver_gets_no_tenant_and_up_warns_of_a_disk_that_is_not_mounted() {
    let cluster = Cluster::up("moves-full");
    let dir = cluster.dir.join("disk");
    fs::create_dir(&dir).unwrap();
    let disk = Disk::under(&dir, 48);
    cluster.must(&["pageserver", "add", "--data-dir", dir.to_str().unwrap()]);
    // Without the right to mount, the disk has no size of its own.
    if column(&cluster, "/load/free_bytes")[1].as_u64() < Some(48 << 20) {
        assert_says(&cluster.must_fail(1, &["tenant", "move", "main", "--to", "2"]), "the disk of pageserver 2 is full");
        assert_says(&cluster.must_fail(1, &["pageserver", "drain", "1"]), "silent, draining or full");
    }
    cluster.must(&["down"]);
    fs::remove_dir_all(dir.join("pageserver-2")).unwrap();
    let output = cluster.ironpage(&["up", "--detach", "--no-restart"]);
    assert_says(&String::from_utf8_lossy(&output.stderr), "pageserver-2 is missing");
    cluster.must(&["down"]);
    drop(disk);
}

#[test]
fn a_rebalance_moves_tenants_off_a_full_disk() {
    let cluster = Cluster::up("moves-filled");
    let dir = cluster.dir.join("disk");
    fs::create_dir(&dir).unwrap();
    let disk = Disk::under(&dir, 160);
    cluster.must(&["pageserver", "add", "--data-dir", dir.to_str().unwrap()]);
    move_to(&cluster, "main", 2);
    // Without the right to mount, the disk has no size of its own.
    if let Some(free_bytes) = column(&cluster, "/load/free_bytes")[1].as_u64().filter(|bytes| *bytes < 160 << 20) {
        fs::write(dir.join("filler"), vec![1; free_bytes as usize - (40 << 20)]).unwrap();
        cluster.must(&["pageserver", "rebalance"]);
        assert_eq!(owner(&cluster, "main"), 1);
    }
    cluster.must(&["down"]);
    drop(disk);
}

#[test]
fn a_pageserver_is_removed_only_once_its_deleted_tenants_have_left_the_bucket() {
    let (store, cluster) = (Server::start(), Cluster::prepare("moves-purged"));
    up(&cluster, 2, &on_store(&store));
    let id = cluster.json(&["tenant", "create", "other"])["id"].as_str().unwrap().to_string();
    assert_eq!(owner(&cluster, "other"), 2);
    cluster.must(&["endpoint", "stop", "main"]);
    let layers = || store.objects().keys().filter(|key| key.contains(&id) && key.ends_with(".layer")).count();
    wait_until("its layers are uploaded", MINUTE, || layers() > 0);
    cluster.must(&["tenant", "create", "kept"]);
    move_to(&cluster, "kept", 2);
    cluster.must(&["tenant", "delete", "other", "--recursive"]);
    let refusal = cluster.http("DELETE", "/v1/pageservers/2", "");
    assert_says(&refusal.body, "still has tenants");
    cluster.must(&["tenant", "delete", "kept", "--recursive"]);

    store.inject(Fault::Busy.rule().keys_containing("tenants/"));
    let begin = || {
        let mut removal = Load(cluster.command(&["pageserver", "remove", "2"]).stderr(Stdio::piped()).spawn().unwrap());
        let mut said = BufReader::new(removal.0.stderr.take().unwrap()).lines();
        assert_says(&said.next().unwrap().unwrap(), "waiting, because");
        (removal, said)
    };
    // The signals keep the cancellation from falling into an attempt.
    let (cancelled, mut said) = begin();
    signal(cancelled.0.id() as _, libc::SIGSTOP);
    cluster.must(&["pageserver", "drain", "2", "--cancel"]);
    signal(cancelled.0.id() as _, libc::SIGCONT);
    assert_says(&said.next().unwrap().unwrap(), "another command has cancelled its drain");

    // The wait outlasts a restart of the pageserver that the command asks.
    let (mut removal, said) = begin();
    cluster.kill(&cluster.nth("pageserver", 0));
    let stand_in = eventually("the port is free", MINUTE, || TcpListener::bind(("127.0.0.1", cluster.port_base + 5)).ok());
    stand_in.set_nonblocking(true).unwrap();
    wait_until("the command asks in vain", MINUTE, || stand_in.accept().is_ok());
    drop(stand_in);
    store.heal();
    cluster.start();
    wait_until("the removal has ended", 2 * MINUTE, || removal.0.try_wait().unwrap().is_some());
    assert!(removal.0.wait().unwrap().success(), "{:?}", said.collect::<Vec<_>>());
    assert_eq!(layers(), 0);
}

#[test]
fn a_deleted_tenant_is_purged_although_its_metadata_has_overtaken_its_last_manifest() {
    let (store, cluster) = (Server::start(), Cluster::prepare("moves-overtaken"));
    up(&cluster, 2, &on_store(&store));
    let id = "5".repeat(32);
    assert_eq!(cluster.http("POST", "/v1/tenants", &format!(r#"{{"name": "other", "id": "{id}"}}"#)).status, 201);
    assert_eq!(owner(&cluster, "other"), 2);
    let has = |kind: &str| store.objects().keys().any(|key| key.contains(&format!("{id}/{kind}")));
    wait_until("it has a manifest", MINUTE, || has("inventor"));
    store.inject(Fault::Slow(Duration::from_secs(4)).rule().keys_containing(&format!("{id}/inventor")));
    cluster.must(&["tenant", "delete", "other"]);
    wait_until("its metadata is uploaded alone", MINUTE, || has("metadata"));
    store.heal();
    wait_until("the pageserver can be removed", MINUTE, || cluster.http("DELETE", "/v1/pageservers/2", "").status == 204);
    assert!(!has("metadata"));
}

#[test]
fn status_reports_tenants_that_an_emptied_pageserver_has_not_fetched_yet() {
    let (store, cluster) = (Server::start(), Cluster::prepare("moves-emptied"));
    up(&cluster, 2, &on_store(&store));
    let id = cluster.json(&["tenant", "create", "other"])["id"].as_str().unwrap().to_string();
    assert_eq!(owner(&cluster, "other"), 2);
    cluster.must(&["down"]);
    fs::remove_dir_all(cluster.dir.join("pageserver-2")).unwrap();
    store.inject(Fault::Slow(Duration::from_secs(8)).rule().keys_containing(&id));
    cluster.start();
    let status = cluster.must(&["status"]);
    ["does not serve some of its tenants yet (1)", "such as those of tenant 'other'"]
        .iter()
        .for_each(|it| assert_says(&status, it));
    store.heal();
    wait_healthy(&cluster);
}

#[test]
fn the_tenants_of_a_dead_or_frozen_pageserver_are_taken_away_without_a_loss() {
    let (store, cluster) = (Server::start(), Cluster::prepare("moves-forced"));
    up(&cluster, 3, &on_store(&store));
    cluster.sql("create table t as select generate_series(1, 500000) g");
    cluster.set_and_restart(&TINY_CACHE);
    move_to(&cluster, "main", 2);
    let (writer, mut reader) = (Writer::start(&cluster, "main"), cluster.session());
    cluster.must(&["branch", "create", "late"]);
    cluster.kill(&cluster.nth("pageserver", 1));
    reader.send("select count(*) from t");
    cluster.must_fail(1, &["status", "--check"]);
    assert_says(&cluster.must(&["status"]), "`ironpage pageserver drain 2 --force`");
    assert_eq!(cluster.http("GET", "/v1/tenants", "").status, 503, "a list without the tenant would say that it is deleted");
    assert_says(&cluster.must_fail(1, &["pageserver", "drain", "2"]), "add `--force`");
    cluster.must(&["tenant", "move", "main", "--to", "3", "--force"]);
    assert_eq!(reader.answer(MINUTE), Outcome::Success("500000".into()));
    assert!(!cluster.must(&["status"]).contains("drain 2 --force"), "status advises to drain a pageserver without tenants");

    let frozen = cluster.nth("pageserver", 2).pid.unwrap();
    signal(frozen, libc::SIGSTOP);
    reader.send("select count(*) from t");
    cluster.must(&["pageserver", "drain", "3", "--force"]);
    assert_eq!(reader.answer(MINUTE), Outcome::Success("500000".into()));
    signal(frozen, libc::SIGCONT);
    cluster.start();
    let written = writer.stop();
    wait_healthy(&cluster);
    assert_eq!(owner(&cluster, "main"), 1);
    let status = cluster.must(&["status"]);
    assert!(!status.contains("the store has lost"), "the former owner blames the store for its successor's deletions: {status}");
    assert_eq!(cluster.branch("late").parent.as_deref(), Some("main"));

    // An owner that has lost its disk recovers its own tenants, and takes no others.
    cluster.must(&["tenant", "create", "other"]);
    move_to(&cluster, "other", 2);
    let first = cluster.nth("pageserver", 0);
    cluster.kill(&first);
    fs::remove_dir_all(&first.data_dir).unwrap();
    cluster.start();
    assert_eq!([owner(&cluster, "main"), owner(&cluster, "other")], [1, 2]);
    written.check(&cluster);
}
