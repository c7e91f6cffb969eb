//! Chooses the files to compact. These are pure functions of the layer set.
//!
//! Each flush adds a tier to a slot, and a read of a page may need one device read in each tier. A merge makes one tier of several
//! neighbouring ones. It is due once the newer tiers are large enough to pay for rewriting the oldest of them.
//!
//! After a store has got more slots, its older files stay as they are until the new slots have enough to pay for a rewrite. Then
//! they are split, one by one, and keep their tiers.

use crate::layers::{LayerSet, SlotFiles, SlotId, bytes_of};
use crate::store::StoreConfig;
use ironpage_layout::layer::{LayerRecord, Role, Tier};
use ironpage_layout::{Key, Lsn, Slot};
use std::collections::BTreeMap;
use std::slice;

/// The oldest tier of a slot is rewritten once the others have this percentage of its bytes. So they add a quarter to the space,
/// and each of their bytes pays for rewriting four.
const OLDEST_PERCENT: u64 = 25;
/// The same for every other tier. Tiers about double from one to the next older, so their number grows with the logarithm.
const NEWER_PERCENT: u64 = 66;
/// Most tiers or files that are read side by side.
const INPUTS_MAX: usize = 32;
/// A file is small below this fraction of a full one.
const SMALL: u64 = 4;
/// Number of small history files of similar size that are made one, if only pins need them.
const SMALL_FILES_MIN: usize = 8;
/// A step writes this fraction of its store, but at least the second fraction of a full file.
const STEP_SHARE: u64 = 64;
const STEP_SHARE_OF_FILE_MIN: u64 = 16;

/// How many bytes one step of a merge writes. Each merge under way leaves a partly merged file at its full length, so files must
/// be small compared with their store.
pub fn step_bytes(set: &LayerSet, config: &StoreConfig) -> u64 {
    (set.bytes() / STEP_SHARE).clamp(config.file_bytes / STEP_SHARE_OF_FILE_MIN, config.file_bytes)
}

/// Makes one tier of those from `oldest` to `newest`, in key order and in as many steps as it takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Merge {
    pub slot: SlotId,
    pub oldest: Tier,
    pub newest: Tier,
}

impl Merge {
    pub fn tiers<'a>(&self, set: &'a LayerSet) -> impl Iterator<Item = &'a [LayerRecord]> + use<'a> {
        let range = self.oldest..=self.newest;
        set.slots().get(&self.slot).map(|files| files.tiers.range(range)).into_iter().flatten().map(|(_, files)| &files[..])
    }
}

/// Files that are rewritten together.
#[derive(Debug)]
pub struct Step<'a> {
    pub slot: SlotId,
    /// The files of each input are in key order.
    pub inputs: Vec<&'a [LayerRecord]>,
    /// The tier that gets the newest state of each key. `None` if the inputs are history.
    pub tier: Option<Tier>,
    /// The slot bits of the files for that tier. A *split* has more than its input.
    pub bits: u8,
    pub extent: Extent,
    /// If the inputs have a state at or after this LSN, no deltas are missing between it and their later ones. This is not true of
    /// older states: a read of the past may have put its image into a new tier.
    pub gapless_from: Lsn,
}

/// How much of its inputs a step takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Extent {
    All,
    /// As much as fills one file, but only keys before `end`.
    OneFile {
        end: Option<Key>,
    },
}

