//! Runs: the versions of one key, newest first.

use super::index::Entry;
use super::{ImageRef, LayerError, Salt};
use crate::key::KEY_SIZE;
use crate::lsn::Lsn;
use crate::value::Value;
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

const WHAT: &str = "version";
/// In place of an image's block: the version's bytes are a compressed image.
const PACKED: u32 = u32::MAX;

/// The value of a version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Body<'a> {
    /// An encoded value.
    Inline(&'a [u8]),
    /// A compressed page image, for [`super::unpack`].
    Packed(&'a [u8]),
    /// A page image in the image section.
    Image(ImageRef),
}

impl Body<'_> {
    /// As [`Value::is_state`].
    pub fn is_state(&self) -> bool {
        match self {
            Body::Inline(bytes) => Value::encoded_is_state(bytes),
            Body::Packed(_) | Body::Image(_) => true,
        }
    }
}

/// The header before a version's bytes. `crc` starts from the salt and covers the key, this header with `crc` as zero, and the
/// bytes.
///
/// If `image_block` is neither 0 nor `PACKED`, the version is the page image at that block, and the bytes here are the image's
/// CRC. Only files of version 1 have such versions.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy)]
#[repr(C)]
struct RawVersion {
    lsn: U64,
    length: U32,
    image_block: U32,
    crc: U32,
}
/// Bytes of a version's header.
pub const VERSION_HEADER_SIZE: usize = 20;
const _: () = assert!(size_of::<RawVersion>() == VERSION_HEADER_SIZE);

/// Appends a version with an encoded value.
pub(super) fn encode_inline(salt: Salt, key: &[u8; KEY_SIZE], lsn: Lsn, value: &[u8], out: &mut Vec<u8>) {
    encode(salt, key, lsn, (0, value), out);
}

/// Appends a version with a compressed image.
pub(super) fn encode_packed(salt: Salt, key: &[u8; KEY_SIZE], lsn: Lsn, packed: &[u8], out: &mut Vec<u8>) {
    encode(salt, key, lsn, (PACKED, packed), out);
}

fn encode(salt: Salt, key: &[u8; KEY_SIZE], lsn: Lsn, (image_block, bytes): (u32, &[u8]), out: &mut Vec<u8>) {
    let length = u32::try_from(bytes.len()).expect("Postgres's values are below 4 GiB (XLogRecordMaxSize)");
    let mut raw =
        RawVersion { lsn: U64::new(lsn.0), length: U32::new(length), image_block: U32::new(image_block), crc: U32::ZERO };
    raw.crc = U32::new(salt.crc(&[key, raw.as_bytes(), bytes]));
    out.extend_from_slice(raw.as_bytes());
    out.extend_from_slice(bytes);
}

/// Decodes the versions of an entry, newest first, with the entry's image in its place. `bytes` are the whole run, or its head.
/// Checks the CRC of every version, and their order. Nothing follows an error.
pub fn decode<'a>(
    salt: Salt,
    entry: &Entry,
    mut bytes: &'a [u8],
) -> impl Iterator<Item = Result<(Lsn, Body<'a>), LayerError>> + use<'a> {
    let (key, mut offset, mut newer) = (entry.key.encode(), entry.run, Lsn::MAX);
    let head_end = entry.run.saturating_add(entry.head_length.into());
    let mut image = entry.image.map(|image| (entry.state_lsn, Body::Image(image)));
    std::iter::from_fn(move || {
        let before = bytes.len();
        let version = match image.take_if(|_| offset >= head_end) {
            Some(image) => Ok(image),
            None if bytes.is_empty() => return None,
            None => take_version(salt, &key, offset, &mut bytes),
        };
        let version = version.and_then(|version| match version.0 <= std::mem::replace(&mut newer, version.0) {
            true => Ok(version),
            false => Err(LayerError::Malformed { what: WHAT, offset, why: "its LSN is above that of the version before it" }),
        });
        offset = offset.saturating_add((before - bytes.len()) as u64);
        if version.is_err() {
            (bytes, image) = (&[], None);
        }
        Some(version)
    })
}

/// Decodes the version at the front of `bytes`, which lie at `offset` of the file, and removes it from them.
fn take_version<'a>(salt: Salt, key: &[u8; KEY_SIZE], offset: u64, bytes: &mut &'a [u8]) -> Result<(Lsn, Body<'a>), LayerError> {
    let cut = |needed| LayerError::Truncated { what: WHAT, offset, needed, found: bytes.len() as u64 };
    let (raw, rest) = RawVersion::read_from_prefix(bytes).map_err(|_| cut(VERSION_HEADER_SIZE as u64))?;
    let length = raw.length.get() as usize;
    let (body, rest) = rest.split_at_checked(length).ok_or_else(|| cut((VERSION_HEADER_SIZE + length) as u64))?;
    let found = salt.crc(&[key, RawVersion { crc: U32::ZERO, ..raw }.as_bytes(), body]);
    if found != raw.crc.get() {
        return Err(LayerError::BadCrc { what: WHAT, offset, expected: raw.crc.get(), found });
    }
    let body = match raw.image_block.get() {
        0 => Body::Inline(body),
        PACKED => Body::Packed(body),
        block => {
            let malformed = |_| LayerError::Malformed { what: WHAT, offset, why: "an image's bytes are not its CRC" };
            Body::Image(ImageRef { block, crc: u32::from_le_bytes(body.try_into().map_err(malformed)?), packed_length: 0 })
        }
    };
    *bytes = rest;
    Ok((Lsn(raw.lsn.get()), body))
}
