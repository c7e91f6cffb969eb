//! WAL for the simulation. A record is a length byte and a body, and no two leaders write the same bodies.

use super::random::Random;
use ironpage_layout::{Lsn, Term};

/// The start of the timeline.
pub const START: Lsn = Lsn(16);
/// Small, so that nodes trim often, and some records are longer than a segment.
pub const SEGMENT_BYTES: u64 = 48;

/// A piece of WAL, which begins at `START` or at the start of a term.
#[derive(Clone, Debug)]
pub struct Wal {
    pub base: Lsn,
    bytes: Vec<u8>,
    /// The ends of its whole records.
    ends: Vec<Lsn>,
}

impl Wal {
    pub fn new(base: Lsn) -> Wal {
        Wal { base, bytes: Vec::new(), ends: Vec::new() }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn extend(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        let mut at = self.ends.last().map_or(0, |end| end.since(self.base) as usize);
        while let Some(end) = self.bytes.get(at).map(|length| at + *length as usize).filter(|end| *end <= self.bytes.len()) {
            assert!(end > at, "a log has the pieces of two records in one");
            self.ends.push(self.base + end as u64);
            at = end;
        }
    }

    pub fn end(&self) -> Lsn {
        self.base + self.bytes.len() as u64
    }

    /// `from` and `to` must lie within this piece.
    pub fn range(&self, from: Lsn, to: Lsn) -> &[u8] {
        &self.bytes[from.since(self.base) as usize..to.since(self.base) as usize]
    }

    pub fn cut(&mut self, to: Lsn) {
        self.bytes.truncate(to.since(self.base) as usize);
        self.ends.truncate(self.ends.partition_point(|end| *end <= to));
    }

    pub fn push_record(&mut self, term: Term, random: &mut Random) {
        let length = random.between(2, 60) as usize;
        let mut record = [0; 64];
        record[..length.next_multiple_of(8)].chunks_mut(8).for_each(|word| word.copy_from_slice(&random.next().to_le_bytes()));
        (record[0], record[1]) = (length as u8, term.0 as u8);
        self.extend(&record[..length]);
    }

    /// End of the last whole record at or before `end`. `base` must be the start of a record.
    pub fn record_end(&self, end: Lsn) -> Lsn {
        assert!(end <= self.end());
        self.ends[..self.ends.partition_point(|it| *it <= end)].last().copied().unwrap_or(self.base)
    }
}
