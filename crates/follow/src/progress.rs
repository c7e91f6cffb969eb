//! How far a follower is, in a file that `ironpage status` reads. Written often, never flushed.

use crate::error::{AtPath, Result};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// Name of [`Progress`] in a follower's directory.
pub const PROGRESS_FILE: &str = "progress.json";

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    pub pid: u32,
    /// starting, backup, streaming, waiting, refused
    pub state: String,
    /// Why the follower waits or was refused, or what it is copying.
    pub message: String,
    /// What a user should know who follows this source for the first time.
    pub warnings: Vec<String>,
    /// The source without its password.
    pub source: String,
    pub slot: String,
    pub timeline: String,
    pub received_lsn: String,
    pub committed_lsn: String,
    /// End of the source's WAL, as the source last said.
    pub source_lsn: String,
    pub lag_bytes: u64,
    /// Age of the oldest WAL of the source that is not committed here, or how long the source has been away, if that is longer.
    pub lag_seconds: u64,
    /// Bytes of relations that the base backup has brought so far.
    pub backup_bytes: u64,
    /// Seconds since 1970.
    pub updated_at: u64,
}

impl Progress {
    pub fn write(&mut self, dir: &Path) -> Result<()> {
        self.pid = std::process::id();
        self.updated_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let text = serde_json::to_string(self).unwrap_or_default();
        let (path, new) = (dir.join(PROGRESS_FILE), dir.join("progress.json.new"));
        std::fs::write(&new, text).at("write", &new)?;
        std::fs::rename(&new, &path).at("rename", &new)
    }
}
