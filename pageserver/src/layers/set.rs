//! The layers of a timeline as an immutable value. It is plain data without files or caches, so any thread may read it.

use crate::planted::planted;
use ironpage_layout::layer::{LayerRecord, Tier, slot_of};
use ironpage_layout::{Key, Lsn, Slot};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// One of 2^`bits` slots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SlotId {
    pub bits: u8,
    pub slot: Slot,
}

impl SlotId {
    pub fn of(layer: &LayerRecord) -> SlotId {
        SlotId { bits: layer.slot_bits, slot: layer.slot }
    }

    pub fn contains(self, key: Key) -> bool {
        slot_of(key, self.bits) == self.slot
    }

    /// Whether a key can belong to both. A slot's number is the top bits of a hash.
    pub fn overlaps(self, other: SlotId) -> bool {
        let top = |id: SlotId| u32::from(id.slot.0) >> (id.bits - self.bits.min(other.bits));
        top(self) == top(other)
    }
}

/// The files of one slot.
#[derive(Default, Debug)]
pub struct SlotFiles {
    /// Fresh and current files. Those of a tier are in key order.
    pub tiers: BTreeMap<Tier, Vec<LayerRecord>>,
    /// In the order in which they leave the history window.
    pub history: Vec<LayerRecord>,
}

impl SlotFiles {
    /// The history files that a read at `lsn` may need.
    pub fn history_at(&self, lsn: Lsn) -> impl Iterator<Item = &LayerRecord> {
        let replaced = self.history.partition_point(|layer| layer.until() <= lsn);
        self.history[replaced..].iter().filter(move |layer| layer.lsn_min <= lsn)
    }

    /// Of each tier, the first file whose last key is not `is_before`.
    pub fn first_of_tiers(&self, is_before: impl Fn(Key) -> bool) -> impl Iterator<Item = &LayerRecord> {
        self.tiers.values().filter_map(move |tier| tier.get(tier.partition_point(|layer| is_before(layer.key_max))))
    }
}

/// A change to a set. A file that is both removed and added stays, with its new record.
#[derive(Default, Debug)]
pub struct Edit {
    pub add: Vec<LayerRecord>,
    pub remove: Vec<LayerRecord>,
}

impl Edit {
    /// Gives a file of the set a new record.
    pub fn replace(&mut self, record: LayerRecord) {
        self.remove.push(record);
        self.add.push(record);
    }

    /// The files that leave the set.
    pub fn gone(&self) -> Vec<LayerRecord> {
        let added: BTreeSet<_> = self.add.iter().map(file_of).collect();
        self.remove.iter().filter(|layer| !added.contains(&file_of(layer))).copied().collect()
    }
}

/// The layers that a manifest names.
#[derive(Default, Debug)]
pub struct LayerSet {
    version: u64,
    bytes: u64,
    slots: BTreeMap<SlotId, SlotFiles>,
    /// The numbers of slot bits that occur.
    slot_bits: BTreeSet<u8>,
}

impl LayerSet {
    /// `None` if a file occurs twice, or if files of one tier overlap.
    pub fn of(layers: impl IntoIterator<Item = LayerRecord>) -> Option<LayerSet> {
        let (mut set, mut seen) = (LayerSet::default(), BTreeSet::new());
        for layer in layers {
            seen.insert(file_of(&layer)).then_some(())?;
            set.slot_bits.insert(layer.slot_bits);
            set.bytes = set.bytes.checked_add(layer.file_length)?;
            let slot = set.slots.entry(SlotId::of(&layer)).or_default();
            match layer.tier() {
                Some(tier) => slot.tiers.entry(tier).or_insert_with(|| Vec::with_capacity(1)).push(layer),
                None => slot.history.push(layer),
            }
        }
        for slot in set.slots.values_mut() {
            slot.history.sort_by_key(LayerRecord::until);
            for tier in slot.tiers.values_mut() {
                tier.sort_by_key(|layer| layer.key_from);
                tier.is_sorted_by(|a, b| a.key_max < b.key_from).then_some(())?;
            }
        }
        Some(set)
    }

    /// The set after an edit.
    pub fn with(&self, edit: &Edit) -> LayerSet {
        let mut removed: BTreeSet<_> = edit.remove.iter().map(file_of).collect();
        let set = LayerSet::of(self.all().filter(|layer| !removed.remove(&file_of(layer))).chain(&edit.add).copied());
        let set = set.expect("an edit adds each file once, and where its tier has room");
        assert!(removed.is_empty(), "an edit removes files that the set does not have: {removed:?}");
        LayerSet { version: self.version + 1, ..set }
    }

    /// Number of edits since the store was opened.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Bytes of all files.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn slots(&self) -> &BTreeMap<SlotId, SlotFiles> {
        &self.slots
    }

    pub fn all(&self) -> impl Iterator<Item = &LayerRecord> {
        self.slots.values().flat_map(|slot| slot.tiers.values().flatten().chain(&slot.history))
    }

    fn slots_of(&self, key: Key) -> impl Iterator<Item = &SlotFiles> {
        self.slot_bits.iter().filter_map(move |&bits| self.slots.get(&SlotId { bits, slot: slot_of(key, bits) }))
    }

    /// Layers that a read of `key` at `lsn` may need, if versions at or below `above` do not count.
    pub fn of_key(&self, key: Key, above: Lsn, lsn: Lsn) -> impl Iterator<Item = &LayerRecord> {
        let history_lsn = if planted("history-not-read") { Lsn::MAX } else { lsn };
        let layers = self
            .slots_of(key)
            .flat_map(move |slot| slot.first_of_tiers(move |last| last < key).chain(slot.history_at(history_lsn)));
        layers.filter(move |layer| layer.lsn_max > above && may_hold(layer, &(key..=key), lsn))
    }

    /// Layers that may have versions of `key` up to `lsn`, whether a read needs them or not.
    pub fn all_of_key(&self, key: Key, lsn: Lsn) -> impl Iterator<Item = &LayerRecord> {
        let layers = self.slots_of(key).flat_map(move |slot| slot.first_of_tiers(move |last| last < key).chain(&slot.history));
        layers.filter(move |layer| may_hold(layer, &(key..=key), lsn))
    }

    /// Layers of any slot that a read of a range of keys at `lsn` may need.
    pub fn of_range(&self, keys: &RangeInclusive<Key>, lsn: Lsn) -> Vec<&LayerRecord> {
        let layers = self.slots.values().flat_map(|slot| slot.tiers.values().flatten().chain(slot.history_at(lsn)));
        layers.filter(|layer| may_hold(layer, keys, lsn)).collect()
    }
}

fn may_hold(layer: &LayerRecord, keys: &RangeInclusive<Key>, lsn: Lsn) -> bool {
    layer.lsn_min <= lsn && layer.key_from <= *keys.end() && layer.key_max >= *keys.start()
}

fn file_of(layer: &LayerRecord) -> (Slot, u64) {
    (layer.slot, layer.sequence)
}

pub fn is_same_file(one: &LayerRecord, other: &LayerRecord) -> bool {
    file_of(one) == file_of(other)
}

/// Bytes of all these files.
pub fn bytes_of<'a>(layers: impl IntoIterator<Item = &'a LayerRecord>) -> u64 {
    layers.into_iter().map(|layer| layer.file_length).sum()
}

const _: () = {
    const fn can_be_shared<T: Send + Sync>() {}
    can_be_shared::<LayerSet>();
};
