//! The layer file format, and the manifest that names a timeline's layers.
//!
//! A layer is an immutable file that holds versions of some keys of one slot. The writer writes it front to back, except for the
//! header, which it writes last. A layer is not in use until a manifest names it.
//!
//! ```text
//! 0          4096                      runs           index           fences       filter        end
//! | header   | page images             | runs         | index blocks  | fences     | filter      |
//! | 4096     | in key order            | in key order | 4096 each     | 18 each    | 8 each      |
//! ```
//!
//! Every section starts at a multiple of 4096, with zeros as padding. Numbers are little-endian. [`crate::Key::encode`] encodes
//! the keys so that they can be compared as bytes.
//!
//! **Header** ([`Header`]): the layer's identity, the range of its contents and the offsets of its sections. Its CRC covers the
//! whole block.
//!
//! **Page images** ([`ImageRef`]): each image that is the newest version of its key. It takes two blocks, or one if lz4 makes it
//! fit. The index entry has its place, its compressed length and the CRC of the page.
//!
//! **Runs** ([`run`]): all other versions of each key, newest first, images among them. A run's *head* ends with the newest state.
//! So a read at the newest LSN needs one read of the device: either the image, or the head.
//!
//! ```text
//! 0               8         12        16        20 (packed, no alignment)
//! | lsn           | length  | image   | crc     | bytes, `length` |
//! ```
//!
//! **Index** ([`index`]): one entry of 64 bytes per key, 63 in a block behind a header of 64 bytes.
//!
//! ```text
//! 0      18  20         24         32          40         48           52            56       60       64
//! | key  | p | versions | last_lsn | state_lsn | run      | run_length | head_length | image  | crc    |
//! ```
//!
//! `p` is the compressed length of the image, or 0. If it is 0xFFFF, the key has no image in the image section, and the last 8
//! bytes are the LSN of its oldest version.
//!
//! **Fences**: the first key of each index block.
//! **Filter** ([`filter`]): a Bloom filter of the keys, so that a read can skip most layers that do not have its key.
//!
//! All CRCs are CRC-32C. Those of index blocks start from the layer's identity and the block's offset, those of versions from the
//! layer's identity and the key. So a check also catches an intact block that belongs to another layer, place or key.
//!
//! **Version 1** compresses nothing, and has all images in the image section: the index entry refers to the newest state, and
//! versions in the run refer to older images. `p` is always 0, and the header has no slot bits.

mod check;
mod damage;
mod encoder;
mod fences;
pub mod filter;
mod header;
mod image;
pub mod index;
pub mod manifest;
mod record;
pub mod run;
mod slot;

pub use check::{Check, check};
pub use damage::LostKeys;
pub use encoder::Encoder;
pub use fences::Fences;
pub use header::Header;
pub use image::{ImageRef, unpack};
pub use record::{LayerRecord, Role, Tier};
pub use run::Body;
pub use slot::{SLOT_STRIPE_BLOCKS, slot_of};

use crate::crc::{crc32c, crc32c_append};
use crate::id::{Slot, TenantId, TimelineId};

/// The manifest in a timeline's directory. A directory without this file is not a timeline.
pub const MANIFEST_NAME: &str = "manifest";
/// The directory of the layer files, beside the manifest.
pub const LAYERS_NAME: &str = "layers";
/// The unit of direct I/O, and the size of an index block.
pub const BLOCK_SIZE: usize = 4096;
/// Version of the layer format. All earlier ones are read too.
pub const LAYER_VERSION: u32 = 2;

/// The identity of a layer: whose it is, and which one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LayerId {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    pub slot: Slot,
    /// Grows with every file of the timeline. No two files of a slot have the same.
    pub sequence: u64,
}

impl LayerId {
    /// The initial value of the CRCs that tie a block to its layer.
    pub fn salt(&self) -> Salt {
        let crc = crc32c(&self.tenant.0);
        let crc = crc32c_append(crc, &self.timeline.0);
        let crc = crc32c_append(crc, &self.slot.0.to_le_bytes());
        Salt(crc32c_append(crc, &self.sequence.to_le_bytes()))
    }
}

/// CRC of a layer's identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Salt(u32);

impl Salt {
    fn crc(self, parts: &[&[u8]]) -> u32 {
        parts.iter().fold(self.0, |crc, part| crc32c_append(crc, part))
    }
}

/// The bytes are not a valid layer or manifest, or belong to another one than expected. Offsets are file offsets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LayerError {
    #[error("{what} at offset {offset} is cut short: {found} of {needed} bytes")]
    Truncated { what: &'static str, offset: u64, needed: u64, found: u64 },
    #[error("not {what}: it starts with {found:02x?}")]
    BadMagic { what: &'static str, found: [u8; 8] },
    #[error(
        "{what} has version {found}, this build reads versions up to {expected}: use the release that wrote it, or a newer one"
    )]
    BadVersion { what: &'static str, expected: u32, found: u32 },
    #[error("{what} at offset {offset} is damaged: its CRC is {found:#010x}, {expected:#010x} is on record")]
    BadCrc { what: &'static str, offset: u64, expected: u32, found: u32 },
    #[error("{what} at offset {offset} is malformed: {why}")]
    Malformed { what: &'static str, offset: u64, why: &'static str },
    #[error("belongs to another {what}: {found}, not {expected}")]
    Foreign { what: &'static str, expected: String, found: String },
}

/// `position` rounded up to a multiple of `BLOCK_SIZE`.
pub fn block_align_up(position: u64) -> u64 {
    position.next_multiple_of(BLOCK_SIZE as u64)
}

#[cfg(test)]
mod tests;
