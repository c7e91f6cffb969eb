//! Compaction: merges the files of a store, makes images of long chains of deltas, separates history from current data, and drops
//! what no retained LSN needs.
//!
//! It works in steps, one on each of the store's cores at a time. Each reads and writes a bounded number of bytes, and ends with a
//! new manifest. `choice` picks the files,
//! `rewrite` streams their keys, and `sieve` decides about the versions of each key. `sweep` finds files that are worth rewriting
//! for their garbage alone. `absorb` copies what a branch reads from its bases.

mod absorb;
mod choice;
mod floors;
mod rewrite;
mod sieve;
mod sweep;

use super::{Delay, State, Store, StoreConfig, StoreError, Version};
use crate::layers::{LayerSet, SlotId, bytes_of, count};
use crate::page::PageBuf;
use choice::{Merge, Step};
use ironpage_daemon::{error, info};
use ironpage_io::futures::try_join_all;
use ironpage_layout::layer::Role;
use ironpage_layout::{Key, Lsn};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

/// Ingest runs at full speed while flushed files of up to this many memory layers wait for a merge.
const DEBT_FREE: u64 = 4;
/// With this many more, ingest is at its slowest.
const DEBT_RANGE: u64 = 16;
/// The longest pause for a byte of WAL. Ingest keeps 2 MB/s, because reads of recently changed pages wait for it.
const PAUSE_NS_MAX: u64 = 500;
/// Number of merges that may be under way in a slot. A long one must not keep new files from being merged.
const MERGES_PER_SLOT: usize = 3;
/// In one of so many turns, splits go before merges.
const SPLIT_TURNS: usize = 4;

/// Makes images of pages. The store itself knows nothing of redo.
pub trait Fold: 'static {
    type Elsewhere: Fold;

    /// The page that these versions make, newest first. `None` if they cannot be applied; they are then kept as they are.
    fn fold(&self, key: Key, versions: &[Version]) -> impl Future<Output = Option<PageBuf>>;

    /// A function that gives another core the means to make the same images.
    fn for_another_core(&self) -> Box<dyn FnOnce() -> Self::Elsewhere + Send>;
}

/// What a call of [`Store::compact`] did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// One step. There may be more to do.
    Stepped,
    /// Nothing, because there is nothing to do, or because the last failure was too recent.
    Idle,
}

/// The work that waits for compaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Backlog {
    /// Bytes of the files that are due for a merge.
    pub merge_bytes: u64,
    /// Bytes of the files that must be searched for garbage.
    pub sweep_bytes: u64,
    /// 0 while ingest runs at full speed, 100 when it is at its slowest.
    pub slowdown_percent: u64,
    /// Why the last attempt failed.
    pub failure: Option<String>,
}

/// The state of a store's compaction. None of it has to survive a restart.
#[derive(Default)]
pub(super) struct Compaction {
    /// Merges that are under way. They take turns.
    merges: VecDeque<Merge>,
    turns: usize,
    /// The version of the layer set in which there was nothing to do.
    idle_at: Option<u64>,
    /// Files up to this LSN are no debt, because they were there before compaction began: an import, or an earlier release's.
    debt_from: Option<Lsn>,
    /// From 0 to 1000.
    slowdown_permille: u64,
    delay: Option<Delay>,
    absorb_delay: Option<Delay>,
}

impl Compaction {
    /// Makes the next step look for work even if the files have not changed.
    pub fn wake(&mut self) {
        self.idle_at = None;
    }
}

impl Store {
    /// Does one step of compaction on each core that has one to do. The future must not be dropped while the store is in use.
    pub async fn compact(&self, fold: &impl Fold) -> Result<Progress, StoreError> {
        let _editor = self.inner.editor.take().await;
        {
            let state = &mut *self.inner.state.borrow_mut();
            state.compaction.debt_from.get_or_insert(state.disk_consistent_lsn);
            if state.compaction.idle_at == Some(state.layers.version()) || !state.may_work(state.compaction.delay.as_ref()) {
                return Ok(Progress::Idle);
            }
        }
        if self.bases().any(|base| base.store.last_record_lsn() < base.lsn) {
            return Ok(Progress::Idle);
        }
        self.conclude("compaction", self.step(fold).await, |state| &mut state.compaction.delay).await
    }

    /// Merges and sweeps take turns, so that neither starves, and a damaged file stops only the work that needs it.
    async fn step(&self, fold: &impl Fold) -> Result<Progress, StoreError> {
        let (set, config) = (self.layers(), &self.inner.config);
        let unswept: Vec<_> = set.all().filter(|layer| layer.unswept).collect();
        let (turn, steps) = {
            let state = &mut *self.inner.state.borrow_mut();
            state.compaction.merges = state.merges(config);
            state.compaction.turns += 1;
            let sweeps = !unswept.is_empty() && state.compaction.turns.is_multiple_of(2);
            (state.compaction.turns, if sweeps { Vec::new() } else { state.next_steps(&set, config) })
        };
        if !steps.is_empty() {
            // A step that has begun must not be dropped, even if another one fails.
            let Ok(results) =
                try_join_all(steps.iter().map(async |step| Ok::<_, Infallible>(self.rewrite(step, fold).await))).await;
            results.into_iter().collect::<Result<(), _>>()?;
        } else if !unswept.is_empty() {
            self.sweep(&set, &unswept[turn / 2 % unswept.len()..], fold).await?;
        } else {
            self.inner.state.borrow_mut().compaction.idle_at = Some(set.version());
            return Ok(Progress::Idle);
        }
        Ok(Progress::Stepped)
    }

