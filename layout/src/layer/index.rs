//! Index blocks: one entry per key.

use super::{BLOCK_SIZE, ImageRef, LayerError, Salt, block_align_up};
use crate::key::{KEY_SIZE, Key, rank};
use crate::lsn::Lsn;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Entries of an index block.
pub const ENTRIES_PER_BLOCK: usize = 63;
const WHAT: &str = "index block";
/// In place of a compressed length: the entry has the LSN of its oldest version instead of an image.
const NO_IMAGE: u16 = u16::MAX;

/// An entry as it lies in the file.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy, Debug)]
#[repr(C)]
pub(super) struct RawEntry {
    pub key: [u8; KEY_SIZE],
    pub packed_length: U16,
    pub versions: U32,
    pub last_lsn: U64,
    pub state_lsn: U64,
    pub run: U64,
    pub run_length: U32,
    pub head_length: U32,
    /// The image's block in the lower half and its CRC in the upper one, or an LSN.
    pub image_or_first_lsn: U64,
}
const _: () = assert!(size_of::<RawEntry>() == 64);

/// A block as it lies in the file. `crc` starts from the salt and the block's offset, and covers the block with the `crc` field
/// as zero.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawBlock {
    crc: U32,
    entries_used: U16,
    reserved: [u8; 58],
    entries: [RawEntry; ENTRIES_PER_BLOCK],
}
const _: () = assert!(size_of::<RawBlock>() == BLOCK_SIZE);

/// The index entry of one key: where its versions are in this layer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry {
    pub key: Key,
    /// Number of versions, counting those in the run and the image.
    pub versions: u32,
    /// No version is older than this. `Lsn::INVALID` if the file does not say.
    pub first_lsn: Lsn,
    /// LSN of the newest version.
    pub last_lsn: Lsn,
    /// LSN of the newest version that is a state; `Lsn::INVALID` if none is.
    pub state_lsn: Lsn,
    /// Offset of the run in the file.
    pub run: u64,
    pub run_length: u32,
    /// Length in bytes of the run's head: the versions newer than the newest state, and that state itself unless it is `image`.
    pub head_length: u32,
    /// The newest state, if it lies in the image section. The run does not repeat it.
    pub image: Option<ImageRef>,
}

impl Entry {
    /// Bytes that the key takes in the file.
    pub fn bytes(&self) -> u64 {
        size_of::<RawEntry>() as u64 + u64::from(self.run_length) + self.image.map_or(0, |image| block_align_up(image.length()))
    }

    pub(super) fn encode(&self) -> RawEntry {
        RawEntry {
            key: self.key.encode(),
            packed_length: U16::new(self.image.map_or(NO_IMAGE, |image| image.packed_length)),
            versions: U32::new(self.versions),
            last_lsn: U64::new(self.last_lsn.0),
            state_lsn: U64::new(self.state_lsn.0),
            run: U64::new(self.run),
            run_length: U32::new(self.run_length),
            head_length: U32::new(self.head_length),
            image_or_first_lsn: U64::new(
                self.image.map_or(self.first_lsn.0, |image| u64::from(image.crc) << 32 | u64::from(image.block)),
            ),
        }
    }

    /// `None` if no encoder writes such an entry.
    fn decode(raw: &RawEntry) -> Option<Entry> {
        let (packed_length, word) = (raw.packed_length.get(), raw.image_or_first_lsn.get());
        let image = ImageRef { block: word as u32, crc: (word >> 32) as u32, packed_length };
        let image = Some(image).filter(|image| packed_length != NO_IMAGE && image.block != 0);
        let first_lsn = match (packed_length, raw.versions.get()) {
            (NO_IMAGE, _) => Lsn(word),
            (_, 1) => Lsn(raw.last_lsn.get()),
            _ => Lsn::INVALID,
        };
        let entry = Entry {
            key: Key::decode(&raw.key)?,
            versions: raw.versions.get(),
            first_lsn,
            last_lsn: Lsn(raw.last_lsn.get()),
            state_lsn: Lsn(raw.state_lsn.get()),
            run: raw.run.get(),
            run_length: raw.run_length.get(),
            head_length: raw.head_length.get(),
            image,
        };
        let sound = entry.versions > 0
            && entry.first_lsn <= entry.last_lsn
            && image.is_none_or(|image| usize::from(image.packed_length) <= BLOCK_SIZE)
            && entry.state_lsn <= entry.last_lsn
            && entry.head_length <= entry.run_length
            && (image.is_none() || entry.state_lsn.is_valid())
            && (image.is_some() || entry.run_length > 0);
        sound.then_some(entry)
    }
}

