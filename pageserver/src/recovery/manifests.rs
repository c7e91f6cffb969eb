//! Replaces a damaged or missing manifest on the pageserver's disk with the newest one in the bucket.
//!
//! That one may be some seconds older. The bucket has all its layers, and the safekeepers have the WAL after it, so this is like a
//! start after a crash. The files that only the lost manifest named are removed when the store is opened.

use super::RecoveryError;
use crate::metadata::{BranchRecord, BranchState, State};
use crate::mirror::contents::Contents;
use crate::mirror::{BucketConfig, attachment};
use crate::timeline::TimelinesConfig;
use ironpage_daemon::warn;
use ironpage_io::fs;
use ironpage_layout::bucket::Item;
use ironpage_layout::layer::manifest::Manifest;
use ironpage_layout::layer::{LAYERS_NAME, LayerError, MANIFEST_NAME};
use std::path::Path;

/// More layers than a store writes between two uploads. Their names must not be used again.
const SEQUENCE_GAP: u64 = 1 << 20;

/// Returns whether it has replaced any. The log says why it could not.
pub async fn replace_manifests(config: &TimelinesConfig, state: &State) -> bool {
    let Some(bucket) = &config.store.bucket else { return false };
    let mut has_replaced = false;
    for branch in state.branches().filter(|branch| branch.state != BranchState::Creating) {
        let dir = config.dir.join(branch.tenant.to_string()).join(branch.timeline.to_string());
        let path = dir.join(MANIFEST_NAME);
        let fault = match fs::read(&path).await.map(|bytes| Manifest::decode(&bytes)) {
            // Other branches may still read a deleted one. If none does, its directory is removed again.
            Err(error) if error.is_not_found() => "it is missing".into(),
            Ok(Err(error)) if !matches!(error, LayerError::BadVersion { .. }) => error.to_string(),
            _ => continue,
        };
        match replace(&config.dir, bucket, branch, &dir).await {
            Ok(Ok(())) => {
                has_replaced = true;
                warn!("{}: {fault}; the bucket's copy has replaced it. Check the disk", path.display());
            }
            Ok(Err(why)) => warn!("{}: {fault}, and {why}", path.display()),
            Err(error) => warn!("{}: {fault}, and the bucket's copy cannot replace it: {error}", path.display()),
        }
    }
    has_replaced
}

async fn replace(
    data_dir: &Path,
    bucket: &BucketConfig,
    branch: &BranchRecord,
    dir: &Path,
) -> Result<Result<(), &'static str>, RecoveryError> {
    let contents = Contents::list(&bucket.bucket, branch.tenant).await?;
    if contents.newest_version() > attachment::read(data_dir, branch.tenant).await?.unwrap_or_default().uploaded {
        return Ok(Err("the bucket's copy is another pageserver's"));
    }
    // Only the newest inventory is sure to keep its layers.
    let inventory = match contents.inventories().next() {
        Some(item) => contents.inventory(item).await?,
        None => None,
    };
    let manifest = match inventory.iter().flat_map(|it| &it.entries).find(|entry| entry.timeline == branch.timeline) {
        Some(entry) => contents.manifest(entry.timeline, entry.manifest).await?,
        None => None,
    };
    let Some(manifest) = manifest.filter(|it| it.layers.iter().all(|layer| contents.has(branch.timeline, layer))) else {
        return Ok(Err("the bucket has no intact copy of it"));
    };
    let uploaded = contents.lengths.keys().filter_map(|item| match item {
        Item::Layer(id, name) if *id == branch.timeline => Some(name.sequence),
        _ => None,
    });
    // After a recovery, the disk counts from another number than the manifest in the bucket.
    let generation = attachment::read(data_dir, branch.tenant).await?.unwrap_or_default().copied.generation;
    let next_sequence = uploaded.fold(manifest.next_sequence.max(generation.first_sequence()), u64::max) + SEQUENCE_GAP;
    fs::create_dir_all(dir.join(LAYERS_NAME)).await?;
    fs::write_atomic(dir.join(MANIFEST_NAME), &Manifest { next_sequence, ..manifest }.encode()).await?;
    for above in dir.ancestors().skip(1).take(2) {
        fs::sync_dir(above).await?;
    }
    Ok(Ok(()))
}
