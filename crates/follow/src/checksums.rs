//! Checksums of the received segments, to compare the source's WAL with them when they are no longer in memory.
//!
//! The last segments alone do not prove that two histories are the same: a bulk load that is repeated after a restore writes the
//! same bytes again.

use crate::wal::WalLog;
use ironpage_layout::Lsn;
use ironpage_layout::crc::crc32c;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use serde::{Deserialize, Serialize};

/// This covers 16 GiB of WAL. A single commit in there tells histories apart, by its time.
const KEPT_MAX: usize = 1024;

/// The CRC of the WAL from `begin` to the end of its segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Checksum {
    pub begin: u64,
    pub crc: u32,
}

impl Checksum {
    /// `None` unless the log has whole records up to the end of the segment.
    pub fn of(log: &WalLog, begin: Lsn) -> Option<Checksum> {
        let end = begin.segment_start() + WAL_SEGMENT_SIZE;
        let bytes = log.get(begin, end.since(begin) as usize).filter(|_| end <= log.end())?;
        Some(Checksum { begin: begin.0, crc: crc32c(bytes) })
    }

    pub fn end(self) -> Lsn {
        Lsn(self.begin).segment_start() + WAL_SEGMENT_SIZE
    }

    /// Makes this the last of `kept`. Later ones are of WAL that no quorum got before the follower was restarted.
    pub fn append_to(self, kept: &mut Vec<Checksum>) {
        kept.retain(|it| it.begin < self.begin);
        kept.push(self);
        kept.drain(..kept.len().saturating_sub(KEPT_MAX));
    }
}
