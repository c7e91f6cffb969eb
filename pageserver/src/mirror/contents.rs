//! Reads what a bucket has of a tenant.

use super::{MirrorError, REQUESTS_MAX, in_parallel};
use ironpage_bucket::Bucket;
use ironpage_bucket::bundle::{self, Part};
use ironpage_io::yield_now;
use ironpage_layout::bucket::{Entry, Inventory, InventoryError, Item, Name, Version, WalPiece};
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::layer::manifest::Manifest;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Number of names that are parsed before other tasks get a turn.
const NAMES_PER_TURN: usize = 256;

/// A listing of a tenant's objects.
pub struct Contents<'a> {
    pub bucket: &'a Bucket,
    pub tenant: TenantId,
    pub lengths: BTreeMap<Item, u64>,
    pub bundles: BTreeMap<Part, u64>,
}

/// An inventory with those of its manifests that are intact.
pub struct Loaded {
    pub inventory: Inventory,
    pub manifests: BTreeMap<TimelineId, (Entry, Manifest)>,
}

impl Loaded {
    pub fn lost_manifests(&self) -> impl Iterator<Item = Item> {
        let lost = self.inventory.entries.iter().filter(|entry| !self.manifests.contains_key(&entry.timeline));
        lost.map(|entry| Item::Manifest(entry.timeline, entry.manifest))
    }

    pub fn layers(&self) -> impl Iterator<Item = (&Entry, &LayerRecord)> {
        self.manifests.values().flat_map(|(entry, manifest)| manifest.layers.iter().map(move |layer| (entry, layer)))
    }
}

impl<'a> Contents<'a> {
    pub async fn list(bucket: &'a Bucket, tenant: TenantId) -> Result<Contents<'a>, MirrorError> {
        let (mut lengths, mut bundles) = (BTreeMap::new(), BTreeMap::new());
        for some in bucket.list(&Name::prefix_of(tenant)).await?.chunks(NAMES_PER_TURN) {
            let named = some.iter().filter_map(|object| Some((Name::parse(&object.key)?, object.length)));
            lengths.extend(named.filter(|(name, _)| name.tenant == tenant).map(|(name, length)| (name.item, length)));
            let parts = some.iter().filter(|object| object.key.contains(bundle::FOLDER));
            bundles.extend(parts.filter_map(|object| Some((Part::parse(tenant, &object.key)?, object.length))));
            yield_now().await;
        }
        Ok(Contents { bucket, tenant, lengths, bundles })
    }

    pub fn newest_version(&self) -> Version {
        self.lengths.keys().filter_map(|item| item.version()).max().unwrap_or_default()
    }

    pub fn has(&self, timeline: TimelineId, layer: &LayerRecord) -> bool {
        self.lengths.get(&Item::layer(timeline, layer)) == Some(&layer.file_length)
    }

    /// Newest first.
    pub fn inventories(&self) -> impl Iterator<Item = Item> {
        self.lengths.keys().rev().copied().filter(|item| matches!(item, Item::Inventory(_)))
    }

    /// The versions of a timeline's manifests, newest first.
    pub fn manifests_of(&self, timeline: TimelineId) -> impl Iterator<Item = Version> {
        self.lengths.keys().rev().filter_map(move |item| match item {
            Item::Manifest(id, version) if *id == timeline => Some(*version),
            _ => None,
        })
    }

    /// Says that an object is damaged, or that it is missing if the listing lacks it.
    pub fn fault_of(&self, item: Item) -> String {
        let state = if self.lengths.contains_key(&item) { "damaged" } else { "missing" };
        format!("{}/{} is {state}", self.bucket.url().trim_end_matches('/'), item.key(self.tenant))
    }

    /// The lengths of a timeline's WAL objects.
    pub fn wal_of(&self, timeline: TimelineId) -> BTreeMap<WalPiece, u64> {
        let bound = |lsn| Item::Wal(timeline, WalPiece { begin: lsn, end: lsn });
        let piece = |(item, length): (&Item, &u64)| if let Item::Wal(_, piece) = item { Some((*piece, *length)) } else { None };
        self.lengths.range(bound(Lsn::INVALID)..bound(Lsn::MAX)).filter_map(piece).collect()
    }

    /// The newest intact metadata, of an inventory or by itself.
    pub async fn newest_metadata(&self) -> Result<Option<Inventory>, MirrorError> {
        let mut items: Vec<_> =
            self.lengths.keys().filter(|item| matches!(item, Item::Inventory(_) | Item::Metadata(_))).collect();
        items.sort_by_key(|item| item.version());
        while let Some(item) = items.pop() {
            if let Some(inventory) = self.inventory(*item).await? {
                return Ok(Some(inventory));
            }
        }
        Ok(None)
    }

    /// `None` if the inventory is missing or damaged.
    pub async fn load(&self, item: Item) -> Result<Option<Loaded>, MirrorError> {
        let Some(inventory) = self.inventory(item).await? else { return Ok(None) };
        let manifests = RefCell::new(BTreeMap::new());
        let load = async |entry: &Entry| {
            let manifest = self.manifest(entry.timeline, entry.manifest).await?;
            manifests.borrow_mut().extend(manifest.map(|manifest| (entry.timeline, (*entry, manifest))));
            Ok::<_, MirrorError>(())
        };
        in_parallel(&inventory.entries, REQUESTS_MAX, load).await?;
        Ok(Some(Loaded { inventory, manifests: manifests.into_inner() }))
    }

    /// `None` if it is missing or damaged.
    pub async fn manifest(&self, timeline: TimelineId, version: Version) -> Result<Option<Manifest>, MirrorError> {
        let read = self.read(Item::Manifest(timeline, version), Manifest::decode).await?;
        Ok(read.and_then(Result::ok).filter(|manifest| manifest.timeline.timeline == timeline))
    }

    /// `None` if it is missing or damaged.
    pub async fn inventory(&self, item: Item) -> Result<Option<Inventory>, MirrorError> {
        match self.read(item, Inventory::decode).await? {
            Some(Err(error @ InventoryError::TooNew)) => Err(MirrorError::Inventory { key: item.key(self.tenant), error }),
            read => {
                Ok(read.and_then(Result::ok).filter(|read| read.tenant == self.tenant && Some(read.version) == item.version()))
            }
        }
    }

    async fn read<T, E>(&self, item: Item, decode: impl Fn(&[u8]) -> Result<T, E>) -> Result<Option<Result<T, E>>, MirrorError> {
        let length = self.lengths.get(&item).copied().unwrap_or_default();
        Ok(self.bucket.get_checked(&item.key(self.tenant), length, async |bytes| decode(&bytes)).await?)
    }
}
