//! Records why ingest does not continue, for endpoints and for the status.

use super::{IngestStop, Stopped, Timeline};
use ironpage_daemon::{error, info};
use ironpage_io::time::now;
use ironpage_layout::wire::ErrorCode;
use std::time::Duration;

/// Errors that are tried again count as temporary for this long. This covers a redo worker that was killed once, but not a record
/// that kills every worker.
const PASSING_MAX: Duration = Duration::from_secs(5);

impl Timeline {
    /// Why ingest stopped; `None` while it runs, or tries again.
    pub fn stopped(&self) -> Option<Stopped> {
        self.stopped.borrow().clone()
    }

    /// Records that ingest has stopped. Pages up to here are still served, but waits for later WAL fail.
    pub fn stop(&self, why: &IngestStop) {
        if self.deleted.get() {
            return;
        }
        let stopped = self.hindered("stopped", why);
        error!("timeline {}: {}", self.id(), stopped.why);
        *self.stopped.borrow_mut() = Some(stopped);
        self.moved.notify_all();
    }

    /// Takes back [`Timeline::stop`], once the record that was damaged has been ingested.
    pub fn resume(&self) {
        *self.stopped.borrow_mut() = None;
        info!("timeline {}: ingest goes on, because it has found an intact copy of the WAL", self.id());
    }

    /// Records that ingest waits because of `why`, and tries again. [`Timeline::goes_on`] ends this.
    pub fn waits(&self, why: &IngestStop) {
        let since = self.waits.borrow().as_ref().map_or_else(now, |waits| waits.0);
        *self.waits.borrow_mut() = Some((since, why.clone()));
    }

    /// Records that ingest does not wait any more.
    pub fn goes_on(&self) {
        *self.waits.borrow_mut() = None;
    }

    fn hindered(&self, how: &str, why: &IngestStop) -> Stopped {
        Stopped { code: why.code(), why: format!("ingest {how} at {}: {why}", self.store.last_record_lsn()) }
    }

    /// Why ingest does not continue, for good or for now. `None` while it runs.
    pub fn hindrance(&self) -> Option<Stopped> {
        self.stopped().or_else(|| self.waits.borrow().as_ref().map(|(_, why)| self.hindered("waits", why)))
    }

    /// Why ingest lags here or in an ancestor, if that is known. The error of a request that times out on WAL includes it.
    pub(super) fn delay(&self) -> Option<String> {
        let of = |timeline: &Timeline| timeline.waits.borrow().as_ref().map(|(_, why)| why.to_string());
        self.store.delay().map(|error| error.to_string()).or_else(|| of(self)).or_else(|| self.bases().find_map(|base| of(&base)))
    }

    /// Why endpoints should not commit any more: ingest cannot take a record that was committed. A full or failing disk is no
    /// such reason, because ingest catches up once that is repaired, and until then the safekeepers have the WAL.
    pub fn unreadable(&self) -> Option<String> {
        let waits = self.waits.borrow();
        let lasting =
            waits.as_ref().filter(|(since, _)| since.elapsed() > PASSING_MAX).map(|(_, why)| self.hindered("waits", why));
        self.stopped().or(lasting).filter(|stopped| stopped.code != ErrorCode::Storage).map(|stopped| stopped.why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::branches::tests::{import, open, simulate};
    use crate::ingest::IngestError;
    use crate::reconstruct::ReconstructError;
    use crate::store::StoreError;
    use crate::worker::WorkerError;
    use ironpage_io::driver::simulator::{Disk, Faults};
    use ironpage_io::time::sleep;
    use std::sync::Arc;

    #[test]
    fn commits_end_for_a_record_that_cannot_be_taken_and_not_for_a_disk() {
        simulate(1, &Disk::new(), Faults::default(), || async {
            let branches = open().await.unwrap();
            import(&branches).await;
            let timeline = branches.timeline(&branches.branch("main", "main").unwrap()).unwrap();
            assert_eq!((timeline.hindrance(), timeline.unreadable()), (None, None));

            // If one worker dies, it may have been killed for lack of memory. If every worker dies, the record is the cause.
            let died = IngestStop::Copy(ReconstructError::Worker(WorkerError::BadReply));
            timeline.waits(&died);
            assert!(timeline.hindrance().is_some() && timeline.unreadable().is_none());
            sleep(PASSING_MAX + Duration::from_secs(1)).await;
            timeline.waits(&died);
            assert!(timeline.unreadable().is_some_and(|why| why.starts_with("ingest waits at ")));
            timeline.goes_on();
            assert_eq!((timeline.hindrance(), timeline.unreadable()), (None, None));

            let full = StoreError::Poisoned { reason: Arc::new(StoreError::Closed) };
            timeline.stop(&IngestStop::Store(full));
            assert!(timeline.hindrance().is_some() && timeline.unreadable().is_none());
            timeline.stop(&IngestStop::Record(IngestError::NoControl));
            assert!(timeline.unreadable().is_some_and(|why| why.starts_with("ingest stopped at ")));
        });
    }
}
