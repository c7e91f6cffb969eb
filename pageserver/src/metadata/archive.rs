//! Turns a branch into an archive.

use super::{BranchKind, BranchRecord};

/// The record of a timeline that is never written again, because a new timeline takes its branch's name.
pub fn archived(branch: &BranchRecord, expires_at_us: i64) -> BranchRecord {
    BranchRecord {
        name: format!("{:.38}-archive-{:.16}", branch.name, branch.timeline.to_string()),
        kind: BranchKind::Archive,
        parent: None,
        expires_at_us: Some(expires_at_us),
        safekeepers: Vec::new(),
        assignment: None,
        formers: Vec::new(),
        ..branch.clone()
    }
}
