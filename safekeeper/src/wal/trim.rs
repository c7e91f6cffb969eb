//! Removes the segments that the bucket has taken over.
//!
//! A segment's file is removed only after the control file says that WAL begins later, so a missing segment always means damage.
//! But a full disk has no room for a new control file. So each segment is first cut down to a *stub* of one block. That needs no
//! room, and a restart can tell a stub from a lost segment. It also frees the space of a file that a stalled reader keeps open.

use super::{BLOCK_SIZE, segment};
use crate::context::Counters;
use crate::control::ControlFile;
use crate::error::Result;
use ironpage_consensus::PersistentState;
use ironpage_io::fs::{self, Durability};
use ironpage_io::yield_now;
use ironpage_layout::Lsn;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use std::path::Path;

const STUB_BYTES: u64 = BLOCK_SIZE;

/// Frees the segments before `begin`, including those that an interrupted call has left. Only one call may run at a time.
pub async fn free(dir: &Path, control: &ControlFile, begin: Lsn, counters: &Counters) -> Result<()> {
    // `segment::list` would remove a segment that is being prepared.
    let names = fs::read_dir(dir).await?;
    let old: Vec<u64> =
        names.iter().filter_map(|name| segment::number(name)).filter(|number| *number < begin.segment()).collect();
    let is_recorded = control.raise_begin(begin).await?;
    if old.is_empty() {
        return Ok(());
    }
    // A killed process may have replaced the control file without flushing the directory.
    fs::sync_dir_anew(dir).await?;
    for number in &old {
        let file = segment::open_to_write(dir, *number, Durability::Linked).await?;
        let size = file.size().await?;
        file.set_len(STUB_BYTES).await?;
        if size > STUB_BYTES {
            counters.trimmed_bytes.add(size);
        }
        if !is_recorded {
            // A restart looks for stubs only up to the first whole segment.
            file.sync_data().await?;
        }
        yield_now().await;
    }
    if control.raise_begin(begin).await? {
        for number in old {
            fs::remove_file(segment::path(dir, number)).await?;
            yield_now().await;
        }
        fs::sync_dir(dir).await?;
    }
    Ok(())
}

/// Where the WAL on disk begins: after the stubs that the control file does not know of.
pub async fn find_begin(dir: &Path, control: &ControlFile) -> Result<Lsn> {
    let (mut begin, last) = (control.wal_begin(), control.begin_after_trim(Lsn::MAX));
    while begin < last && segment::open_to_read(dir, begin.segment()).await?.size().await? == STUB_BYTES {
        begin = begin + WAL_SEGMENT_SIZE;
    }
    Ok(begin)
}

/// Like [`find_begin`], for WAL that may be damaged: a missing segment is no error, and no stub.
pub async fn skip_stubs(dir: &Path, state: &PersistentState) -> Result<Lsn> {
    let (mut begin, last) = (state.wal_begin, state.begin_after_trim(Lsn::MAX, WAL_SEGMENT_SIZE));
    while begin < last {
        match fs::stat(segment::path(dir, begin.segment())).await {
            Ok(stat) if stat.length == STUB_BYTES => begin = begin + WAL_SEGMENT_SIZE,
            Err(error) if !error.is_not_found() => return Err(error.into()),
            _ => break,
        }
    }
    Ok(begin)
}
