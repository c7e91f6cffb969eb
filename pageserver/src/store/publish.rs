//! The only way in which a store's files change: flush the new files, replace the manifest, swap the layer set, and unlink the
//! removed files once nobody reads an older set. Changes are published one after the other.

use super::base::Below;
use super::new_files::NewFiles;
use super::{Delay, Retained, Store, StoreError};
use crate::layers::{Edit, LayerSet};
use crate::meter::Sizes;
use crate::planted::planted;
use crate::scrub::disk::{self, Fault};
use ironpage_daemon::error;
use ironpage_io::fs::{self, File, Options};
use ironpage_io::sched::Class;
use ironpage_io::{IoBuf, IoError, yield_now};
use ironpage_layout::Lsn;
use ironpage_layout::bucket::LayerName;
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::layer::manifest::{Manifest, TimelineRecord};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Weak};

/// What changes beside the new files. Fields that are `None` stay as they are.
#[derive(Default)]
pub(super) struct Change {
    pub edit: Edit,
    /// End and start of the last record that the files have.
    pub flushed: Option<(Lsn, Lsn)>,
    pub retained: Option<Retained>,
    pub below: Option<Below>,
}

/// A layer set that was replaced, and the files that it was the last to have.
pub(super) struct Replaced {
    set: Weak<LayerSet>,
    pub files: Vec<LayerRecord>,
}

/// Why a change was not published.
enum Unpublished {
    /// The manifest on disk is still the old one.
    Unchanged(StoreError),
    /// The manifest on disk is the old or the new one.
    Unknown(StoreError),
}

impl Store {
    /// Adds `files` and makes `change`, durably and as a whole. After an error the store is unchanged. If the manifest on disk may
    /// be the old or the new one, the store is poisoned too. The future must not be dropped while the store is in use.
    pub(super) async fn publish(&self, mut files: NewFiles, change: Change) -> Result<(), StoreError> {
        let below = change.below.clone();
        let reason = match self.try_to_publish(&mut files, change).await {
            Ok(()) => {
                files.keep();
                self.wait_for_parts().await;
                return Ok(());
            }
            Err(Unpublished::Unchanged(error @ StoreError::Io(IoError::Poisoned { .. }))) => error,
            Err(Unpublished::Unchanged(error)) => return Err(error),
            Err(Unpublished::Unknown(error)) => {
                files.keep();
                self.inner.state.borrow_mut().possibly_below = below;
                error
            }
        };
        let failure = self.failure().unwrap_or_else(|| {
            let state = &mut *self.inner.state.borrow_mut();
            state.delay = Some(Delay::after(state.delay.take(), reason.clone(), &self.inner.config.troubles));
            let failure = StoreError::Poisoned { reason: Arc::new(reason) };
            error!("timeline {}: {failure}", self.timeline().timeline);
            state.failure.insert(failure).clone()
        });
        self.send_failure();
        Err(failure)
    }

    async fn try_to_publish(&self, files: &mut NewFiles, mut change: Change) -> Result<(), Unpublished> {
        let inner = &*self.inner;
        files.make_durable().await.map_err(Unpublished::Unchanged)?;
        let _turn = inner.publisher.take().await;
        self.check_open().map_err(Unpublished::Unchanged)?;
        // The last flush of a deleted timeline may come after its last collection.
        let is_late = change.flushed.is_some() && self.cutoff() == Lsn::MAX;
        change.edit.add.extend(files.records.iter().map(|layer| LayerRecord { unswept: layer.unswept || is_late, ..*layer }));
        let (layers, gone) = (self.layers().with(&change.edit), change.edit.gone());
        let manifest = self.manifest(&layers, &change);
        if planted("unlinked-before-the-manifest") {
            inner.state.borrow_mut().strays.extend(gone.iter().map(|layer| inner.context().path(layer)));
            self.remove_unused_files().await;
        }
        let is_complete = inner.state.borrow().publish;
        if is_complete {
            let (meter, name) = (&inner.config.meter, (inner.timeline.tenant, inner.timeline.timeline));
            meter.announce(name, || Sizes::of(&layers)).await;
            let written = write_manifest(&inner.manifest_path, &manifest.encode()).await;
            meter.published(name, || if written.is_ok() { Sizes::of(&layers) } else { Sizes::of(&self.layers()) });
            written?;
        }
        let mut guard = inner.state.borrow_mut();
        let state = &mut *guard;
        let old = std::mem::replace(&mut state.layers, Arc::new(layers));
        state.replaced.push_back(Replaced { set: Arc::downgrade(&old), files: gone });
        if is_complete {
            state.published = true;
            (state.disk_consistent_lsn, state.disk_prev_record_lsn) = (manifest.disk_consistent_lsn, manifest.prev_record_lsn);
            state.stamped_lsn = manifest.past.stamps.last().map_or(Lsn::INVALID, |stamp| stamp.lsn);
            state.past.retained = manifest.past.retained;
        }
        if let Some(below) = change.below {
            state.below = below;
        }
        state.measure_debt(&inner.config);
        drop(guard);
        self.send_files_and_base();
        Ok(())
    }

