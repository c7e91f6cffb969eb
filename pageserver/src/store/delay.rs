//! A flush, compaction or collection that failed and is tried again.

use super::StoreError;
use ironpage_daemon::problems::{Ongoing, Problems};
use ironpage_io::backoff::Backoff;
use ironpage_io::time::{Instant, now};
use ironpage_layout::wire::admin::Trouble;
use std::sync::Arc;
use std::time::Duration;

/// Pause after a failure, doubled after each further failure up to the maximum. Attempts must be rare, because each may fill
/// the rest of the disk for a moment.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// Exists from a failure until an attempt succeeds.
pub struct Delay {
    reason: Arc<StoreError>,
    since: Instant,
    backoff: Backoff,
    retry_at: Instant,
    /// Shows the trouble in the daemon's status until this is dropped.
    _trouble: Ongoing,
}

impl Delay {
    /// Records a failure. `before` is the delay that earlier failures caused.
    pub fn after(before: Option<Delay>, reason: StoreError, troubles: &Problems) -> Delay {
        let trouble = match &reason {
            StoreError::Io(error) => troubles.begin_with_disk(error),
            StoreError::Layer { .. } => troubles.begin(Trouble::DAMAGED_LAYER),
            StoreError::Unreachable(_) => troubles.begin(Trouble::WAITS_FOR_BUCKET),
            StoreError::LostLayer { .. } => troubles.begin(Trouble::LOST_LAYER),
            _ => troubles.begin("disk fails"),
        };
        let (since, mut backoff) =
            before.map_or_else(|| (now(), Backoff::new(RETRY_MIN, RETRY_MAX)), |before| (before.since, before.backoff));
        let retry_at = now() + backoff.pause();
        backoff.grow();
        Delay { reason: Arc::new(reason), since, backoff, retry_at, _trouble: trouble }
    }

    pub fn since(&self) -> Instant {
        self.since
    }

    /// Time until the next attempt.
    pub fn left(&self) -> Duration {
        self.retry_at.saturating_duration_since(now())
    }

    pub fn reason(&self) -> &StoreError {
        &self.reason
    }

    pub fn error(&self) -> StoreError {
        StoreError::Delayed { reason: self.reason.clone() }
    }
}
