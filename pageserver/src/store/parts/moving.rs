//! Gives a store another placement. Pages change their core only while all their versions are in files, which any core can read.

use super::super::{Placement, State, Store};
use crate::memory::MemoryLayer;
use ironpage_io::time::timeout;
use std::time::Duration;

/// Number of flushes after which a move is given up. Ingest goes on during the first, so that the others are short.
const FLUSHES_MAX: usize = 4;
/// A flush cannot begin while a record is half ingested, and that may last.
const FLUSH_WAIT: Duration = Duration::from_secs(120);

impl State {
    /// Whether memory has nothing but images that reads have made, which may be dropped.
    fn is_all_in_files(&self) -> bool {
        self.frozen.is_empty() && self.changed_at.is_none()
    }

    fn place(&mut self, placement: Placement) {
        assert!(self.frozen.is_empty(), "pages change their core only after their flush");
        (self.placement, self.open) = (placement, MemoryLayer::default());
        self.compaction.wake();
        self.slot_bits = self.slot_bits.max(placement.slot_bits());
        self.parts.iter_mut().for_each(|part| part.open_bytes = 0);
    }
}

impl Store {
    pub fn placement(&self) -> Placement {
        self.inner.state.borrow().placement
    }

    /// Changes the placement at once if that needs no flush. Returns whether the store has it now.
    pub fn try_to_place(&self, placement: Placement) -> bool {
        if self.placement() != placement && self.inner.state.borrow().is_all_in_files() {
            placement.cores().for_each(|core| self.add_part(core));
            self.inner.state.borrow_mut().place(placement);
            self.tell_parts(move |part| part.inner.state.borrow_mut().place(placement));
        }
        self.placement() == placement
    }

    /// Flushes the store, and changes its placement. Ingest waits meanwhile, except during the first flush. Returns false if the
    /// store cannot be flushed at present. Only one call may run at a time.
    pub async fn move_to(&self, placement: Placement) -> bool {
        let mut pause = None;
        for _ in 0..FLUSHES_MAX {
            if self.try_to_place(placement) || timeout(FLUSH_WAIT, self.flush_present_layers()).await != Ok(true) {
                break;
            }
            pause.get_or_insert_with(|| Pause::begin(self));
        }
        self.try_to_place(placement)
    }

    /// Unlike [`Store::flush`], this does not make a new timeline complete.
    async fn flush_present_layers(&self) -> bool {
        let wanted = {
            let state = &mut *self.inner.state.borrow_mut();
            if state.put_lsn_max > state.last_record_lsn {
                return false;
            }
            state.freeze_wanted |= state.changed_at.is_some();
            state.freezes + u64::from(state.changed_at.is_some())
        };
        self.freeze_if_due();
        loop {
            let changed = self.inner.changed.notified();
            if self.failure().is_some() || self.delay().is_some() {
                return false;
            }
            if self.inner.state.borrow().flushes >= wanted {
                return true;
            }
            changed.await;
        }
    }
}

/// Makes ingest wait until this is dropped.
struct Pause<'a>(&'a Store);

impl Pause<'_> {
    fn begin(store: &Store) -> Pause<'_> {
        store.inner.state.borrow_mut().is_paused = true;
        Pause(store)
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.inner.state.borrow_mut().is_paused = false;
        self.0.inner.changed.notify_all();
    }
}
