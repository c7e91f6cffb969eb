//! An encrypted object is a sequence of chunks. Each can be decrypted alone, so a range of the object costs only its own chunks.
//!
//! ```text
//! 0        1         2       4        12      24    28
//! | format | is last | zeros | key id | nonce | crc | ciphertext, up to 128 KiB | tag, 16 |
//! ```
//!
//! Only the last chunk may be short, and an empty object has one empty chunk. The CRC covers the 24 bytes before it, so that damage
//! to a key id does not look like a missing key.

use crate::crc::crc32c;
use std::ops::Range;
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The plaintext of a full chunk. Reads of evicted layers have the same size.
pub const PLAIN_BYTES: usize = 128 << 10;
pub const HEAD_BYTES: usize = size_of::<RawHead>();
pub const NONCE_BYTES: usize = 12;
pub const TAG_BYTES: usize = 16;
/// A full chunk, as it is stored.
pub const STORED_BYTES: usize = HEAD_BYTES + PLAIN_BYTES + TAG_BYTES;
const OVERHEAD_BYTES: u64 = (HEAD_BYTES + TAG_BYTES) as u64;
/// AES-256-GCM.
const FORMAT: u8 = 1;

/// Names one of a tenant's data keys. The upper half counts the tenant's rotations. The lower half is random, because two
/// pageservers may each believe that they own the tenant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct KeyId(pub u64);

impl KeyId {
    pub fn after(last: Option<KeyId>, random: u32) -> KeyId {
        let number = last.map_or(0, |last| (last.0 >> 32) as u32).saturating_add(1);
        KeyId(u64::from(number) << 32 | u64::from(random))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Head {
    pub key: KeyId,
    pub is_last: bool,
    pub nonce: [u8; NONCE_BYTES],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeadError {
    Damaged,
    TooNew,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct RawHead {
    format: u8,
    is_last: u8,
    zeros: [u8; 2],
    key: U64,
    nonce: [u8; NONCE_BYTES],
    crc: U32,
}

const _: () = assert!(HEAD_BYTES == 28);

impl RawHead {
    fn expected_crc(&self) -> u32 {
        crc32c(&self.as_bytes()[..HEAD_BYTES - 4])
    }
}

impl Head {
    pub fn encode(&self) -> [u8; HEAD_BYTES] {
        let (is_last, key) = (self.is_last.into(), self.key.0.into());
        let mut raw = RawHead { format: FORMAT, is_last, zeros: [0; 2], key, nonce: self.nonce, crc: 0.into() };
        raw.crc = raw.expected_crc().into();
        zerocopy::transmute!(raw)
    }

    /// Reads the beginning of a chunk.
    pub fn decode(chunk: &[u8]) -> Result<Head, HeadError> {
        let (raw, _) = RawHead::ref_from_prefix(chunk).map_err(|_| HeadError::Damaged)?;
        match (raw.format, raw.is_last, raw.zeros) {
            _ if raw.crc.get() != raw.expected_crc() => Err(HeadError::Damaged),
            (FORMAT, 0 | 1, [0, 0]) => Ok(Head { key: KeyId(raw.key.get()), is_last: raw.is_last == 1, nonce: raw.nonce }),
            (format, ..) if format > FORMAT => Err(HeadError::TooNew),
            _ => Err(HeadError::Damaged),
        }
    }
}

pub fn stored_length(plain_length: u64) -> u64 {
    plain_length + plain_length.div_ceil(PLAIN_BYTES as u64).max(1) * OVERHEAD_BYTES
}

pub fn plain_length(stored_length: u64) -> u64 {
    let (full, rest) = (stored_length / STORED_BYTES as u64, stored_length % STORED_BYTES as u64);
    full * PLAIN_BYTES as u64 + rest.saturating_sub(OVERHEAD_BYTES)
}

/// The numbers of the chunks that have a range of the plaintext. There is at least one.
pub fn numbers_of(range: &Range<u64>) -> Range<u64> {
    let first = range.start / PLAIN_BYTES as u64;
    first..range.end.div_ceil(PLAIN_BYTES as u64).max(first + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: Head = Head { key: KeyId(0x2_0a0b_0c0d), is_last: true, nonce: [7; NONCE_BYTES] };

    #[test]
    fn a_head_keeps_its_layout_and_rejects_every_flipped_bit() {
        let bytes = HEAD.encode();
        assert_eq!(bytes[..13], [1, 1, 0, 0, 0x0d, 0x0c, 0x0b, 0x0a, 2, 0, 0, 0, 7]);
        assert_eq!((Head::decode(&bytes), Head::decode(&bytes[..27])), (Ok(HEAD), Err(HeadError::Damaged)));
        for bit in 0..8 * HEAD_BYTES {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Head::decode(&flipped), Err(HeadError::Damaged));
        }
    }

    #[test]
    fn the_stored_length_tells_the_length_of_the_plaintext() {
        let full = PLAIN_BYTES as u64;
        for length in [0, 1, full - 1, full, full + 1, 128 * full] {
            assert_eq!(plain_length(stored_length(length)), length);
            assert!(length == 0 || plain_length(stored_length(length) - 1) < length);
        }
        assert_eq!([0..0, 5..full, full - 1..full + 1].map(|range| numbers_of(&range)), [0..1, 0..1, 0..2]);
    }
}
