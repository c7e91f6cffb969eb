//! The top level of `cluster.json`, and the versions of its format.

use super::bucket::BucketSettings;
use super::installation::Installation;
use super::pageservers::Pageservers;
use super::safekeepers::Set;
use super::telemetry::Telemetry;
use super::{cores, restore, scrub};
use crate::error::Result;
use ironpage_agent::machine::control::ControlSettings;
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_endpoint::api::text;
use ironpage_endpoint::error::AtPath;
use ironpage_layout::TenantId;
use serde::{Deserialize, Serialize};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Earlier releases must not start a cluster that this one has run: they know only safekeepers 1 to 3, and would give a lost one an
/// empty directory. Format 4 added the bucket.
pub const FORMAT: u32 = 5;
/// Only for a cluster with a map. Earlier releases would start one pageserver, and miss the tenants of the others.
pub const FORMAT_WITH_MAP: u32 = 6;
/// Only for a cluster with a key file. Earlier releases would upload everything again, unencrypted.
pub const FORMAT_WITH_KEY: u32 = 7;
pub const FORMAT_WITHOUT_BUCKET: u32 = 3;

/// The content of `cluster.json`: ports, places and endpoints. The pageserver keeps the tenants and branches.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// Version of this file's format.
    pub format: u32,
    /// The directory that this file was written in. In a copy of the cluster it still names the original, to which the processes
    /// in `run` belong.
    #[serde(default)]
    pub place: DirIdentity,
    /// A random number that tells a copied cluster from its original, whose branches have the same ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<u32>,
    pub port_base: u16,
    /// Id of tenant main.
    #[serde(with = "text")]
    pub tenant: TenantId,
    /// Parent of the template and of the endpoints' data directories. The user that Postgres runs as can enter it.
    pub compute_dir: PathBuf,
    /// Whether tenant main and its first branch were ever complete.
    #[serde(default)]
    pub has_main: bool,
    pub endpoints: Vec<Endpoint>,
    /// Earlier formats have safekeepers 1 to 3, whatever this says.
    #[serde(default)]
    pub safekeepers: Set,
    /// `None` if the cluster has one pageserver and no map, or is installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pageservers: Option<Pageservers>,
    /// Earlier releases ignore this, and run on one core.
    #[serde(default, skip_serializing_if = "cores::Choice::is_automatic")]
    pub cores: cores::Choice,
    /// Earlier releases ignore this too.
    #[serde(default, skip_serializing_if = "scrub::Schedule::is_default")]
    pub scrub: scrub::Schedule,
    /// `None` until a cluster of an earlier release is started again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BucketSettings>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<restore::Plan>,
    /// The time of the `restore --at` that made this cluster, if that left tenants unrecovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_to_us: Option<i64>,
    /// Whether the cluster has a CA of its own, so that all its connections use TLS and tokens.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tls: bool,
    #[serde(flatten)]
    pub telemetry: Telemetry,
    /// `None` if the command line runs all daemons itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub installation: Option<Installation>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control: Option<ControlSettings>,
}

/// Identifies a directory by its path, or by its inode if it was renamed or is reached by another path.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DirIdentity {
    pub dir: PathBuf,
    pub device: u64,
    pub inode: u64,
}

impl DirIdentity {
    pub fn of(dir: &Path) -> Result<DirIdentity> {
        let metadata = fs::metadata(dir).at("look at", dir)?;
        Ok(DirIdentity { dir: dir.to_path_buf(), device: metadata.dev(), inode: metadata.ino() })
    }

    /// Whether `here` is the same directory. A renamed one is, unless its old path leads to another directory by now.
    pub(crate) fn is(&self, here: &DirIdentity) -> bool {
        let same = |one: &DirIdentity| (one.device, one.inode) == (here.device, here.inode);
        self.dir == here.dir || same(self) && DirIdentity::of(&self.dir).map_or(true, |now| same(&now))
    }
}
