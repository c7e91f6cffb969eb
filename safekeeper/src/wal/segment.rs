//! Segment files of 16 MiB each. They have zeros where there is no WAL, and parts that were never written take no space.

use crate::error::Result;
use ironpage_consensus::planted::planted;
use ironpage_io::fs::{self, Durability, File, Options, SharedClass};
use ironpage_io::sched::Class;
use ironpage_layout::lsn::{WAL_SEGMENT_SIZE, segment_file_name};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Suffix of a segment that is being made.
const NEW_SUFFIX: &str = ".new";

pub fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(segment_file_name(number))
}

/// Where a segment is written before it gets its name.
pub fn new_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(segment_file_name(number) + NEW_SUFFIX)
}

/// Number of the segment with this file name, or `None` if it is not a segment's name.
pub fn number(name: &str) -> Option<u64> {
    let per_id = (1u64 << 32) / WAL_SEGMENT_SIZE;
    let part = |range| u64::from_str_radix(name.get(range)?, 16).ok();
    let number = part(8..16)?.checked_mul(per_id)?.checked_add(part(16..24)?)?;
    // Each segment has only one valid name: in upper case, with Postgres timeline 1, and without a part out of range.
    (segment_file_name(number) == name).then_some(number)
}

/// Numbers of the segments in `dir`, in ascending order. Removes segments whose creation was interrupted.
pub async fn list(dir: &Path) -> Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for name in fs::read_dir(dir).await? {
        if name.strip_suffix(NEW_SUFFIX).and_then(number).is_some() {
            fs::remove_file(&dir.join(&name)).await?;
        }
        numbers.extend(number(&name));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Opens a segment to read it.
pub async fn open_to_read(dir: &Path, number: u64) -> Result<File> {
    Ok(File::open(&path(dir, number), Options { read: true, direct: true, ..Options::default() }).await?)
}

/// Opens a segment to write WAL into it. `durability` is the way in which this WAL will be flushed.
pub async fn open_to_write(dir: &Path, number: u64, durability: Durability) -> Result<File> {
    let dsync = durability == Durability::Dsync;
    let options = Options { write: true, direct: true, dsync, class: Class::Wal, ..Options::default() };
    Ok(File::open(&path(dir, number), options).await?)
}

/// Creates a segment of zeros, makes it and its name durable, and opens it. Its first `filled` bytes have disk space. If this
/// fails, nothing of the segment stays, so that a full disk gets its space back. `class` is the priority, which may change while
/// this runs.
pub async fn create(dir: &Path, number: u64, filled: u64, class: &SharedClass, durability: Durability) -> Result<File> {
    let path = path(dir, number);
    let new = new_path(dir, number);
    let options = Options { write: true, direct: true, create: true, truncate: true, ..Options::default() };
    let made = async {
        let file = File::open(&new, options).await?.with_shared_class(class);
        file.set_len(WAL_SEGMENT_SIZE).await?;
        file.fill_zeros(0, filled).await?;
        file.sync_data().await?;
        fs::rename(&new, &path).await?;
        if planted("segment-name-not-durable") {
            return Ok(());
        }
        fs::sync_dir(dir).await
    };
    if let Err(error) = made.await {
        let _ = fs::remove_file(&new).await;
        // The file may have its final name already, although that is not durable.
        let _ = fs::remove_file(&path).await;
        return Err(error.into());
    }
    open_to_write(dir, number, durability).await
}

/// Durably writes zeros to a part of a segment that has no WAL yet. This allocates disk space, so that flushes of WAL there
/// change no metadata. Nobody else may write to the segment meanwhile.
pub async fn fill(dir: &Path, number: u64, range: Range<u64>) -> Result<()> {
    let file = open_to_write(dir, number, Durability::Linked).await?;
    let filled = match file.fill_zeros(range.start, range.end - range.start).await {
        Ok(()) => file.sync_data().await,
        failed => failed,
    };
    if let Err(error) = filled {
        give_back(dir, number, range).await;
        return Err(error.into());
    }
    Ok(())
}

/// Frees a part of a segment after a write to it has failed. On a full disk, others need the little space that is left: for votes,
/// and for timelines that want less.
pub async fn give_back(dir: &Path, number: u64, range: Range<u64>) {
    if let Ok(file) = open_to_write(dir, number, Durability::Linked).await {
        let _ = file.punch(range).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_postgres_gives_are_segments() {
        assert_eq!(number("000000010000000000000001"), Some(1));
        assert_eq!(number("0000000100000001000000FF"), Some(511));
        for none in
            ["control", "0000000100000000000000ff", "000000020000000000000001", "000000010000000000000100", "", "é0000001"]
        {
            assert_eq!(number(none), None, "{none}");
        }
    }
}
