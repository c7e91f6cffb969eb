//! Where a bucket is, as the operator wrote it.

use crate::address::{Address, Addressing};
use crate::connection::Connection;
use crate::credentials::Source;
use crate::keys::Keys;
use crate::store::Store;
use crate::{Error, doctor};
use ironpage_bucket::{Bucket, Bytes, Directory, Put};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// It contains no secret, so it may be logged and saved.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Location {
    /// `s3://NAME/PREFIX`, `file:///DIR` or a path.
    pub url: String,
    /// Without it, the bucket is at Amazon S3 in `region`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// Without it, the keys come from the environment, or else from the systemd credential `ironpage-s3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// A PEM file with the only certificates to trust. Without it, the system's are trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// Without it, the bucket's name goes into the path at an `endpoint`, and into the host name at Amazon S3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addressing: Option<Addressing>,
    /// With a key file, or else the systemd credential `ironpage-key`, the tenants' objects are encrypted. It is not saved with the
    /// rest, because it stays when a cluster moves to another bucket.
    #[serde(skip)]
    pub key_file: Option<PathBuf>,
}

impl Location {
    /// `None` for a store, and for a URL that is not valid.
    pub fn directory(&self) -> Option<PathBuf> {
        if let Some(path) = self.url.strip_prefix("file://") {
            return path.starts_with('/').then(|| path.into());
        }
        // A mistyped `s3:/name` must not become a directory on this disk.
        let has_scheme = self.url.split('/').next().is_some_and(|first| first.contains(':')) || self.url.starts_with("s3//");
        (!has_scheme && !self.url.is_empty()).then(|| PathBuf::from(&self.url))
    }

    /// Checks the settings and sends nothing. It blocks while it reads the credentials and the system's certificates.
    pub fn open(&self) -> Result<Bucket, Error> {
        let keys = Keys::find(self.key_file.as_deref())?;
        match self.directory() {
            None => Ok(Bucket::with_keys(&self.url, self.store()?, keys)),
            Some(path) if *self != self.without_store() => Err(Error::NotAStore(path)),
            Some(path) => Ok(Bucket::with_keys(&self.url, Directory::new(path), keys)),
        }
    }

    /// The same without the settings that only a store has.
    pub fn without_store(&self) -> Location {
        Location { url: self.url.clone(), key_file: self.key_file.clone(), ..Location::default() }
    }

    /// Checks with a few small objects that Ironpage can use the bucket. For a store, it also writes the object `features`.
    /// Returns a warning for the operator, if there is one.
    pub async fn probe(&self) -> Result<Option<String>, Error> {
        if self.directory().is_none() {
            let report = doctor::examine(self, doctor::Depth::Quick, std::future::pending::<()>()).await?;
            return report.verdict().map(|()| report.warning);
        }
        let (bucket, key) = (self.open()?, format!("probe-{:016x}", ironpage_io::random()));
        bucket.put(&key, Bytes::from_static(b"probe"), Put::New).await?;
        bucket.delete(&key).await?;
        Ok(None)
    }

    pub(crate) fn store(&self) -> Result<Store, Error> {
        let address = Address::of(self)?;
        Ok(Store::new(Connection::new(address, Source::find(self.credentials.as_deref())?, self.ca.as_deref())?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_directories_and_mistyped_urls_are_not() {
        let directory = |url: &str| Location { url: url.into(), ..Location::default() }.directory();
        for (url, path) in [("/mnt/a:b", "/mnt/a:b"), ("file:///mnt/b", "/mnt/b"), ("./s3:x", "./s3:x"), ("bucket", "bucket")] {
            assert_eq!(directory(url), Some(path.into()));
        }
        for url in ["", "s3://name", "s3:/name", "s3:name", "s3//name", "gs://name", "file://host/dir", "host:/dir"] {
            assert_eq!(directory(url), None, "{url}");
        }
    }
}
