//! Copies what a branch reads from its nearest bases into its own store, so that it no longer needs them.
//!
//! The copy has the state of each key at the branch's mark, and becomes the store's oldest tier. One manifest adds it and names
//! the new base.

use super::floors::Floors;
use super::rewrite::{BATCH_KEYS, borrowed};
use super::{Fold, Progress};
use crate::fault;
use crate::layers::{Access, Layer, SlotId};
use crate::planted::planted;
use crate::store::base::{Base, Below};
use crate::store::new_files::{NewFiles, Output};
use crate::store::publish::Change;
use crate::store::read::Query;
use crate::store::{Store, StoreError, Version};
use ironpage_io::futures::try_join_all;
use ironpage_io::sched::Class;
use ironpage_io::yield_now;
use ironpage_layout::layer::{Role, Tier};
use ironpage_layout::{Key, Slot, Value};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

impl Store {
    /// Makes the store independent of its nearest `count` bases. Only one such call may run at a time among stores that read one
    /// another, and its future must not be dropped while the store is in use. If the bases must be flushed first, this only begins
    /// their flushes.
    pub async fn absorb(&self, count: usize, fold: &impl Fold) -> Result<Progress, StoreError> {
        let bases: Vec<_> = self.bases().collect();
        let may_work = {
            let state = self.inner.state.borrow();
            state.may_work(state.compaction.absorb_delay.as_ref())
        };
        if !may_work || !(1..=bases.len()).contains(&count) || bases.iter().any(|base| base.store.last_record_lsn() < base.lsn) {
            return Ok(Progress::Idle);
        }
        // Keys are listed from the indexes of files. A mark that is only in memory is no loss: the branch has its own.
        let unflushed: Vec<_> = bases[..count].iter().filter(|base| base.store.disk_consistent_lsn() < base.lsn).collect();
        if !unflushed.is_empty() {
            unflushed.iter().for_each(|base| base.store.flush_if_older(Duration::ZERO));
            return Ok(Progress::Idle);
        }
        let copied = self.copy(&bases[..count], bases.get(count), fold).await.map(|()| Progress::Stepped);
        self.conclude("copying from its ancestors", copied, |state| &mut state.compaction.absorb_delay).await
    }

    /// Forgets a failure of [`Store::absorb`], which is not needed any more.
    pub fn give_up_absorbing(&self) {
        self.inner.state.borrow_mut().compaction.absorb_delay = None;
    }

    async fn copy(&self, bases: &[Rc<Base>], next: Option<&Rc<Base>>, fold: &impl Fold) -> Result<(), StoreError> {
        assert!(bases.iter().chain(next).is_sorted_by(|a, b| a.lsn >= b.lsn), "a branch comes off the timeline that has its LSN");
        let (nearest, bits) = (&bases[0], self.inner.state.borrow().slot_bits);
        let (floors, mut files) = (Floors::new(&nearest.store), NewFiles::new(self, Class::Compaction));
        // Flushes count their tiers upwards from 1, so this one is older than all that exist or come.
        let role = Role::Current(Tier(-Tier::of_flush(self.take_sequence()).0));
        for slot in (0..=u16::MAX).take(1 << bits).map(|slot| SlotId { bits, slot: Slot(slot) }) {
            let (mut output, mut after) = (Output::new(slot, role), None);
            while let Some((keys, last)) = next_keys(bases, slot, after).await? {
                for batch in keys.chunks(BATCH_KEYS) {
                    let states = try_join_all(batch.iter().map(|key| state_of(nearest, *key, &floors, fold))).await?;
                    for (key, versions) in batch.iter().zip(states) {
                        let needs_tombstones = next.is_some() && !planted("copy-loses-tombstones");
                        if versions.first().is_some_and(|newest| needs_tombstones || !Value::encoded_is_tombstone(&newest.bytes))
                        {
                            files.put(&mut output, *key, borrowed(&versions)).await?;
                        }
                    }
                }
                after = Some(last);
                self.check_open()?;
                yield_now().await;
            }
            files.finish(&mut output).await?;
        }
        // The branch may have dropped some of these tables long ago.
        files.records.iter_mut().for_each(|layer| layer.unswept = true);
        let below = next.map(|next| Base::new(next.store.clone(), next.lsn)).transpose()?.map_or(Below::Nothing, Below::Base);
        fault::point("ancestor-copied");
        self.publish(files, Change { below: Some(below), ..Change::default() }).await?;
        fault::point("ancestor-left");
        Ok(())
    }
}

/// The next keys of a slot that the bases have, in order, and the key up to which this list is complete. `None` at the end.
async fn next_keys(bases: &[Rc<Base>], slot: SlotId, after: Option<Key>) -> Result<Option<(Vec<Key>, Key)>, StoreError> {
    let (mut keys, mut last, access) = (BTreeSet::new(), None::<Key>, Access::of_compaction());
    for base in bases {
        let set = base.store.layers();
        let slots = set.slots().iter().filter(|(id, _)| id.overlaps(slot));
        for record in
            slots.flat_map(|(_, files)| files.first_of_tiers(|key| Some(key) <= after).chain(files.history_at(base.lsn)))
        {
            if Some(record.key_max) <= after || last.is_some_and(|last| record.key_from > last) {
                continue;
            }
            let entries = Layer { context: base.store.inner.context(), record, access: &access }.entries_after(after).await?;
            last = last.into_iter().chain(entries.last().map(|entry| entry.key)).min();
            keys.extend(
                entries.iter().filter(|entry| entry.first_lsn <= base.lsn && slot.contains(entry.key)).map(|entry| entry.key),
            );
        }
    }
    Ok(last.map(|last| (keys.range(..=last).copied().collect(), last)))
}

/// What a branch reads of a key from its base: one state if possible. Empty if it reads nothing.
async fn state_of(base: &Base, key: Key, floors: &Floors<'_>, fold: &impl Fold) -> Result<Vec<Version>, StoreError> {
    let floor = floors.at(key, base.lsn).await?;
    if floor >= base.lsn {
        return Ok(Vec::new());
    }
    let mut versions = base.store.values_for_compaction(Query { key, lsn: base.lsn, floor }).await?;
    let Some(newest) = versions.first().filter(|newest| !newest.is_state()) else { return Ok(versions) };
    if let Some(page) = fold.fold(key, &versions).await {
        return Ok(vec![Version { lsn: newest.lsn, bytes: page.to_value() }]);
    }
    // Without a state below them, a read would go on to the next base and find some of these deltas again.
    if let Some(oldest) = versions.last().filter(|oldest| !oldest.is_state()) {
        let mut zeros = Version { lsn: oldest.lsn, bytes: Vec::new() };
        Value::ZeroPage.encode(&mut zeros.bytes);
        versions.push(zeros);
    }
    Ok(versions)
}
