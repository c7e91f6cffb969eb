//! What a version of Postgres writes: its record types, and their effects on the blocks that they reference.

mod records;

use crate::encode::Source;
use ironpage_layout::Major;
use ironpage_layout::postgres::rmgr::Rmgr;
use records::{RECORDS_15, RECORDS_16, RECORDS_17, RECORDS_18};

/// Whether hint bits are logged, because of data checksums or wal_log_hints (XLogHintBitIsNeeded, access/xlog.h). This decides
/// whether a heap page gets a new LSN when it becomes all-visible.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HintBits {
    Logged,
    Unlogged,
}

type Encoder = fn(&Source<'_>, &mut Vec<u8>) -> Option<()>;

/// The effect of a record on one of the blocks that it references.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    /// The change in the delta that this function makes. It returns `None` if the record lacks the data that its type requires.
    Delta(Encoder),
    /// Like `Delta` if the first function returns true, and otherwise like `Unchanged`.
    DeltaIf(fn(&Source<'_>) -> bool, Encoder),
    /// Records of this type have no block with this id, although they have higher ones.
    Absent,
    /// The record must have an image of this block; Postgres writes no others.
    Image,
    /// Nothing, unless there is an image. The record only references the block for that image, or for a lock.
    Unchanged,
    /// A change to a page of a visibility map, for which ingest has its own kinds of values.
    Map,
    /// A change that only a stock Postgres can make, from the whole record.
    Worker,
}

/// A record type. All records of these types change only the pages that they reference.
#[derive(Clone, Copy)]
pub struct RecordType {
    pub rmgr: Rmgr,
    /// The type's bits of info; others are 0.
    pub info: u8,
    /// Mask of the bits of info that identify the type.
    pub mask: u8,
    /// pg_waldump's name.
    pub name: &'static str,
    /// The effects by the block reference's id. There are no other ids.
    pub(crate) parts: &'static [Part],
    /// Bit mask of the block ids whose pages redo changes even after it has restored an image (BLK_RESTORED, access/xlogutils.h).
    after_image: u8,
}

impl RecordType {
    const fn changing_images_of(self, blocks: u8) -> RecordType {
        RecordType { after_image: blocks, ..self }
    }

    pub fn has_pages(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Whether only a stock Postgres can redo this record.
    pub fn is_left_to_worker(&self) -> bool {
        matches!(self.parts, [Part::Worker, ..])
    }

    /// Whether this crate redoes the record's pages.
    pub fn is_native(&self) -> bool {
        self.has_pages() && !self.is_left_to_worker()
    }

    /// Whether the page still needs changes after redo has restored an image of block `id`.
    pub(crate) fn changes_image_of(&self, id: u8) -> bool {
        id < 8 && self.after_image >> id & 1 != 0
    }
}

impl std::fmt::Debug for RecordType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.rmgr.name(), self.name)
    }
}

/// A major version of Postgres, with all of its records that only change pages.
pub struct Postgres {
    pub major: Major,
    pub records: &'static [RecordType],
    /// Index in `records` of each record type, by resource manager and the high half of its info.
    index: Index,
}

impl PartialEq for Postgres {
    fn eq(&self, other: &Postgres) -> bool {
        self.major == other.major
    }
}

impl std::fmt::Debug for Postgres {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Postgres {}", self.major)
    }
}

type Index = [[u8; 16]; Rmgr::ALL.len()];
/// There is no such record type.
const NONE: u8 = u8::MAX;

/// Builds the index. A lookup is needed for each block of each record, so it must not have to search.
const fn index(records: &[RecordType]) -> Index {
    let mut index = [[NONE; 16]; Rmgr::ALL.len()];
    let mut at = 0;
    while at < records.len() {
        let record = &records[at];
        let mut high = 0;
        while high < 16 {
            if (high as u8) << 4 & record.mask == record.info {
                assert!(index[record.rmgr as usize][high] == NONE, "two rows name one record type");
                index[record.rmgr as usize][high] = at as u8;
            }
            high += 1;
        }
        at += 1;
    }
    index
}

pub static POSTGRES_15: Postgres = Postgres::new(Major::V15, &RECORDS_15);
pub static POSTGRES_16: Postgres = Postgres::new(Major::V16, &RECORDS_16);
pub static POSTGRES_17: Postgres = Postgres::new(Major::V17, &RECORDS_17);
pub static POSTGRES_18: Postgres = Postgres::new(Major::V18, &RECORDS_18);

impl Postgres {
    const fn new(major: Major, records: &'static [RecordType]) -> Postgres {
        Postgres { major, records, index: index(records) }
    }

    pub fn of(major: Major) -> &'static Postgres {
        match major {
            Major::V15 => &POSTGRES_15,
            Major::V16 => &POSTGRES_16,
            Major::V17 => &POSTGRES_17,
            Major::V18 => &POSTGRES_18,
        }
    }

    /// The type of a record. `None` if the record does more than change pages, or if Postgres never writes it.
    pub fn record_type(&self, rmgr: Rmgr, info: u8) -> Option<&'static RecordType> {
        self.records.get(usize::from(self.index[rmgr as usize][usize::from(info >> 4)]))
    }

    /// pg_waldump's name for such a record.
    pub fn record_name(&self, rmgr: Rmgr, info: u8) -> Option<&'static str> {
        self.record_type(rmgr, info).map(|known| known.name)
    }
}

#[cfg(test)]
mod tests;