impl<'a> Step<'a> {
    /// Rewrites one file by itself.
    pub fn of_file(set: &LayerSet, file: &'a LayerRecord) -> Step<'a> {
        Step::new(set, SlotId::of(file), vec![slice::from_ref(file)], file.tier())
    }

    fn new(set: &LayerSet, slot: SlotId, inputs: Vec<&'a [LayerRecord]>, tier: Option<Tier>) -> Step<'a> {
        let is_older = |layer: &&LayerRecord| match SlotId::of(layer) {
            same if same == slot => layer.tier().is_some() && layer.tier() < tier,
            other => other.overlaps(slot),
        };
        let gapless_from =
            tier.map_or(Lsn::MAX, |_| set.all().filter(is_older).map(|layer| layer.lsn_max).fold(Lsn::INVALID, Lsn::max));
        Step { slot, inputs, tier, bits: slot.bits, extent: Extent::All, gapless_from }
    }

    pub fn files(&self) -> impl Iterator<Item = &'a LayerRecord> {
        self.inputs.iter().copied().flatten()
    }
}

/// What the choice knows of a tier.
#[derive(Clone, Copy)]
struct Size {
    tier: Tier,
    bytes: u64,
    key_bytes_max: u64,
}

/// The merge that is due among the tiers of a slot that are newer than `after`.
pub fn merge_of(slot: SlotId, files: &SlotFiles, after: Option<Tier>, config: &StoreConfig) -> Option<Merge> {
    let size = |(tier, files): (&Tier, &Vec<LayerRecord>)| Size {
        tier: *tier,
        bytes: bytes_of(files),
        key_bytes_max: files.iter().map(|layer| layer.key_bytes_max).fold(0, u64::max),
    };
    let sizes: Vec<Size> = files.tiers.iter().filter(|(tier, _)| Some(**tier) > after).map(size).collect();
    let total = |sizes: &[Size]| sizes.iter().map(|size| size.bytes).sum::<u64>();
    let mut newer = total(&sizes);
    let first = sizes.iter().position(|size| {
        newer -= size.bytes;
        let percent = if files.tiers.keys().next() == Some(&size.tier) { OLDEST_PERCENT } else { NEWER_PERCENT };
        newer > 0 && newer * 100 >= size.bytes * percent
    })?;
    // All versions of a key are in memory at once. If that or the number of tiers is too much, the smallest neighbours go first.
    let due = &sizes[first..];
    let fits = |some: &&[Size]| {
        some.len() == 2 || some.iter().map(|size| size.key_bytes_max).sum::<u64>() <= config.memory_bytes_max as u64
    };
    let chosen =
        (2..=due.len().min(INPUTS_MAX)).rev().find_map(|count| due.windows(count).filter(fits).min_by_key(|some| total(some)))?;
    Some(Merge { slot, oldest: chosen.first()?.tier, newest: chosen.last()?.tier })
}

/// The next step of a merge. `None` if the merge is finished. Files of the oldest tier stay as they are if the others have none of
/// their keys.
pub fn step_of<'a>(set: &'a LayerSet, merge: &Merge, config: &StoreConfig) -> Option<Step<'a>> {
    let oldest = set.slots().get(&merge.slot)?.tiers.get(&merge.oldest).map_or(&[][..], Vec::as_slice);
    let mut inputs: Vec<_> = merge.tiers(set).skip(usize::from(!oldest.is_empty())).collect();
    let begun = oldest.iter().find(|layer| layer.key_from > layer.key_min);
    let next = inputs.iter().filter_map(|tier| tier.first()).chain(begun).map(|layer| layer.key_from).min()?;
    // Small neighbours are taken along, so that a tier does not crumble.
    let is_small = |files: &[LayerRecord]| bytes_of(files) < step_bytes(set, config) / SMALL;
    let at = oldest.partition_point(|layer| layer.key_max < next);
    let start = at.checked_sub(1).filter(|before| is_small(&oldest[*before..at])).unwrap_or(at);
    let mut end = at + usize::from(oldest.get(at).is_some_and(|layer| layer.key_from <= next));
    let first_neighbour = end;
    while oldest.get(first_neighbour..=end).is_some_and(is_small) {
        end += 1;
    }
    inputs.push(&oldest[start..end]);
    let extent = Extent::OneFile { end: oldest.get(end).map(|layer| layer.key_from) };
    Some(Step { extent, ..Step::new(set, merge.slot, inputs, Some(merge.oldest)) })
}

/// The newest tier that has keys of `slot` in files with fewer slot bits. A split may still add files to it and to older tiers, so
/// these must not be merged in `slot`.
pub fn unsplit_tier(set: &LayerSet, slot: SlotId) -> Option<Tier> {
    let coarser = (0..slot.bits).map(|bits| SlotId { bits, slot: Slot((u32::from(slot.slot.0) >> (slot.bits - bits)) as u16) });
    coarser.filter_map(|coarser| set.slots().get(&coarser)?.tiers.keys().next_back().copied()).max()
}

/// The newest tier up to `newest` that has keys of `slot` in files with more slot bits. A merge in `slot` must take only newer tiers.
/// Otherwise it could move versions past these files, or add keys to a tier that is partly split.
pub fn finer_tier(set: &LayerSet, slot: SlotId, newest: Tier) -> Option<Tier> {
    let finer = set.slots().range(SlotId { bits: slot.bits + 1, slot: Slot(0) }..).filter(|(other, _)| other.overlaps(slot));
    finer.filter_map(|(_, files)| files.tiers.range(..=newest).next_back().map(|(tier, _)| *tier)).max()
}

