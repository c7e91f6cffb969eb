//! Says what a restore has brought back, and what is missing.

use super::rewind::{Outcome, Rewound};
use crate::error::{Error, Result};
use crate::recover;
use ironpage_endpoint::names::branch_in_words;
use ironpage_endpoint::progress;
use ironpage_storage_api::bucket::{Recovery, Restored};
use serde::Serialize;

/// What `restore --json` prints.
#[derive(Serialize)]
pub struct Report {
    #[serde(flatten)]
    pub recovery: Recovery,
    pub at_us: Option<i64>,
    pub rewound: Vec<Rewound>,
    /// Of endpoint main, if it runs.
    pub connstr: Option<String>,
}

/// Whether a restore may lack the commits that the old cluster had not uploaded yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lag {
    Refused,
    Allowed,
}

impl Report {
    /// Whether the old cluster had commits or branches that it had not uploaded yet. Going back in time gives those up anyway.
    pub(crate) fn lags(&self) -> bool {
        let is_rewound = |branch: &Restored| {
            let is_it = |one: &Rewound| (&one.tenant, &one.branch) == (&branch.tenant, &branch.branch);
            self.rewound.iter().any(|one| is_it(one) && matches!(one.outcome, Outcome::Rewound { lsn } if lsn < branch.lsn))
        };
        !self.recovery.losses.is_empty() || self.recovery.restored.iter().any(|it| it.known_lsn > it.lsn && !is_rewound(it))
    }

    /// Call this before the restore is recorded as finished. If the command is killed after that, the report never appears.
    pub(crate) fn warn_of_losses(&self) {
        for Restored { tenant, branch, lsn, known_lsn, .. } in self.recovery.restored.iter().filter(|it| it.known_lsn > it.lsn) {
            progress::line(&format!("the bucket lacks the WAL of {} from {lsn} to {known_lsn}", branch_in_words(tenant, branch)));
        }
        self.recovery.losses.iter().for_each(|loss| progress::line(loss));
        recover::warn_of_slots(&self.recovery.restored);
    }

    /// Fails if a tenant did not come back, if commits are known to be missing, or if a branch does not show the time that the user
    /// asked for.
    pub fn verdict(&self, lag: Lag) -> Result<()> {
        if let Err(error) = recover::verdict(&self.recovery.unrecovered) {
            let hint = self.at_us.map_or("", |_| {
                ". --at does not apply to a tenant that is recovered later: `ironpage tenant recover` prints the `ironpage branch \
                 restore` commands that take it back"
            });
            return Err(Error::Unrecovered(format!("{error}{hint}")));
        }
        if self.lags() && lag == Lag::Refused {
            return Err(Error::Refused(
                "the cluster is restored and runs, but lacks commits that the old one had not uploaded: see the report above. The old \
                 safekeepers have them, if their disks still exist. With --allow-lag, a restore does not fail for this"
                    .into(),
            ));
        }
        match self.rewound.iter().filter(|one| matches!(one.outcome, Outcome::Failed { .. })).count() {
            0 => Ok(()),
            count => Err(Error::Refused(format!(
                "the cluster is restored and runs, but {count} of its branches could not go back to that time: choose another with \
                 `ironpage branch restore NAME --at TIME`"
            ))),
        }
    }
}
