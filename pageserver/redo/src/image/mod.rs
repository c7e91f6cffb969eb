//! Full-page images (RestoreBlockImage, access/transam/xlogreader.c).

mod pglz;

use crate::apply::{Place, change};
use crate::delta::{DeltaWriter, Fields, Kind};
use crate::encode::{AfterImage, after_image, type_of};
use crate::error::{EncodeError, RedoError};
use crate::page::Page;
use crate::planted;
use crate::version::Postgres;
use ironpage_layout::Lsn;
use ironpage_layout::postgres::page::{is_new, set_lsn};
use ironpage_layout::postgres::wal::DecodedRecord;
use ironpage_layout::postgres::wal::record::{Block, Compression, Image};
use ironpage_layout::rel::PAGE_SIZE;

const PLAIN: u8 = 0;
const PGLZ: u8 = 1;
const LZ4: u8 = 2;

const NO_PAGE: &str = "a page image and its hole are no page";
const HOLE_OUTSIDE: &str = "the hole of a page image lies outside the page";
const UNREADABLE: &str = "a page image does not decompress";

/// If redo does nothing else to `block` than restore an image, writes the restored page to `page` and returns true. Then no delta
/// is needed, and the bytes are copied only once, from the record to the page.
///
/// `page` may have any contents before. If this returns false, its contents are garbage.
pub fn restore(
    postgres: &Postgres,
    record: &DecodedRecord<'_>,
    block: &Block<'_>,
    end_lsn: Lsn,
    page: &mut Page,
) -> Result<bool, EncodeError> {
    let Some(image) = block.applied_image() else { return Ok(false) };
    if after_image(type_of(postgres, record)?, block)? != AfterImage::Nothing {
        return Ok(false);
    }
    page_of_image(&image, page)?;
    stamp(page, end_lsn);
    Ok(true)
}

/// Writes the page as it was logged: with the LSN that it had before the record, and with zeros in its hole.
pub fn page_of_image(image: &Image<'_>, page: &mut Page) -> Result<(), EncodeError> {
    let (offset, length) = (usize::from(image.hole_offset), usize::from(image.hole_length));
    let filled = match image.compression {
        None => fill(page, image.bytes, offset, length),
        Some(Compression::Pglz) => unpack(page, offset, length, |whole| pglz::decompress(image.bytes, whole).is_ok()),
        Some(Compression::Lz4) => unpack(page, offset, length, |whole| unpack_lz4(image.bytes, whole)),
        Some(Compression::Zstd) => unpack(page, offset, length, |whole| unpack_zstd(image.bytes, whole)),
    };
    filled.map_err(EncodeError)
}

/// Restores a page from an image. The page gets the record's LSN, unless it was never initialised.
///
/// method u8, hole offset u16, hole length u16, length u16, bytes, [a delta that redo applies to the restored page]
pub fn apply(page: &mut Page, place: Place, fields: &mut Fields<'_>) -> Result<(), RedoError> {
    let method = fields.u8()?;
    let (hole_offset, hole_length) = (usize::from(fields.u16()?), usize::from(fields.u16()?));
    let length = fields.u16()?;
    let bytes = fields.take(usize::from(length))?;
    let then = fields.rest();
    let filled = match method {
        PLAIN => fill(page, bytes, hole_offset, hole_length),
        PGLZ => unpack(page, hole_offset, hole_length, |whole| pglz::decompress(bytes, whole).is_ok()),
        LZ4 => unpack(page, hole_offset, hole_length, |whole| unpack_lz4(bytes, whole)),
        _ => Err("a page image is compressed in an unknown way"),
    };
    filled.map_err(RedoError::Delta)?;
    stamp(page, place.end_lsn);
    match then.first() {
        None => Ok(()),
        // Only one image is allowed. Otherwise a damaged delta with many nested images could overflow the stack.
        Some(_) if Kind::of(then)? == Kind::Image => Err(RedoError::Delta("an image follows an image")),
        Some(_) => change(page, place, Kind::of(then)?, then),
    }
}

/// Fills the page with the bytes before the hole, zeros for the hole, and the bytes after it.
fn fill(page: &mut Page, bytes: &[u8], hole_offset: usize, hole_length: usize) -> Result<(), &'static str> {
    let hole_end = hole_offset + hole_length;
    if hole_end > PAGE_SIZE {
        return Err(HOLE_OUTSIDE);
    }
    let parts = bytes.split_at_checked(hole_offset).filter(|_| bytes.len() == PAGE_SIZE - hole_length);
    let (before, after) = parts.ok_or(NO_PAGE)?;
    page[..hole_offset].copy_from_slice(before);
    page[hole_offset..hole_end].fill(0);
    page[hole_end..].copy_from_slice(after);
    Ok(())
}

/// Decompresses everything to the front of the page, and then moves the second part behind the hole.
fn unpack(
    page: &mut Page,
    hole_offset: usize,
    hole_length: usize,
    decompress: impl FnOnce(&mut [u8]) -> bool,
) -> Result<(), &'static str> {
    let hole_end = hole_offset + hole_length;
    if hole_end > PAGE_SIZE {
        return Err(HOLE_OUTSIDE);
    }
    let raw = PAGE_SIZE - hole_length;
    if !decompress(&mut page[..raw]) {
        return Err(UNREADABLE);
    }
    if hole_length != 0 {
        page.copy_within(hole_offset..raw, hole_end);
        page[hole_offset..hole_end].fill(0);
    }
    Ok(())
}

fn unpack_lz4(bytes: &[u8], whole: &mut [u8]) -> bool {
    lz4_flex::block::decompress_into(bytes, whole).is_ok_and(|length| length == whole.len())
}

fn unpack_zstd(bytes: &[u8], whole: &mut [u8]) -> bool {
    ruzstd::decoding::FrameDecoder::new().decode_all(bytes, whole).is_ok_and(|length| length == whole.len())
}

fn stamp(page: &mut Page, end_lsn: Lsn) {
    if !is_new(page) {
        set_lsn(page, end_lsn);
    }
    page[PAGE_SIZE - 1] = planted::value(Kind::Image, page[PAGE_SIZE - 1]);
}

/// Makes the delta for an image. It stays compressed like in the record, except with zstd: its decoder allocates memory, so those
/// images are decompressed here.
pub fn encode(image: &Image<'_>, out: &mut Vec<u8>) -> Result<(), EncodeError> {
    let raw = PAGE_SIZE - usize::from(image.hole_length);
    let whole;
    let (method, bytes) = match image.compression {
        None => (PLAIN, image.bytes),
        Some(Compression::Pglz) => (PGLZ, image.bytes),
        Some(Compression::Lz4) => (LZ4, image.bytes),
        Some(Compression::Zstd) => {
            let mut page = [0; PAGE_SIZE];
            if !unpack_zstd(image.bytes, &mut page[..raw]) {
                return Err(EncodeError(UNREADABLE));
            }
            whole = page;
            (PLAIN, &whole[..raw])
        }
    };
    let length = u16::try_from(bytes.len()).map_err(|_| EncodeError("a page image is longer than a page"))?;
    DeltaWriter::initialising(out, Kind::Image).u8(method).u16(image.hole_offset).u16(image.hole_length).u16(length).bytes(bytes);
    Ok(())
}

#[cfg(test)]
mod tests;
