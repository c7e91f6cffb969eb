//! Carries out one step: streams the keys of its files through the sieve into new current and history files.

use super::Fold;
use super::choice::{Extent, Step, step_bytes};
use super::sieve::{Sieve, chain_of};
use crate::fault;
use crate::layers::{Access, Cursor, count, settle};
use crate::store::new_files::{NewFiles, Output};
use crate::store::publish::Change;
use crate::store::{Store, StoreError, Version};
use ironpage_io::futures::try_join_all;
use ironpage_io::sched::Class;
use ironpage_io::yield_now;
use ironpage_layout::layer::Role;
use ironpage_layout::{Key, Lsn};

/// Number of keys that are sifted at the same time, so that the reads for their images overlap.
pub const BATCH_KEYS: usize = 16;
/// A batch takes no further key once it has this fraction of a full file.
const BATCH_SHARE: u64 = 128;
/// A step of a merge ends after reading this many full files, however little of them is current.
const FILES_READ_MAX: u64 = 3;

impl Store {
    pub(super) async fn rewrite(&self, step: &Step<'_>, fold: &impl Fold) -> Result<(), StoreError> {
        let (access, sieve, file_bytes) = (Access::of_compaction(), Sieve::new(self, step), self.inner.config.file_bytes);
        let step_bytes = step_bytes(&self.layers(), &self.inner.config);
        let mut outputs = Outputs {
            files: NewFiles::new(self, Class::Compaction),
            current: step.tier.map(|tier| Output::new(step.slot, Role::Current(tier))),
            history: Output::new(
                step.slot,
                Role::History { until: if step.tier.is_some() { Lsn::INVALID } else { sieve.until } },
            ),
        };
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
        let mut change = Change::default();
        inputs.cursors.iter().for_each(|cursor| cursor.remove_passed(&mut change.edit));
        let files = outputs.finish().await?;
        fault::point("compaction-written");
        self.publish(files, change).await?;
        fault::point("compaction-published");
        count(&self.inner.counters.compactions, 1);
        Ok(())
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

struct Outputs {
    files: NewFiles,
    /// `None` if the inputs are history.
    current: Option<Output>,
    history: Output,
}

impl Outputs {
    /// The newest state and the deltas after it are current. Older versions are history, until the LSN of that state.
    async fn put(&mut self, key: Key, versions: &[Version]) -> Result<(), StoreError> {
        let (chain, older) = versions.split_at(self.current.as_ref().map_or(0, |_| chain_of(versions, Lsn::INVALID).len()));
        if let Some(current) = self.current.as_mut().filter(|_| !chain.is_empty()) {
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
        self.current.as_ref().map_or(0, Output::bytes)
    }

    async fn finish(mut self) -> Result<NewFiles, StoreError> {
        for output in self.current.iter_mut().chain([&mut self.history]) {
            self.files.finish(output).await?;
        }
        Ok(self.files)
    }
}

pub fn borrowed(versions: &[Version]) -> impl Iterator<Item = (Lsn, &[u8])> {
    versions.iter().map(|version| (version.lsn, &version.bytes[..]))
}
