//! Carries out one step: streams the keys of its files through the sieve into new current and history files.

use super::Fold;
use super::choice::{Extent, Step, step_bytes};
use super::sieve::{Sieve, chain_of};
use crate::fault;
use crate::layers::{Access, Cursor, Edit, SlotId, count, settle};
use crate::store::new_files::{NewFiles, Output};
use crate::store::publish::Change;
use crate::store::{Store, StoreError, Version};
use ironpage_io::futures::try_join_all;
use ironpage_io::sched::Class;
use ironpage_io::yield_now;
use ironpage_layout::layer::{Role, slot_of};
use ironpage_layout::{Key, Lsn};
use std::collections::BTreeMap;

/// Number of keys that are sifted at the same time, so that the reads for their images overlap.
pub const BATCH_KEYS: usize = 16;
/// A batch takes no further key once it has this fraction of a full file.
const BATCH_SHARE: u64 = 128;
/// A step of a merge ends after reading this many full files, however little of them is current.
const FILES_READ_MAX: u64 = 3;

impl Store {
    /// Carries out a step on the core that owns its slot. If that core cannot read a file, the first core tries, which has the bucket
    /// and reports damage. The caller must hold the layer set of the step.
    pub(super) async fn rewrite(&self, step: &Step<'_>, fold: &impl Fold) -> Result<(), StoreError> {
        let (core, mut files) = (self.placement().owner_of(step.slot), NewFiles::new(self, Class::Compaction));
        let mut edit = None;
        if !core.is_current() && !self.may_need_bucket() {
            match files.adopt(files.write_on(core, job_of(step, fold)).await) {
                Err(StoreError::Io(error)) if error.is_no_space() => return Err(error.into()),
                Err(_) => files = NewFiles::new(self, Class::Compaction),
                Ok(done) => edit = Some(done),
            }
        }
        let edit = match edit {
            Some(edit) => edit,
            None => self.write_step(step, &mut files, fold).await?,
        };
        fault::point("compaction-written");
        self.publish(files, Change { edit, ..Change::default() }).await?;
        fault::point("compaction-published");
        count(&self.inner.counters.compactions, 1);
        Ok(())
    }

    /// Writes the new files, and returns what happens to the old ones.
    async fn write_step(&self, step: &Step<'_>, files: &mut NewFiles, fold: &impl Fold) -> Result<Edit, StoreError> {
        let (access, sieve, file_bytes) = (Access::of_compaction(), Sieve::new(self, step), self.inner.config.file_bytes);
        let step_bytes = step_bytes(&self.layers(), &self.inner.config);
        let until = if step.tier.is_some() { Lsn::INVALID } else { sieve.until };
        let mut outputs =
            Outputs { files, step, current: BTreeMap::new(), history: Output::new(step.slot, Role::History { until }) };
        let cursors = try_join_all(step.inputs.iter().map(|files| Cursor::new(self.inner.context(), &access, files))).await?;
        let mut inputs = Inputs { cursors, extent: step.extent, bytes: 0 };
        while inputs.next_key().is_some() {
            self.check_open()?;
            let batch = inputs.batch(&sieve, file_bytes / BATCH_SHARE).await?;
            let sift = async |(key, versions)| sieve.sift(key, versions, fold).await.map(|versions| (key, versions));
            for (key, versions) in try_join_all(batch.into_iter().map(sift)).await? {
                outputs.put(key, &versions).await?;
            }
            if step.extent != Extent::All
                && (outputs.current_bytes() >= step_bytes || inputs.bytes >= FILES_READ_MAX * file_bytes)
            {
                break;
            }
            yield_now().await;
        }
        let mut edit = Edit::default();
        inputs.cursors.iter().for_each(|cursor| cursor.remove_passed(&mut edit));
        outputs.finish().await?;
        Ok(edit)
    }
}

/// The work of a step, for another core.
fn job_of<F: Fold>(
    step: &Step<'_>,
    fold: &F,
) -> impl AsyncFnOnce(&Store, &mut NewFiles) -> Result<Edit, StoreError> + Send + use<F> {
    let (inputs, fold): (Vec<Vec<_>>, _) = (step.inputs.iter().map(|files| files.to_vec()).collect(), fold.for_another_core());
    let Step { slot, tier, bits, extent, gapless_from, .. } = *step;
    async move |part: &Store, files: &mut NewFiles| {
        let step = Step { slot, inputs: inputs.iter().map(Vec::as_slice).collect(), tier, bits, extent, gapless_from };
        part.write_step(&step, files, &fold()).await
    }
}

struct Inputs<'a> {
    cursors: Vec<Cursor<'a>>,
    extent: Extent,
    /// Bytes of the keys that were passed.
    bytes: u64,
}

impl Inputs<'_> {
    fn next_key(&self) -> Option<Key> {
        let next = self.cursors.iter().filter_map(|cursor| Some(cursor.entry()?.key)).min();
        next.filter(|key| !matches!(self.extent, Extent::OneFile { end: Some(end) } if *key >= end))
    }

    /// The next keys with their versions, newest first.
    async fn batch(&mut self, sieve: &Sieve<'_>, bytes_max: u64) -> Result<Vec<(Key, Vec<Version>)>, StoreError> {
        let (mut batch, end) = (Vec::new(), self.bytes + bytes_max);
        while let Some(key) = self.next_key().filter(|_| batch.len() < BATCH_KEYS && self.bytes <= end) {
            let mut pieces = Vec::new();
            for cursor in &mut self.cursors {
                let Some(entry) = cursor.entry().filter(|entry| entry.key == key).copied() else { continue };
                // The pages of a dropped table are not even read.
                if sieve.readers_of(&entry).await? != Some(0) {
                    cursor.read(&mut pieces).await?;
                }
                self.bytes += entry.bytes();
                cursor.advance().await?;
            }
            settle(key, &mut pieces);
            batch.push((key, pieces.into_iter().map(Version::from).collect()));
        }
        Ok(batch)
    }
}

struct Outputs<'a> {
    files: &'a mut NewFiles,
    step: &'a Step<'a>,
    /// Only a split has several.
    current: BTreeMap<SlotId, Output>,
    history: Output,
}

impl Outputs<'_> {
    /// The newest state and the deltas after it are current. Older versions are history, until the LSN of that state.
    async fn put(&mut self, key: Key, versions: &[Version]) -> Result<(), StoreError> {
        let (chain, older) = versions.split_at(self.step.tier.map_or(0, |_| chain_of(versions, Lsn::INVALID).len()));
        if let Some(tier) = self.step.tier.filter(|_| !chain.is_empty()) {
            let slot = SlotId { bits: self.step.bits, slot: slot_of(key, self.step.bits) };
            let current = self.current.entry(slot).or_insert_with(|| Output::new(slot, Role::Current(tier)));
            self.files.put(current, key, borrowed(chain)).await?;
        }
        if !older.is_empty() {
            self.files.put(&mut self.history, key, borrowed(older)).await?;
            if let (Role::History { until }, Some(state)) = (&mut self.history.role, chain.last()) {
                *until = state.lsn.max(*until);
            }
        }
        Ok(())
    }

    fn current_bytes(&self) -> u64 {
        self.current.values().map(Output::bytes).sum()
    }

    async fn finish(mut self) -> Result<(), StoreError> {
        for output in self.current.values_mut().chain([&mut self.history]) {
            self.files.finish(output).await?;
        }
        Ok(())
    }
}

pub fn borrowed(versions: &[Version]) -> impl Iterator<Item = (Lsn, &[u8])> {
    versions.iter().map(|version| (version.lsn, &version.bytes[..]))
}