    /// Reads the manifest on disk, and says what is wrong with it.
    pub async fn examine_manifest(&self) -> Result<Fault, StoreError> {
        let check = |bytes: &[u8]| {
            let (found, set) = (Manifest::decode(bytes).map_err(|error| error.to_string())?, self.layers());
            let is_present = found.timeline.timeline == self.timeline().timeline
                && found.disk_consistent_lsn == self.inner.state.borrow().disk_consistent_lsn
                && BTreeSet::from_iter(found.layers.iter().map(LayerName::of)) == set.all().map(LayerName::of).collect();
            is_present.then_some(()).ok_or_else(|| "it is not the present version".to_string())
        };
        // Flushes need not wait for the first read, which may meet one of them.
        if matches!(disk::examine(&self.inner.manifest_path, Class::Scrub, check).await, Ok(None)) {
            return Ok(None);
        }
        let _turn = self.inner.publisher.take().await;
        // A poisoned store may have either of two manifests.
        self.check_open()?;
        if !self.inner.state.borrow().published {
            return Ok(None);
        }
        Ok(disk::examine(&self.inner.manifest_path, Class::Flush, check).await?)
    }

    /// Writes the manifest again. The future must not be dropped while the store is in use.
    pub async fn repair_manifest(&self) -> Result<(), StoreError> {
        self.publish(NewFiles::new(self, Class::Flush), Change::default()).await
    }

    pub(super) fn manifest(&self, layers: &LayerSet, change: &Change) -> Manifest {
        let (inner, state) = (&*self.inner, self.inner.state.borrow());
        let (disk_consistent_lsn, prev_record_lsn) = match change.flushed {
            Some(_) if planted("manifest-claims-too-much") => (state.last_record_lsn, state.prev_record_lsn),
            flushed => flushed.unwrap_or((state.disk_consistent_lsn, state.disk_prev_record_lsn)),
        };
        let mut past = state.past.clone();
        past.retained = change.retained.clone().unwrap_or(past.retained);
        let missed = usize::from(planted("manifest-misses-a-file") && change.flushed.is_none());
        Manifest {
            timeline: TimelineRecord { readable_lsn: inner.readable_lsn.get(), ..(*inner.timeline).clone() },
            base: change.below.as_ref().unwrap_or(&state.below).named(),
            past,
            slot_bits: state.slot_bits,
            disk_consistent_lsn,
            prev_record_lsn,
            next_sequence: state.next_sequence,
            layers: layers.all().skip(missed).copied().collect(),
        }
    }

    /// Removes the files that the last reader has left, and those of failed attempts. If that fails, the next call tries again.
    pub(super) async fn remove_unused_files(&self) {
        let inner = &*self.inner;
        // A reader of an even older set may need the same files, so the sets go in order. The readers may be on any core.
        let is_unread = |old: &mut Replaced| old.set.strong_count() == 0 || planted("unlinked-under-a-reader");
        let unread = std::iter::from_fn(|| inner.state.borrow_mut().replaced.pop_front_if(is_unread));
        let files: Vec<_> = unread.flat_map(|old| old.files).collect();
        if !files.is_empty() {
            inner.context().forget(&files);
            inner.state.borrow_mut().strays.extend(files.iter().map(|layer| inner.context().path(layer)));
            self.tell_parts(move |part| part.inner.context().forget(&files));
        }
        let strays: Vec<_> = {
            let state = &mut *inner.state.borrow_mut();
            state.strays.extract_if(.., |path| !state.kept.contains(path)).collect()
        };
        for path in strays {
            if fs::remove_file(&path).await.is_err_and(|error| !error.is_not_found()) {
                inner.state.borrow_mut().strays.push(path);
            }
            yield_now().await;
        }
    }

    /// Fails if no file of the store may be written any more.
    pub(super) fn check_open(&self) -> Result<(), StoreError> {
        self.failure().map_or(Ok(()), Err)
    }

    pub(super) fn take_sequence(&self) -> u64 {
        let state = &mut *self.inner.state.borrow_mut();
        state.next_sequence += 1;
        state.next_sequence - 1
    }
}

async fn write_manifest(path: &Path, bytes: &[u8]) -> Result<(), Unpublished> {
    let unknown = |error: IoError| Unpublished::Unknown(error.into());
    let options = Options { write: true, create: true, truncate: true, ..Options::default() };
    if planted("manifest-in-place") {
        let file = File::open(path, options).await.map_err(unknown)?;
        return file.write_durable_at(IoBuf::copy_of(bytes), 0).await.0.map_err(unknown);
    }
    if planted("manifest-name-not-durable") {
        let new = path.with_extension("new");
        let file = File::open(&new, options).await.map_err(unknown)?;
        file.write_durable_at(IoBuf::copy_of(bytes), 0).await.0.map_err(unknown)?;
        return fs::rename(&new, path).await.map_err(unknown);
    }
    fs::write_beside(Class::Wal, path, bytes).await.map_err(|error| Unpublished::Unchanged(error.into()))?;
    fs::put_in_place(Class::Wal, path).await.map_err(|error| match error.is_refused_for_space() {
        true => Unpublished::Unchanged(error.into()),
        false => unknown(error),
    })
}
