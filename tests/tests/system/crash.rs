//! kill -9 for every process in turn: what a client was told stays true.

use crate::amount;
use ironpage_tests::{Cluster, Outcome, Session, alive, keeps_within, signal, wait_until};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Inserts numbers, in one transaction each, until it is told to stop or is cut off. Returns those whose COMMIT was answered.
fn insert_until(stop: &AtomicBool, mut session: Session, first: u64) -> BTreeSet<u64> {
    let mut acknowledged = BTreeSet::new();
    for number in first.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        match session.run(&format!("insert into acked values ({number})"), Duration::from_secs(20)) {
            Outcome::Success(_) => acknowledged.insert(number),
            _ => break,
        };
    }
    acknowledged
}

/// Tells the clients to stop when dropped, so also if `disturb` panics: the scope would wait for them forever.
struct Stopping<'a>(&'a AtomicBool);

impl Drop for Stopping<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `disturb` while four clients insert numbers. Returns the numbers that the clients were told are committed.
pub fn commits_during(cluster: &Cluster, round: u64, disturb: impl FnOnce()) -> BTreeSet<u64> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..4)
            .map(|client| {
                let (session, stop) = (cluster.session(), &stop);
                scope.spawn(move || insert_until(stop, session, round * 10_000_000 + client * 1_000_000))
            })
            .collect();
        let stopping = Stopping(&stop);
        disturb();
        drop(stopping);
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    })
}

pub fn assert_all_there(cluster: &Cluster, acknowledged: &BTreeSet<u64>) {
    let there: BTreeSet<u64> = cluster.sql("select i from acked").lines().map(|line| line.parse().unwrap()).collect();
    let lost: Vec<_> = acknowledged.difference(&there).take(10).collect();
    assert!(lost.is_empty(), "acknowledged and gone: {lost:?} ... of {}", acknowledged.len());
}

#[test]
fn no_acknowledged_commit_is_lost_when_the_postmaster_dies() {
    let cluster = Cluster::up("crash-postmaster");
    cluster.sql("create table acked(i bigint primary key)");
    let mut acknowledged = BTreeSet::new();
    for round in 1..=amount(4, 20) {
        let before = cluster.sql("select count(*) from acked").parse::<usize>().unwrap();
        let told = commits_during(&cluster, round, || {
            wait_until("some commits", Duration::from_secs(30), || {
                cluster.sql("select count(*) from acked").parse::<usize>().unwrap() > before + 200
            });
            let postgres = cluster.process("postgres", "main");
            cluster.kill(&postgres);
            let _ = std::fs::remove_dir_all(&postgres.data_dir);
        });
        assert!(!told.is_empty());
        acknowledged.extend(told);
        cluster.must(&["endpoint", "start", "main"]);
        cluster.wait_ready(Duration::from_secs(30));
        assert_all_there(&cluster, &acknowledged);
    }
}

#[test]
fn a_killed_backend_has_postgres_back_in_five_seconds() {
    let cluster = Cluster::up("crash-backend");
    cluster.sql("create table t as select generate_series(1, 1000) i");
    keeps_within("Postgres is back", Duration::from_secs(5), || {
        let mut session = cluster.session();
        let backend: i32 = session.must("select pg_backend_pid()").parse().unwrap();
        let postmaster = cluster.process("postgres", "main").pid.unwrap();
        let killed = Instant::now();
        signal(backend, libc::SIGKILL);
        wait_until("the old postmaster is gone", Duration::from_secs(60), || !alive(postmaster));
        wait_until("Postgres is back", Duration::from_secs(60), || cluster.try_sql("select 1").is_ok());
        killed.elapsed()
    });
    assert_eq!(cluster.sql("select count(*) from t"), "1000");
}

#[test]
fn a_killed_pageserver_catches_up_while_cached_reads_go_on() {
    let cluster = Cluster::up("crash-pageserver");
    cluster.sql("create table acked(i bigint primary key)");
    cluster.sql("create table cached as select g i, repeat('x', 100) pad from generate_series(1, 20000) g");
    cluster.sql("select count(*) from cached");
    let mut reader = cluster.session();
    let mut count = cluster.session();
    let mut committed = move || count.must("select count(*) from acked").parse::<usize>().unwrap();
    let told = commits_during(&cluster, 1, || {
        for _ in 0..amount(2, 10) {
            let before = committed();
            cluster.kill(&cluster.nth("pageserver", 0));
            for _ in 0..50 {
                assert_eq!(reader.run("select count(*) from cached", Duration::from_secs(5)), Outcome::Success("20000".into()));
            }
            wait_until("commits go on", Duration::from_secs(60), || committed() > before + 60);
            cluster.start();
            let commit = cluster.branch("main").commit_lsn;
            let caught_up = || lsn(&cluster.branch("main").last_record_lsn) >= lsn(&commit);
            wait_until("the pageserver caught up", Duration::from_secs(60), caught_up);
        }
    });
    assert!(told.len() > 100, "commits went on: {}", told.len());
    assert_all_there(&cluster, &told);
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_all_there(&cluster, &told);
    assert_eq!(cluster.sql("select count(*) from cached"), "20000");
}

