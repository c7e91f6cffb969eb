//! Remembers that the joined machines follow a later pageserver host. This only improves messages: the daemons do the refusing.

use super::service_files;
use super::settings::Machine;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::{Error, Result};

/// The end of a joined machine's refusal.
pub(crate) const ANSWER: &str = "has taken this one's place";
pub const WHAT: &str = "is no longer the pageserver host, because another machine has taken its place";
pub const WAY_OUT: &str = "Follow \"Empty a machine\" in docs/operations/servers.md; it can then join again";
const FILE: &str = "deposed";

pub(crate) fn note(machine: &Machine) -> Result<()> {
    files::replace(&service_files::private(machine, FILE), &[], 0o600, Lasting::Durable)
}

pub fn forget(machine: &Machine) -> Result<()> {
    files::remove_if_there(&service_files::private(machine, FILE))
}

pub fn check(machine: &Machine) -> Result<()> {
    match service_files::private(machine, FILE).exists() {
        true => Err(Error::Refused(format!("this machine {WHAT}. {WAY_OUT}"))),
        false => Ok(()),
    }
}
