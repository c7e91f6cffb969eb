//! Limits on connections. Each kind has its own limit, so that no kind can keep the others out.
//!
//! The limits apply to the whole daemon. The first core has the places, also those of connections that other cores serve.

use crate::error::{Error, Result};
use crate::home;
use crate::limits::{CONNECTIONS_MAX, FILES_PER_CORE, FILES_PER_READER, PREFIXES_MAX, READERS_MAX};
use ironpage_io::cores::{self, CoreId};
use std::cell::Cell;
use std::rc::Rc;

/// The daemon's places. Only for the first core.
pub fn of_daemon() -> Rc<AllPlaces> {
    assert!(CoreId::FIRST.is_current(), "core {} has no places", cores::current());
    cores::local_or_default()
}

/// Checks, from any core, that a reader may stay for ever.
pub async fn may_reader_stay() -> Result<()> {
    home::on(CoreId::FIRST, async || of_daemon().readers.may_stay()).await
}

/// Places for connections of one kind.
pub struct Places {
    taken: Rc<Cell<usize>>,
    max: usize,
}

/// A place, which is free again when this is dropped.
pub struct Place(Rc<Cell<usize>>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl Places {
    pub fn new(max: usize) -> Places {
        Places { taken: Rc::default(), max }
    }

    pub fn take(&self) -> Result<Place> {
        if self.taken.get() >= self.max {
            return Err(Error::TooManyConnections { connections: self.max });
        }
        self.taken.set(self.taken.get() + 1);
        Ok(Place(self.taken.clone()))
    }

    /// Checks that a connection may stay open for ever. A quarter of the places is reserved for connections that come and go.
    fn may_stay(&self) -> Result<()> {
        let connections = self.taken.get();
        if connections > self.max - self.max / 4 { Err(Error::TooManyConnections { connections }) } else { Ok(()) }
    }
}

/// All places of a safekeeper.
pub struct AllPlaces {
    pub readers: Places,
    /// Proposers and administration.
    pub others: Places,
    /// Connections that have the prefix of a new timeline in memory.
    pub prefixes: Places,
}

impl Default for AllPlaces {
    fn default() -> AllPlaces {
        let files = ironpage_io::open_files_max().saturating_sub((cores::count() - 1) * FILES_PER_CORE);
        let readers_max = READERS_MAX.min(files / FILES_PER_READER);
        AllPlaces { readers: Places::new(readers_max), others: Places::new(CONNECTIONS_MAX), prefixes: Places::new(PREFIXES_MAX) }
    }
}
