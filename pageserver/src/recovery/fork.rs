//! Refuses to put the bucket's layers under the safekeepers' WAL if the two are of different histories.
//!
//! That is the case if the disks of all daemons were put back from copies, and a primary wrote while the bucket was away
//! (docs/decisions/0031). The mirror compares only the WAL after the layers.

use super::rebuild::Rebuild;
use crate::metadata::{BranchKind, BranchRecord, BranchState};
use crate::mirror::compared_wal::{Compared, compare_wal};
use crate::mirror::in_parallel;
use crate::pool::Pool;
use crate::receiver::{Position, positions};
use crate::timeline::TimelineError;
use ironpage_layout::Lsn;

/// Number of branches that are compared at the same time.
const COMPARISONS_MAX: usize = 8;

impl Rebuild<'_> {
    pub async fn refuse_forks(&self, pool: &Pool) -> Result<(), TimelineError> {
        let is_written =
            |it: &&BranchRecord| it.state == BranchState::Active && it.kind != BranchKind::Archive && !it.safekeepers.is_empty();
        let check = async |branch: &BranchRecord| {
            let fork = self.fork_in_layers(branch, pool).await;
            fork.map_or(Ok(()), |at| Err(TimelineError::TwoHistories { branch: branch.name.clone(), at }))
        };
        in_parallel(self.branches.iter().filter(is_written), COMPARISONS_MAX, check).await
    }

    /// Goes back through the WAL that the safekeepers still have. A recovery must also work without them, so errors end the search.
    async fn fork_in_layers(&self, branch: &BranchRecord, pool: &Pool) -> Option<Lsn> {
        let (timeline, members) = (self.get(branch.timeline)?, pool.of(branch));
        let flushed = Some(timeline.store().disk_consistent_lsn()).filter(|lsn| *lsn > branch.start_lsn)?;
        let commit_of = |position| if let Position::At(at) = position { Some(at.commit_lsn) } else { None };
        let head = positions(&members, pool.majority(branch), &timeline.hello()).await.into_iter().filter_map(commit_of).max()?;
        for piece in self.contents.wal_of(branch.timeline).into_keys().rev().filter(|piece| piece.begin < flushed) {
            let wal = piece.begin.max(branch.start_lsn)..piece.end.min(head);
            if !wal.is_empty() {
                match compare_wal(self.contents.bucket, &timeline, (&members, head), piece, wal).await.ok()? {
                    Compared::OtherAt(at) if at < flushed => return Some(at),
                    Compared::OtherAt(_) | Compared::Alike => {}
                    Compared::Trimmed => break,
                }
            }
        }
        None
    }
}
