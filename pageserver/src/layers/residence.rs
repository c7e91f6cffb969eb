//! Which layers of a store are on the disk, and when they were last used. A layer without a file is *remote*: only the bucket has it.

use super::context::LayerKey;
use super::{LayerContext, count};
use ironpage_io::collections::Map;
use ironpage_io::{IoError, fs};
use ironpage_layout::Slot;
use ironpage_layout::layer::LayerRecord;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Residence {
    pub remote: BTreeMap<LayerKey, Remote>,
    /// The round of eviction in which each file was last used.
    used: Map<LayerKey, u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remote {
    /// `reads` counts the values that clients have read since the layer became remote.
    Settled { reads: u64 },
    /// One task is removing or downloading the file.
    Moving,
}

impl Residence {
    pub fn forget(&mut self, layer: &LayerKey) {
        self.remote.remove(layer);
        self.used.remove(layer);
    }
}

impl LayerContext {
    pub fn is_local(&self, record: &LayerRecord) -> bool {
        !self.residence.borrow().remote.contains_key(&self.key(record))
    }

    pub fn has_remote_layers(&self) -> bool {
        !self.residence.borrow().remote.is_empty()
    }

    /// The round of eviction in which a client last read the file, or in which it was written. 0 if that was before the start.
    pub fn last_used(&self, record: &LayerRecord) -> u64 {
        self.residence.borrow().used.get(&self.key(record)).copied().unwrap_or_default()
    }

    /// The slots and sequences of the files that were used since the last call.
    pub fn take_used(&self) -> Vec<(Slot, u64)> {
        self.residence.borrow_mut().used.drain().map(|((_, sequence, slot), _)| (Slot(slot), sequence)).collect()
    }

    pub fn note_use(&self, record: &LayerRecord) {
        self.residence.borrow_mut().used.insert(self.key(record), self.caches.downloads.round());
    }

    /// Notes that the directory lacks the file.
    pub fn note_absence(&self, record: &LayerRecord) {
        self.residence.borrow_mut().remote.entry(self.key(record)).or_insert(Remote::Settled { reads: 0 });
        self.end_damage(record);
    }

    /// Notes that the directory has the file again. Returns false if the store has removed the layer meanwhile.
    pub(super) fn note_presence(&self, record: &LayerRecord) -> bool {
        let is_needed = self.residence.borrow_mut().remote.remove(&self.key(record)).is_some();
        if is_needed {
            self.lost.borrow_mut().remove(&self.key(record));
            self.note_use(record);
        }
        is_needed
    }

    /// Ends a move after which the layer is remote.
    pub(super) fn settle(&self, record: &LayerRecord) {
        self.residence.borrow_mut().remote.entry(self.key(record)).and_modify(|remote| *remote = Remote::Settled { reads: 0 });
    }

    /// Removes the file of a layer. Reads that have it open finish with it. If a crash brings it back, it is simply local again.
    pub async fn evict(&self, record: &LayerRecord) -> Result<(), IoError> {
        let Some(_change) = self.begin_change().filter(|_| self.is_local(record)) else { return Ok(()) };
        let key = self.key(record);
        self.residence.borrow_mut().remote.insert(key, Remote::Moving);
        self.close_file(record);
        if let Some(error) = fs::remove_file(self.path(record)).await.err().filter(|error| !error.is_not_found()) {
            self.note_presence(record);
            return Err(error);
        }
        self.settle(record);
        self.damaged.borrow_mut().remove(&key);
        count(&self.counters.evictions, 1);
        Ok(())
    }

    /// Keeps the store's directory from being deleted. `None` if it is too late for that.
    pub(super) fn begin_change(&self) -> Option<Change<'_>> {
        (!self.is_closed.get()).then(|| {
            self.changes.update(|changes| changes + 1);
            Change(self)
        })
    }

    /// Ends all use of the bucket. No download or eviction changes the directory once this has returned.
    pub async fn close(&self) {
        self.is_closed.set(true);
        while self.changes.get() > 0 {
            self.changed.notified().await;
        }
    }
}

/// A download or an eviction that is changing the store's directory.
pub(super) struct Change<'a>(&'a LayerContext);

impl Drop for Change<'_> {
    fn drop(&mut self) {
        self.0.changes.update(|changes| changes - 1);
        self.0.changed.notify_all();
    }
}
