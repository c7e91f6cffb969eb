//! Decodes a WAL record (access/xlogrecord.h; DecodeXLogRecord in xlogreader.c).

use super::RECORD_HEADER_SIZE;
use crate::lsn::Lsn;
use crate::postgres::bytes::Reader;
use crate::postgres::page;
use crate::postgres::rmgr::{RMGR_INFO_MASK, Rmgr};
use crate::rel::{BlockNumber, Fork, PAGE_SIZE, RelTag};

/// XLR_MAX_BLOCK_ID.
pub const MAX_BLOCK_ID: u8 = 32;

const BLOCK_ID_DATA_SHORT: u8 = 255;
const BLOCK_ID_DATA_LONG: u8 = 254;
const BLOCK_ID_ORIGIN: u8 = 253;
const BLOCK_ID_TOPLEVEL_XID: u8 = 252;

const FORK_MASK: u8 = 0x0F;
const HAS_IMAGE: u8 = 0x10;
const HAS_DATA: u8 = 0x20;
const WILL_INIT: u8 = 0x40;
const SAME_REL: u8 = 0x80;

const IMAGE_HAS_HOLE: u8 = 0x01;
const IMAGE_APPLY: u8 = 0x02;
/// BKPIMAGE_COMPRESS_PGLZ, _LZ4 and _ZSTD, in the order in which RestoreBlockImage (xlogreader.c) checks them.
const IMAGE_COMPRESSIONS: [(u8, Compression); 3] =
    [(0x04, Compression::Pglz), (0x08, Compression::Lz4), (0x10, Compression::Zstd)];

/// InvalidBlockNumber: no block can have it.
const INVALID_BLOCK: u32 = u32::MAX;

/// How a page image is compressed, which depends on wal_compression of the server that wrote it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    Pglz,
    Lz4,
    Zstd,
}

/// A full-page image in a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Image<'a> {
    /// The page without its hole, possibly compressed.
    pub bytes: &'a [u8],
    pub hole_offset: u16,
    pub hole_length: u16,
    pub compression: Option<Compression>,
    /// Whether redo replaces the page with this image. It does not if the image is only there for wal_consistency_checking.
    pub apply: bool,
}

/// A reference to a page that the record changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Block<'a> {
    pub id: u8,
    pub rel: RelTag,
    pub fork: Fork,
    pub block: BlockNumber,
    /// Redo starts from an empty page and ignores the old one.
    pub will_init: bool,
    pub image: Option<Image<'a>>,
    pub data: &'a [u8],
}

impl<'a> Block<'a> {
    /// The image that redo replaces the page with, if there is one.
    pub fn applied_image(&self) -> Option<Image<'a>> {
        self.image.filter(|image| image.apply)
    }
}

/// The block references of a record. Nearly all records have at most two, which need no allocation.
pub type Blocks<'a> = smallvec::SmallVec<Block<'a>, 2>;

/// A decoded record. All slices point into the bytes it was decoded from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DecodedRecord<'a> {
    /// The whole record.
    pub bytes: &'a [u8],
    pub xid: u32,
    /// Start of the previous record.
    pub prev: Lsn,
    /// The whole xl_info byte; see [`DecodedRecord::rmgr_info`].
    pub info: u8,
    pub rmid: u8,
    /// In the order of their ids, which may have gaps.
    pub blocks: Blocks<'a>,
    pub main_data: &'a [u8],
    /// Replication origin; 0 if there is none.
    pub origin: u16,
    /// The top-level transaction, if this record belongs to a subtransaction and names it; otherwise 0.
    pub toplevel_xid: u32,
}

/// The bytes of a record contradict each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeRecordError(pub &'static str);

