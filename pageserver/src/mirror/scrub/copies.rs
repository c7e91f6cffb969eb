//! Scrubs the safekeepers' copies of a tenant's metadata. Otherwise only a start or a recovery of the pageserver reads them.

use crate::branches::Branches;
use crate::mirror::MirrorError;
use crate::mirror::registers::Copies;
use crate::mirror::tenant::Mirror;
use crate::scrub::damaged;
use ironpage_daemon::scrub::Outcome;
use ironpage_io::time::{now, sleep};
use ironpage_layout::NodeId;
use std::time::Duration;

/// A write of the metadata returns once a quorum has it. The other safekeepers get this long.
const WRITE_WAIT: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(250);

impl Mirror {
    /// A safekeeper that does not answer adds no finding, because `ironpage scrub` reports it for its WAL.
    pub(super) async fn scrub_copies(&self, branches: &Branches) -> Result<Outcome, MirrorError> {
        let Copies { damaged: found, have_all_answered, .. } = self.registers.check_copies().await;
        if found.is_empty() {
            // Damage that an earlier pass found may be at the silent safekeeper, and `Moved` keeps that finding.
            return Ok(if have_all_answered { Outcome::Intact } else { Outcome::Moved });
        }
        let unrepaired = async || {
            let intact = self.registers.check_copies().await.intact;
            Vec::from_iter(found.iter().copied().filter(|node| !intact.contains(node)))
        };
        let failure = self.renew_copies(branches).await.err().map(|error| format!(": {error}"));
        let (until, mut left) = (now() + WRITE_WAIT, unrepaired().await);
        while !left.is_empty() && failure.is_none() && now() < until {
            sleep(ASK_EVERY).await;
            left = unrepaired().await;
        }
        let files = |nodes: &[NodeId]| {
            let names = Vec::from_iter(nodes.iter().map(|node| format!("safekeeper-{node}"))).join(" and ");
            format!("{}: the copy of its metadata in {} of {names}", self.problems.subject, self.registers.file())
        };
        Ok(match left.is_empty() {
            true => Outcome::Repaired(format!("{} was damaged or missing, and is written again", files(&found))),
            false => damaged(format!(
                "{} is damaged, and cannot be written again{}. The safekeeper's log says why",
                files(&left),
                failure.unwrap_or_default()
            )),
        })
    }
}
