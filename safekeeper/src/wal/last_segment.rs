//! Notices that the segment in which the WAL ends was removed, cut or replaced, and remembers that.
//!
//! Only this segment says how much WAL the safekeeper has acknowledged. With a shorter copy from a peer, the safekeeper would vote
//! without these commits, and an election could drop them. A copy cannot be told from the original, so an empty file named
//! `lost-wal` keeps the timeline from being loaded again.

use super::segment;
use crate::error::{Error, Result, replaced};
use ironpage_daemon::warn;
use ironpage_io::fs::{self, File, Options, Stat};
use ironpage_layout::lsn::{WAL_SEGMENT_SIZE, segment_file_name};
use ironpage_layout::{Lsn, TimelineId};
use std::path::Path;

const MARKER: &str = "lost-wal";

/// The segment with the last byte of the WAL from `begin` to `end`. `begin` is the start of a segment.
pub fn number(begin: Lsn, end: Lsn) -> Option<u64> {
    (begin < end).then(|| Lsn(end.0 - 1).segment())
}

/// Checks that the segment is there and whole. `open` is an earlier result, if the segment has been open since. A loss is recorded
/// durably.
pub async fn check(timeline: TimelineId, dir: &Path, number: u64, open: Option<Stat>) -> Result<Stat> {
    let what = match fs::stat(segment::path(dir, number)).await {
        Ok(stat) if stat.length < WAL_SEGMENT_SIZE => "was cut short",
        Ok(stat) if open.is_some_and(|open| open != stat) => "was replaced",
        Ok(stat) => return Ok(stat),
        Err(error) if error.is_not_found() => "is missing",
        Err(error) => return Err(error.into()),
    };
    record_loss(timeline, dir).await;
    Err(lost(timeline, dir, &format!("its last segment {} {what}", segment_file_name(number))))
}

/// Keeps the timeline from being loaded again.
pub async fn record_loss(timeline: TimelineId, dir: &Path) {
    if let Err(error) = mark(dir).await {
        warn!("timeline {timeline}: the loss of its last WAL cannot be recorded: {error}");
    }
}

/// Fails if a loss was recorded.
pub async fn check_unmarked(timeline: TimelineId, dir: &Path) -> Result<()> {
    match fs::exists(dir.join(MARKER)).await? {
        true => Err(lost(timeline, dir, "its last segment was missing, cut short, replaced or damaged earlier")),
        false => Ok(()),
    }
}

/// Whether a load would find a loss in WAL that ends in this segment. This changes nothing, so the caller needs no claim.
pub async fn seems_lost(dir: &Path, number: u64) -> bool {
    let is_whole = fs::stat(segment::path(dir, number)).await.is_ok_and(|stat| stat.length >= WAL_SEGMENT_SIZE);
    !is_whole || fs::stat(dir.join(MARKER)).await.is_ok()
}

/// Forgets a loss, because the timeline is created anew.
pub async fn unmark(dir: &Path) -> Result<()> {
    match fs::remove_file(dir.join(MARKER)).await {
        Err(error) if !error.is_not_found() => Err(error.into()),
        _ => Ok(()),
    }
}

/// An empty file needs no free block.
async fn mark(dir: &Path) -> Result<()> {
    File::open(dir.join(MARKER), Options { write: true, create: true, ..Options::default() }).await?;
    Ok(fs::sync_dir(dir).await?)
}

fn lost(timeline: TimelineId, dir: &Path, what: &str) -> Error {
    let why = format!(
        "{what}; do not use a copy of it, which may lack acknowledged commits. If you still have the original file, put it back, \
         delete the file {MARKER} beside it, and restart this safekeeper. Otherwise start all other safekeepers, and {}",
        replaced(None)
    );
    Error::DamagedWal { timeline, dir: dir.to_path_buf(), why }
}
