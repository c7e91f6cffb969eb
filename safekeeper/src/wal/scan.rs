//! Finds the ends of records, both in arriving WAL and in WAL that a crash has left on disk.

use super::damage::{self, EXAMINED_BYTES};
use super::reader::Reader;
use crate::error::{Error, Result};
use crate::limits::DISK_CHUNK_BYTES;
use ironpage_layout::postgres::wal::{Next, Verify, WalError, WalStream};
use ironpage_layout::{Lsn, TimelineId};

/// Bytes fed at once, so that the scanner holds little and is cheap to copy.
const FEED_BYTES: usize = 8 << 10;

/// Follows the records of arriving WAL. Checks only their headers, because the CRC of the frame was checked already.
#[derive(Clone, Debug)]
pub struct Scanner {
    timeline: TimelineId,
    stream: WalStream,
}

impl Scanner {
    /// Begins at `at`, the end of a record. `prev` is the start of the same record, if it is known.
    pub fn new(timeline: TimelineId, at: Lsn, prev: Option<Lsn>) -> Scanner {
        let stream = WalStream::new(at, Verify::Headers);
        Scanner { timeline, stream: stream.with_prev(prev.unwrap_or(Lsn::INVALID)) }
    }

    pub fn timeline(&self) -> TimelineId {
        self.timeline
    }

    /// LSN of the next byte.
    pub fn position(&self) -> Lsn {
        self.stream.position()
    }

    /// End of the last whole record seen.
    pub fn record_end(&self) -> Lsn {
        self.stream.record_end()
    }

    /// Adds the bytes that begin at `position()`. After an error this scanner cannot be used any more, so feed a copy.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<()> {
        let timeline = self.timeline;
        let bad = |error| Error::BadWal { timeline, error };
        for chunk in bytes.chunks(FEED_BYTES) {
            self.stream.feed(self.stream.position(), chunk).map_err(bad)?;
            loop {
                match self.stream.next_record().map_err(bad)? {
                    Next::Record(_) => {}
                    Next::NeedBytes => break,
                    Next::EndOfWal => return Err(Error::ZeroWal { timeline, at: self.stream.record_end() }),
                }
            }
        }
        // This discards the bytes that were read, so that the next copy of the scanner does not include them.
        self.stream.feed(self.stream.position(), &[]).map_err(bad)
    }
}

/// The end of the WAL on disk.
#[derive(Debug)]
pub struct End {
    /// End of the last complete and valid record.
    pub record_end: Lsn,
    /// Start of that record, if it is known.
    pub prev: Option<Lsn>,
    /// The error that ended the scan, unless it ended at zeros. After a crash during a write, an error is normal.
    pub broken: Option<WalError>,
    /// Whether the next record is damaged, and not just torn.
    pub is_damaged: bool,
}

/// Reads records from `from`, the end of a record, until one is invalid or the segments end.
pub async fn find_end(reader: &mut Reader, from: Lsn, prev: Option<Lsn>, system_id: u64) -> Result<End> {
    let mut stream = WalStream::new(from, Verify::Crc).with_prev(prev.unwrap_or(Lsn::INVALID)).with_system_id(system_id);
    // `rest` has the first bytes after the last valid record.
    let (mut goes_on, mut rest) = (Ok(true), Vec::new());
    while goes_on == Ok(true)
        && let Some(chunk) = reader.read_if_there(stream.position(), DISK_CHUNK_BYTES).await?
    {
        let begin = stream.position();
        goes_on = pass_records(&mut stream, &chunk);
        if stream.record_end() > begin {
            rest.clear();
        }
        rest.extend(chunk.iter().skip(stream.record_end().since(begin) as usize).take(EXAMINED_BYTES - rest.len()));
    }
    stream.rewind();
    let is_damaged = damage::is_certain(&stream, &rest);
    Ok(End { record_end: stream.record_end(), prev: stream.prev(), broken: goes_on.err(), is_damaged })
}

/// Returns false if the WAL ends with zeros in these bytes.
fn pass_records(stream: &mut WalStream, bytes: &[u8]) -> std::result::Result<bool, WalError> {
    stream.feed(stream.position(), bytes)?;
    loop {
        match stream.next_record()? {
            Next::Record(_) => {}
            Next::NeedBytes => return Ok(true),
            Next::EndOfWal => return Ok(false),
        }
    }
}
