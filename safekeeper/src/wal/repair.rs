//! Puts a verified copy of committed WAL in the place of damaged WAL.
//!
//! A closed segment is replaced by a rename. The open one stays the same file, because only it says how much WAL was acknowledged
//! (`last_segment`). Its damaged blocks are overwritten. Their intact bytes are the same both times, so a torn write does no harm.

use super::{BLOCK_SIZE, block_end, block_start, segment};
use crate::control::Properties;
use crate::error::Result;
use crate::limits::DISK_CHUNK_BYTES;
use ironpage_io::IoBuf;
use ironpage_io::fs::{self, Durability, File, Options};
use ironpage_io::sched::Class;
use ironpage_layout::Lsn;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use std::path::Path;

pub struct Repair {
    pub properties: Properties,
    pub number: u64,
    /// Committed WAL from the start of the segment on.
    pub wal: Vec<u8>,
    /// The offsets of the damaged blocks, in ascending order.
    pub blocks: Vec<u64>,
}

/// Where the acknowledged WAL ends, compared with [`Repair::end`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WalEnd {
    Same,
    Later,
    /// Damage in the last block may be the only evidence that later WAL is lost.
    Unproven,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Repaired {
    Wholly,
    /// The block in which the copy ends is damaged, but may have later WAL too.
    ExceptLastBlock,
    /// The last block is damaged, and the end is [`WalEnd::Unproven`].
    ExceptUnprovenEnd,
    /// Nothing was written, because the segment is closed now, and must be replaced as a whole.
    ClosedMeanwhile,
    /// The segment is not part of the timeline any more.
    NotNeeded,
}

impl Repair {
    pub fn end(&self) -> Lsn {
        Lsn(self.number * WAL_SEGMENT_SIZE) + self.wal.len() as u64
    }

    /// The bytes before [`Repair::end`] in its block.
    pub fn tail(&self) -> &[u8] {
        &self.wal[block_start(self.wal.len() as u64) as usize..]
    }

    pub fn is_whole(&self) -> bool {
        self.wal.len() as u64 == WAL_SEGMENT_SIZE
    }

    /// Durably replaces a closed segment. No trim or deletion may run meanwhile.
    pub async fn replace(&self, dir: &Path) -> Result<()> {
        assert!(self.is_whole(), "a closed segment is committed up to its end");
        let new = segment::new_path(dir, self.number);
        let options = Options { write: true, direct: true, create_new: true, class: Class::Flush, ..Options::default() };
        // A crash may have left this file.
        let _ = fs::remove_file(&new).await;
        let renamed = async {
            let file = File::open(&new, options).await?;
            for (offset, chunk) in (0..).step_by(DISK_CHUNK_BYTES).zip(self.wal.chunks(DISK_CHUNK_BYTES)) {
                file.write_all_at(IoBuf::copy_of(chunk), offset).await.0?;
            }
            file.sync_data().await?;
            fs::rename(&new, segment::path(dir, self.number)).await
        };
        if let Err(error) = renamed.await {
            let _ = fs::remove_file(&new).await;
            return Err(error.into());
        }
        Ok(fs::sync_dir(dir).await?)
    }

    /// Opens the segment for [`Repair::overwrite`]. This changes nothing on disk.
    pub async fn open(&self, dir: &Path) -> Result<File> {
        segment::open_to_write(dir, self.number, Durability::Linked).await
    }

    /// Durably overwrites the damaged blocks. Nobody else may write to the segment meanwhile.
    pub async fn overwrite(&self, file: &File, wal_end: WalEnd) -> Result<Repaired> {
        let length = self.wal.len() as u64;
        let (limit, partly) = match wal_end {
            WalEnd::Same => (block_end(length), Repaired::ExceptLastBlock),
            WalEnd::Later => (block_start(length), Repaired::ExceptLastBlock),
            WalEnd::Unproven => (block_start(length - 1), Repaired::ExceptUnprovenEnd),
        };
        let (blocks, left) = self.blocks.split_at(self.blocks.partition_point(|offset| *offset < limit));
        let runs = blocks.chunk_by(|one, next| one + BLOCK_SIZE == *next);
        for run in runs.flat_map(|run| run.chunks(DISK_CHUNK_BYTES / BLOCK_SIZE as usize)) {
            let (offset, bytes) = (run[0] as usize, run.len() * BLOCK_SIZE as usize);
            let mut buffer = IoBuf::copy_of(&self.wal[offset..self.wal.len().min(offset + bytes)]);
            buffer.resize(bytes, 0);
            file.write_all_at(buffer, run[0]).await.0?;
        }
        file.sync_data().await?;
        Ok(if left.is_empty() { Repaired::Wholly } else { partly })
    }
}
