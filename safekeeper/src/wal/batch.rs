//! WAL in memory. It stays in the buffers from which it is written to the disk, so that it is copied only once.

use super::{BLOCK_SIZE, block_end, block_start};
use crate::limits::RECENT_BYTES_MAX;
use ironpage_consensus::planted::planted;
use ironpage_io::fs::File;
use ironpage_io::{IoBuf, IoError};
use ironpage_layout::Lsn;
use std::collections::VecDeque;

/// Batches of up to this many bytes are gathered in buffers of [`GATHERED_BYTES`], because buffers of their own would be almost
/// empty.
const SMALL_BYTES: usize = 8 << 10;
const GATHERED_BYTES: usize = 64 << 10;

/// The part of a segment that a batch goes to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Space {
    /// This process has written and flushed all of it before.
    Filled,
    /// The file system may have to allocate it, so only a flush of this file makes it durable.
    New,
}

/// WAL that one write makes durable. Only whole blocks can be written, so the buffer begins with the older WAL in the first
/// block.
pub struct Batch {
    start: Lsn,
    /// The bytes from the start of the block in which `start` lies.
    buffer: IoBuf,
}

impl Batch {
    /// An empty batch. `tail` has the bytes before `start` in its block.
    pub fn new(start: Lsn, tail: &[u8]) -> Batch {
        assert_eq!(start.0 % BLOCK_SIZE, tail.len() as u64, "the tail block ends where WAL does");
        Batch { start, buffer: IoBuf::copy_of(tail) }
    }

    pub fn start(&self) -> Lsn {
        self.start
    }

    pub fn end(&self) -> Lsn {
        self.start + self.wal().len() as u64
    }

    pub fn wal(&self) -> &[u8] {
        self.buffer.get((self.start.0 % BLOCK_SIZE) as usize..).unwrap_or_default()
    }

    pub fn append(&mut self, wal: &[u8]) {
        self.buffer.extend_from_slice(wal);
    }

    /// Replaces the bytes before `start` in its block.
    pub fn set_tail(&mut self, tail: &[u8]) {
        self.buffer[..(self.start.0 % BLOCK_SIZE) as usize].copy_from_slice(tail);
    }

    /// Splits the batch at `at`, which lies within it or is its end. Returns the part after that.
    pub fn split_off(&mut self, at: Lsn) -> Batch {
        let first = block_start(self.start.0);
        let behind = IoBuf::copy_of(&self.buffer[(block_start(at.0) - first) as usize..]);
        self.buffer.truncate((at.0 - first) as usize);
        Batch { start: at, buffer: behind }
    }

    /// Writes the batch to its place in the segment, with zeros up to the end of its last block. Then flushes it.
    pub async fn write(mut self, segment: &File, space: Space) -> (Result<(), IoError>, Batch) {
        let (offset, length) = (block_start(self.start.segment_offset()), self.buffer.len());
        self.buffer.resize(block_end(length as u64) as usize, 0);
        let (result, mut buffer) = match space {
            _ if planted("flush-without-sync") => segment.write_all_at(self.buffer, offset).await,
            Space::Filled => segment.overwrite_durable_at(self.buffer, offset).await,
            Space::New => segment.write_durable_at(self.buffer, offset).await,
        };
        buffer.truncate(length);
        (result, Batch { start: self.start, buffer })
    }
}

/// The newest WAL that is durable, for readers that keep up.
#[derive(Default)]
pub struct Recent {
    /// Each begins where the one before it ends.
    batches: VecDeque<Batch>,
    /// Total capacity of their buffers.
    bytes: usize,
}

impl Recent {
    pub fn push(&mut self, mut batch: Batch) {
        if batch.buffer.len() <= SMALL_BYTES {
            if let Some(newest) = self.batches.back_mut()
                && newest.buffer.len() + batch.wal().len() <= newest.buffer.capacity()
            {
                newest.append(batch.wal());
                return;
            }
            let mut gathered = IoBuf::with_capacity(GATHERED_BYTES);
            gathered.extend_from_slice(&batch.buffer);
            batch.buffer = gathered;
        }
        self.bytes += batch.buffer.capacity();
        self.batches.push_back(batch);
        while self.bytes > RECENT_BYTES_MAX
            && self.batches.len() > 1
            && let Some(oldest) = self.batches.pop_front()
        {
            self.bytes -= oldest.buffer.capacity();
        }
    }

