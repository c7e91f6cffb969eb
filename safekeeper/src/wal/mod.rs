//! A timeline's WAL on disk: segments of 16 MiB with the names and the bytes they have in pg_wal.
//!
//! ```text
//! DIR/<tenant>/<timeline>/000000010000000000000001    WAL, zeros behind its end
//!                         000000010000000000000002    prepared ahead: all zeros
//!                         000000010000000000000003.new    being made or repaired; removed at load
//!                         clearing    WAL is being cut: what reads as zeros behind its end may not be durable
//!                         lost-wal    the last segment was lost, so the timeline is refused
//! ```
//!
//! A segment is filled with zeros before WAL is written there, so that flushes change no metadata. A busy timeline fills whole
//! segments ahead, others fill a step at a time. Parts that are not filled yet take no space, and read as zeros too. A bulk load
//! writes there directly, because zeros would double its bytes.
//!
//! After the end of WAL there are only zeros. A restart finds the end by reading records until one is invalid, unless the control
//! file says where the end is.
//!
//! All I/O is direct, in blocks of 4 KiB. The block in which WAL ends is kept in memory, and is written again with the WAL that
//! follows. Its acknowledged bytes are the same both times, so a torn write does no harm.

mod batch;
mod damage;
pub mod last_segment;
pub mod reader;
pub mod repair;
pub mod scan;
pub mod segment;
pub mod trim;
pub mod writer;

/// Block of direct I/O. Every write begins and ends at a multiple of it.
pub const BLOCK_SIZE: u64 = 4096;

/// `offset` rounded down to a block.
pub fn block_start(offset: u64) -> u64 {
    offset & !(BLOCK_SIZE - 1)
}

/// `offset` rounded up to a block.
fn block_end(offset: u64) -> u64 {
    block_start(offset + BLOCK_SIZE - 1)
}

#[cfg(test)]
mod tests;