/// Appends one block with 1 to 63 entries. `offset` is the block's offset in the file.
pub(super) fn encode_block(salt: Salt, offset: u64, entries: &[RawEntry], out: &mut Vec<u8>) {
    assert!((1..=ENTRIES_PER_BLOCK).contains(&entries.len()), "{} entries in an index block", entries.len());
    let start = out.len();
    let mut block = RawBlock::new_zeroed();
    block.entries_used = U16::new(entries.len() as u16);
    block.entries[..entries.len()].copy_from_slice(entries);
    block.crc = U32::new(salt.crc(&[&offset.to_le_bytes(), block.as_bytes()]));
    out.extend_from_slice(block.as_bytes());
    assert_eq!(out.len() - start, BLOCK_SIZE);
}

/// A verified view of an index block.
#[derive(Clone, Copy)]
pub struct IndexBlock<'a> {
    entries: &'a [RawEntry],
    offset: u64,
}

impl<'a> IndexBlock<'a> {
    /// `bytes` were read at `offset` of the file. Checks the CRC and the order of the keys.
    pub fn decode(salt: Salt, offset: u64, bytes: &'a [u8]) -> Result<IndexBlock<'a>, LayerError> {
        let block = RawBlock::ref_from_bytes(bytes).map_err(|_| LayerError::Truncated {
            what: WHAT,
            offset,
            needed: BLOCK_SIZE as u64,
            found: bytes.len() as u64,
        })?;
        let expected = block.crc.get();
        let found = salt.crc(&[&offset.to_le_bytes(), &[0; 4], &bytes[4..]]);
        if found != expected {
            return Err(LayerError::BadCrc { what: WHAT, offset, expected, found });
        }
        let view = IndexBlock::trusted(offset, bytes)?;
        if view.entries.is_empty() || !view.entries.is_sorted_by(|a, b| a.key < b.key) {
            return Err(LayerError::Malformed { what: WHAT, offset, why: "it is empty or its keys are out of order" });
        }
        Ok(view)
    }

    /// A view of a block that [`IndexBlock::decode`] has accepted before; skips the CRC.
    pub fn trusted(offset: u64, bytes: &'a [u8]) -> Result<IndexBlock<'a>, LayerError> {
        let malformed = |why| LayerError::Malformed { what: WHAT, offset, why };
        let block = RawBlock::ref_from_bytes(bytes).map_err(|_| malformed("it is not 4096 bytes long"))?;
        let used = usize::from(block.entries_used.get());
        let entries = block.entries.get(..used).ok_or(malformed("it claims more entries than fit"))?;
        Ok(IndexBlock { entries, offset })
    }

    fn entry(&self, raw: &RawEntry) -> Result<Entry, LayerError> {
        Entry::decode(raw).ok_or(LayerError::Malformed { what: WHAT, offset: self.offset, why: "an entry makes no sense" })
    }

    pub fn find(&self, key: &[u8; KEY_SIZE]) -> Result<Option<Entry>, LayerError> {
        let found = self.entries.binary_search_by_key(&rank(key), |entry| rank(&entry.key)).ok();
        found.and_then(|at| self.entries.get(at)).map(|raw| self.entry(raw)).transpose()
    }

    /// All entries, in key order.
    pub fn entries(&self) -> impl Iterator<Item = Result<Entry, LayerError>> + '_ {
        self.entries.iter().map(|raw| self.entry(raw))
    }
}
