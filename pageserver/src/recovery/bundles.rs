//! Fetches the bundles of a tenant's last clean stops.

use super::RecoveryError;
use crate::clean_stops::{CleanStops, Upload};
use crate::metadata::{BranchState, Record};
use crate::mirror::contents::Contents;
use ironpage_bucket::bundle::Bundle;
use ironpage_io::IoBuf;
use std::path::Path;

/// Returns what is lost. That is no reason to refuse a tenant, because a start without its bundle is like one after a crash.
pub async fn fetch(contents: &Contents<'_>, records: &[Record], dir: &Path) -> Result<Vec<String>, RecoveryError> {
    let (bundles, mut lost) = (CleanStops::below(dir), Vec::new());
    for bundle in Bundle::newest(&contents.bundles) {
        let branch = records.iter().find_map(|record| match record {
            Record::Branch(branch) if branch.timeline == bundle.timeline => Some(branch),
            _ => None,
        });
        // After a restore, branches have new timelines, and the old ones have no safekeepers.
        let Some(branch) = branch.filter(|it| it.state == BranchState::Active && !it.safekeepers.is_empty()) else { continue };
        let mut upload = bundles.begin(contents.tenant, bundle.timeline).await?;
        let why = match download(contents, bundle, &mut upload).await {
            Ok(true) => {
                bundles.put_in_place(&upload, contents.tenant, bundle.timeline).await?;
                continue;
            }
            Ok(false) => Ok("the bucket has lost them".to_string()),
            Err(RecoveryError::Io(error)) if error.is_no_space() => Ok(error.to_string()),
            Err(error) => Err(error),
        };
        upload.abandon().await;
        lost.push(format!("branch '{}' lacks the unlogged tables and statistics of its last stop: {}", branch.name, why?));
    }
    Ok(lost)
}

/// Returns false if a part is missing.
async fn download(contents: &Contents<'_>, bundle: Bundle, upload: &mut Upload) -> Result<bool, RecoveryError> {
    for part in bundle.parts() {
        let Some(bytes) = contents.bucket.get(&part.key(contents.tenant), part.length()).await? else { return Ok(false) };
        upload.append(IoBuf::copy_of(&bytes)).await?;
    }
    Ok(upload.flush().await.map(|()| true)?)
}
