//! Shows the page reads and WAL of each core to the others.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use super::{CoreId, SharedInstant};
use crate::sched::shared::Foreground;
use crate::time::Instant;

pub(super) struct Board(Box<[Entry]>);

/// Only its own core writes an entry. It has two cache lines to itself, because processors fetch them in pairs.
#[derive(Default)]
#[repr(align(128))]
struct Entry {
    reads: AtomicU32,
    read_seen: SharedInstant,
    depth_seen: AtomicU32,
    beside_until: SharedInstant,
}

impl Board {
    pub(super) fn new(cores: usize) -> Board {
        Board((0..cores).map(|_| Entry::default()).collect())
    }

    pub(super) fn show(&self, core: CoreId, foreground: Foreground) {
        let entry = &self.0[core.index()];
        let (seen, depth) = foreground.read_seen.unwrap_or((Instant::from_nanos(0), 0));
        entry.reads.store(foreground.reads, Relaxed);
        entry.read_seen.set(seen);
        entry.depth_seen.store(depth, Relaxed);
        entry.beside_until.set(foreground.beside_until);
    }

    pub(super) fn others(&self, core: CoreId) -> impl Iterator<Item = Foreground> {
        self.0.iter().enumerate().filter(move |(index, _)| *index != core.index()).map(|(_, entry)| Foreground {
            reads: entry.reads.load(Relaxed),
            read_seen: entry.read_seen.if_ever().map(|seen| (seen, entry.depth_seen.load(Relaxed))),
            beside_until: entry.beside_until.get(),
        })
    }
}