impl<'a> DecodedRecord<'a> {
    /// An empty value, to be filled by [`DecodedRecord::decode_into`].
    pub fn empty() -> DecodedRecord<'a> {
        DecodedRecord {
            bytes: &[],
            xid: 0,
            prev: Lsn(0),
            info: 0,
            rmid: 0,
            blocks: Blocks::new(),
            main_data: &[],
            origin: 0,
            toplevel_xid: 0,
        }
    }

    /// Decodes a record. Does not check its CRC.
    pub fn decode(bytes: &'a [u8]) -> Result<DecodedRecord<'a>, DecodeRecordError> {
        let mut record = DecodedRecord::empty();
        record.decode_into(bytes)?;
        Ok(record)
    }

    /// Like [`DecodedRecord::decode`], but reuses `self`. Callers that decode all WAL need this, because moving the result takes
    /// half as long as decoding it.
    pub fn decode_into(&mut self, bytes: &'a [u8]) -> Result<(), DecodeRecordError> {
        let record = self;
        let short = DecodeRecordError("it is shorter than its parts");
        let (header, parts) = bytes.split_first_chunk::<RECORD_HEADER_SIZE>().ok_or(short)?;
        let mut header = Reader::new(header);
        let mut head = || Some((header.u32()?, header.u32()?, header.u64()?, header.u8()?, header.u8()?));
        let (length, xid, prev, info, rmid) = head().ok_or(short)?;
        if length as usize != bytes.len() {
            return Err(DecodeRecordError("its header gives another length"));
        }
        (record.bytes, record.xid, record.prev, record.info, record.rmid) = (bytes, xid, Lsn(prev), info, rmid);
        record.blocks.clear();
        (record.main_data, record.origin, record.toplevel_xid) = (&[], 0, 0);

        let mut reader = Reader::new(parts);
        let mut main_length = 0usize;
        let mut data_total = 0usize;
        while reader.rest().len() > data_total {
            let id = reader.u8().ok_or(short)?;
            match id {
                BLOCK_ID_DATA_SHORT | BLOCK_ID_DATA_LONG => {
                    main_length = match id {
                        BLOCK_ID_DATA_SHORT => usize::from(reader.u8().ok_or(short)?),
                        _ => reader.u32().ok_or(short)? as usize,
                    };
                    data_total = data_total.saturating_add(main_length);
                    // The main data always comes last.
                    break;
                }
                BLOCK_ID_ORIGIN => record.origin = reader.u16().ok_or(short)?,
                BLOCK_ID_TOPLEVEL_XID => record.toplevel_xid = reader.u32().ok_or(short)?,
                0..=MAX_BLOCK_ID => {
                    let last = record.blocks.last();
                    if last.is_some_and(|last| last.id >= id) {
                        return Err(DecodeRecordError("its block references are out of order"));
                    }
                    let block = Block::decode_header(id, last.map(|last| last.rel), &mut reader)?;
                    data_total += block.data.len() + block.image.map_or(0, |image| image.length());
                    record.blocks.push(block);
                }
                _ => return Err(DecodeRecordError("it has a part of unknown kind")),
            }
        }
        if reader.rest().len() != data_total {
            return Err(short);
        }
        for block in &mut record.blocks {
            if let Some(image) = &mut block.image {
                image.bytes = reader.take(image.length()).ok_or(short)?;
            }
            block.data = reader.take(block.data.len()).ok_or(short)?;
        }
        record.main_data = reader.take(main_length).ok_or(short)?;
        Ok(())
    }

    /// `None` if the resource manager belongs to an extension, or does not exist.
    pub fn rmgr(&self) -> Option<Rmgr> {
        Rmgr::from_number(self.rmid)
    }

    /// The bits of `info` that give the record's type, without those that belong to XLogInsert.
    pub fn rmgr_info(&self) -> u8 {
        self.info & RMGR_INFO_MASK
    }

    /// The block reference with this id.
    pub fn block(&self, id: u8) -> Option<&Block<'a>> {
        self.blocks.iter().find(|block| block.id == id)
    }

    /// The page that an applied image of `block` restores. Its LSN becomes `end`, unless it is a new page (RestoreBlockImage,
    /// XLogReadBufferForRedoExtended). `None` if there is no such image, or it is compressed.
    pub fn restore_image(block: &Block<'_>, end: Lsn) -> Option<Box<[u8; PAGE_SIZE]>> {
        let image = block.applied_image().filter(|image| image.compression.is_none())?;
        let (hole_start, hole_length) = (usize::from(image.hole_offset), usize::from(image.hole_length));
        let mut restored = Box::new([0; PAGE_SIZE]);
        let (before, after) = image.bytes.split_at_checked(hole_start.min(image.bytes.len()))?;
        restored.get_mut(..before.len())?.copy_from_slice(before);
        restored.get_mut(before.len() + hole_length..)?.get_mut(..after.len())?.copy_from_slice(after);
        if !page::is_new(&restored) {
            page::set_lsn(&mut restored, end);
        }
        Some(restored)
    }
}

