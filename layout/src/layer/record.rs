//! A layer as the manifest names it: what the file contains, and its place among the timeline's other files.

use super::manifest::TimelineRecord;
use super::{Header, LayerError, LayerId};
use crate::crc::crc32c;
use crate::id::Slot;
use crate::key::{KEY_SIZE, Key};
use crate::lsn::Lsn;
use zerocopy::little_endian::{I64, U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Orders the fresh and current files of a slot by age: a higher tier is newer. Files of one tier have no key in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Tier(pub i64);

impl Tier {
    /// The tier of the flush whose first file has this sequence.
    pub fn of_flush(sequence: u64) -> Tier {
        Tier(sequence.cast_signed())
    }
}

/// What a file is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// A flush wrote it. It has every version from a stretch of WAL.
    Fresh(Tier),
    /// Compaction wrote it. It has at most one state of each key, and the deltas after that.
    Current(Tier),
    /// It has versions that newer states have replaced. Reads at `until` or later need none of them.
    History { until: Lsn },
}

/// A layer as the manifest names it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LayerRecord {
    /// One of 2^`slot_bits`.
    pub slot: Slot,
    pub slot_bits: u8,
    pub sequence: u64,
    pub lsn_min: Lsn,
    pub lsn_max: Lsn,
    pub key_min: Key,
    pub key_max: Key,
    pub keys: u64,
    pub versions: u64,
    pub file_length: u64,
    /// No key has more bytes of versions than this, uncompressed.
    pub key_bytes_max: u64,
    /// CRC of the file's first block, so that another file under the same name is not mistaken for this layer.
    pub header_crc: u32,
    pub role: Role,
    /// The file's keys before this one do not count, because compaction has moved them to other files.
    pub key_from: Key,
    /// Whether the file may have become partly garbage since collection last looked at it.
    pub unswept: bool,
}

impl LayerRecord {
    pub fn of(header: &Header, role: Role) -> LayerRecord {
        LayerRecord {
            slot: header.id.slot,
            slot_bits: header.slot_bits,
            sequence: header.id.sequence,
            lsn_min: header.lsn_min,
            lsn_max: header.lsn_max,
            key_min: header.key_min,
            key_max: header.key_max,
            keys: header.keys,
            versions: header.versions,
            file_length: header.file_length,
            key_bytes_max: header.key_bytes_max,
            header_crc: crc32c(&header.encode()),
            role,
            key_from: header.key_min,
            unswept: false,
        }
    }

    pub fn file_name(&self) -> String {
        format!("{:04x}-{:016X}-{:016X}-{:08x}.layer", self.slot.0, self.lsn_min.0, self.lsn_max.0, self.sequence)
    }

    pub fn id(&self, timeline: &TimelineRecord) -> LayerId {
        LayerId { tenant: timeline.tenant, timeline: timeline.timeline, slot: self.slot, sequence: self.sequence }
    }

    /// `None` for history.
    pub fn tier(&self) -> Option<Tier> {
        match self.role {
            Role::Fresh(tier) | Role::Current(tier) => Some(tier),
            Role::History { .. } => None,
        }
    }

    /// Reads at this LSN or later do not need the file. `Lsn::MAX` unless the file is history.
    pub fn until(&self) -> Lsn {
        match self.role {
            Role::History { until } => until,
            Role::Fresh(_) | Role::Current(_) => Lsn::MAX,
        }
    }

    /// Decodes the first block of the file that this record names, and checks that it is that layer.
    pub fn decode_header(&self, timeline: &TimelineRecord, block: &[u8]) -> Result<Header, LayerError> {
        let header = Header::decode(block)?;
        header.check_id(&self.id(timeline))?;
        let mut found = LayerRecord { key_from: self.key_from, unswept: self.unswept, ..LayerRecord::of(&header, self.role) };
        if header.version == 1 {
            (found.slot_bits, found.key_bytes_max) = (self.slot_bits, self.key_bytes_max);
        }
        if found != *self {
            return Err(LayerError::Malformed { what: "layer header", offset: 0, why: "it differs from the manifest" });
        }
        Ok(header)
    }
}

