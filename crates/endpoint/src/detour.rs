//! Tells all endpoints of a machine which pageservers have failed. `compute-ext/shim/detour.c` reads the file too.
//!
//! ```text
//! ask 10.0.0.2:25436       takes the place of the host's pageserver; its API is at the next port
//! failed 10.0.0.1:25436    a read does not wait long for this one
//! ```

use crate::error::{AtPath, Result};
use crate::files::{self, Lasting};
use ironpage_storage_client::Peer;
use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// It lies beside the endpoints' directories of credentials. No endpoint can have this name.
const FILE: &str = ".detour";

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Detour {
    pub ask: Option<SocketAddr>,
    pub failed: Vec<SocketAddr>,
}

impl Detour {
    pub fn write(&self, dir: &Path) -> Result<()> {
        let lines = self.ask.iter().map(|it| format!("ask {it}\n")).chain(self.failed.iter().map(|it| format!("failed {it}\n")));
        match String::from_iter(lines) {
            text if text.is_empty() => files::remove_if_there(&dir.join(FILE)),
            text => {
                DirBuilder::new().recursive(true).mode(0o755).create(dir).at("create directory", dir)?;
                files::replace(&dir.join(FILE), text.as_bytes(), 0o644, Lasting::ThisBoot)
            }
        }
    }
}

/// The pageserver to ask instead of the host's: for pages, and for its API.
pub fn substitute(dir: &Path) -> Option<[Peer; 2]> {
    let text = std::fs::read_to_string(dir.join(FILE)).ok()?;
    text.lines().next()?.strip_prefix("ask ")?.parse().ok().map(pageserver_at)
}

pub fn pageserver_at(pages: SocketAddr) -> [Peer; 2] {
    [pages, SocketAddr::new(pages.ip(), pages.port().saturating_add(1))]
        .map(|address| Peer { name: "the pageserver".into(), address })
}
