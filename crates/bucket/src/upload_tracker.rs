//! Keeps track of a tenant's layers, manifests and inventories in the bucket.
//!
//! Each inventory needs a set of objects. An inventory is *confirmed* once all of them are. Only objects that neither the newest
//! confirmed inventory nor a later one needs are garbage. So whatever a store forgets within the grace period, one inventory stays
//! complete. An object that is no longer needed is never needed again, so a deletion may arrive at any later time.

use crate::object::{Object, Trust};
use crate::{Finding, Put};
use ironpage_io::time::Instant;
use ironpage_layout::bucket::{Item, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// The upload tracker of one generation. `T` is what the caller wants to remember of each inventory.
pub struct UploadTracker<T> {
    grace: Duration,
    entries: BTreeMap<Item, Entry>,
    /// The items that are not confirmed or no longer needed. Only these can cause work.
    open: BTreeSet<Item>,
    /// The inventories that were uploaded, from the newest confirmed one on.
    inventories: BTreeMap<Version, T>,
}

struct Entry {
    object: Object,
    /// The sequences of the inventories that need it. Empty for an object that was only found in a listing.
    needed: Range<u64>,
}

impl Entry {
    fn is_current(&self) -> bool {
        self.needed.end == u64::MAX
    }
}

impl<T> UploadTracker<T> {
    pub fn new(grace: Duration) -> UploadTracker<T> {
        UploadTracker { grace, entries: BTreeMap::new(), open: BTreeSet::new(), inventories: BTreeMap::new() }
    }

    /// The inventories from `version` on need this object. One that an earlier generation has uploaded is taken over.
    pub fn need(&mut self, item: Item, length: u64, version: Version) {
        self.insert(item, length);
        self.change(item, |entry| {
            assert!(entry.needed.is_empty() || entry.is_current(), "{item:?} is needed again, but may be deleted at any time");
            if entry.needed.is_empty() {
                entry.needed = version.sequence..u64::MAX;
            }
            if std::mem::replace(&mut entry.object.length, length) != length {
                entry.object.trust = entry.object.trust.min(Trust::Damaged);
            }
        });
    }

    /// The inventories from `version` on do not need this object.
    pub fn release(&mut self, item: Item, version: Version) {
        self.change(item, |entry| entry.needed.end = entry.needed.end.min(version.sequence));
    }

    /// The store has acknowledged the object.
    pub fn stored(&mut self, item: Item, length: u64, now: Instant) {
        self.insert(item, length);
        self.change(item, |entry| entry.object.set(Trust::Stored, now));
    }

    /// The object needs no confirmation, because an earlier generation has confirmed it, or because it is a hard link.
    pub fn trust(&mut self, item: Item) {
        if self.is_there(item) {
            self.change(item, |entry| entry.object.trust = Trust::Confirmed);
        }
    }

    /// The store has acknowledged an inventory, after everything that it needs.
    pub fn published(&mut self, version: Version, facts: T) {
        assert!(self.entries.get(&Item::Inventory(version)).is_some_and(Entry::is_current), "an inventory needs itself");
        self.inventories.insert(version, facts);
    }

    /// Takes the result of a read, with the times when it was sent and answered. Returns whether the object is lost.
    pub fn read_back(&mut self, item: Item, finding: Finding, times: (Instant, Instant)) -> bool {
        let grace = self.grace;
        self.change(item, |entry| entry.object.read_back(finding, times, grace)).unwrap_or_default()
    }

    /// Takes the lengths of all the tenant's objects, with the times when their listing began and ended. Returns the number of
    /// needed objects that are lost.
    pub fn listed(&mut self, listing: &BTreeMap<Item, u64>, times: (Instant, Instant)) -> usize {
        for (item, length) in listing.iter().filter(|(item, _)| !matches!(item, Item::Wal(..))) {
            self.insert(*item, *length);
        }
        let differs =
            |(item, entry): &(&Item, &Entry)| !entry.object.is_there() || listing.get(item) != Some(&entry.object.length);
        let items: Vec<Item> = self.entries.iter().filter(differs).map(|(item, _)| *item).collect();
        let is_lost = |item: &Item| {
            self.change(*item, |entry| entry.object.listed(listing.get(item).copied(), times) && entry.is_current()) == Some(true)
        };
        items.into_iter().filter(is_lost).count()
    }

    pub fn deleted(&mut self, item: Item) {
        self.change(item, |entry| entry.object.trust = Trust::Missing);
    }

    /// The objects that the newest inventory needs and the bucket lacks.
    pub fn uploads(&self) -> impl Iterator<Item = (Item, Put)> {
        self.open().filter(|(_, entry)| entry.is_current()).filter_map(|(item, entry)| Some((item, entry.object.upload()?)))
    }

    /// The objects to read back now, with their lengths: those of the newest inventory that this would confirm, and all that are
    /// still needed. Layers that compaction replaced in between are never read.
    pub fn due(&self, now: Instant) -> Vec<(Item, u64)> {
        let next = self.newest(|object| object.trust == Trust::Confirmed || object.is_due(now, self.grace));
        let matters =
            |entry: &Entry| entry.is_current() || next.is_some_and(|(version, _)| entry.needed.contains(&version.sequence));
        let due = self.open().filter(|(_, entry)| matters(entry) && entry.object.is_due(now, self.grace));
        due.map(|(item, entry)| (item, entry.object.length)).collect()
    }

    /// The newest inventory whose objects are all there.
    pub fn complete(&self) -> Option<&T> {
        self.newest(Object::is_there).map(|(_, facts)| facts)
    }

    pub fn complete_version(&self) -> Option<Version> {
        self.newest(Object::is_there).map(|(version, _)| version.to_owned())
    }

    /// The newest inventory whose objects are all confirmed.
    pub fn confirmed(&self) -> Option<&T> {
        self.newest(|object| object.trust == Trust::Confirmed).map(|(_, facts)| facts)
    }

    /// The objects that may be deleted, once the generation and the owner were checked after this call.
    pub fn garbage(&mut self) -> Vec<Item> {
        let Some((&confirmed, _)) = self.newest(|object| object.trust == Trust::Confirmed) else { return Vec::new() };
        self.inventories = self.inventories.split_off(&confirmed);
        let is_garbage =
            |(item, entry): &(Item, &Entry)| entry.needed.end <= confirmed.sequence && item.version() < Some(confirmed);
        self.open().filter(is_garbage).map(|(item, _)| item).collect()
    }

    /// Whether the bucket has metadata that has overtaken this inventory. Only a further inventory makes that object garbage.
    pub fn is_overtaken(&self, inventory: Version) -> bool {
        self.open().any(|(item, _)| matches!(item, Item::Metadata(version) if version > inventory))
    }

    /// The needed objects that are not confirmed, in order.
    pub fn unconfirmed(&self) -> impl Iterator<Item = Item> {
        self.open().filter(|(_, entry)| entry.is_current()).map(|(item, _)| item)
    }

    /// The objects that the newest inventory needs, with their lengths.
    pub fn current(&self) -> impl Iterator<Item = (Item, u64)> {
        self.entries.iter().filter(|(_, entry)| entry.is_current()).map(|(item, entry)| (*item, entry.object.length))
    }

    pub fn is_current(&self, item: Item) -> bool {
        self.entries.get(&item).is_some_and(Entry::is_current)
    }

    pub fn is_there(&self, item: Item) -> bool {
        self.entries.get(&item).is_some_and(|entry| entry.object.is_there())
    }

    /// Whether the object is needed and confirmed, so that a local copy may go.
    pub fn is_confirmed(&self, item: Item) -> bool {
        self.entries.contains_key(&item) && !self.open.contains(&item)
    }

    /// Whether nothing is left to upload, confirm or delete.
    pub fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    /// Bytes of all objects that are there.
    pub fn bytes(&self) -> u64 {
        self.entries.values().filter(|entry| entry.object.is_there()).map(|entry| entry.object.length).sum()
    }

    fn open(&self) -> impl Iterator<Item = (Item, &Entry)> {
        self.open.iter().map(|item| (*item, &self.entries[item]))
    }

    fn newest(&self, is_good: impl Fn(&Object) -> bool) -> Option<(&Version, &T)> {
        let bad: Vec<_> = self.open().filter(|(_, entry)| !is_good(&entry.object)).map(|(_, entry)| &entry.needed).collect();
        self.inventories.iter().rev().find(|(version, _)| !bad.iter().any(|needed| needed.contains(&version.sequence)))
    }

    fn insert(&mut self, item: Item, length: u64) {
        self.entries.entry(item).or_insert(Entry { object: Object::missing(length), needed: 0..0 });
    }

    fn change<R>(&mut self, item: Item, change: impl FnOnce(&mut Entry) -> R) -> Option<R> {
        let entry = self.entries.get_mut(&item)?;
        let result = change(entry);
        match (entry.is_current(), entry.object.trust) {
            (true, Trust::Confirmed) => self.open.remove(&item),
            (false, Trust::Missing) => {
                // Nobody uploads it again, so the inventories that need it stay incomplete.
                self.inventories.retain(|version, _| !entry.needed.contains(&version.sequence));
                self.entries.remove(&item);
                self.open.remove(&item)
            }
            _ => self.open.insert(item),
        };
        Some(result)
    }
}
