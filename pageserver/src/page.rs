//! A page in memory, on its way from the store to the client that asked for it.

use ironpage_io::IoBuf;
use ironpage_layout::Value;
use ironpage_layout::crc::crc32c;
use ironpage_layout::rel::PAGE_SIZE;
use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;
use std::ops::{Deref, DerefMut};

/// A buffer of 8192 bytes for direct reads, and its CRC-32C if that is known. Every change of the bytes forgets the CRC.
#[derive(Clone)]
pub struct PageBuf {
    buf: IoBuf,
    crc: Cell<Option<u32>>,
}

impl PageBuf {
    pub fn zeros() -> PageBuf {
        PageBuf { buf: IoBuf::zeroed(PAGE_SIZE), crc: Cell::new(None) }
    }

    pub fn copy_of(page: &[u8; PAGE_SIZE]) -> PageBuf {
        PageBuf { buf: IoBuf::copy_of(page), crc: Cell::new(None) }
    }

    /// Takes a buffer that was read from disk. `None` if it does not have the size of a page. The caller has checked `crc`.
    pub fn of_read(buf: IoBuf, crc: u32) -> Option<PageBuf> {
        (buf.len() == PAGE_SIZE).then_some(PageBuf { buf, crc: Cell::new(Some(crc)) })
    }

    pub fn into_buf(self) -> IoBuf {
        self.buf
    }

    pub fn crc(&self) -> u32 {
        let crc = self.crc.get().unwrap_or_else(|| crc32c(&self.buf));
        self.crc.set(Some(crc));
        crc
    }

    /// The page as a value of the store, encoded.
    pub fn to_value(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(1 + PAGE_SIZE);
        Value::Image(Cow::Borrowed(&self.buf)).encode(&mut bytes);
        bytes
    }
}

impl Deref for PageBuf {
    type Target = [u8; PAGE_SIZE];
    fn deref(&self) -> &[u8; PAGE_SIZE] {
        let Some(page) = self.buf.first_chunk() else { unreachable!("no way leads to a buffer of another length") };
        page
    }
}

impl DerefMut for PageBuf {
    fn deref_mut(&mut self) -> &mut [u8; PAGE_SIZE] {
        self.crc.set(None);
        let Some(page) = self.buf.first_chunk_mut() else { unreachable!("no way leads to a buffer of another length") };
        page
    }
}

impl PartialEq for PageBuf {
    fn eq(&self, other: &PageBuf) -> bool {
        self[..] == other[..]
    }
}

impl Eq for PageBuf {}

impl fmt::Debug for PageBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PageBuf({:#010x})", self.crc())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_page_forgets_its_crc() {
        let mut page = PageBuf::of_read(IoBuf::zeroed(PAGE_SIZE), crc32c(&[0; PAGE_SIZE])).unwrap();
        assert_eq!(page.crc(), crc32c(&[0; PAGE_SIZE]));
        page[PAGE_SIZE - 1] = 1;
        assert_eq!(page.crc(), crc32c(&page[..]));
        assert!(PageBuf::of_read(IoBuf::zeroed(PAGE_SIZE - 1), 0).is_none());
    }
}
