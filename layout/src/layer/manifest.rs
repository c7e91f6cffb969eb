//! The manifest: the properties of a timeline, and the list of its layers.
//!
//! ```text
//! 0                           160
//! | properties and progress   | name | base and past, 48 | pins, 8 each | stamps, 16 each | layers, 144 each |
//! ```
//!
//! Little-endian. One CRC covers the whole file, and the head has the file's length, so that a truncated file can be told from a
//! damaged one. Writers always replace the whole file. In version 1, the name is followed only by layers of 96 bytes.

use super::record::{RawContents, RawLayer};
use super::{LayerError, LayerRecord};
use crate::crc::{crc32c, crc32c_append};
use crate::id::{TenantId, TimelineId};
use crate::lsn::Lsn;
use zerocopy::little_endian::{I64, U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

const MAGIC: [u8; 8] = *b"IPMANIF\0";
/// Version of the manifest format. All earlier ones are read too.
pub const MANIFEST_VERSION: u32 = 2;
const WHAT: &str = "manifest";

/// The properties that a timeline gets when it is created.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TimelineRecord {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    /// Name of the branch: at most 255 bytes.
    pub name: String,
    pub system_id: u64,
    /// PG_VERSION_NUM.
    pub postgres_version: u32,
    /// The end of a record. The timeline's own WAL begins here.
    pub start_lsn: Lsn,
    /// Start of the record that ends at `start_lsn`.
    pub prev_record_lsn: Lsn,
    /// Nothing below this LSN can be read or branched from. In an import it may be above `start_lsn`, because a base backup
    /// copies its pages at different moments.
    pub readable_lsn: Lsn,
    /// The timeline that this one branched from; `None` for an import. It may have been deleted since.
    pub ancestor: Option<Ancestor>,
}

/// The point where a branch leaves its ancestor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ancestor {
    /// A timeline of the same tenant.
    pub timeline: TimelineId,
    /// The end of a record in the ancestor, at most the branch's `start_lsn`. The branch shares the ancestor's history up to
    /// here.
    pub lsn: Lsn,
}

/// The LSNs at which a timeline's own files can be read. Collection drops only versions that none of these LSNs needs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Retained {
    /// A mark, from which on every LSN is retained. `Lsn::INVALID` retains everything, and `Lsn::MAX` only the pins.
    pub cutoff: Lsn,
    /// Single LSNs below the cutoff, in ascending order.
    pub pins: Vec<Lsn>,
}

impl Retained {
    pub fn contains(&self, lsn: Lsn) -> bool {
        self.next(lsn) == Some(lsn)
    }

    /// The first retained LSN at or after `lsn`.
    pub fn next(&self, lsn: Lsn) -> Option<Lsn> {
        let pin = self.pins.get(self.pins.partition_point(|pin| *pin < lsn)).copied();
        pin.or((self.cutoff != Lsn::MAX).then_some(self.cutoff.max(lsn)))
    }
}

/// Says that the pageserver had ingested all WAL up to `lsn` at a time of its own clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    pub lsn: Lsn,
    /// Microseconds since 1970 UTC.
    pub time_us: i64,
}

/// Whether a timeline comes from a release that kept all history for ever.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Inherited {
    #[default]
    No,
    /// It does, and no pageserver has noted the time yet.
    Undated,
    /// It does, and counts as ingested at this time, in microseconds since 1970 UTC.
    At(i64),
}

/// How much of its past a timeline has, and how old that is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Past {
    pub retained: Retained,
    /// In ascending order of LSN.
    pub stamps: Vec<Stamp>,
    pub inherited: Inherited,
}

/// The state of a timeline on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    pub timeline: TimelineRecord,
    /// Where reads continue. At first this is the timeline's ancestor. Once the timeline has copied what it read there, it is an
    /// older ancestor, or none.
    pub base: Option<Ancestor>,
    pub past: Past,
    /// Flushes write 2^`slot_bits` slots.
    pub slot_bits: u8,
    /// The layers hold everything up to this LSN.
    pub disk_consistent_lsn: Lsn,
    /// Start of the record that ends at `disk_consistent_lsn`.
    pub prev_record_lsn: Lsn,
    /// The sequence of the next layer: higher than that of any existing one.
    pub next_sequence: u64,
    pub layers: Vec<LayerRecord>,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy)]
