//! Page images in a layer file: where they lie, and how they are compressed.

use super::{BLOCK_SIZE, LayerError};
use crate::crc::crc32c;
use crate::rel::PAGE_SIZE;

const WHAT: &str = "page image";

/// The place of a page image in the file's image section, and the CRC of the page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ImageRef {
    /// In units of `BLOCK_SIZE` from the start of the file; never 0.
    pub block: u32,
    pub crc: u32,
    /// Length of the compressed image, at most one block. 0 if the image is not compressed.
    pub packed_length: u16,
}

impl ImageRef {
    /// Offset in the file.
    pub fn offset(&self) -> u64 {
        u64::from(self.block) * BLOCK_SIZE as u64
    }

    pub fn is_packed(&self) -> bool {
        self.packed_length != 0
    }

    /// Bytes to read at [`ImageRef::offset`].
    pub fn length(&self) -> u64 {
        if self.is_packed() { self.packed_length.into() } else { PAGE_SIZE as u64 }
    }

    /// Checks the 8192 bytes of the page.
    pub fn check(&self, page: &[u8]) -> Result<(), LayerError> {
        let found = crc32c(page);
        if page.len() != PAGE_SIZE || found != self.crc {
            return Err(LayerError::BadCrc { what: WHAT, offset: self.offset(), expected: self.crc, found });
        }
        Ok(())
    }

    /// Makes the page from the stored bytes, and checks it.
    pub fn decode(&self, stored: &[u8], page: &mut [u8; PAGE_SIZE]) -> Result<(), LayerError> {
        if self.is_packed() {
            unpack(stored, self.offset(), page)?;
            return self.check(page);
        }
        self.check(stored)?;
        page.copy_from_slice(stored);
        Ok(())
    }
}

/// Compresses a page as an LZ4 block, using `room`. `None` unless that saves one of the page's two blocks.
pub(super) fn pack<'a>(page: &[u8], room: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    assert_eq!(page.len(), PAGE_SIZE, "an image is one page");
    room.resize(lz4_flex::block::get_maximum_output_size(PAGE_SIZE), 0);
    let length = lz4_flex::block::compress_into(page, room).ok()?;
    room.get(..length).filter(|packed| packed.len() <= BLOCK_SIZE)
}

/// Decompresses a page that lies at or near `offset` of its file.
pub fn unpack(packed: &[u8], offset: u64, page: &mut [u8; PAGE_SIZE]) -> Result<(), LayerError> {
    match lz4_flex::block::decompress_into(packed, page) {
        Ok(PAGE_SIZE) => Ok(()),
        _ => Err(LayerError::Malformed { what: WHAT, offset, why: "it does not decompress to a page" }),
    }
}
