//! Keeps a primary from starting on safekeepers that have forgotten commits.
//!
//! If the disks of a majority were put back from copies, no safekeeper can tell (docs/decisions/0031). Their election then ends
//! before commits that the pageserver or the bucket has, and the new primary would write other WAL in their place.

use super::error::{Failure, refusal};
use crate::receiver::{ArchivedWal, Origin};
use crate::timeline::Timeline;
use ironpage_io::time::timeout;
use ironpage_layout::Lsn;
use ironpage_layout::wire::ErrorCode;
use std::time::Duration;

/// A slow or failing bucket is no reason to refuse commits.
const BUCKET_WAIT: Duration = Duration::from_secs(1);

/// Fails with [`ErrorCode::Exists`] if commits after `start` are known.
pub async fn check(timeline: &Timeline, start: Lsn) -> Result<(), Failure> {
    let known = archived_end(timeline, start).await.max(timeline.committed_lsn());
    if known <= start {
        timeline.note_start_checked();
        return Ok(());
    }
    let text = format!(
        "the safekeepers' WAL ends at {start}, but commits up to {known} exist. So a majority of their disks are outdated copies. \
         Run `ironpage down`, and put the current disks back. If these are lost, move the outdated directories away, and run \
         `ironpage up`, which says how to go on"
    );
    Err(refusal(ErrorCode::Exists, text))
}

/// How far the bucket has the segment of `start`. Once a primary has started, all later uploads are this process's own.
async fn archived_end(timeline: &Timeline, start: Lsn) -> Lsn {
    let Some(mut archive) = ArchivedWal::of(Origin::of(timeline).into()).filter(|_| !timeline.is_start_checked()) else {
        return Lsn::INVALID;
    };
    timeout(BUCKET_WAIT, archive.end_of_segment(start)).await.ok().and_then(Result::ok).unwrap_or(Lsn::INVALID)
}
