//! The positions of a timeline's WAL readers, so that a trim spares what they have yet to read.

use crate::limits::READER_STALL;
use ironpage_io::time::{Instant, now};
use ironpage_layout::Lsn;
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

/// A reader's position, and when it got there.
type Progress = Cell<(Lsn, Instant)>;

#[derive(Default)]
pub struct Readers(RefCell<Vec<Weak<Progress>>>);

/// Keeps WAL for one reader, until it is dropped or the reader stalls.
pub struct Hold(Rc<Progress>);

impl Readers {
    pub fn hold(&self, from: Lsn) -> Hold {
        let (progress, mut all) = (Rc::new(Cell::new((from, now()))), self.0.borrow_mut());
        all.retain(|other| other.strong_count() > 0);
        all.push(Rc::downgrade(&progress));
        Hold(progress)
    }

    /// The lowest position of a reader that makes progress; `Lsn::MAX` if there is none.
    pub fn needed_from(&self) -> Lsn {
        let all = self.0.borrow();
        let positions = all.iter().filter_map(|progress| Some(progress.upgrade()?.get()));
        positions.filter(|(_, since)| since.elapsed() < READER_STALL).map(|(at, _)| at).min().unwrap_or(Lsn::MAX)
    }
}

impl Hold {
    pub fn advance(&self, to: Lsn) {
        self.0.set((to, now()));
    }
}