/// A layer in a manifest of version 1, and the first part of one in version 2.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy)]
#[repr(C)]
pub(super) struct RawContents {
    sequence: U64,
    lsn_min: U64,
    lsn_max: U64,
    keys: U64,
    versions: U64,
    file_length: U64,
    header_crc: U32,
    slot: U16,
    key_min: [u8; KEY_SIZE],
    key_max: [u8; KEY_SIZE],
    reserved: [u8; 6],
}
const _: () = assert!(size_of::<RawContents>() == 96);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy)]
#[repr(C)]
pub(super) struct RawLayer {
    contents: RawContents,
    key_bytes_max: U64,
    /// 0 for history.
    tier: I64,
    /// 0 unless the file is history.
    until: U64,
    key_from: [u8; KEY_SIZE],
    role: u8,
    slot_bits: u8,
    unswept: u8,
    reserved: [u8; 3],
}
const _: () = assert!(size_of::<RawLayer>() == 144);

const FRESH: u8 = 1;
const CURRENT: u8 = 2;
const HISTORY: u8 = 3;

impl RawContents {
    /// In version 1, flushes wrote all files, with the slot bits of the manifest.
    pub fn decode(&self, slot_bits: u8) -> Option<LayerRecord> {
        let key_min = Key::decode(&self.key_min)?;
        Some(LayerRecord {
            slot: Slot(self.slot.get()),
            slot_bits,
            sequence: self.sequence.get(),
            lsn_min: Lsn(self.lsn_min.get()),
            lsn_max: Lsn(self.lsn_max.get()),
            key_min,
            key_max: Key::decode(&self.key_max)?,
            keys: self.keys.get(),
            versions: self.versions.get(),
            file_length: self.file_length.get(),
            key_bytes_max: self.file_length.get(),
            header_crc: self.header_crc.get(),
            role: Role::Fresh(Tier::of_flush(self.sequence.get())),
            key_from: key_min,
            unswept: false,
        })
    }
}

impl RawLayer {
    pub fn of(layer: &LayerRecord) -> RawLayer {
        let (role, Tier(tier), Lsn(until)) = match layer.role {
            Role::Fresh(tier) => (FRESH, tier, Lsn::INVALID),
            Role::Current(tier) => (CURRENT, tier, Lsn::INVALID),
            Role::History { until } => (HISTORY, Tier(0), until),
        };
        RawLayer {
            contents: RawContents {
                sequence: layer.sequence.into(),
                lsn_min: layer.lsn_min.0.into(),
                lsn_max: layer.lsn_max.0.into(),
                keys: layer.keys.into(),
                versions: layer.versions.into(),
                file_length: layer.file_length.into(),
                header_crc: layer.header_crc.into(),
                slot: layer.slot.0.into(),
                key_min: layer.key_min.encode(),
                key_max: layer.key_max.encode(),
                reserved: [0; 6],
            },
            key_bytes_max: layer.key_bytes_max.into(),
            tier: tier.into(),
            until: until.into(),
            key_from: layer.key_from.encode(),
            role,
            slot_bits: layer.slot_bits,
            unswept: layer.unswept.into(),
            reserved: [0; 3],
        }
    }

    pub fn decode(&self) -> Option<LayerRecord> {
        let role = match self.role {
            FRESH => Role::Fresh(Tier(self.tier.get())),
            CURRENT => Role::Current(Tier(self.tier.get())),
            HISTORY => Role::History { until: Lsn(self.until.get()) },
            _ => return None,
        };
        Some(LayerRecord {
            role,
            key_bytes_max: self.key_bytes_max.get(),
            key_from: Key::decode(&self.key_from)?,
            unswept: self.unswept != 0,
            ..self.contents.decode(self.slot_bits)?
        })
    }
}
