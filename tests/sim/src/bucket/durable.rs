//! Checks what would be left of the bucket if the store forgot all its recent writes now, and kept all deletions. Nothing is
//! promised while old objects have rotted.

use super::objects::{Objects, item_of, plain_name};
use crate::world::TENANT;
use ironpage_bucket::encryption::SUFFIX;
use ironpage_layout::bucket::{Inventory, Item};
use ironpage_layout::layer::manifest::Manifest;
use ironpage_layout::{Lsn, TimelineId};

impl Objects {
    /// Panics unless a complete inventory is left.
    pub fn check_deletion(&self, key: &str) {
        let is_safe = self.safe_inventories().next().is_some();
        assert!(is_safe || !self.copies.is_empty(), "after the deletion of {key}, no complete inventory is durable");
    }

    /// Panics unless a complete inventory is left that needs none of the timeline's WAL before `begin`.
    pub fn check_trim(&self, timeline: TimelineId, begin: Lsn) {
        let covers = |manifest: Manifest| manifest.timeline.timeline == timeline && manifest.disk_consistent_lsn >= begin;
        let is_covered = self.safe_inventories().flatten().any(covers);
        assert!(
            is_covered || !self.copies.is_empty(),
            "timeline {timeline} is trimmed to {begin}, but no durable inventory has layers up to there"
        );
    }

    /// Whether an inventory names the timeline, even if the store may still forget it.
    pub fn has_inventory_with(&self, timeline: TimelineId) -> bool {
        let inventories = self.present.iter().filter(|(key, _)| matches!(item_of(key), Some(Item::Inventory(_))));
        let mut entries = inventories
            .filter_map(|(key, object)| Inventory::decode(&self.plain(key, &object.bytes)).ok())
            .flat_map(|it| it.entries);
        entries.any(|entry| entry.timeline == timeline)
    }

    /// The manifests of each inventory that would be complete, newest first.
    fn safe_inventories(&self) -> impl Iterator<Item = Vec<Manifest>> {
        let keys = self.present.keys().rev().filter(|key| key.contains("/inventories/") && item_of(key).is_some());
        let inspector = self.inspector(|key| self.safe(key));
        keys.filter_map(move |key| {
            let encrypted = |key: &str| self.safe(&format!("{key}{SUFFIX}")).filter(|stored| inspector.has_keys_of(stored));
            let read = |key: &str| self.safe(key).cloned().or_else(|| Some(inspector.decrypt(key, encrypted(key)?)));
            let entries = Inventory::decode(&read(plain_name(key))?).ok()?.entries;
            let manifests = entries.iter().map(|entry| {
                let manifest = Manifest::decode(&read(&Item::Manifest(entry.timeline, entry.manifest).key(TENANT))?).ok()?;
                let is_safe = |key: String| self.safe(&key).or_else(|| encrypted(&key)).is_some();
                manifest.layers.iter().all(|layer| is_safe(Item::layer(entry.timeline, layer).key(TENANT))).then_some(manifest)
            });
            manifests.collect()
        })
    }
}