impl<'a> Block<'a> {
    /// Decodes the header of a block reference. `image` and `data` only have the right lengths yet: the caller sets them to the
    /// actual bytes, which follow after all headers.
    fn decode_header(id: u8, last: Option<RelTag>, reader: &mut Reader<'a>) -> Result<Block<'a>, DecodeRecordError> {
        let bad = DecodeRecordError;
        let short = bad("it is shorter than its parts");
        let flags = reader.u8().ok_or(short)?;
        let data_length = reader.u16().ok_or(short)?;
        if (flags & HAS_DATA != 0) != (data_length != 0) {
            return Err(bad("the length of a block's data contradicts its flags"));
        }
        let image = if flags & HAS_IMAGE != 0 { Some(Image::decode_header(reader)?) } else { None };
        let rel = if flags & SAME_REL == 0 {
            let mut rel = || Some(RelTag { tablespace: reader.u32()?, database: reader.u32()?, relation: reader.u32()? });
            rel().ok_or(short)?
        } else {
            last.ok_or(bad("its first block names no relation"))?
        };
        let block = BlockNumber(reader.u32().ok_or(short)?);
        if block.0 == INVALID_BLOCK {
            return Err(bad("it names the block number that no block has"));
        }
        let fork = Fork::from_number(flags & FORK_MASK).ok_or(bad("it names an unknown fork"))?;
        let data = reader.rest().get(..usize::from(data_length)).ok_or(short)?;
        Ok(Block { id, rel, fork, block, will_init: flags & WILL_INIT != 0, image, data })
    }
}

impl<'a> Image<'a> {
    /// Decodes the header of an image. `bytes` only has the right length yet, as in [`Block::decode_header`].
    fn decode_header(reader: &mut Reader<'a>) -> Result<Image<'a>, DecodeRecordError> {
        let bad = DecodeRecordError;
        let short = bad("it is shorter than its parts");
        let mut fields = || Some((reader.u16()?, reader.u16()?, reader.u8()?));
        let (length, hole_offset, info) = fields().ok_or(short)?;
        let compression = IMAGE_COMPRESSIONS.into_iter().find(|(bit, _)| info & bit != 0).map(|(_, method)| method);
        let compressed = compression.is_some();
        let has_hole = info & IMAGE_HAS_HOLE != 0;
        if usize::from(length) > PAGE_SIZE || (compressed && usize::from(length) == PAGE_SIZE) {
            return Err(bad("a page image is longer than it can be"));
        }
        let hole_length = match (compressed, has_hole) {
            (true, true) => reader.u16().ok_or(short)?,
            (true, false) => 0,
            (false, _) => PAGE_SIZE as u16 - length,
        };
        if has_hole != (hole_length != 0) || has_hole != (hole_offset != 0) {
            return Err(bad("the hole of a page image contradicts its flags"));
        }
        if usize::from(hole_offset) + usize::from(hole_length) > PAGE_SIZE {
            return Err(bad("the hole of a page image lies outside the page"));
        }
        // The image itself follows after all headers. For now, check that there are enough bytes, and remember the length.
        let bytes = reader.rest().get(..usize::from(length)).ok_or(short)?;
        Ok(Image { bytes, hole_offset, hole_length, compression, apply: info & IMAGE_APPLY != 0 })
    }

    fn length(&self) -> usize {
        self.bytes.len()
    }
}

#[cfg(test)]
#[path = "record_tests.rs"]
mod tests;
