//! The order in which cores begin background operations.
//!
//! Each class of each core has a virtual time: the device time that it has used, divided by its weight. The cores that work in a
//! class divide its weight among them. The operation with the lowest virtual time is next, as within one scheduler.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{CoreId, SharedInstant, set};
use crate::sched::Class;
use crate::sched::shared::Load;
use crate::time::Instant;

/// Virtual time by which a core may get ahead of the first in line. So the disk need not wait while that core runs its tasks.
const LEAD: u64 = 1_000_000;
/// The others stop waiting for a core that is this late.
const PATIENCE: Duration = Duration::from_millis(1);

pub(super) struct Line(Box<[Place]>);

/// Only its own core writes a place.
#[derive(Default)]
#[repr(align(128))]
struct Place {
    /// One more than `Load::next`, and zero if nothing waits.
    next: AtomicU64,
    classes: AtomicU64,
    due: SharedInstant,
}

/// A core with a waiting operation.
#[derive(Clone, Copy)]
pub(super) struct Waiter {
    pub(super) core: CoreId,
    /// The virtual time of the operation.
    pub(super) next: u64,
    /// When the core will try again if nothing wakes it.
    pub(super) due: Instant,
}

impl Waiter {
    pub(super) fn is_before(&self, next: u64, core: CoreId) -> bool {
        (self.next, self.core) < (next, core)
    }

    /// Whether an operation with the virtual time `next` must wait until this core has had its turn.
    pub(super) fn is_far_behind(&self, next: u64) -> bool {
        self.next + LEAD < next
    }
}

impl Line {
    pub(super) fn new(cores: usize) -> Line {
        Line((0..cores).map(|_| Place::default()).collect())
    }

    pub(super) fn stand(&self, core: CoreId, load: &Load, due: Instant) {
        let place = &self.0[core.index()];
        place.due.set(due);
        set(&place.classes, load.classes.into());
        set(&place.next, load.next.map_or(0, |next| next + 1));
    }

    pub(super) fn first_of_others(&self, core: CoreId, now: Instant) -> Option<Waiter> {
        let waiter = |(core, place): (CoreId, &Place)| {
            Some(Waiter { core, next: place.next.load(Relaxed).checked_sub(1)?, due: place.due.get() })
        };
        self.others(core).filter_map(waiter).filter(|waiter| now <= waiter.due + PATIENCE).min_by_key(|waiter| waiter.next)
    }

    /// Number of cores that work in `class`, including `core`.
    pub(super) fn sharers(&self, core: CoreId, class: Class) -> u64 {
        1 + self.others(core).map(|(_, place)| place.classes.load(Relaxed) >> class.index() & 1).sum::<u64>()
    }

    fn others(&self, core: CoreId) -> impl Iterator<Item = (CoreId, &Place)> {
        (0..).map(CoreId).zip(&self.0).filter(move |(other, _)| *other != core)
    }
}
