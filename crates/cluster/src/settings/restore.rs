//! What `cluster.json` says about a restore that has not finished.

use crate::error::Error;
use crate::time;
use serde::{Deserialize, Serialize};

/// A restore that has not finished.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Plan {
    pub source: String,
    pub at_us: Option<i64>,
    /// Whether the cluster owns its bucket, and any copy is complete.
    pub has_bucket: bool,
    /// The ids that the branches had before any of them went back to `at_us`.
    pub latest: Option<Vec<String>>,
}

impl Plan {
    pub fn refusal(&self) -> Error {
        let at = self.at_us.map(|at_us| format!(", with --at {}", time::utc(at_us))).unwrap_or_default();
        Error::Refused(format!(
            "the restore from {} has not finished: run the same `ironpage restore` command again{at}",
            self.source
        ))
    }
}
