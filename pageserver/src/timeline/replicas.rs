//! The read replicas of a timeline. Each holds a lease, which keeps the history that it reads, and carries its xmin to the primary.
//! Leases are only in memory, because replicas renew them every second (docs/decisions/0064).

use super::{Timeline, TimelineError};
use ironpage_io::time::{Instant, now, sleep};
use ironpage_layout::Lsn;
use ironpage_layout::wire::pages::Feedback;
use ironpage_storage_api::{Replica, ReplicaReport};
use std::collections::BTreeMap;
use std::time::Duration;

const LEASE: Duration = Duration::from_secs(30);
/// After this silence, a replica's lag is taken to grow.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A replica that lags by more WAL holds no history. It restarts if what it needs is collected.
const HELD_BYTES_MAX: u64 = 8 << 30;
const REPLICAS_MAX: usize = 256;
/// A running primary asks for the xmin at least this often (NAP_STUCK_MS, compute-ext/shim/janitor.c).
const POLL_MAX: Duration = Duration::from_millis(600);
const LOOK_PAUSE: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct Replicas {
    leases: BTreeMap<String, (Instant, Replica)>,
    last_poll: Option<Poll>,
}

/// A primary's question for the xmin.
#[derive(Clone, Copy)]
struct Poll {
    number: u64,
    time: Instant,
    commit_lsn: Lsn,
}

impl Timeline {
    /// The replicas with a lease, by name.
    pub fn replicas(&self) -> Vec<Replica> {
        let (mut replicas, head) = (self.replicas.borrow_mut(), self.store.last_record_lsn());
        replicas.leases.retain(|_, (renewed, _)| renewed.elapsed() < LEASE);
        let present = |(renewed, replica): &(Instant, Replica)| match head.since(replica.applied_lsn) {
            _ if renewed.elapsed() <= SILENCE_MAX => replica.clone(),
            0 => Replica { silent: true, ..replica.clone() },
            lag_bytes => Replica {
                lag_bytes,
                lag_ms: replica.lag_ms.saturating_add(renewed.elapsed().as_millis() as u64),
                silent: true,
                ..replica.clone()
            },
        };
        replicas.leases.values().map(present).collect()
    }

    /// No replica reads before this LSN.
    pub fn needed_by_replicas(&self) -> Lsn {
        let head = self.store.last_record_lsn();
        let applied = self.replicas().into_iter().map(|replica| replica.applied_lsn);
        applied.filter(|lsn| head.since(*lsn) <= HELD_BYTES_MAX).min().unwrap_or(Lsn::MAX)
    }

    fn oldest_xmin(&self) -> Option<u64> {
        self.replicas().into_iter().filter_map(|replica| replica.xmin).min()
    }

    /// Returns [`Feedback::xmin`] for a primary whose WAL is committed up to `commit_lsn`.
    pub fn feedback(&self, commit_lsn: Lsn) -> u64 {
        let number = self.replicas.borrow().last_poll.map_or(0, |poll| poll.number + 1);
        self.replicas.borrow_mut().last_poll = Some(Poll { number, time: now(), commit_lsn });
        self.oldest_xmin().unwrap_or(if self.replicas().is_empty() { Feedback::NO_REPLICA } else { Feedback::NO_XMIN })
    }

    /// If the report has an older xmin than all others, this waits until a running primary heeds it, and until the WAL that the
    /// primary wrote before is ingested. A snapshot that is taken after that WAL loses no rows to vacuum.
    pub async fn renew_replica(&self, name: &str, report: ReplicaReport) -> Result<(), TimelineError> {
        let (ReplicaReport { applied_lsn, lag_bytes, lag_ms, xmin }, head) = (report, self.store.last_record_lsn());
        drop(self.store.pin(applied_lsn.min(head))?);
        let others = self.replicas().into_iter().filter(|other| other.name != name).count();
        if others >= REPLICAS_MAX {
            return Err(TimelineError::Unavailable {
                timeline: self.id(),
                why: format!("it has {REPLICAS_MAX} replicas already"),
            });
        }
        let is_oldest = xmin.is_some_and(|xmin| self.oldest_xmin().is_none_or(|oldest| xmin < oldest));
        let lag_bytes = lag_bytes.max(head.since(applied_lsn));
        let replica = Replica { name: name.into(), applied_lsn, lag_bytes, lag_ms, xmin, silent: false };
        self.replicas.borrow_mut().leases.insert(name.into(), (now(), replica));
        if is_oldest && let Some(heeded_at) = self.second_poll().await {
            // If the WAL is late, the replica at worst cancels a query.
            let _ = self.wait_for(heeded_at, POLL_MAX).await;
        }
        Ok(())
    }

    /// The primary learns the xmin from its next poll, and has set it by the one after. `None` if no primary polls.
    async fn second_poll(&self) -> Option<Lsn> {
        let last = || self.replicas.borrow().last_poll.filter(|poll| poll.time.elapsed() < POLL_MAX);
        let before = last()?.number;
        loop {
            sleep(LOOK_PAUSE).await;
            if last()?.number >= before + 2 {
                return Some(last()?.commit_lsn);
            }
        }
    }

    pub fn end_replica(&self, name: &str) {
        self.replicas.borrow_mut().leases.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::branches::tests::{import, open, simulate};
    use ironpage_io::driver::simulator::{Disk, Faults};

    #[test]
    fn a_lease_holds_history_and_an_xmin_until_it_expires() {
        simulate(1, &Disk::new(), Faults::default(), || async {
            let branches = open().await.unwrap();
            import(&branches).await;
            let timeline = branches.timeline(&branches.branch("main", "main").unwrap()).unwrap();
            let head = timeline.store().last_record_lsn();
            let report = |xmin| ReplicaReport { applied_lsn: head, lag_bytes: 0, lag_ms: 0, xmin };
            for (name, xmin) in [("a", Some(900)), ("b", Some(800)), ("c", None)] {
                timeline.renew_replica(name, report(xmin)).await.unwrap();
            }
            assert_eq!((timeline.needed_by_replicas(), timeline.feedback(head)), (head, 800));
            timeline.end_replica("b");
            assert_eq!(timeline.feedback(head), 900);
            timeline.end_replica("a");
            assert_eq!(timeline.feedback(head), Feedback::NO_XMIN);

            // An older xmin waits for two polls of the primary.
            let (primary, began) = (timeline.clone(), now());
            drop(ironpage_io::spawn(async move {
                for _ in 0..3 {
                    sleep(Duration::from_millis(100)).await;
                    assert_eq!(primary.feedback(head), 700);
                }
            }));
            timeline.renew_replica("b", report(Some(700))).await.unwrap();
            assert!((200..300).contains(&began.elapsed().as_millis()));
            let silent = || Vec::from_iter(timeline.replicas().into_iter().map(|replica| replica.silent));
            assert_eq!(silent(), [false; 2]);
            sleep(SILENCE_MAX).await;
            assert_eq!(silent(), [true; 2]);
            sleep(LEASE).await;
            assert_eq!((timeline.needed_by_replicas(), timeline.feedback(head)), (Lsn::MAX, Feedback::NO_REPLICA));
        });
    }
}
