//! An installed cluster: its daemons have configuration files, and its safekeepers may be on other machines. The command line runs
//! on the pageserver's machine. It controls the pageserver and the endpoints, and only asks the safekeepers.

use crate::error::{Error, Result};
use ironpage_agent::machine::control;
pub use ironpage_agent::machine::storage::CONFIG_DIR;
use ironpage_endpoint::error::AtPath;
use ironpage_layout::members::Roster;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;

/// The directory that the units name.
pub const INSTALLED_DIR: &str = "/var/lib/ironpage/cluster";

/// What the pageserver's configuration said at the last `up` or `restart`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Installation {
    pub config: PathBuf,
    /// `None` from earlier releases.
    #[serde(default)]
    pub id: Option<u64>,
    pub listen: SocketAddr,
    pub http_listen: SocketAddr,
    pub dir: PathBuf,
    pub roster: PathBuf,
    pub credentials: Option<PathBuf>,
    pub log: Option<PathBuf>,
    /// The bucket's directory, unless it is in a store.
    pub bucket_dir: Option<PathBuf>,
    /// Whether systemd runs the processes.
    pub has_units: bool,
}

impl Installation {
    pub(crate) fn pages(&self) -> SocketAddr {
        control::reachable(self.listen)
    }

    pub fn http(&self) -> SocketAddr {
        control::reachable(self.http_listen)
    }

    pub(crate) fn read_roster(&self) -> Result<Roster> {
        let text = std::fs::read(&self.roster).at("read", &self.roster)?;
        let wrong = |error| Error::Refused(format!("the safekeeper list {} is wrong: {error}", self.roster.display()));
        String::from_utf8_lossy(&text).parse().map_err(wrong)
    }
}
