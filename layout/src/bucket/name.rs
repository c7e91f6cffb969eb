//! The names of objects. All numbers are hexadecimal.
//!
//! ```text
//! owners/EPOCH-CLUSTER
//! heartbeats/EPOCH-CLUSTER
//! tenants/TENANT/inventories/EPOCH-GENERATION-SEQUENCE
//! tenants/TENANT/metadata/EPOCH-GENERATION-SEQUENCE
//! tenants/TENANT/TIMELINE/manifests/EPOCH-GENERATION-SEQUENCE
//! tenants/TENANT/TIMELINE/layers/SLOTBITS-SLOT-SEQUENCE-CRC.layer
//! tenants/TENANT/TIMELINE/wal/000000010000000000000007
//! tenants/TENANT/TIMELINE/wal/000000010000000000000008.BEGIN-END.partial
//! ```

use super::{Epoch, Generation, Version};
use crate::id::{ClusterId, Slot, TenantId, TimelineId};
use crate::layer::LayerRecord;
use crate::lsn::{Lsn, WAL_SEGMENT_SIZE};
use std::fmt;
use std::str::FromStr;

/// A cluster that owns a bucket, or did so.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Owner {
    pub epoch: Epoch,
    pub cluster: ClusterId,
}

impl Owner {
    pub const PREFIX: &str = "owners/";

    pub fn key(self) -> String {
        format!("{}{self}", Owner::PREFIX)
    }

    pub fn heartbeat_key(self) -> String {
        format!("heartbeats/{self}")
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}-{}", self.epoch.0, self.cluster)
    }
}

impl FromStr for Owner {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Owner, &'static str> {
        let parts = text.split_once('-');
        let owner = parts.and_then(|(epoch, id)| Some(Owner { epoch: Epoch(hex(epoch)?), cluster: id.parse().ok()? }));
        owner.ok_or("an owner is a hexadecimal number, '-' and 32 hexadecimal digits")
    }
}

/// The name of an object that belongs to a tenant. `to_string` gives its key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Name {
    pub tenant: TenantId,
    pub item: Item,
}

/// An object among those of its tenant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Item {
    Inventory(Version),
    /// An inventory without timelines. It does not have to wait for the upload of layers.
    Metadata(Version),
    Manifest(TimelineId, Version),
    Layer(TimelineId, LayerName),
    Wal(TimelineId, WalPiece),
}

/// Identifies a layer within its timeline. The sequence begins with a generation: see [`Generation::first_sequence`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LayerName {
    pub sequence: u64,
    pub slot_bits: u8,
    pub slot: Slot,
    pub header_crc: u32,
}

impl LayerName {
    pub fn of(layer: &LayerRecord) -> LayerName {
        LayerName { sequence: layer.sequence, slot_bits: layer.slot_bits, slot: layer.slot, header_crc: layer.header_crc }
    }
}

/// A whole WAL segment, or a part of one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WalPiece {
    pub begin: Lsn,
    pub end: Lsn,
}

impl WalPiece {
    /// The whole segment in which `lsn` lies.
    pub fn segment_of(lsn: Lsn) -> WalPiece {
        WalPiece { begin: lsn.segment_start(), end: lsn.segment_start() + WAL_SEGMENT_SIZE }
    }

    pub fn length(self) -> u64 {
        self.end.since(self.begin)
    }

    pub fn is_segment(self) -> bool {
        self.length() == WAL_SEGMENT_SIZE
    }

    fn parse(text: &str) -> Option<WalPiece> {
        let (high, low): (u32, u8) = (hex(text.get(8..16)?)?, hex(text.get(16..24)?)?);
        let segment = Some(Lsn(u64::from(high) << 32 | (u64::from(low) * WAL_SEGMENT_SIZE))).filter(|lsn| *lsn < Lsn::LIMIT)?;
        let Some(range) = text.get(25..) else { return Some(WalPiece::segment_of(segment)) };
        let [begin, end] = numbers(range.strip_suffix(".partial")?)?;
        (begin < end && end < WAL_SEGMENT_SIZE).then(|| WalPiece { begin: segment + begin, end: segment + end })
    }
}

