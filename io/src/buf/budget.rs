//! The limits that the buffer pools of all cores of a daemon share.
//!
//! A buffer from a slab that already exists never touches these counters, so the cores rarely meet here.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Most slabs of a daemon with one core. Beyond that, buffers come from ordinary memory.
pub(super) const SLABS_MAX: usize = 16;
/// What each further core adds to that number. Any core may use them.
pub(super) const SLABS_PER_CORE: usize = 4;
/// Most ordinary memory that all pools together keep for reuse.
pub(super) const LOOSE_BYTES_MAX: usize = 16 << 20;

/// What the pools of a daemon hold together.
#[derive(Default)]
pub(crate) struct Budget {
    further_cores: AtomicUsize,
    pub(super) slabs: AtomicUsize,
    /// Total size of the free pieces that are not part of a slab.
    pub(super) loose_bytes: AtomicUsize,
}

impl Budget {
    pub(super) fn set_cores(&self, count: usize) {
        self.further_cores.store(count - 1, Relaxed);
    }

    /// Counts a new slab. Returns false if there may be no more.
    pub(super) fn add_slab(&self) -> bool {
        add_within(&self.slabs, 1, SLABS_MAX + SLABS_PER_CORE * self.further_cores.load(Relaxed))
    }

    pub(super) fn remove_slab(&self) {
        self.slabs.fetch_sub(1, Relaxed);
    }

    /// Counts a free piece of ordinary memory. Returns false if it may not be kept.
    pub(super) fn add_loose(&self, bytes: usize) -> bool {
        add_within(&self.loose_bytes, bytes, LOOSE_BYTES_MAX)
    }

    pub(super) fn remove_loose(&self, bytes: usize) {
        self.loose_bytes.fetch_sub(bytes, Relaxed);
    }
}

fn add_within(counter: &AtomicUsize, amount: usize, max: usize) -> bool {
    counter.try_update(Relaxed, Relaxed, |sum| Some(sum + amount).filter(|sum| *sum <= max)).is_ok()
}
