//! What uploads need of a store.

use super::Store;
use super::publish::Change;
use crate::mirror::BucketConfig;
use ironpage_io::fs::{File, Options};
use ironpage_io::sched::Class;
use ironpage_io::{IoBuf, IoError, cores};
use ironpage_layout::bucket::LayerName;
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::layer::manifest::Manifest;
use std::path::{Path, PathBuf};

const READ_BYTES: u64 = 1 << 20;

/// Keeps one layer file on disk until this is dropped, even if compaction replaces it. Holding the layer set instead would also
/// keep all files that are written and replaced during a slow upload.
pub struct KeptFile {
    store: Store,
    pub path: PathBuf,
    pub length: u64,
}

impl Store {
    pub fn bucket_config(&self) -> Option<&BucketConfig> {
        self.inner.config.bucket.as_ref()
    }

    /// The manifest on disk, with any newer stamps.
    pub fn durable_manifest(&self) -> Manifest {
        self.manifest(&self.layers(), &Change::default())
    }

    pub fn keep_file(&self, layer: &LayerRecord) -> KeptFile {
        let path = self.inner.context().path(layer);
        assert!(self.inner.state.borrow_mut().kept.insert(path.clone()), "a file has one upload at a time");
        KeptFile { store: self.clone(), path, length: layer.file_length }
    }

    /// Whether a layer that has left the set may still have readers.
    pub fn is_still_read(&self, name: LayerName) -> bool {
        self.inner.state.borrow().replaced.iter().flat_map(|old| &old.files).any(|layer| LayerName::of(layer) == name)
    }
}

impl KeptFile {
    pub async fn read(&self) -> Result<Vec<u8>, IoError> {
        let (path, length) = (self.path.clone(), self.length);
        cores::on_helper(async move || read_file(&path, length).await).await
    }
}

async fn read_file(path: &Path, length: u64) -> Result<Vec<u8>, IoError> {
    let file = File::open(path, Options { read: true, direct: true, class: Class::Flush, ..Options::default() }).await?;
    let mut bytes = Vec::with_capacity(length as usize);
    for offset in (0..length).step_by(READ_BYTES as usize) {
        let (result, part) = file.read_exact_at(IoBuf::zeroed(READ_BYTES.min(length - offset) as usize), offset).await;
        result?;
        bytes.extend_from_slice(&part);
    }
    Ok(bytes)
}

impl Drop for KeptFile {
    fn drop(&mut self) {
        self.store.inner.state.borrow_mut().kept.remove(&self.path);
        self.store.inner.changed.notify_all();
    }
}
