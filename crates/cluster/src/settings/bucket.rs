//! What `cluster.json` says about the bucket.

use crate::error::Result;
use ironpage_endpoint::api::text;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files;
use ironpage_endpoint::random::random;
use ironpage_layout::ClusterId;
use ironpage_layout::bucket::{Epoch, Owner};
use ironpage_s3::Location;
use serde::{Deserialize, Serialize};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Name of the default bucket in a cluster's directory.
pub(crate) const BUCKET_DIR: &str = "bucket";

/// What `cluster.json` says about the bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BucketSettings {
    /// `None` for the default bucket, which moves with the cluster.
    pub outside: Option<Location>,
    #[serde(with = "text")]
    pub owner: Owner,
    /// The cluster's name in the bucket to which it is moving. It is new, because copies of a cluster have the same `owner`.
    #[serde(default, with = "text::option", skip_serializing_if = "Option::is_none")]
    pub next_owner: Option<Owner>,
    /// The key file of an encrypted bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_key: Option<PathBuf>,
    #[serde(flatten)]
    pub limits: Limits,
}

impl BucketSettings {
    /// The default bucket, with a new owner.
    pub fn new(epoch: Epoch) -> Result<BucketSettings> {
        Ok(BucketSettings {
            outside: None,
            owner: new_owner(epoch)?,
            next_owner: None,
            encryption_key: None,
            limits: Limits::default(),
        })
    }

    pub fn location(&self, cluster_dir: &Path) -> Location {
        let inside = || Location { url: cluster_dir.join(BUCKET_DIR).display().to_string(), ..Location::default() };
        Location { key_file: self.encryption_key.clone(), ..self.outside.clone().unwrap_or_else(inside) }
    }
}

pub(crate) fn new_owner(epoch: Epoch) -> Result<Owner> {
    let mut cluster = ClusterId::default();
    Ok(random(&mut cluster.0).map(|()| Owner { epoch, cluster })?)
}

/// Creates a bucket's directory durably, but not its parent, whose disk may not be mounted.
pub(crate) fn create_root(root: &Path) -> Result<()> {
    if root.symlink_metadata().is_err() {
        DirBuilder::new().mode(0o700).create(root).at("create the bucket's directory", root)?;
        files::sync_parent(root)?;
    }
    Ok(())
}

/// `--bucket-grace` and `--max-layer-size`. `None` leaves the choice to the pageserver.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Limits {
    pub grace_seconds: Option<u32>,
    pub max_layer_mib: Option<u32>,
}

impl Limits {
    pub fn or(self, before: Limits) -> Limits {
        Limits {
            grace_seconds: self.grace_seconds.or(before.grace_seconds),
            max_layer_mib: self.max_layer_mib.or(before.max_layer_mib),
        }
    }
}