#[repr(C)]
struct RawManifest {
    magic: [u8; 8],
    version: U32,
    crc: U32,
    length: U64,
    tenant: [u8; 16],
    timeline: [u8; 16],
    system_id: U64,
    start_lsn: U64,
    start_prev_record_lsn: U64,
    disk_consistent_lsn: U64,
    prev_record_lsn: U64,
    next_sequence: U64,
    postgres_version: U32,
    layers: U32,
    slot_bits: u8,
    name_length: u8,
    ancestor: [u8; 16],
    /// 0 if there is no ancestor.
    ancestor_lsn: U64,
    readable_lsn: U64,
    reserved: [u8; 14],
}
const HEAD_SIZE: usize = 160;
const _: () = assert!(size_of::<RawManifest>() == HEAD_SIZE);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy)]
#[repr(C)]
struct RawPast {
    base: [u8; 16],
    /// 0 if there is no base.
    base_lsn: U64,
    cutoff: U64,
    /// A time, `NOT_INHERITED` or `UNDATED`.
    inherited: I64,
    pins: U32,
    stamps: U32,
}
const _: () = assert!(size_of::<RawPast>() == 48);
const NOT_INHERITED: i64 = i64::MIN;
const UNDATED: i64 = i64::MAX;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy)]
#[repr(C)]
struct RawStamp {
    lsn: U64,
    time_us: I64,
}

