//! The bucket of a pageserver.

use crate::placement::Placements;
use ironpage_bucket::Bucket;
use ironpage_layout::bucket::Owner;
use ironpage_s3::Location;
use ironpage_storage_api::bucket::Place;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// A store may lose its last five minutes in a power cut.
const STORE_GRACE: Duration = Duration::from_secs(360);

/// An open bucket, and how it is used.
#[derive(Clone)]
pub struct BucketConfig {
    pub bucket: Bucket,
    /// This cluster.
    pub owner: Owner,
    /// For this long after an upload, the store may still lose the object.
    pub grace: Duration,
    pub place: Place,
    /// Whether all safekeepers use the pageserver's disk.
    pub safekeepers_share_disk: bool,
    /// `None` if this is the only pageserver, and so has all tenants of the bucket.
    pub placements: Option<Placements>,
}

/// What the command line says about the bucket.
#[derive(Clone, Debug)]
pub struct BucketOptions {
    pub location: Location,
    pub owner: Owner,
    /// `None` for the default.
    pub grace: Option<Duration>,
    pub safekeepers_share_disk: bool,
}

impl BucketOptions {
    /// Makes no request, so the pageserver starts while the store is down.
    pub fn open(&self, data_dir: &Path, placements: Option<Placements>) -> Result<BucketConfig, ironpage_s3::Error> {
        let directory = self.location.directory();
        let place = match &directory {
            Some(dir) if device(dir) == device(data_dir) && self.safekeepers_share_disk => Place::ClusterDisk,
            Some(dir) if device(dir) == device(data_dir) => Place::PageserverDisk,
            _ => Place::Elsewhere,
        };
        let grace = self.grace.unwrap_or(if directory.is_some() { Duration::ZERO } else { STORE_GRACE });
        Ok(BucketConfig {
            bucket: self.location.open()?,
            owner: self.owner,
            grace,
            place,
            safekeepers_share_disk: self.safekeepers_share_disk,
            placements,
        })
    }
}

/// The file system on which a directory is, or would be created.
#[allow(clippy::disallowed_methods, reason = "only called at the start")]
fn device(dir: &Path) -> Option<u64> {
    dir.ancestors().find_map(|dir| dir.metadata().ok()).map(|metadata| metadata.dev())
}
