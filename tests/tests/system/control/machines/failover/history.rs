//! Clients that write and read through each proxy, and record what they were told.

use super::rack::{Database, Rack};
use ironpage_tests::Outcome;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// Longer than any failover, so the product has to end the connections that lead nowhere.
const PATIENCE: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
struct Commit {
    id: u64,
    proxy: usize,
    sent_at: Instant,
    acknowledged_at: Instant,
}

#[derive(Default)]
pub struct History {
    next_id: AtomicU64,
    commits: Mutex<Vec<Commit>>,
    /// The proxy, the time and the error of each statement that has failed.
    failures: Mutex<Vec<(usize, Instant, String)>>,
    reads: AtomicU64,
    stale_reads: AtomicU64,
    is_running: AtomicBool,
}

impl History {
    /// The clients use table `t` for as long as `work` takes.
    pub fn record<T>(&self, rack: &Rack, database: &Database, work: impl FnOnce() -> T) -> T {
        self.is_running.store(true, SeqCst);
        std::thread::scope(|scope| {
            for (proxy, writes) in (0..3).flat_map(|proxy| [(proxy, true), (proxy, false)]) {
                scope.spawn(move || self.client(rack, database, proxy, writes));
            }
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
            self.is_running.store(false, SeqCst);
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn client(&self, rack: &Rack, database: &Database, proxy: usize, writes: bool) {
        let mut session = None;
        while self.is_running.load(SeqCst) {
            std::thread::sleep(PAUSE);
            let last = self.commits.lock().unwrap().last().map(|commit| commit.id);
            let Some(id) = (if writes { Some(self.next_id.fetch_add(1, SeqCst)) } else { last }) else { continue };
            let (sql, sent_at) =
                (if writes { "insert into t select" } else { "select count(*) from t where id =" }, Instant::now());
            match session.get_or_insert_with(|| rack.session(proxy, database)).run(&format!("{sql} {id}"), PATIENCE) {
                Outcome::Success(_) if writes => {
                    self.commits.lock().unwrap().push(Commit { id, proxy, sent_at, acknowledged_at: Instant::now() })
                }
                Outcome::Success(count) => _ = if count == "1" { &self.reads } else { &self.stale_reads }.fetch_add(1, SeqCst),
                failure => {
                    self.failures.lock().unwrap().push((proxy, Instant::now(), format!("{failure:?}")));
                    session = None;
                    std::thread::sleep(4 * PAUSE);
                }
            }
        }
    }

    /// How long it has taken from `since` until a new commit through this proxy was acknowledged.
    pub fn first_commit(&self, proxy: usize, since: Instant) -> Option<Duration> {
        self.commits
            .lock()
            .unwrap()
            .iter()
            .find(|it| it.proxy == proxy && it.sent_at > since)
            .map(|it| it.acknowledged_at - since)
    }

    pub fn failures(&self, proxy: usize, since: Instant) -> Vec<String> {
        self.failures.lock().unwrap().iter().filter(|it| it.0 == proxy && it.1 > since).map(|it| it.2.clone()).collect()
    }

    pub fn check(&self, rack: &Rack, database: &Database) {
        let rows: BTreeSet<u64> = rack.session(0, database).must("table t").lines().map(|id| id.parse().unwrap()).collect();
        let (commits, reads) = (self.commits.lock().unwrap(), self.reads.load(SeqCst));
        let lost = Vec::from_iter(commits.iter().map(|commit| commit.id).filter(|id| !rows.contains(id)));
        assert_eq!((lost, self.stale_reads.load(SeqCst)), (vec![], 0), "lost commits, and the number of stale reads");
        assert!(commits.len() > 10 && reads > 10, "the clients have hardly run");
        println!("failover: {} commits, none lost; {reads} reads, none stale", commits.len());
    }
}