/// The next file of a slot that `is_free`, and that is due to be split into slots with `bits`. The newest tier goes first, so
/// that the new slots can soon merge it.
pub fn split(set: &LayerSet, bits: u8, is_free: impl Fn(SlotId) -> bool) -> Option<Step<'_>> {
    let current_bytes = |files: &SlotFiles| bytes_of(files.tiers.values().flatten());
    set.slots().iter().filter(|(slot, _)| slot.bits < bits && is_free(**slot)).find_map(|(slot, files)| {
        let file = files.tiers.values().next_back()?.first()?;
        let finer = set.slots().iter().filter(|(other, _)| other.bits > slot.bits && other.overlaps(*slot));
        let is_due = finer.map(|(_, files)| current_bytes(files)).sum::<u64>() * 100 >= current_bytes(files) * OLDEST_PERCENT;
        is_due.then(|| Step { bits, ..Step::of_file(set, file) })
    })
}

/// Work for the time when no merge is due, in a slot that `is_free`.
pub fn chore<'a>(set: &'a LayerSet, cutoff: Lsn, config: &StoreConfig, is_free: impl Fn(SlotId) -> bool) -> Option<Step<'a>> {
    let has_long_chains = |layer: &LayerRecord| layer.versions / layer.keys.max(1) >= super::sieve::DELTAS_MAX as u64;
    let is_left_over = |layer: &LayerRecord| layer.key_from > layer.key_min;
    let is_due = |layer: &&LayerRecord| matches!(layer.role, Role::Fresh(_)) && has_long_chains(layer) || is_left_over(layer);
    let single = set.all().filter(is_due).find(|layer| is_free(SlotId::of(layer)));
    single.map(|layer| Step::of_file(set, layer)).or_else(|| {
        set.slots().iter().filter(|(slot, _)| is_free(**slot)).find_map(|(slot, files)| {
            let mut by_size: BTreeMap<u32, Vec<&[LayerRecord]>> = BTreeMap::new();
            let pinned = files.history.iter().take_while(|layer| layer.until() <= cutoff);
            for layer in pinned.filter(|layer| layer.file_length < config.file_bytes / SMALL) {
                by_size.entry(layer.file_length.max(1).ilog(SMALL_FILES_MIN as u64)).or_default().push(slice::from_ref(layer));
            }
            let mut inputs = by_size.into_values().find(|similar| similar.len() >= SMALL_FILES_MIN)?;
            inputs.truncate(SMALL_FILES_MIN);
            Some(Step::new(set, *slot, inputs, None))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::Edit;

    const SLOT: SlotId = SlotId { bits: 0, slot: Slot(0) };

    fn key(block: u32) -> Key {
        Key { block, ..Key::MIN }
    }

    fn file(tier: i64, (first, last): (u32, u32), mib: u64) -> LayerRecord {
        LayerRecord {
            slot: SLOT.slot,
            slot_bits: SLOT.bits,
            sequence: tier as u64 * 1000 + u64::from(first),
            lsn_min: Lsn(1),
            lsn_max: Lsn(tier as u64 + 1),
            key_min: key(first),
            key_max: key(last),
            keys: 1,
            versions: 1,
            file_length: mib << 20,
            key_bytes_max: 8192,
            header_crc: 0,
            role: Role::Current(Tier(tier)),
            key_from: key(first),
            unswept: false,
        }
    }

    fn due(set: &LayerSet) -> Option<Merge> {
        merge_of(SLOT, &set.slots()[&SLOT], None, &StoreConfig::default())
    }

    fn tiers(mibs: &[u64]) -> LayerSet {
        LayerSet::of((0..).zip(mibs).map(|(tier, mib)| file(tier, (0, 99), *mib))).unwrap()
    }

    #[test]
    fn merges_a_tier_once_the_newer_ones_pay_for_it() {
        let merged = |mibs: &[u64]| due(&tiers(mibs)).map(|merge| (merge.oldest.0, merge.newest.0));
        assert_eq!([merged(&[100]), merged(&[100, 24]), merged(&[100, 15, 9])], [None; 3]);
        assert_eq!(
            [merged(&[100, 25]), merged(&[100, 10, 9]), merged(&[100, 20, 5])],
            [Some((0, 1)), Some((1, 2)), Some((0, 2))]
        );
    }

    #[test]
    fn a_merge_has_bounded_inputs_and_leaves_the_large_tier_for_last() {
        let merge = due(&tiers(&[&[1000][..], &[10; 100]].concat())).unwrap();
        assert_eq!((merge.oldest, merge.newest), (Tier(1), Tier(INPUTS_MAX as i64)));
        let hot = LayerSet::of((0..9).map(|tier| LayerRecord { key_bytes_max: 80 << 20, ..file(tier, (0, 0), 80) })).unwrap();
        assert_eq!(due(&hot).unwrap().tiers(&hot).count(), 3);
    }

    /// The live data keeps its size, and all its pages change equally often. A flush writes 1 MiB.
    #[test]
    fn writes_and_tiers_grow_with_the_logarithm_of_the_live_data() {
        for (live, writes_max, tiers_max) in [(4, 5, 1), (64, 8, 4), (4096, 13, 10)] {
            let (mut set, mut written, flushes) = (tiers(&[live]), 0, 4096);
            for tier in 1..=flushes {
                set = set.with(&Edit { add: vec![file(tier, (0, 99), 1)], remove: Vec::new() });
                written += 1;
                while let Some(merge) = due(&set) {
                    let remove: Vec<_> = merge.tiers(&set).flatten().copied().collect();
                    let mib = (bytes_of(&remove) >> 20).min(live);
                    set = set.with(&Edit { add: vec![file(merge.oldest.0, (0, 99), mib)], remove });
                    written += mib;
                }
                assert!(set.all().count() <= tiers_max && bytes_of(set.all()) >> 20 <= live + live / 4, "{set:?}");
            }
            assert!(written <= writes_max * flushes as u64, "{written} MiB for {live} MiB of live data");
        }
    }

    #[test]
    fn a_step_skips_files_without_changes_and_takes_small_neighbours_along() {
        let oldest =
            [((0, 9), 32), ((10, 19), 1), ((20, 29), 32), ((30, 39), 1), ((40, 49), 32)].map(|(keys, mib)| file(0, keys, mib));
        let (merge, config) = (
            Merge { slot: SLOT, oldest: Tier(0), newest: Tier(1) },
            StoreConfig { file_bytes: 512 << 20, ..StoreConfig::default() },
        );
        let set = LayerSet::of(oldest.into_iter().chain([file(1, (25, 45), 30)])).unwrap();
        let step = step_of(&set, &merge, &config).unwrap();
        assert_eq!((step.inputs[1], step.extent), (&oldest[1..4], Extent::OneFile { end: Some(key(40)) }));
        assert!(step_of(&LayerSet::of(oldest).unwrap(), &merge, &config).is_none());
    }

    #[test]
    fn old_slots_are_split_once_the_new_ones_pay_for_it_and_are_not_merged_with_them_before() {
        let finer = SlotId { bits: 2, slot: Slot(3) };
        let set = |mib| {
            let new = LayerRecord { slot: finer.slot, slot_bits: finer.bits, ..file(7, (0, 99), mib) };
            LayerSet::of([file(1, (0, 99), 90), file(2, (0, 9), 5), file(2, (10, 99), 5), new]).unwrap()
        };
        let next = |mib| split(&set(mib), 2, |_| true).map(|step| (step.bits, step.files().copied().collect::<Vec<_>>()));
        assert_eq!((next(24), next(25)), (None, Some((2, vec![file(2, (0, 9), 5)]))));
        assert_eq!((unsplit_tier(&set(1), finer), unsplit_tier(&set(1), SLOT)), (Some(Tier(2)), None));
    }

    /// A store had grown twice, and its oldest slot was split into the newest ones. A merge in the slot between them then added
    /// keys to a tier that these had already.
    #[test]
    fn no_slot_merges_tiers_that_finer_slots_have_too() {
        let with_finer = |tier| {
            let finer = LayerRecord { slot: Slot(1), slot_bits: 1, ..file(tier, (50, 99), 1) };
            let set = LayerSet::of([file(3, (0, 49), 1), file(5, (0, 99), 1), finer]).unwrap();
            merge_of(SLOT, &set.slots()[&SLOT], finer_tier(&set, SLOT, Tier(5)), &StoreConfig::default()).is_some()
        };
        assert_eq!([2, 3, 4, 5, 6].map(with_finer), [true, false, false, false, true]);
    }

    #[test]
    fn partly_merged_files_stay_a_small_share_of_their_store() {
        assert_eq!([1, 256, 1024, 100_000].map(|mib| step_bytes(&tiers(&[mib]), &StoreConfig::default()) >> 20), [2, 4, 16, 32]);
    }

    #[test]
    fn small_history_files_are_made_one_only_after_they_left_the_window() {
        let history = (1..=8).map(|n| LayerRecord { role: Role::History { until: Lsn(n as u64 * 10) }, ..file(n, (0, 9), 1) });
        let set = LayerSet::of(history).unwrap();
        let files = |cutoff| chore(&set, Lsn(cutoff), &StoreConfig::default(), |_| true).map(|step| step.files().count());
        assert_eq!((files(79), files(80)), (None, Some(8)));
    }
}
