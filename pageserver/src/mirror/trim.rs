//! Tells the safekeepers which WAL they may delete.

use super::problems::Task;
use super::tenant::Mirror;
use super::{MirrorError, in_parallel};
use crate::branches::Branches;
use crate::planted::planted;
use crate::receiver;
use ironpage_daemon::cli::Address;
use ironpage_daemon::debug;
use ironpage_daemon::frames::FrameError;
use ironpage_layout::wire::ErrorCode;
use ironpage_layout::{Lsn, TimelineId};
use ironpage_storage_api::bucket::Place;
use std::collections::BTreeMap;
use std::time::Duration;

const TRIM_PERIOD: Duration = Duration::from_secs(2);

/// Where the WAL of each timeline begins, or may begin.
type Begins = BTreeMap<TimelineId, Lsn>;

impl Mirror {
    /// Runs for ever.
    pub async fn trim(&self, branches: &Branches) {
        // Otherwise three copies on different disks would become one.
        if self.shared.config.place == Place::PageserverDisk {
            return std::future::pending().await;
        }
        let (mut begins, mut seen) = (Vec::new(), None);
        loop {
            self.pause(TRIM_PERIOD).await;
            // A safekeeper that has got a timeline since it was last asked has copied WAL that it may delete.
            let present = Some((self.shared.pool.roster(), self.revisions(branches)));
            if std::mem::replace(&mut seen, present) != seen {
                begins = self.shared.pool.addresses().iter().map(|address| (address.clone(), Begins::new())).collect();
            }
            self.retry(Task::Trim, async || self.trim_all(&self.allowed(branches), &mut begins).await).await;
        }
    }

    /// The sum of the revisions of all timelines whose members have changed.
    fn revisions(&self, branches: &Branches) -> u64 {
        let metadata = self.metadata(branches);
        metadata.branches().filter_map(|branch| Some(branch.assignment.as_ref()?.membership.revision.0 - 1)).sum()
    }

    fn allowed(&self, branches: &Branches) -> Begins {
        let (state, tracker) = (branches.state(), self.tracker.borrow());
        let facts = if planted("trim-before-confirmation") { tracker.complete() } else { tracker.confirmed() };
        let allowed = facts.into_iter().flat_map(|facts| &facts.timelines).filter_map(|(id, facts)| {
            let branch = state.branch(self.tenant, *id).filter(|branch| !branch.safekeepers.is_empty())?;
            let begin = self.wal.with(*id, |archive| archive.done())?.min(facts.flushed).segment_start();
            (begin > branch.start_lsn).then_some((*id, begin))
        });
        allowed.collect()
    }

    async fn trim_all(&self, allowed: &Begins, begins: &mut [(Address, Begins)]) -> Result<(), MirrorError> {
        for (_, begins) in begins.iter_mut() {
            begins.retain(|id, begin| allowed.get(id).is_some_and(|allowed| *begin >= *allowed));
        }
        if begins.iter().all(|(_, begins)| begins.len() == allowed.len()) {
            return Ok(());
        }
        self.may_delete().await?;
        let trim = async |(address, begins): &mut (Address, Begins)| {
            for (id, before) in allowed.iter().filter(|(id, _)| !begins.contains_key(id)).collect::<Vec<_>>() {
                match receiver::trim(address, self.tenant, *id, *before).await {
                    Ok(begin) => drop(begins.insert(*id, begin)),
                    Err(FrameError::Remote { error, .. }) if error.code == ErrorCode::NotFound => {
                        begins.insert(*id, *before);
                    }
                    // The safekeeper's own status shows what is wrong with it.
                    Err(error @ FrameError::Remote { .. }) => debug!("timeline {id} is not trimmed: {error}"),
                    Err(_) => break,
                }
            }
            Ok(())
        };
        in_parallel(begins, usize::MAX, trim).await
    }
}
