//! Says what a restore has brought back, and what is missing.

use super::rewind::{Outcome, Rewound};
use crate::cluster::{branch_in_words, branch_label};
use crate::error::{Error, Result};
use crate::{moment, output};
use ironpage_api::bucket::{Recovery, Restored};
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

impl Report {
    pub fn in_words(&self) -> String {
        let head = ["BRANCH", "RESTORED UP TO", "LAST COMMIT", "KNOWN TO BE MISSING"];
        let mut lines = output::table(head, self.recovery.restored.iter().map(row));
        lines.push(match self.recovery.last_seen_us.map(moment::local) {
            Some(time) if self.recovery.had_stopped => {
                format!("the old cluster was last seen at {time}, when it was stopped in order")
            }
            Some(time) => format!("the old cluster was last seen running at {time}; commits after that may be missing too"),
            None => "it is not known when the old cluster last ran; later commits may be missing".into(),
        });
        lines.extend(self.recovery.losses.iter().map(|loss| format!("! {loss}")));
        lines.extend(self.at_us.map(|at_us| format!("going back to {}:", moment::local(at_us))));
        lines.extend(self.rewound.iter().map(sentence));
        lines.push(
            self.connstr.clone().unwrap_or("no endpoint runs: `ironpage endpoint start NAME --branch B` starts one".into()),
        );
        lines.join("\n")
    }

    /// Fails if no branch came back, or if one does not show the time that the user asked for.
    pub fn verdict(&self) -> Result<()> {
        if self.recovery.restored.is_empty() && !self.recovery.losses.is_empty() {
            return Err(Error::Refused("no branch came back: check that the bucket is complete".into()));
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

fn row(Restored { tenant, branch, lsn, last_commit_us, known_lsn }: &Restored) -> [String; 4] {
    let missing =
        if known_lsn > lsn { format!("{lsn} to {known_lsn} ({} bytes of WAL)", known_lsn.since(*lsn)) } else { "nothing".into() };
    [branch_label(tenant, branch), lsn.to_string(), last_commit_us.map_or("-".into(), moment::local), missing]
}

fn sentence(one: &Rewound) -> String {
    let branch = branch_in_words(&one.tenant, &one.branch);
    match &one.outcome {
        Outcome::Rewound { lsn } => format!("  {branch} is back at {lsn}; its latest state is kept as a backup branch"),
        Outcome::DidNotExist => format!("  {branch} did not exist then, and has its latest state"),
        Outcome::Failed { why } => format!("! {branch} cannot go back, and has its latest state: {why}"),
    }
}