impl Manifest {
    pub fn encode(&self) -> Vec<u8> {
        let name = self.timeline.name.as_bytes();
        let rest = self.encode_rest();
        let length = HEAD_SIZE + name.len() + rest.len();
        let mut raw = RawManifest::new_zeroed();
        raw.magic = MAGIC;
        raw.version = U32::new(MANIFEST_VERSION);
        raw.length = U64::new(length as u64);
        raw.tenant = self.timeline.tenant.0;
        raw.timeline = self.timeline.timeline.0;
        raw.system_id = U64::new(self.timeline.system_id);
        raw.start_lsn = U64::new(self.timeline.start_lsn.0);
        raw.start_prev_record_lsn = U64::new(self.timeline.prev_record_lsn.0);
        raw.disk_consistent_lsn = U64::new(self.disk_consistent_lsn.0);
        raw.prev_record_lsn = U64::new(self.prev_record_lsn.0);
        raw.next_sequence = U64::new(self.next_sequence);
        raw.postgres_version = U32::new(self.timeline.postgres_version);
        raw.layers = count(&self.layers);
        raw.slot_bits = self.slot_bits;
        raw.name_length = u8::try_from(name.len()).expect("a branch's name has at most 63 bytes");
        if let Some(ancestor) = self.timeline.ancestor {
            raw.ancestor = ancestor.timeline.0;
            raw.ancestor_lsn = U64::new(ancestor.lsn.0);
        }
        raw.readable_lsn = U64::new(self.timeline.readable_lsn.0);
        let mut bytes = [raw.as_bytes(), name, &rest].concat();
        let crc = crc32c(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Encodes what follows the name.
    fn encode_rest(&self) -> Vec<u8> {
        let Past { retained, stamps, inherited } = &self.past;
        let past = RawPast {
            base: self.base.map_or([0; 16], |base| base.timeline.0),
            base_lsn: self.base.map_or(0, |base| base.lsn.0).into(),
            cutoff: retained.cutoff.0.into(),
            inherited: I64::new(match inherited {
                Inherited::No => NOT_INHERITED,
                Inherited::Undated => UNDATED,
                Inherited::At(time_us) => *time_us,
            }),
            pins: count(&retained.pins),
            stamps: count(stamps),
        };
        let mut bytes = past.as_bytes().to_vec();
        bytes.extend(retained.pins.iter().flat_map(|pin| pin.0.to_le_bytes()));
        for stamp in stamps {
            bytes.extend_from_slice(RawStamp { lsn: stamp.lsn.0.into(), time_us: stamp.time_us.into() }.as_bytes());
        }
        self.layers.iter().for_each(|layer| bytes.extend_from_slice(RawLayer::of(layer).as_bytes()));
        bytes
    }

    /// Decodes what follows the name. `None` if it is malformed.
    fn decode_rest(&mut self, version: u32, rest: &[u8]) -> Option<()> {
        if version == 1 {
            let layers = <[RawContents]>::ref_from_bytes(rest).ok()?;
            self.layers = layers.iter().map(|layer| layer.decode(self.slot_bits)).collect::<Option<_>>()?;
            (self.base, self.past.inherited) = (self.timeline.ancestor, Inherited::Undated);
            return Some(());
        }
        let (past, rest) = RawPast::read_from_prefix(rest).ok()?;
        let (pins, rest) = <[U64]>::ref_from_prefix_with_elems(rest, past.pins.get() as usize).ok()?;
        let (stamps, rest) = <[RawStamp]>::ref_from_prefix_with_elems(rest, past.stamps.get() as usize).ok()?;
        self.layers = <[RawLayer]>::ref_from_bytes(rest).ok()?.iter().map(RawLayer::decode).collect::<Option<_>>()?;
        let base = Ancestor { timeline: TimelineId(past.base), lsn: Lsn(past.base_lsn.get()) };
        self.base = base.lsn.is_valid().then_some(base);
        self.past = Past {
            retained: Retained { cutoff: Lsn(past.cutoff.get()), pins: pins.iter().map(|pin| Lsn(pin.get())).collect() },
            stamps: stamps.iter().map(|stamp| Stamp { lsn: Lsn(stamp.lsn.get()), time_us: stamp.time_us.get() }).collect(),
            inherited: match past.inherited.get() {
                NOT_INHERITED => Inherited::No,
                UNDATED => Inherited::Undated,
                time_us => Inherited::At(time_us),
            },
        };
        let Past { retained, stamps, .. } = &self.past;
        let are_pins_sorted = retained.pins.iter().chain([&retained.cutoff]).is_sorted_by(|a, b| a < b);
        (are_pins_sorted && stamps.is_sorted_by(|a, b| a.lsn < b.lsn)).then_some(())
    }

    /// Decodes a manifest; `bytes` is the whole file.
    pub fn decode(bytes: &[u8]) -> Result<Manifest, LayerError> {
        let found = bytes.len() as u64;
        let cut = |needed| LayerError::Truncated { what: WHAT, offset: 0, needed, found };
        let (raw, rest) = RawManifest::read_from_prefix(bytes).map_err(|_| cut(HEAD_SIZE as u64))?;
        if raw.magic != MAGIC {
            return Err(LayerError::BadMagic { what: "a manifest", found: raw.magic });
        }
        if found < raw.length.get() {
            return Err(cut(raw.length.get()));
        }
        let (expected, crc) = (raw.crc.get(), crc32c_append(crc32c_append(crc32c(&bytes[..12]), &[0; 4]), &bytes[16..]));
        if crc != expected {
            return Err(LayerError::BadCrc { what: WHAT, offset: 0, expected, found: crc });
        }
        if !(1..=MANIFEST_VERSION).contains(&raw.version.get()) {
            return Err(LayerError::BadVersion { what: WHAT, expected: MANIFEST_VERSION, found: raw.version.get() });
        }
        let malformed = |offset, why| LayerError::Malformed { what: WHAT, offset, why };
        let (name, rest) = rest.split_at_checked(usize::from(raw.name_length)).ok_or(malformed(0, "the name is cut short"))?;
        let name = std::str::from_utf8(name).map_err(|_| malformed(HEAD_SIZE as u64, "the name is not UTF-8"))?;
        let (start_lsn, readable_lsn, ancestor_lsn) = (raw.start_lsn.get(), raw.readable_lsn.get(), raw.ancestor_lsn.get());
        if readable_lsn < start_lsn || ancestor_lsn > start_lsn || (ancestor_lsn == 0 && raw.ancestor != [0; 16]) {
            return Err(malformed(0, "where it starts, is readable and came off its ancestor does not fit together"));
        }
        let mut manifest = Manifest {
            timeline: TimelineRecord {
                tenant: TenantId(raw.tenant),
                timeline: TimelineId(raw.timeline),
                name: name.to_string(),
                system_id: raw.system_id.get(),
                postgres_version: raw.postgres_version.get(),
                start_lsn: Lsn(start_lsn),
                prev_record_lsn: Lsn(raw.start_prev_record_lsn.get()),
                readable_lsn: Lsn(readable_lsn),
                ancestor: (ancestor_lsn != 0).then_some(Ancestor { timeline: TimelineId(raw.ancestor), lsn: Lsn(ancestor_lsn) }),
            },
            slot_bits: raw.slot_bits,
            disk_consistent_lsn: Lsn(raw.disk_consistent_lsn.get()),
            prev_record_lsn: Lsn(raw.prev_record_lsn.get()),
            next_sequence: raw.next_sequence.get(),
            base: None,
            past: Past::default(),
            layers: Vec::new(),
        };
        manifest.decode_rest(raw.version.get(), rest).ok_or(malformed(0, "its past or its layers do not decode"))?;
        if manifest.layers.len() != raw.layers.get() as usize || raw.slot_bits > 16 {
            return Err(malformed(0, "its length does not fit its layers, or it has too many slots"));
        }
        let known = |layer: &LayerRecord| {
            layer.sequence < manifest.next_sequence
                && layer.slot_bits <= 16
                && u32::from(layer.slot.0) < 1 << layer.slot_bits
                && (layer.key_min..=layer.key_max).contains(&layer.key_from)
        };
        if manifest.layers.iter().all(known) { Ok(manifest) } else { Err(malformed(0, "a layer of no flush, slot or keys")) }
    }
}

fn count<T>(items: &[T]) -> U32 {
    U32::new(u32::try_from(items.len()).expect("a manifest has far fewer than 2^32 entries"))
}
