//! Deletes a timeline's files so that after a crash at any moment, the timeline is either complete or gone.
//!
//! A timeline exists as long as its directory has a file named `control`. A deletion first renames this file to `deleting`,
//! durably. The timeline is gone then. All other files are removed next, durably, and `deleting` is removed last. If a crash
//! interrupts this, the next start sees the file `deleting` and removes the rest. So does the creation of a timeline with the
//! same id.

use crate::control;
use crate::error::Result;
use crate::home;
use crate::wal::segment;
use ironpage_io::{fs, yield_now};
use std::path::Path;

/// The name of a deleted timeline's control file, until all other files are removed.
const MARKER: &str = "deleting";

/// Deletes the timeline in `dir`, and returns whether there was one. Nothing may write there any more.
pub async fn delete(dir: &Path) -> Result<bool> {
    if !fs::exists(dir).await? {
        return Ok(false);
    }
    let control = dir.join(control::FILE_NAME);
    if fs::exists(&control).await? {
        fs::rename(&control, dir.join(MARKER)).await?;
    }
    remove(dir).await?;
    Ok(true)
}

/// Completes a deletion that a crash or an error has interrupted. Returns whether there was one.
pub async fn finish(dir: &Path) -> Result<bool> {
    let begun = fs::exists(dir.join(MARKER)).await? || is_empty(dir).await?;
    if begun {
        remove(dir).await?;
    }
    Ok(begun)
}

/// Removes the files of a timeline that could not be created, so that a full disk gets its space back. The control file goes
/// first. So the timeline is either complete or gone, whatever fails here.
pub async fn take_back(dir: &Path) -> Result<()> {
    if !fs::exists(dir).await? {
        return Ok(());
    }
    let control = dir.join(control::FILE_NAME);
    if fs::exists(&control).await? {
        fs::remove_file(&control).await?;
    }
    // This is needed even if an earlier attempt removed the control file, because its flush may have failed.
    fs::sync_dir(dir).await?;
    Ok(fs::remove_dir_all(dir).await?)
}

/// Whether a directory without a control file has segments, although no deletion is under way. The caller must hold the claim.
pub async fn has_orphaned_wal(dir: &Path) -> Result<bool> {
    let names = if fs::exists(dir).await? { fs::read_dir(dir).await? } else { Vec::new() };
    Ok(names.iter().any(|name| segment::number(name).is_some()) && !names.iter().any(|name| name == MARKER))
}

/// Whether there is such a directory without any files. A process that is killed between the removal of the last file and that
/// of the directory leaves one.
async fn is_empty(dir: &Path) -> Result<bool> {
    let may_be = fs::exists(dir).await? && !fs::exists(dir.join(control::FILE_NAME)).await?;
    Ok(may_be && fs::read_dir(dir).await?.is_empty())
}

async fn remove(dir: &Path) -> Result<()> {
    // A killed process may have renamed the control file without flushing the directory.
    fs::sync_dir_anew(dir).await?;
    for name in fs::read_dir(dir).await? {
        if name != MARKER {
            fs::remove_file(dir.join(name)).await?;
            // There may be thousands of segments, so other tasks get a turn in between.
            yield_now().await;
        }
    }
    fs::sync_dir(dir).await?;
    fs::remove_dir_all(dir).await?;
    home::sync_tenant(dir).await
}
