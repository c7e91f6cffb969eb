//! What `ironpage status` shows about a follower.

use crate::time;
use ironpage_layout::Lsn;
use serde::Serialize;
use std::path::PathBuf;

/// One follower in `status --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct FollowerStatus {
    pub tenant: String,
    /// The name of the tenant's project, if it has one and the control plane answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Null if the follower does not run.
    pub pid: Option<i32>,
    /// stopped, starting, backup, streaming, waiting, refused
    pub state: String,
    /// Why the follower waits or was refused.
    pub message: String,
    /// Connection string of the source, without its password.
    pub source: String,
    pub slot: String,
    pub received_lsn: String,
    pub committed_lsn: String,
    pub source_lsn: String,
    pub lag_bytes: u64,
    pub lag_seconds: u64,
    pub backup_bytes: u64,
    pub log: PathBuf,
}

/// The pageserver cannot ingest the next record of a followed branch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoppedIngest {
    pub why: String,
    /// End of the last record that was ingested.
    pub ingested: Lsn,
    /// Time of the last commit that was ingested, in microseconds since 1970; `None` if that is not known.
    pub last_commit_us: Option<i64>,
}

impl FollowerStatus {
    /// Adds stopped ingest to the status. The follower still receives WAL, but branches made from its branch do not show it, so
    /// this counts as lag.
    pub fn note(&mut self, stopped: &StoppedIngest, now_us: i64) {
        let since = stopped.last_commit_us.map_or_else(|| stopped.ingested.to_string(), time::local);
        let why = format!("WAL is received, but none of it has reached the branch since {since}: {}", stopped.why);
        self.message = if self.message.is_empty() { why } else { format!("{why}; {}", self.message) };
        if self.state == "streaming" {
            self.state = "waiting".into();
        }
        let source: Lsn = self.source_lsn.parse().unwrap_or_default();
        self.lag_bytes = self.lag_bytes.max(source.since(stopped.ingested));
        let seconds = stopped.last_commit_us.map_or(0, |then| now_us.saturating_sub(then) / 1_000_000);
        self.lag_seconds = self.lag_seconds.max(u64::try_from(seconds).unwrap_or(0));
    }
}
