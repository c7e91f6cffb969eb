//! Keeps a second command away from a branch of a project that is being filled.

use super::Cluster;
use crate::error::{Error, Result};
use ironpage_endpoint::error::AtPath;
use std::fs::File;
use std::path::PathBuf;

pub struct ImportLock {
    _file: File,
    path: PathBuf,
}

impl Drop for ImportLock {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Cluster {
    /// `branch` names the branch and its project in words.
    pub fn lock_import(&self, branch: &str) -> Result<ImportLock> {
        let path = self.run().join(format!("import-{:08x}.lock", ironpage_layout::crc::crc32c(branch.as_bytes())));
        let file = File::create(&path).at("create", &path)?;
        file.try_lock().map_err(|_| Error::Refused(format!("another command is filling {branch}")))?;
        Ok(ImportLock { _file: file, path })
    }
}
