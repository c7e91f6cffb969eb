//! Decides which versions of a key a step of compaction keeps, and where it makes images.
//!
//! A version that a read at some LSN does not need is not needed at any later LSN either. So each version is judged at the first
//! retained LSN at or after its own. Other files may have more versions of the key. These can only hide more, so it is safe to
//! judge without them, except for tombstones.

use super::Fold;
use super::choice::Step;
use super::floors::Floors;
use crate::layers::{Access, count, is_same_file};
use crate::planted::planted;
use crate::store::read::Query;
use crate::store::{Retained, Store, StoreError, Version};
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::layer::index::Entry;
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{Key, Lsn, Value};

/// A chain gets an image once it has this many deltas, or a page's worth of bytes in them.
pub const DELTAS_MAX: usize = 32;

/// Judges the keys of one step.
pub struct Sieve<'a> {
    store: &'a Store,
    step: &'a Step<'a>,
    retained: Retained,
    /// The store's files have everything up to here.
    flushed: Lsn,
    /// Reads at this LSN or later need nothing of the step's files.
    pub until: Lsn,
    floors: Floors<'a>,
}

impl<'a> Sieve<'a> {
    /// The store's cutoff and pins must not change while this exists.
    pub fn new(store: &'a Store, step: &'a Step<'a>) -> Sieve<'a> {
        let mut retained = store.retained();
        // Reads before a branch's mark need nothing of its files. A copy of its bases is incomplete there, so relations that it
        // has would seem to be dropped.
        retained.pins.retain(|pin| store.timeline().ancestor.is_none_or(|mark| *pin >= mark.lsn));
        if planted("compaction-ignores-pins") {
            retained.pins.clear();
        }
        let until = step.files().map(LayerRecord::until).fold(Lsn::INVALID, Lsn::max);
        Sieve { store, step, retained, flushed: store.disk_consistent_lsn(), until, floors: Floors::new(store) }
    }

    /// Takes all versions that the step's files have of a key, and returns what replaces them. Both are newest first.
    pub async fn sift(&self, key: Key, mut versions: Vec<Version>, fold: &impl Fold) -> Result<Vec<Version>, StoreError> {
        self.shorten_newest_chain(key, &mut versions, fold).await?;
        let old = versions.split_off(versions.partition_point(|version| version.lsn > self.retained.cutoff));
        for same in old.chunk_by(|a, b| self.reader_of(a.lsn) == self.reader_of(b.lsn)) {
            let Some(floor) = self.floor_if_needed(key, same[0].lsn).await? else { continue };
            let chain = chain_of(same, floor);
            // Nobody can read between these versions, so one image is as good as all of them.
            let is_worth_it = is_long(chain) || chain.len() > 1 && self.is_gapless(chain);
            match if is_worth_it { self.image(key, chain, floor, fold).await? } else { None } {
                Some(image) => versions.push(image),
                None => versions.extend_from_slice(chain),
            }
        }
        if let [only] = &versions[..]
            && Value::encoded_is_tombstone(&only.bytes)
            && only.lsn <= self.retained.cutoff
            && (planted("tombstone-lost") || !self.may_exist_elsewhere(key, only.lsn).await?)
        {
            versions.clear();
        }
        Ok(versions)
    }

    /// How many retained LSNs may need versions of an entry, judged without reading them. `None` if some lie in the window.
    pub async fn readers_of(&self, entry: &Entry) -> Result<Option<u64>, StoreError> {
        if entry.last_lsn > self.retained.cutoff {
            return Ok(None);
        }
        let pins_below = |lsn| self.retained.pins.partition_point(|pin| *pin < lsn) as u64;
        let needs_last = self.floor_if_needed(entry.key, entry.last_lsn).await?.is_some();
        Ok(Some(pins_below(entry.last_lsn) - pins_below(entry.first_lsn) + u64::from(needs_last)))
    }

    /// The first LSN at which somebody may read a version of the step's files.
    fn reader_of(&self, lsn: Lsn) -> Option<Lsn> {
        self.retained.next(lsn).filter(|reader| *reader < self.until)
    }

    /// The floor for the first reader of the version at `lsn`. `None` if there is no reader, or if it does not need the version.
    async fn floor_if_needed(&self, key: Key, lsn: Lsn) -> Result<Option<Lsn>, StoreError> {
        let Some(reader) = self.reader_of(lsn) else { return Ok(None) };
        let floor = self.floors.at(key, if planted("dropped-table-collected-early") { self.flushed } else { reader }).await?;
        // History files are never merged with the states that replaced their versions, so these are looked up.
        let is_hidden = lsn <= floor || self.step.tier.is_none() && self.has_state_between(key, lsn, reader).await?;
        Ok((!is_hidden).then_some(floor))
    }

    /// Whether an index shows a state after `after`, and at or before `reader`.
    async fn has_state_between(&self, key: Key, after: Lsn, reader: Lsn) -> Result<bool, StoreError> {
        let (set, access) = (self.store.layers(), Access::of_compaction());
        let entries = self.store.entries(key, set.of_key(key, after, reader), &access).await?;
        Ok(entries.iter().any(|(_, entry)| after < entry.state_lsn && entry.state_lsn <= reader))
    }

    /// Whether a version at or before `lsn` may lie outside the step's files. Without its tombstone it would come back.
    async fn may_exist_elsewhere(&self, key: Key, lsn: Lsn) -> Result<bool, StoreError> {
        if self.store.base().is_some() || self.store.may_be_in_memory(key).await? {
            return Ok(true);
        }
        let (set, access) = (self.store.layers(), Access::of_compaction());
        let others = set.all_of_key(key, lsn).filter(|layer| !self.step.files().any(|input| is_same_file(input, layer)));
        Ok(!self.store.entries(key, others, &access).await?.is_empty())
    }

    /// Puts an image in front of the newest deltas if they are many.
    async fn shorten_newest_chain(&self, key: Key, versions: &mut Vec<Version>, fold: &impl Fold) -> Result<(), StoreError> {
        let is_current = self.step.tier.is_some() && self.retained.contains(self.flushed);
        if !is_current || !is_long(chain_of(versions, Lsn::INVALID)) || versions[0].lsn > self.flushed {
            return Ok(());
        }
        let floor = self.floors.at(key, self.flushed).await?;
        let chain = chain_of(versions, floor);
        if is_long(chain)
            && let Some(image) = self.image(key, chain, floor, fold).await?
        {
            let replaced = versions.partition_point(|version| version.lsn == image.lsn);
            versions.splice(..replaced, [image]);
        }
        Ok(())
    }

    fn is_gapless(&self, chain: &[Version]) -> bool {
        chain.last().is_some_and(|last| last.is_state() && (last.lsn >= self.step.gapless_from || planted("image-over-a-gap")))
    }

    /// The page after the newest version of `chain`, at that version's LSN.
    ///
    /// That LSN may lie below the cutoff, where older versions may be gone. But a reader that will see the image sees this version
    /// today, so everything that the image needs was kept for that reader.
    async fn image(&self, key: Key, chain: &[Version], floor: Lsn, fold: &impl Fold) -> Result<Option<Version>, StoreError> {
        let lsn = chain[0].lsn;
        let page = match self.is_gapless(chain) {
            true => fold.fold(key, chain).await,
            false => fold.fold(key, &self.store.values_for_compaction(Query { key, lsn, floor }).await?).await,
        };
        count(&self.store.inner.counters.compaction_images, page.is_some().into());
        Ok(page.map(|page| Version { lsn, bytes: page.to_value() }))
    }
}

/// The versions above `floor`, up to and including the newest state.
pub fn chain_of(versions: &[Version], floor: Lsn) -> &[Version] {
    let above = &versions[..versions.partition_point(|version| version.lsn > floor)];
    above.iter().position(Version::is_state).map_or(above, |state| &above[..=state])
}

fn is_long(chain: &[Version]) -> bool {
    let deltas = &chain[..chain.len() - usize::from(chain.last().is_some_and(Version::is_state))];
    deltas.len() >= DELTAS_MAX || deltas.iter().map(|delta| delta.bytes.len()).sum::<usize>() >= PAGE_SIZE
}
