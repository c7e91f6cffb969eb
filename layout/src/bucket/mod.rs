//! What a bucket contains, and the small files that say who may write to it. docs/internals/bucket-design.md explains the whole.

pub mod chunk;
mod inventory;
mod name;
mod register;
#[cfg(test)]
mod tests;

pub use inventory::{Entry, Inventory, InventoryError};
pub use name::{Item, LayerName, Name, Owner, WalPiece};
pub use register::{Attachment, Claim, Claimant, RawRegister, Register};

use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Counts the clusters that have owned a bucket. The first has 1, and each restore adds one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Epoch(pub u32);

/// Counts how often pageservers have claimed a tenant. 0 means never.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Generation(pub u32);

impl Generation {
    /// The first sequence for new layers on a disk that was filled from the bucket in this generation. So two disks never give
    /// one name to different layers.
    pub fn first_sequence(self) -> u64 {
        u64::from(self.0) << 32
    }
}

/// Orders all states of a tenant that were ever written down. No two writers use the same version.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Version {
    pub epoch: Epoch,
    pub generation: Generation,
    pub sequence: u64,
}

/// A [`Version`] in files and frames.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy, PartialEq, Eq, Debug)]
#[repr(C)]
pub struct RawVersion {
    epoch: U32,
    generation: U32,
    sequence: U64,
}
const _: () = assert!(size_of::<RawVersion>() == 16);

impl From<Version> for RawVersion {
    fn from(version: Version) -> RawVersion {
        RawVersion { epoch: version.epoch.0.into(), generation: version.generation.0.into(), sequence: version.sequence.into() }
    }
}

impl From<RawVersion> for Version {
    fn from(raw: RawVersion) -> Version {
        Version { epoch: Epoch(raw.epoch.get()), generation: Generation(raw.generation.get()), sequence: raw.sequence.get() }
    }
}

/// `magic`, `body`, and the CRC-32C of both. The last byte of a magic is the version of its format.
fn seal(magic: &[u8; 8], body: &[u8]) -> Vec<u8> {
    let mut bytes = [magic, body].concat();
    bytes.extend_from_slice(&crate::crc::crc32c(&bytes).to_le_bytes());
    bytes
}

/// The magic and the body, if the CRC is right.
fn unseal(bytes: &[u8]) -> Option<(&[u8; 8], &[u8])> {
    let (sealed, crc) = bytes.split_last_chunk()?;
    sealed.split_first_chunk().filter(|_| crate::crc::crc32c(sealed) == u32::from_le_bytes(*crc))
}
