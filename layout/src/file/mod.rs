//! The files of a data directory that belong to its branch: configuration, certificates, logs, and what extensions keep
//! beside their tables.
//!
//! A file is stored as a head (its path, permission bits and length) and chunks of [`CHUNK_BYTES`], so that an append to a log
//! stores the last chunk and no more. A primary puts what changed into its WAL ([`FileChange`]), one record for each new
//! version of a file: no moment has half of one.

mod change;
pub mod known;
mod path;
pub mod slots;

pub use change::{FileChange, MESSAGE_PREFIX};
pub use path::{FileId, FilePath};

use crate::postgres::bytes::Reader;

/// Bytes of a chunk; the last one of a file is as long as what is left.
pub const CHUNK_BYTES: usize = 8192;
/// Most bytes of one file that a branch keeps. One WAL record holds a whole file, and one frame of a base backup some chunks.
pub const FILE_BYTES_MAX: u32 = 64 << 20;
/// Most bytes of all files of a branch: every start of an endpoint writes them.
pub const FILES_BYTES_MAX: u64 = 256 << 20;
/// Most files of a branch: ingest keeps their heads in memory, an endpoint looks at each once a second.
pub const FILES_MAX: usize = 4096;
/// The permission bits that are kept. A file that runs as its owner (setuid) has no place in a data directory.
pub const MODE_MASK: u32 = 0o777;

/// What a branch knows of a file besides its path and its bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileHead {
    /// Permission bits, within [`MODE_MASK`].
    mode: u16,
    /// Bytes, at most [`FILE_BYTES_MAX`].
    length: u32,
}

impl FileHead {
    /// `None` for a file that is larger than a branch keeps. Bits outside of [`MODE_MASK`] are left out.
    pub fn new(mode: u32, length: u64) -> Option<FileHead> {
        let length = u32::try_from(length).ok().filter(|length| *length <= FILE_BYTES_MAX)?;
        Some(FileHead { mode: (mode & MODE_MASK) as u16, length })
    }

    pub fn mode(self) -> u32 {
        self.mode.into()
    }

    pub fn length(self) -> u32 {
        self.length
    }

    pub fn chunks(self) -> u32 {
        self.length.div_ceil(CHUNK_BYTES as u32)
    }

    /// Bytes of chunk `number`; 0 behind the last one.
    pub fn chunk_bytes(self, number: u32) -> usize {
        let before = u64::from(number) * CHUNK_BYTES as u64;
        u64::from(self.length).saturating_sub(before).min(CHUNK_BYTES as u64) as usize
    }

    fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.mode.to_le_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&self.length.to_le_bytes());
    }

    fn decode(reader: &mut Reader<'_>) -> Option<FileHead> {
        let (mode, zero, length) = (reader.u16()?, reader.u16()?, reader.u32()?);
        let is_known = zero == 0 && u32::from(mode) & !MODE_MASK == 0;
        FileHead::new(mode.into(), length.into()).filter(|_| is_known)
    }
}

/// The value of a file's head: 2 bytes of mode, 2 of zeros, 4 of length, and the path.
pub fn encode_stored(path: FilePath<'_>, head: FileHead) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 + path.as_bytes().len());
    head.encode(&mut bytes);
    bytes.extend_from_slice(path.as_bytes());
    bytes
}

/// `None` if the bytes are not those of a head, or name a file that belongs to no branch.
pub fn decode_stored(bytes: &[u8]) -> Option<(FilePath<'_>, FileHead)> {
    let mut reader = Reader::new(bytes);
    let head = FileHead::decode(&mut reader)?;
    Some((FilePath::new(reader.rest())?, head))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_chunk_of_a_file_is_what_is_left() {
        let head = FileHead::new(0o100_600, 2 * CHUNK_BYTES as u64 + 5).unwrap();
        assert_eq!((head.mode(), head.chunks()), (0o600, 3));
        assert_eq!([0, 1, 2, 3].map(|chunk| head.chunk_bytes(chunk)), [CHUNK_BYTES, CHUNK_BYTES, 5, 0]);
        assert_eq!(FileHead::new(0o600, 0).unwrap().chunks(), 0);
        assert_eq!(FileHead::new(0o600, u64::from(FILE_BYTES_MAX) + 1), None);
    }

    #[test]
    fn a_stored_head_is_checked() {
        let path = FilePath::new(b"pg_hba.conf").unwrap();
        let head = FileHead::new(0o640, 7).unwrap();
        let bytes = encode_stored(path, head);
        assert_eq!(bytes, b"\xA0\x01\0\0\x07\0\0\0pg_hba.conf");
        assert_eq!(decode_stored(&bytes), Some((path, head)));
        assert_eq!(decode_stored(&bytes[..8]), None);
        assert_eq!(decode_stored(b"\xA0\x01\0\0\x07\0\0\0../pg_hba.conf"), None);
        assert_eq!(decode_stored(b"\xA0\x0F\0\0\x07\0\0\0pg_hba.conf"), None);
        assert_eq!(decode_stored(b"\xA0\x01\0\0\0\0\0\xFFpg_hba.conf"), None);
    }
}
