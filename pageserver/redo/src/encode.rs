//! Makes the delta for one block reference of a record.

use crate::error::EncodeError;
use crate::image;
use crate::version::{HintBits, Part, Postgres, RecordType};
use ironpage_layout::postgres::bytes::Reader;
use ironpage_layout::postgres::wal::DecodedRecord;
use ironpage_layout::postgres::wal::record::Block;

/// How a block of a record will be redone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encoded {
    /// Natively, with the delta that was appended.
    Native,
    /// Not at all: the record references the page without changing it.
    Unchanged,
    /// By ingest, with its own kinds of values, because the page belongs to a visibility map.
    Map,
    /// By a stock Postgres, so the whole record must be kept.
    Worker,
}

/// A record, and the block reference for which a delta is made.
pub(crate) struct Source<'a> {
    pub xid: u32,
    /// The bits of info that do not belong to the record's type.
    pub flags: u8,
    pub blocks: &'a [Block<'a>],
    pub main_data: &'a [u8],
    pub block: &'a Block<'a>,
    pub hint_bits: HintBits,
}

impl<'a> Source<'a> {
    #[inline]
    pub fn main(&self) -> Reader<'a> {
        Reader::new(self.main_data)
    }

    /// The record's block reference with this id.
    pub fn block(&self, id: u8) -> Option<&'a Block<'a>> {
        self.blocks.iter().find(|block| block.id == id)
    }
}

#[inline]
pub(crate) fn type_of(postgres: &Postgres, record: &DecodedRecord<'_>) -> Result<&'static RecordType, EncodeError> {
    let known = record.rmgr().and_then(|rmgr| postgres.record_type(rmgr, record.rmgr_info()));
    known.ok_or(EncodeError("records of its type reference no pages"))
}

const STRAY_BLOCK: EncodeError = EncodeError("it references a block that records of its type do not");

#[inline]
fn part_of(known: &RecordType, block: &Block<'_>) -> Result<Part, EncodeError> {
    let part = known.parts.get(usize::from(block.id)).copied();
    part.filter(|part| !matches!(part, Part::Absent)).ok_or(STRAY_BLOCK)
}

/// What redo does to a page after it has restored an image.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterImage {
    Nothing,
    /// It applies the record's delta for this block.
    Delta,
    /// A change that only a stock Postgres can make.
    Worker,
}

pub(crate) fn after_image(known: &RecordType, block: &Block<'_>) -> Result<AfterImage, EncodeError> {
    Ok(match part_of(known, block)? {
        // Records that initialise a page in addition to an image do that in different ways.
        _ if block.will_init => AfterImage::Worker,
        Part::Worker if known.changes_image_of(block.id) => AfterImage::Worker,
        _ if known.changes_image_of(block.id) => AfterImage::Delta,
        _ => AfterImage::Nothing,
    })
}

/// Appends to `out` the delta that `record` has for `block`, which must be one of its block references.
///
/// If the result is not [`Encoded::Native`], the appended bytes are garbage, and the caller must remove them.
pub fn encode(
    postgres: &Postgres,
    hint_bits: HintBits,
    record: &DecodedRecord<'_>,
    block: &Block<'_>,
    out: &mut Vec<u8>,
) -> Result<Encoded, EncodeError> {
    let known = type_of(postgres, record)?;
    if let Some(found) = block.applied_image() {
        let then = after_image(known, block)?;
        if then == AfterImage::Worker {
            return Ok(Encoded::Worker);
        }
        image::encode(&found, out)?;
        if then == AfterImage::Nothing {
            return Ok(Encoded::Native);
        }
    }
    let flags = record.rmgr_info() & !known.mask;
    let source = Source { xid: record.xid, flags, blocks: &record.blocks, main_data: record.main_data, block, hint_bits };
    let delta = match part_of(known, block)? {
        Part::Delta(delta) => delta,
        Part::DeltaIf(changes, delta) if block.will_init || changes(&source) => delta,
        Part::Absent => return Err(STRAY_BLOCK),
        Part::Image => return Err(EncodeError("it lacks the page image that is all of it")),
        Part::Unchanged | Part::DeltaIf(..) => return Ok(Encoded::Unchanged),
        Part::Map => return Ok(Encoded::Map),
        Part::Worker => return Ok(Encoded::Worker),
    };
    let start = out.len();
    delta(&source, out).ok_or(EncodeError("its data is not that of its type"))?;
    // Postgres's recovery checks this too (XLogReadBufferForRedoExtended), and ingest relies on it.
    if block.will_init && !out.get(start..).is_some_and(crate::delta::initialises) {
        return Err(EncodeError("it says that it starts a page anew, and does not"));
    }
    Ok(Encoded::Native)
}

#[cfg(test)]
mod tests;
