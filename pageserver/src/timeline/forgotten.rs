//! Notices safekeepers that have forgotten commits.
//!
//! If the disks of a majority were put back from copies, no safekeeper can tell (docs/decisions/0031). Their WAL then ends before
//! commits that the pageserver or the bucket has. A primary would write other WAL in their place, and a replica or a new branch
//! would lack them.

use super::Timeline;
use crate::receiver::{ArchivedWal, Origin};
use ironpage_io::time::timeout;
use ironpage_layout::Lsn;
use std::time::Duration;

/// A slow or failing bucket is no reason to refuse commits. The mirror then finds a second history before it uploads.
const BUCKET_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
#[error(
    "the safekeepers' WAL ends at {end}, but commits up to {known} exist. So a majority of their disks are outdated copies. \
     Run `ironpage down`, and put the current disks back. If these are lost, move the outdated directories away, and run \
     `ironpage up`, which says how to go on"
)]
pub struct Forgotten {
    pub(super) end: Lsn,
    pub(super) known: Lsn,
}

impl Timeline {
    /// Fails if commits are known after `start`, where a primary is about to begin. Other branches read this one up to `read_to`.
    pub async fn check_start(&self, start: Lsn, read_to: Lsn) -> Result<(), Forgotten> {
        let known = self.archived_end(start).await.unwrap_or(Lsn::INVALID).max(self.committed_lsn()).max(read_to);
        if known > start {
            return Err(Forgotten { end: start, known });
        }
        self.knows_archived_commits.set(true);
        Ok(())
    }

    /// The end of the bucket's WAL, if that is beyond both `lsn` and the commits that this process knows.
    pub(super) async fn archived_beyond(&self, lsn: Lsn) -> Option<Lsn> {
        let archived = self.archived_end(lsn.max(self.committed_lsn())).await?;
        if archived <= self.committed_lsn() {
            self.knows_archived_commits.set(true);
            return None;
        }
        (archived > lsn).then_some(archived)
    }

    /// How far the bucket has the segment of `lsn`. `None` if it does not answer, or need not be asked.
    async fn archived_end(&self, lsn: Lsn) -> Option<Lsn> {
        let archive = ArchivedWal::of(Origin::of(self).into()).filter(|_| !self.knows_archived_commits.get())?;
        timeout(BUCKET_WAIT, archive.end_of_segment(lsn)).await.ok()?.ok()
    }
}
