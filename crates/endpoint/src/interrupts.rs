//! Lets a command finish or undo its work when the user interrupts it.

use crate::error::{Error, Result};
use crate::sys::Signals;

/// From now on SIGINT, SIGTERM and SIGHUP do not end this process. The caller polls for them. A wait for the cluster's lock
/// does not, so take that lock first.
pub fn catch() -> Result<Signals> {
    Signals::catch(&[libc::SIGINT, libc::SIGTERM, libc::SIGHUP])
        .map_err(|error| Error::Refused(format!("cannot catch signals: {error}")))
}
