//! Checks the free space of the endpoints. Postgres keeps running on a full disk, so no other check notices it.

use super::endpoint::Endpoint;
use super::settings::Machine;
use ironpage_endpoint::sys;
use std::path::PathBuf;

/// A start needs room for its data directory, and for the current and the next WAL segment.
const FREE_BYTES_MIN: u64 = 4 * ironpage_layout::lsn::WAL_SEGMENT_SIZE;

pub const FULL: &str = "is full or nearly so; logins, writes and starts may fail";

/// A directory on a full disk: the one for all endpoints, or that of one of `endpoints`, which may be a mount point.
pub fn find_full(machine: &Machine, endpoints: &[Endpoint]) -> Option<PathBuf> {
    std::iter::once(machine.compute_dir.join("endpoints"))
        .chain(endpoints.iter().map(|endpoint| machine.paths(endpoint).dir))
        .find(|dir| sys::free_space(dir).is_ok_and(|free| free < FREE_BYTES_MIN))
}
