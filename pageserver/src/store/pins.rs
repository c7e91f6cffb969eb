//! Which LSNs of a store can be read, and how readers of the past keep theirs.

use super::{Retained, Store, StoreError};
use crate::planted::planted;
use ironpage_layout::Lsn;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// All pins and holds of a store.
#[derive(Default, Debug)]
pub(super) struct Pins {
    /// Number of pins at each LSN.
    counts: RefCell<BTreeMap<Lsn, usize>>,
    holds: Cell<usize>,
}

/// Keeps a store readable at one LSN until this is dropped. The cutoff may pass it.
#[derive(Debug)]
#[must_use]
pub struct Pin {
    pins: Rc<Pins>,
    lsn: Lsn,
}

/// Keeps the cutoff of a store where it is until this is dropped. For short searches in the history.
#[must_use]
pub struct Hold(Rc<Pins>);

impl Pins {
    pub fn all(&self) -> Vec<Lsn> {
        self.counts.borrow().keys().copied().collect()
    }

    /// What must stay readable if the cutoff moves to `cutoff`. `before` is readable now.
    pub fn retained(&self, before: &Retained, cutoff: Lsn) -> Retained {
        let cutoff = match self.holds.get() {
            0 if planted("cutoff-moves-back") => cutoff,
            0 => cutoff.max(before.cutoff),
            _ => before.cutoff,
        };
        Retained { cutoff, pins: self.counts.borrow().range(..cutoff).map(|(lsn, _)| *lsn).collect() }
    }
}

impl PartialEq for Pin {
    fn eq(&self, other: &Pin) -> bool {
        Rc::ptr_eq(&self.pins, &other.pins) && self.lsn == other.lsn
    }
}

impl Eq for Pin {}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut counts = self.pins.counts.borrow_mut();
        if let Some(count @ 2..) = counts.remove(&self.lsn) {
            counts.insert(self.lsn, count - 1);
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.holds.update(|holds| holds - 1);
    }
}

impl Store {
    /// Fails with [`StoreError::Collected`] if it is too late for `lsn`.
    pub fn pin(&self, lsn: Lsn) -> Result<Pin, StoreError> {
        self.check_readable(lsn)?;
        *self.inner.pins.counts.borrow_mut().entry(lsn).or_default() += 1;
        Ok(Pin { pins: self.inner.pins.clone(), lsn })
    }

    pub fn hold(&self) -> Hold {
        self.inner.pins.holds.update(|holds| holds + 1);
        Hold(self.inner.pins.clone())
    }

    /// The highest LSN that is pinned.
    pub fn last_pin(&self) -> Option<Lsn> {
        self.inner.pins.counts.borrow().keys().next_back().copied()
    }

    /// Reads below this LSN are refused unless they are pinned. `Lsn::INVALID` before the first collection.
    pub fn cutoff(&self) -> Lsn {
        self.inner.state.borrow().readable.cutoff
    }

    /// What the manifest promises to keep.
    pub fn retained(&self) -> Retained {
        self.inner.state.borrow().past.retained.clone()
    }

    /// Without this check, a page whose versions were collected would read as zeros, or as an older page.
    pub(super) fn check_readable(&self, lsn: Lsn) -> Result<(), StoreError> {
        let (state, timeline) = (self.inner.state.borrow(), self.timeline());
        // A branch that has left its ancestor took nothing along from before its mark.
        let is_left_behind =
            timeline.ancestor.is_some_and(|ancestor| lsn < ancestor.lsn && state.below.named() != Some(ancestor));
        if state.readable.contains(lsn) && !is_left_behind || planted("read-below-the-cutoff") {
            return Ok(());
        }
        if state.readable.cutoff == Lsn::MAX {
            return Err(StoreError::Closed);
        }
        let (first, last) = (state.readable.cutoff.max(timeline.readable_lsn), state.last_record_lsn);
        Err(StoreError::Collected { timeline: timeline.timeline, lsn, first, last })
    }
}
