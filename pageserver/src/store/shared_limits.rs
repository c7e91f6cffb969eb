//! Limits for all stores of a pageserver together: on memory, open files, and the cache of index blocks.
//!
//! Each store limits its own memory layers. But there may be any number of stores, and after a restart all branches ingest their
//! WAL at the same time.

use super::{Inner, Placement, State, Store, StoreConfig};
use crate::layers::LayerCaches;
use ironpage_io::sync::Notified;
use ironpage_layout::TenantId;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

/// Limit for the open layers of all stores, in multiples of one store's limit. Above it, the largest open layer is frozen.
const OPEN_MAX: usize = 2;
/// Limit for the frozen layers of all stores, also in multiples of one store's limit. Above it, a store that takes more than its
/// share waits for its own flush. If it waited for the flushes of others, it could wait for ever.
const FROZEN_MAX: usize = 2;
/// A store's share is at least this fraction of one store's limit, so that layers do not become tiny.
const SHARE_MIN: usize = 64;
/// With very many stores, even these smallest shares are too much together. Once all stores take more than this many times one
/// store's limit, their shares add up to one store's limit, however little that is for each.
const ALL_MAX: usize = 4;
/// A store checks the shared limits when its open layer has grown by this much. Layers do not grow in smaller steps.
const LOOK_BYTES: usize = 16 << 10;

/// Limits that several stores share. Clones refer to the same limits.
#[derive(Clone)]
pub struct SharedLimits {
    stores: Rc<RefCell<Vec<Weak<Inner>>>>,
    caches: Rc<LayerCaches>,
    pub(super) placements: Rc<RefCell<BTreeMap<TenantId, Placement>>>,
}

/// The memory of all stores that can still flush.
#[derive(Default)]
struct Taken {
    /// Bytes of all their memory layers.
    bytes: usize,
    /// Bytes of the open layers that can be frozen now.
    open_bytes: usize,
    largest: Option<(usize, Store)>,
    frozen_bytes: usize,
    stores: usize,
}

impl SharedLimits {
    /// For stores of this configuration.
    pub fn new(config: &StoreConfig) -> SharedLimits {
        SharedLimits { stores: Rc::default(), caches: LayerCaches::new(config), placements: Rc::default() }
    }

    pub fn caches(&self) -> &LayerCaches {
        &self.caches
    }

    pub(super) fn stores(&self) -> Vec<Store> {
        let mut stores = self.stores.borrow_mut();
        stores.retain(|store| store.strong_count() > 0);
        stores.iter().filter_map(Weak::upgrade).map(|inner| Store { inner }).collect()
    }

    fn taken(&self) -> Taken {
        let mut taken = Taken::default();
        for store in self.stores() {
            taken.stores += 1;
            let state = store.inner.state.borrow();
            let (open, can_freeze) = (state.open_bytes(), state.can_freeze());
            // Waiting for a store that cannot flush any more would be useless, so it does not count.
            if state.failure.is_none() {
                let frozen = state.frozen_bytes();
                taken.frozen_bytes += frozen;
                taken.bytes += open + frozen;
            }
            drop(state);
            if can_freeze {
                taken.open_bytes += open;
                if taken.largest.as_ref().is_none_or(|(most, _)| open > *most) {
                    taken.largest = Some((open, store));
                }
            }
        }
        taken
    }
}

impl Store {
    /// Makes this store share `limits` with others. Call this once, before anything is put or read. The store gets its
    /// tenant's cores.
    pub fn share_limits(&self, limits: &SharedLimits) {
        limits.stores.borrow_mut().push(Rc::downgrade(&self.inner));
        let set = self.inner.shared_limits.set(limits.clone());
        assert!(set.is_ok(), "a store shares its limits once");
        let set = self.inner.context.set(self.inner.context_with(limits.caches.clone()));
        assert!(set.is_ok(), "a store shares its limits before it is read");
        let is_placed = self.try_to_place(limits.placement_of(self));
        assert!(is_placed, "a store shares its limits before anything is put");
    }

    /// Freezes the largest open layers while all stores together take too much memory. If this store must wait before it puts
    /// more, returns what to wait for.
    pub(super) fn make_room(&self) -> Option<Notified> {
        let shared = self.inner.shared_limits.get()?;
        let open = self.inner.state.borrow().open_bytes();
        if open.abs_diff(self.inner.looked_at.get()) < LOOK_BYTES {
            return None;
        }
        let bytes_max = self.inner.config.memory_bytes_max;
        let taken = loop {
            let taken = shared.taken();
            match &taken.largest {
                Some((_, largest)) if taken.open_bytes > OPEN_MAX * bytes_max => largest.freeze(),
                _ => break taken,
            }
        };
        let is_short = taken.bytes > ALL_MAX * bytes_max;
        if is_short || taken.frozen_bytes > FROZEN_MAX * bytes_max {
            let share = if is_short {
                bytes_max / taken.stores
            } else {
                (FROZEN_MAX * bytes_max / taken.stores).max(bytes_max / SHARE_MIN)
            };
            let takes_more = self.memory_bytes() > share;
            let may_freeze = |state: &State| state.frozen.is_empty() && state.can_freeze();
            if takes_more && may_freeze(&self.inner.state.borrow()) {
                self.freeze();
            }
            let state = self.inner.state.borrow();
            if takes_more && state.failure.is_none() && !state.frozen.is_empty() {
                return Some(self.inner.changed.notified());
            }
        }
        self.inner.looked_at.set(self.inner.state.borrow().open_bytes());
        None
    }
}