    /// Ends an attempt at background work: removes the files that it left, and begins or ends the pauses after a failure.
    pub(super) async fn conclude<T>(
        &self,
        what: &str,
        result: Result<T, StoreError>,
        delay_of: impl Fn(&mut State) -> &mut Option<Delay>,
    ) -> Result<T, StoreError> {
        self.remove_unused_files().await;
        let (state, timeline) = (&mut *self.inner.state.borrow_mut(), self.timeline().timeline);
        match (&result, delay_of(state).take()) {
            _ if state.failure.is_some() => {}
            (Ok(_), None) => {}
            (Ok(_), Some(delay)) => {
                info!("timeline {timeline}: {what} works again, after {} s", delay.since().elapsed().as_secs())
            }
            (Err(error), before) => {
                if before.is_none() {
                    error!("timeline {timeline}: {what} failed, and is tried again until it works; nothing is lost: {error}");
                }
                count(&self.inner.counters.compaction_failures, 1);
                *delay_of(state) = Some(Delay::after(before, error.clone(), &self.inner.config.troubles));
            }
        }
        result
    }

    /// Pauses ingest after `bytes` of WAL, in proportion to how far compaction is behind.
    pub async fn pace(&self, bytes: u64) {
        let permille = self.inner.state.borrow().compaction.slowdown_permille;
        let pause = Duration::from_nanos(bytes * PAUSE_NS_MAX * permille / 1000);
        if !pause.is_zero() {
            count(&self.inner.counters.ingest_paused_us, pause.as_micros() as u64);
            ironpage_io::time::sleep(pause).await;
        }
    }

    pub fn backlog(&self) -> Backlog {
        let (state, config) = (self.inner.state.borrow(), &self.inner.config);
        let chore = choice::chore(&state.layers, state.past.retained.cutoff, config, |_| true);
        let chore = chore.or_else(|| choice::split(&state.layers, state.slot_bits, |_| true));
        let delays = [&state.compaction.delay, &state.compaction.absorb_delay, &state.collection_delay];
        Backlog {
            merge_bytes: bytes_of(state.merges(config).iter().flat_map(|merge| merge.tiers(&state.layers)).flatten())
                .max(chore.map_or(0, |step| bytes_of(step.inputs.into_iter().flatten()))),
            sweep_bytes: bytes_of(state.layers.all().filter(|layer| layer.unswept)),
            slowdown_percent: state.compaction.slowdown_permille.div_ceil(10),
            failure: delays.into_iter().flatten().next().map(|delay| delay.reason().to_string()),
        }
    }
}

impl State {
    /// Whether background work may begin, if its last failure caused `delay`.
    pub(super) fn may_work(&self, delay: Option<&Delay>) -> bool {
        self.published && self.failure.is_none() && delay.is_none_or(|delay| delay.left().is_zero())
    }

    /// Steps that can run at the same time: each has a core of its own, and keys that no other has.
    fn next_steps<'a>(&mut self, set: &'a LayerSet, config: &StoreConfig) -> Vec<Step<'a>> {
        let (Compaction { merges, turns, .. }, mut steps) = (&mut self.compaction, Vec::<Step<'_>>::new());
        merges.rotate_left(merges.len().min(1));
        while steps.len() < self.placement.count() {
            let core = |slot| self.placement.owner_of(slot);
            let is_free = |slot: SlotId| steps.iter().all(|step| !step.slot.overlaps(slot) && core(step.slot) != core(slot));
            let split = || choice::split(set, self.slot_bits, is_free);
            let merge = || {
                let place = merges.iter().position(|merge| is_free(merge.slot))?;
                let merge = merges[place];
                // The next turn moves the first one back.
                if place > 0 {
                    merges.remove(place);
                    merges.push_back(merge);
                }
                choice::step_of(set, &merge, config)
            };
            let chore = || choice::chore(set, self.past.retained.cutoff, config, is_free);
            let first = (*turns % SPLIT_TURNS == 1).then(split).flatten();
            let Some(step) = first.or_else(merge).or_else(chore).or_else(split) else { break };
            steps.push(step);
        }
        steps
    }

    /// The merges that are under way and not finished, and those that are due.
    fn merges(&self, config: &StoreConfig) -> VecDeque<Merge> {
        let mut merges = self.compaction.merges.clone();
        merges.retain(|merge| choice::finer_tier(&self.layers, merge.slot, merge.newest) < Some(merge.oldest));
        merges.retain(|merge| choice::step_of(&self.layers, merge, config).is_some());
        for (slot, files) in self.layers.slots() {
            let busy: Vec<_> = merges.iter().filter(|merge| merge.slot == *slot).map(|merge| merge.newest).collect();
            if busy.len() < MERGES_PER_SLOT {
                let finer = files.tiers.keys().next_back().and_then(|newest| choice::finer_tier(&self.layers, *slot, *newest));
                let after = busy.into_iter().chain(choice::unsplit_tier(&self.layers, *slot)).chain(finer).max();
                merges.extend(choice::merge_of(*slot, files, after, config));
            }
        }
        merges
    }

    /// The debt is what flushes wrote and compaction has not touched, in slots that need a merge.
    pub(super) fn measure_debt(&mut self, config: &StoreConfig) {
        let Some(from) = self.compaction.debt_from else { return };
        let merges = self.merges(config);
        let slots = self.layers.slots().iter().filter(|(slot, _)| merges.iter().any(|merge| merge.slot == **slot));
        let tiers = slots.flat_map(|(_, files)| files.tiers.values());
        let waiting = tiers.filter(|tier| tier.iter().all(|layer| matches!(layer.role, Role::Fresh(_))));
        let (debt, unit) =
            (bytes_of(waiting.flatten().filter(|layer| layer.lsn_max > from)), config.memory_bytes_max.max(1) as u64);
        self.compaction.slowdown_permille = ((debt * 1000 / unit).saturating_sub(DEBT_FREE * 1000) / DEBT_RANGE).min(1000);
    }
}