/// If the cancel ended the split there, a page would stay in memory whose beginning is not in the WAL. A VACUUM that changes this
/// page would make it unreadable for good.
#[test]
fn a_cancel_does_not_end_a_split_that_waits_for_a_page() {
    let cluster = Cluster::up("crash-split");
    cluster.sql("create table t as select generate_series(1, 200000) i");
    cluster.sql("create index on t(i) with (deduplicate_items = off)");
    // Empty the cache. Prewarming would race with this test for the page that the split must wait for.
    cluster.set_and_restart(&[("ironpage.prewarm_size", "0")]);
    let (mut session, mut observer) = (cluster.session(), cluster.session());
    let backend: i32 = session.must("select pg_backend_pid()").parse().unwrap();
    let waits = format!("select count(*) from pg_stat_activity where pid = {backend} and wait_event = 'IronpagePageRead'");
    assert_eq!(observer.must(&waits), "0");
    let insert = |rows: u32| format!("insert into t select 100000 from generate_series(1, {rows})");
    session.must(&insert(1));

    let pageserver = cluster.nth("pageserver", 0).pid.unwrap();
    signal(pageserver, libc::SIGSTOP);
    session.send(&insert(1000));
    wait_until("it waits for the page behind the one that is full", Duration::from_secs(10), || observer.must(&waits) == "1");
    signal(backend, libc::SIGINT);
    assert_eq!(session.answer(Duration::from_secs(1)), Outcome::Waiting);
    signal(pageserver, libc::SIGCONT);
    let answer = session.answer(Duration::from_secs(60));
    assert!(matches!(&answer, Outcome::Failed(why) if why.contains("canceling statement due to user request")), "{answer:?}");

    cluster.sql("vacuum t");
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    cluster.sql("vacuum (index_cleanup on) t");
    let mut reader = cluster.session();
    reader.must("set enable_seqscan = off");
    assert_eq!(
        reader.must("select count(*), sum(i) from t where i between 1 and 200000"),
        format!("200001|{}", 20_000_200_000_u64)
    );
}

/// When a session ends, it drops its temporary tables. For that it reads catalogs that nobody needed before.
#[test]
fn a_session_with_temporary_tables_ends_without_the_pageserver() {
    let cluster = Cluster::up("crash-temporary");
    let with_table = || {
        let mut session = cluster.session();
        session.must("create temporary table t as select 1 as i");
        session
    };
    let (mut leaving, _staying) = (with_table(), with_table());
    let backend: i32 = leaving.must("select pg_backend_pid()").parse().unwrap();
    let log = cluster.process("postgres", "main").log;
    cluster.kill(&cluster.nth("pageserver", 0));
    drop(leaving);
    wait_until("the session is over", Duration::from_secs(30), || !alive(backend));
    let log = std::fs::read(log).unwrap();
    assert!(String::from_utf8_lossy(&log).contains("this session ends without the pageserver"), "it missed no page");
    cluster.must(&["endpoint", "stop", "main"]);

    // The tables that these sessions left do no harm.
    cluster.start();
    drop([with_table(), with_table()]);
}

/// These commands write a sequence's page to the WAL, with a number of values that need no further record. After the next start,
/// the sequence would give out these values again.
#[test]
fn copied_sequences_go_on_after_a_restart() {
    let cluster = Cluster::up("crash-sequences");
    let insert = |table: &str| format!("insert into {table} select nextval('{table}_i_seq') from generate_series(1, 3)");
    cluster.sql("create unlogged table unlogged(i serial primary key)");
    cluster.sql(&insert("unlogged"));
    cluster.sql("alter table unlogged set logged");
    cluster.sql(&insert("unlogged"));

    cluster.sql("create table altered(i serial primary key)");
    cluster.sql(&insert("altered"));
    cluster.sql("alter sequence altered_i_seq start 2");
    cluster.sql(&insert("altered"));

    cluster.sql("create database template");
    cluster.try_sql_in("template", &format!("create table copied(i serial primary key); {}", insert("copied"))).unwrap();
    cluster.sql("create database made template template");
    cluster.try_sql_in("made", &insert("copied")).unwrap();

    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    let inserted = [("postgres", "unlogged"), ("postgres", "altered"), ("made", "copied")]
        .map(|(database, table)| cluster.try_sql_in(database, &insert(table)));
    assert!(inserted.iter().all(Result::is_ok), "{inserted:?}");
}

pub fn lsn(text: &str) -> u64 {
    let (high, low) = text.split_once('/').unwrap_or_else(|| panic!("'{text}' is no LSN"));
    u64::from_str_radix(high, 16).unwrap() << 32 | u64::from_str_radix(low, 16).unwrap()
}
