//! The user's options for a bucket.

use crate::error::{Error, Result};
use crate::settings::bucket::Limits;
use ironpage_endpoint::error::AtPath;
use ironpage_s3::{Addressing, Location};
use std::path::{Path, PathBuf};

/// The options of `ironpage up` for the bucket.
#[derive(Default, PartialEq, Eq)]
pub struct BucketOptions {
    pub bucket: Option<String>,
    pub abandon_bucket: bool,
    pub abandon_layers: bool,
    pub store: StoreOptions,
    pub limits: Limits,
}

/// How to reach an S3-compatible store, and the key of an encrypted bucket.
#[derive(Default, PartialEq, Eq)]
pub struct StoreOptions {
    pub s3_endpoint: Option<String>,
    pub s3_region: Option<String>,
    pub s3_credentials: Option<PathBuf>,
    pub s3_ca: Option<PathBuf>,
    pub s3_addressing: Option<Addressing>,
    pub encryption_key: Option<PathBuf>,
}

impl StoreOptions {
    /// Makes paths absolute, because daemons run in another directory.
    pub fn location(&self, url: &str) -> Result<Location> {
        let absolute = |file: &Option<PathBuf>| file.as_ref().map(|file| std::path::absolute(file).at("find", file)).transpose();
        let given = Location {
            url: url.into(),
            endpoint: self.s3_endpoint.clone(),
            region: self.s3_region.clone(),
            credentials: absolute(&self.s3_credentials)?,
            ca: absolute(&self.s3_ca)?,
            addressing: self.s3_addressing,
            key_file: absolute(&self.encryption_key)?,
        };
        let url = match given.directory() {
            Some(dir) => resolve(&dir)?,
            None => url.trim_end_matches('/').into(),
        };
        Ok(Location { url, ..given })
    }
}

/// The one spelling of a directory, which need not exist yet.
fn resolve(dir: &Path) -> Result<String> {
    let dir = std::path::absolute(dir).at("find", dir)?;
    let real = dir.ancestors().find_map(|above| Some(above.canonicalize().ok()?.join(dir.strip_prefix(above).ok()?)));
    let real: PathBuf = real.unwrap_or(dir).components().collect();
    real.to_str()
        .map(String::from)
        .ok_or_else(|| Error::Refused(format!("{} is not UTF-8: choose another directory", real.display())))
}
