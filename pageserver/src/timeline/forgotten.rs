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
        self.ask_archive(start).await;
        let known = self.known_commits().max(read_to);
        if known > start {
            return Err(Forgotten { end: start, known });
        }
        self.knows_archived_commits.set(true);
        Ok(())
    }

    /// How far commits are known to exist, even if the safekeepers have not told this process of them.
    pub fn known_commits(&self) -> Lsn {
        self.noted_commits.get().max(self.committed_lsn())
    }

    /// Takes the end of commits that the bucket has, or that an earlier process knew.
    pub fn note_commits(&self, end: Lsn) {
        self.noted_commits.update(|known| known.max(end));
    }

    /// From now on only the safekeepers count, because the other commits were given up, or belong to another history.
    pub fn disregard_other_commits(&self) {
        self.noted_commits.take();
        self.knows_archived_commits.set(true);
    }

    /// The end of the known commits, if that is beyond both `lsn` and those of which the safekeepers have told.
    pub(super) async fn commits_beyond(&self, lsn: Lsn) -> Option<Lsn> {
        let has_answered = self.ask_archive(lsn.max(self.committed_lsn())).await;
        if self.known_commits() > self.committed_lsn() {
            return Some(self.known_commits()).filter(|known| *known > lsn);
        }
        self.knows_archived_commits.update(|knows| knows || has_answered);
        None
    }

    /// Notes how far the bucket has the segment of `lsn`, if that is still of interest. Returns whether it has answered.
    async fn ask_archive(&self, lsn: Lsn) -> bool {
        let is_wanted = || !self.knows_archived_commits.get();
        let Some(archive) = ArchivedWal::of(Origin::of(self).into()).filter(|_| is_wanted()) else { return false };
        let Ok(Ok(end)) = timeout(BUCKET_WAIT, archive.end_of_segment(lsn)).await else { return false };
        if is_wanted() {
            self.note_commits(end);
        }
        true
    }
}
