//! A tenant's register at a safekeeper, and its attachment at a pageserver. Both files are smaller than a sector and are
//! overwritten in place, because they must change before a full disk can be freed.
//!
//! ```text
//! 0          8        24         32           36         52
//! | IPREGIS1 | tenant | claimant | generation | metadata | crc, 4 |
//! 0          8        24         32           36         52                       326
//! | IPREGIS2 | tenant | claimant | generation | metadata | membership, then zeros | crc, 4 |
//! 0          8        24       40         56       57
//! | IPATTAC1 | tenant | copied | uploaded | purged | crc, 4 |
//! ```
//!
//! A register keeps version 1 until it gets a membership, so the first start after an upgrade needs no free space either.

use super::{Generation, RawVersion, Version, seal, unseal};
use crate::id::TenantId;
use crate::members::{MEMBERS_MAX, Membership};
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

const REGISTER_MAGIC_V1: &[u8; 8] = b"IPREGIS1";
const REGISTER_MAGIC_V2: &[u8; 8] = b"IPREGIS2";
const ATTACHMENT_MAGIC: &[u8; 8] = b"IPATTAC1";
/// The length of the longest membership. Shorter ones are padded, because only a file that keeps its length is written in place.
const MEMBERSHIP_BYTES: usize = 16 + 2 * (1 + 8 * MEMBERS_MAX);

/// A random number that a pageserver draws for each claim.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Claimant(pub u64);

/// A generation, and the pageserver that wants it or has it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Claim {
    pub generation: Generation,
    pub claimant: Claimant,
}

/// What a safekeeper knows of a tenant's pageserver.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Register {
    /// The highest claim that it has accepted.
    pub claim: Claim,
    /// The version of its copy of the tenant's metadata. The default if it has none.
    pub metadata: Version,
    /// The safekeepers whose registers count. It belongs to `metadata`, and changes only with that version.
    pub membership: Membership,
}

/// The highest versions that a pageserver's disk has given out. A higher one elsewhere shows that the disk is out of date.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Attachment {
    /// To the safekeepers.
    pub copied: Version,
    /// To the bucket.
    pub uploaded: Version,
    /// Whether the tenant was deleted, and the bucket has none of its data any more.
    pub is_purged: bool,
}

/// A [`Register`] in files and frames, without its membership.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy, PartialEq, Eq, Debug)]
#[repr(C)]
pub struct RawRegister {
    claimant: U64,
    generation: U32,
    metadata: RawVersion,
}
const _: () = assert!(size_of::<RawRegister>() == 28);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawAttachment {
    copied: RawVersion,
    uploaded: RawVersion,
    is_purged: u8,
}
const _: () = assert!(size_of::<RawAttachment>() == 33);

impl From<Register> for RawRegister {
    fn from(Register { claim, metadata, .. }: Register) -> RawRegister {
        RawRegister { claimant: claim.claimant.0.into(), generation: claim.generation.0.into(), metadata: metadata.into() }
    }
}

impl RawRegister {
    pub fn with(self, membership: Membership) -> Register {
        let claim = Claim { generation: Generation(self.generation.get()), claimant: Claimant(self.claimant.get()) };
        Register { claim, metadata: self.metadata.into(), membership }
    }
}

impl Register {
    pub fn encode(self, tenant: TenantId) -> Vec<u8> {
        let mut body = [&tenant.0, RawRegister::from(self).as_bytes()].concat();
        if !self.membership.is_set() {
            return seal(REGISTER_MAGIC_V1, &body);
        }
        let length = body.len() + MEMBERSHIP_BYTES;
        self.membership.encode(&mut body);
        body.resize(length, 0);
        seal(REGISTER_MAGIC_V2, &body)
    }

    /// `None` if the bytes are damaged, or of another tenant.
    pub fn decode(tenant: TenantId, bytes: &[u8]) -> Option<Register> {
        if let Some(raw) = decode::<RawRegister>(REGISTER_MAGIC_V1, tenant, bytes) {
            return Some(raw.with(Membership::default()));
        }
        let padded: [u8; size_of::<RawRegister>() + MEMBERSHIP_BYTES] = decode(REGISTER_MAGIC_V2, tenant, bytes)?;
        let (raw, rest) = RawRegister::read_from_prefix(&padded).ok()?;
        Some(raw.with(Membership::decode_prefix(rest)?.0))
    }
}

impl Attachment {
    pub fn encode(self, tenant: TenantId) -> Vec<u8> {
        let raw = RawAttachment { copied: self.copied.into(), uploaded: self.uploaded.into(), is_purged: self.is_purged.into() };
        seal(ATTACHMENT_MAGIC, &[&tenant.0, raw.as_bytes()].concat())
    }

    /// `None` if the bytes are damaged, or of another tenant.
    pub fn decode(tenant: TenantId, bytes: &[u8]) -> Option<Attachment> {
        let raw: RawAttachment = decode(ATTACHMENT_MAGIC, tenant, bytes)?;
        Some(Attachment { copied: raw.copied.into(), uploaded: raw.uploaded.into(), is_purged: raw.is_purged != 0 })
    }
}

fn decode<T: FromBytes>(magic: &[u8; 8], tenant: TenantId, bytes: &[u8]) -> Option<T> {
    let (_, body) = unseal(bytes).filter(|(found, _)| *found == magic)?;
    T::read_from_bytes(body.strip_prefix(&tenant.0)?).ok()
}