    /// WAL from `from` on, `max` bytes at most; `None` if the first of them is not here.
    pub fn read(&self, from: Lsn, max: usize) -> Option<Vec<u8>> {
        let first = self.batches.partition_point(|batch| batch.end() <= from);
        let mut batches = self.batches.range(first..);
        let begun = batches.next().filter(|batch| batch.start <= from)?;
        let mut found = Vec::new();
        let skipped = from.since(begun.start) as usize;
        for wal in std::iter::once(&begun.wal()[skipped..]).chain(batches.map(Batch::wal)) {
            if found.len() == max {
                break;
            }
            found.extend_from_slice(&wal[..wal.len().min(max - found.len())]);
        }
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// WAL in which each byte depends on its position.
    fn wal(from: u64, to: u64) -> Vec<u8> {
        (from..to).map(|at| ((at * 31) >> 3) as u8).collect()
    }

    #[test]
    fn a_batch_parts_anywhere() {
        let (start, end) = (BLOCK_SIZE * 7 + 100, BLOCK_SIZE * 10 + 5);
        for at in [start, start + 1, BLOCK_SIZE * 8 - 1, BLOCK_SIZE * 8, BLOCK_SIZE * 8 + 1, end - 5, end] {
            let mut batch = Batch::new(Lsn(start), &wal(BLOCK_SIZE * 7, start));
            batch.append(&wal(start, end));
            let behind = batch.split_off(Lsn(at));
            assert_eq!((batch.start(), batch.end(), batch.wal()), (Lsn(start), Lsn(at), &wal(start, at)[..]));
            assert_eq!((behind.start(), behind.end(), behind.wal()), (Lsn(at), Lsn(end), &wal(at, end)[..]));
            assert_eq!(behind.buffer[..], wal(block_start(at), end), "with what its first block holds before it");
        }
    }

    #[test]
    fn recent_wal_is_read_across_batches_and_bounded() {
        let mut recent = Recent::default();
        assert_eq!(recent.read(Lsn(8), 1), None);
        let mut ends = vec![5000];
        for length in [1, 4096, 10_000, 300_000, 7, 500_000].into_iter().cycle().take(40) {
            let start = ends[ends.len() - 1];
            let mut batch = Batch::new(Lsn(start), &wal(block_start(start), start));
            batch.append(&wal(start, start + length));
            recent.push(batch);
            ends.push(start + length);
            assert!(recent.bytes <= RECENT_BYTES_MAX);
            assert_eq!(recent.bytes, recent.batches.iter().map(|batch| batch.buffer.capacity()).sum::<usize>());
        }
        let (first, end) = (recent.batches[0].start.0, ends[ends.len() - 1]);
        assert!(first > 5000 && end - first > 500_000);
        assert_eq!(recent.read(Lsn(first - 1), 10), None);
        assert_eq!(recent.read(Lsn(end), 10), None);
        for from in ends.iter().flat_map(|end| [end - 1, *end, end + 1]).filter(|from| (first..end).contains(from)) {
            for max in [1, 4097, 1 << 30] {
                assert_eq!(recent.read(Lsn(from), max), Some(wal(from, end.min(from + max as u64))));
            }
        }
    }

    #[test]
    fn small_batches_share_buffers_and_the_newest_stays() {
        let mut recent = Recent::default();
        let (start, mut end) = (5000, 5000);
        while end < start + 200_000 {
            let mut batch = Batch::new(Lsn(end), &wal(block_start(end), end));
            batch.append(&wal(end, end + 100));
            recent.push(batch);
            end += 100;
        }
        assert!(recent.bytes <= 2 * 200_000, "{} bytes of buffers", recent.bytes);
        assert_eq!(recent.read(Lsn(start), usize::MAX), Some(wal(start, end)));

        let large = end + RECENT_BYTES_MAX as u64 + 1;
        let mut batch = Batch::new(Lsn(end), &wal(block_start(end), end));
        batch.append(&wal(end, large));
        recent.push(batch);
        assert_eq!((recent.read(Lsn(end - 1), 1), recent.read(Lsn(end), usize::MAX)), (None, Some(wal(end, large))));
    }
}
