//! The safekeepers, pageservers and etcd of a cluster that `ironpage init` has set up (docs/internals/machines-design.md).
//!
//! The scheduler's `plan` says which machine runs which daemon, and `orders` makes each machine's settings from it. That machine writes
//! them into each daemon's `config`, and runs its `daemons` and its member of `etcd`.

pub mod config;
pub mod daemons;
pub mod etcd;
pub mod orders;
pub mod plan;
mod store_keys;

use ironpage_endpoint::Result;
use ironpage_endpoint::error::AtPath;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The directories that the units name.
pub const CONFIG_DIR: &str = "/etc/ironpage";
const DATA_DIR: &str = "/var/lib/ironpage";
/// Without units, this directory inside the machine's stands for both.
pub const OWN_DIR: &str = "storage";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Safekeeper,
    Etcd,
    Pageserver,
}

impl Kind {
    /// In the order of their start.
    pub const ALL: [Kind; 3] = [Kind::Safekeeper, Kind::Etcd, Kind::Pageserver];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Safekeeper => "safekeeper",
            Kind::Etcd => "etcd",
            Kind::Pageserver => "pageserver",
        }
    }
}

/// The files and directories of a machine's daemons.
pub struct Places {
    pub config: PathBuf,
    data: PathBuf,
}

impl Places {
    pub fn new(dir: &Path, has_units: bool) -> Places {
        let [config, data] = [CONFIG_DIR, DATA_DIR].map(|usual| if has_units { usual.into() } else { dir.join(OWN_DIR) });
        Places { config, data }
    }

    pub fn credentials(&self) -> PathBuf {
        self.config.join("credentials")
    }

    /// The daemons' key. It never leaves the machine.
    pub fn key(&self) -> PathBuf {
        self.credentials().join("daemons.key")
    }

    pub fn file(&self, kind: Kind) -> PathBuf {
        self.config.join(kind.name()).with_extension(if kind == Kind::Etcd { "env" } else { "toml" })
    }

    /// Each daemon of this kind that the machine ever had has a directory below this one.
    pub fn data(&self, kind: Kind) -> PathBuf {
        self.data.join(kind.name())
    }

    /// Commands and the agent both write these files, and start the daemons.
    pub fn lock(&self) -> Result<File> {
        let dir = self.credentials();
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).at("create directory", &dir)?;
        File::open(&dir).and_then(|dir| dir.lock().map(|()| dir)).at("lock", &dir)
    }
}
