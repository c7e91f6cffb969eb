//! Repeats cleanup that a full disk prevents.

use super::BranchError;
use ironpage_daemon::{info, warn};
use ironpage_io::backoff::Backoff;
use std::time::Duration;

/// Pause after an attempt failed, doubled up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Repeats `removal` until it succeeds, with growing pauses. Logs the first failure, with `what` as the name of the removed
/// thing.
pub async fn until_done(what: &str, removal: impl AsyncFn() -> Result<(), BranchError>) {
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    while let Err(error) = removal().await {
        if !backoff.has_grown() {
            warn!("{what}: not all of it could be removed: {error}; trying on");
        }
        backoff.wait().await;
    }
    if backoff.has_grown() {
        info!("{what}: all of it is removed");
    }
}
