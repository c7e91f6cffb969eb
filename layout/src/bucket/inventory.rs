//! An inventory: one tenant as the pageserver's disk had it at one moment.
//!
//! ```text
//! 0          8        24        40        44
//! | IPINVEN1 | tenant | version | entries | entries, 48 each | a metadata journal with the tenant's records | crc, 4 |
//! ```

use super::{RawVersion, Version, seal, unseal};
use crate::id::{TenantId, TimelineId};
use crate::lsn::Lsn;
use crate::metadata::{Batches, MetadataError, Record, encode_journal};
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

const MAGIC: &[u8; 8] = b"IPINVEN1";

/// The metadata of a tenant, and the manifests that belong together with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inventory {
    pub tenant: TenantId,
    pub version: Version,
    /// The tenant, then its branches, ancestors first. Empty if the tenant was deleted.
    pub records: Vec<Record>,
    pub entries: Vec<Entry>,
}

/// A timeline in an inventory. An object is *confirmed* once it was read back after the grace period.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry {
    pub timeline: TimelineId,
    pub manifest: Version,
    /// The manifest's layers with a lower sequence are confirmed.
    pub layers_confirmed_below: u64,
    /// Archived WAL up to here is confirmed.
    pub wal_confirmed: Lsn,
}

/// Why bytes are no inventory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InventoryError {
    #[error("it is damaged")]
    Damaged,
    #[error("a newer release of Ironpage wrote it: use that release")]
    TooNew,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawHead {
    tenant: [u8; 16],
    version: RawVersion,
    entries: U32,
}
const _: () = assert!(size_of::<RawHead>() == 36);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawEntry {
    timeline: [u8; 16],
    manifest: RawVersion,
    layers_confirmed_below: U64,
    wal_confirmed: U64,
}
const _: () = assert!(size_of::<RawEntry>() == 48);

impl Inventory {
    pub fn encode(&self) -> Vec<u8> {
        let head = RawHead { tenant: self.tenant.0, version: self.version.into(), entries: (self.entries.len() as u32).into() };
        let raw = |entry: &Entry| RawEntry {
            timeline: entry.timeline.0,
            manifest: entry.manifest.into(),
            layers_confirmed_below: entry.layers_confirmed_below.into(),
            wal_confirmed: entry.wal_confirmed.0.into(),
        };
        let entries: Vec<RawEntry> = self.entries.iter().map(raw).collect();
        seal(MAGIC, &[head.as_bytes(), entries.as_bytes(), &encode_journal(&self.records, 1).0].concat())
    }

    pub fn decode(bytes: &[u8]) -> Result<Inventory, InventoryError> {
        use InventoryError::{Damaged, TooNew};
        let (magic, body) = unseal(bytes).ok_or(Damaged)?;
        if magic != MAGIC {
            return Err(if magic[..7] == MAGIC[..7] { TooNew } else { Damaged });
        }
        let (head, rest) = RawHead::read_from_prefix(body).map_err(|_| Damaged)?;
        let (entries, journal) =
            <[RawEntry]>::ref_from_prefix_with_elems(rest, head.entries.get() as usize).map_err(|_| Damaged)?;
        let unreadable = |error| if matches!(error, MetadataError::BadVersion { .. }) { TooNew } else { Damaged };
        let (mut batches, mut records) = (Batches::new(journal).map_err(unreadable)?, Vec::new());
        while let Some(batch) = batches.next_batch().map_err(unreadable)? {
            records.extend(batch.records);
        }
        let entries = entries.iter().map(|raw| Entry {
            timeline: TimelineId(raw.timeline),
            manifest: raw.manifest.into(),
            layers_confirmed_below: raw.layers_confirmed_below.get(),
            wal_confirmed: Lsn(raw.wal_confirmed.get()),
        });
        match batches.torn() {
            Some(_) => Err(Damaged),
            None => {
                Ok(Inventory { tenant: TenantId(head.tenant), version: head.version.into(), records, entries: entries.collect() })
            }
        }
    }
}
