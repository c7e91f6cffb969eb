//! Writers slow down to the speed of a slow pageserver, and do not wait for one that is down.

use super::{LONG, Load, end_load};
use crate::amount;
use ironpage_tests::{Cluster, Session, keeps_within, signal, wait_until};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// A slow pageserver stands still and runs by turns.
const STOPPED: Duration = Duration::from_millis(150);
const RUNNING: Duration = Duration::from_millis(5);
/// How long `branch create` waits for ingest.
const LAG_MAX: Duration = Duration::from_secs(10);

fn insert(rows: u64) -> String {
    format!("insert into t select generate_series(1, {rows}), repeat('x', 100)")
}

fn counter(session: &mut Session, name: &str) -> u64 {
    session.must(&format!("select value from ironpage_stats() where name = '{name}'")).parse().unwrap()
}

/// Returns how long the pageserver takes for the WAL that is committed now.
fn lag(session: &mut Session) -> Duration {
    let (committed, begun) = (counter(session, "commit_lsn"), Instant::now());
    wait_until("the pageserver has ingested the WAL", LONG, || counter(session, "ingested_lsn") >= committed);
    begun.elapsed()
}

/// Writes 40 MB of WAL, and returns for how long that was paused.
fn pause_of_a_load(session: &mut Session) -> Duration {
    let before = counter(session, "ingest_throttled_us");
    session.must(&insert(250_000));
    Duration::from_micros(counter(session, "ingest_throttled_us") - before)
}

fn while_slow<T>(pid: i32, work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (_working, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(RUNNING) == Err(RecvTimeoutError::Timeout) {
                signal(pid, libc::SIGSTOP);
                std::thread::sleep(STOPPED);
                signal(pid, libc::SIGCONT);
            }
        });
        work()
    })
}

#[test]
fn writers_slow_down_only_for_a_slow_pageserver() {
    let cluster = Cluster::up("backpressure");
    let pageserver = cluster.nth("pageserver", 0);
    cluster.sql("create table t (i bigint, filler text) with (autovacuum_enabled = off)");
    cluster.sql(&insert(1000));
    assert_eq!(cluster.counter("ingest_throttled_us"), 0);
    let session = &mut cluster.session();

    for (name, rows, clients) in [("small", 100, "16"), ("bulk", 50_000_000, "1")] {
        // Let the endpoint forget the full speed first. Compaction slows ingest down gradually, not all at once.
        lag(session);
        wait_until("ingest is idle", LONG, || counter(session, "ingest_bytes_per_s") < 3_000_000);
        let (paused_us, start) = (counter(session, "ingest_throttled_us"), counter(session, "commit_lsn"));
        let load = while_slow(pageserver.pid.unwrap(), || {
            let (load, begun) = (Load::of(&cluster, &insert(rows), &["-c", clients]), Instant::now());
            let mut worst = Duration::ZERO;
            while begun.elapsed() < Duration::from_secs(amount(4, 60)) {
                worst = worst.max(lag(session));
            }
            let speed = (counter(session, "commit_lsn") - start) as f64 / begun.elapsed().as_micros() as f64;
            let paused = Duration::from_micros(counter(session, "ingest_throttled_us") - paused_us);
            println!("{name}: {speed:.1} MB/s of WAL, a lag of at most {worst:.1?}, pauses of {paused:.1?}");
            assert!(worst < LAG_MAX && paused > Duration::from_millis(500));
            cluster.must(&["branch", "create", name]);
            load
        });
        end_load(&cluster, load);
    }

    keeps_within("the pauses for a healthy pageserver", Duration::from_millis(100), || {
        lag(session);
        let pause = pause_of_a_load(session);
        println!("healthy: pauses of {pause:.1?}");
        pause
    });
    cluster.kill(&pageserver);
    keeps_within("the pauses for a pageserver that is down", Duration::ZERO, || pause_of_a_load(session));
}
