//! The bucket of a pageserver.

use ironpage_bucket::Bucket;
use ironpage_bucket::status::Place;
use ironpage_layout::bucket::Owner;
use std::time::Duration;

#[derive(Clone)]
pub struct BucketConfig {
    pub bucket: Bucket,
    /// This cluster.
    pub owner: Owner,
    /// For this long after an upload, the store may still lose the object.
    pub grace: Duration,
    pub place: Place,
}