impl Item {
    pub fn layer(timeline: TimelineId, layer: &LayerRecord) -> Item {
        Item::Layer(timeline, LayerName::of(layer))
    }

    pub fn key(self, tenant: TenantId) -> String {
        Name { tenant, item: self }.to_string()
    }

    pub fn version(self) -> Option<Version> {
        match self {
            Item::Inventory(version) | Item::Metadata(version) | Item::Manifest(_, version) => Some(version),
            Item::Layer(..) | Item::Wal(..) => None,
        }
    }
}

impl Name {
    /// The beginning of all these names.
    pub const PREFIX: &str = "tenants/";

    pub fn prefix_of(tenant: TenantId) -> String {
        format!("{}{tenant}/", Name::PREFIX)
    }

    /// The beginning of the names of all pieces of the segment in which `lsn` lies.
    pub fn prefix_of_segment(tenant: TenantId, timeline: TimelineId, lsn: Lsn) -> String {
        Item::Wal(timeline, WalPiece::segment_of(lsn)).key(tenant)
    }

    /// `None` unless Ironpage would write exactly this key.
    pub fn parse(key: &str) -> Option<Name> {
        let version = |text| {
            let [epoch, generation, sequence] = numbers(text)?;
            Some(Version { epoch: Epoch(epoch as u32), generation: Generation(generation as u32), sequence })
        };
        let (tenant, rest) = key.strip_prefix(Name::PREFIX)?.split_once('/')?;
        let item = match rest.split('/').collect::<Vec<_>>()[..] {
            ["inventories", name] => Item::Inventory(version(name)?),
            ["metadata", name] => Item::Metadata(version(name)?),
            [timeline, "manifests", name] => Item::Manifest(timeline.parse().ok()?, version(name)?),
            [timeline, "wal", name] => Item::Wal(timeline.parse().ok()?, WalPiece::parse(name)?),
            [timeline, "layers", name] => {
                let [bits, slot, sequence, crc] = numbers(name.strip_suffix(".layer")?)?;
                let layer = LayerName { sequence, slot_bits: bits as u8, slot: Slot(slot as u16), header_crc: crc as u32 };
                Item::Layer(timeline.parse().ok()?, layer)
            }
            _ => return None,
        };
        Some(Name { tenant: tenant.parse().ok()?, item }).filter(|name| name.to_string() == key)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Name::prefix_of(self.tenant))?;
        match self.item {
            Item::Inventory(version) => write!(f, "inventories/{version}"),
            Item::Metadata(version) => write!(f, "metadata/{version}"),
            Item::Manifest(timeline, version) => write!(f, "{timeline}/manifests/{version}"),
            Item::Layer(timeline, LayerName { sequence, slot_bits, slot: Slot(slot), header_crc }) => {
                write!(f, "{timeline}/layers/{slot_bits:02x}-{slot:04x}-{sequence:016x}-{header_crc:08x}.layer")
            }
            Item::Wal(timeline, piece) if piece.is_segment() => write!(f, "{timeline}/wal/{}", piece.begin.segment_file_name()),
            Item::Wal(timeline, WalPiece { begin, end }) => {
                let (segment, end) = (begin.segment_file_name(), end.since(begin.segment_start()));
                write!(f, "{timeline}/wal/{segment}.{:06X}-{end:06X}.partial", begin.segment_offset())
            }
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}-{:08x}-{:016x}", self.epoch.0, self.generation.0, self.sequence)
    }
}

fn hex<T: TryFrom<u64>>(text: &str) -> Option<T> {
    u64::from_str_radix(text, 16).ok()?.try_into().ok()
}

fn numbers<const N: usize>(text: &str) -> Option<[u64; N]> {
    text.split('-').map(hex).collect::<Option<Vec<u64>>>()?.try_into().ok()
}
