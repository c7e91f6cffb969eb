//! A client that commits all the time, and a check that a branch has exactly its commits.

use crate::collection::{LONG, NOISE};
use ironpage_tests::{Cluster, Outcome, wait_until};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::Duration;

/// Leaves the processors to the daemons.
const PAUSE: Duration = Duration::from_millis(10);
const TABLES: &str = "create extension if not exists amcheck;
                      create table if not exists written (g int primary key, writer text, noise bytea);
                      create table if not exists total as select 0 n";

/// Each commit appends a row to table `written`, and counts it in table `total`. No commit may fail.
pub struct Writer {
    before: Written,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    acknowledged: AtomicU64,
    is_stopped: AtomicBool,
}

/// What a branch must have.
#[derive(Clone)]
pub struct Written {
    endpoint: String,
    rows: u64,
    /// The number of those rows that were written on this endpoint. The others are inherited.
    own: u64,
}

impl Writer {
    /// Returns after the first commits.
    pub fn start(cluster: &Cluster, endpoint: &str) -> Writer {
        let mut session = cluster.session_on(endpoint);
        session.must(&format!("set client_min_messages = warning; {TABLES}"));
        let rows = session.must("select n from total").parse().unwrap();
        let (before, shared) = (Written { endpoint: endpoint.into(), rows, own: 0 }, Arc::new(Shared::default()));
        let (endpoint, state) = (endpoint.to_string(), shared.clone());
        let thread = std::thread::spawn(move || {
            for g in (rows + 1..).take_while(|_| !state.is_stopped.load(Relaxed)) {
                let sql = format!(
                    "with counted as (update total set n = n + 1) \
                     insert into written select g, '{endpoint}', {NOISE} from (select {g} g) one"
                );
                assert_eq!(session.run(&sql, LONG), Outcome::Success(String::new()), "commit {g} on {endpoint}");
                state.acknowledged.fetch_add(1, Relaxed);
                std::thread::sleep(PAUSE);
            }
        });
        let writer = Writer { before, shared, thread: Some(thread) };
        writer.wait_for_commits();
        writer
    }

    pub fn wait_for_commits(&self) {
        let wanted = self.shared.acknowledged.load(Relaxed) + 10;
        wait_until("commits continue", LONG, || {
            assert!(self.thread.as_ref().is_some_and(|thread| !thread.is_finished()), "a commit has failed");
            self.shared.acknowledged.load(Relaxed) >= wanted
        });
    }

    /// Waits for a few more commits, and stops.
    pub fn stop(mut self) -> Written {
        self.wait_for_commits();
        self.shared.is_stopped.store(true, Relaxed);
        self.thread.take().unwrap().join().unwrap();
        let own = self.shared.acknowledged.load(Relaxed);
        Written { rows: self.before.rows + own, own, ..self.before.clone() }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Relaxed);
    }
}

impl Written {
    /// Starts the endpoint with an empty cache, so that all pages come from the pageserver, and checks every row.
    pub fn check(&self, cluster: &Cluster) {
        let Written { endpoint, rows, own } = self;
        if cluster.status().processes.iter().any(|process| process.name == *endpoint && process.pid.is_some()) {
            cluster.must(&["endpoint", "stop", endpoint]);
        }
        cluster.must(&["endpoint", "start", endpoint]);
        let found =
            cluster.sql_on(endpoint, &format!("select count(*), count(*) filter (where writer = '{endpoint}') from written"));
        assert_eq!(found, format!("{rows}|{own}"), "all rows and own rows on {endpoint}");
        check_rows(cluster, endpoint);
    }
}

/// Checks that the endpoint shows the state after some commit of a [`Writer`].
pub fn check_rows(cluster: &Cluster, endpoint: &str) {
    let sql = format!(
        "select count(*) = max(g), count(*) = (select n from total), bool_and(noise = expected), bt_index_check('written_pkey', true) \
         from written, lateral (select {NOISE}) made (expected)"
    );
    assert_eq!(cluster.sql_on(endpoint, &sql), "t|t|t|", "on {endpoint}");
}
