//! Turns WAL into versions of keys.
//!
//! A [`Head`] is the state of a timeline at its newest record: sizes, directories, counters. It ingests records one by one, and
//! puts the changes of each into a [`Sink`] at the LSN of the record's end. For a page, the value is an image, or the delta that
//! native redo needs (see `ironpage_redo`), or the record itself if only a stock Postgres can redo it. All other keys have values
//! in formats of our own. Values with the same key and LSN come in the order in which they apply.

pub mod apply;
mod control;
mod database;
mod error;
mod files;
mod head;
mod heap;
mod history;
mod import;
mod multixact;
mod range_map;
mod record;
mod relations;
mod share;
mod slru;
mod storage;
mod transaction;
mod xlog;

#[cfg(test)]
mod tests;

pub use apply::{ApplyError, apply_delta};
pub use database::CopyDatabase;
pub use error::IngestError;
pub use head::Head;
pub use history::{IMPORT_TIME_US, put_mark};
pub use range_map::{RangeMapPage, is_range_map};
pub use share::{PageValues, RedoShare};

use ironpage_layout::{Key, Lsn, Value};

/// Receives the values that ingest produces.
pub trait Sink {
    /// Adds a version of `key`. LSNs never go back; values of the same key and LSN apply in the order they come.
    fn put(&mut self, key: Key, lsn: Lsn, value: Value<'_>);
}

impl<F: FnMut(Key, Lsn, Value<'_>)> Sink for F {
    fn put(&mut self, key: Key, lsn: Lsn, value: Value<'_>) {
        self(key, lsn, value)
    }
}

/// What is left for the caller to do before the next record.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum IngestAction {
    None,
    /// Copy the contents that a database had at the record's end. This needs reads, which a [`Head`] cannot do.
    CopyDatabase(CopyDatabase),
    /// Store a page that the record has only in part. This needs reads too.
    CopyRangeMap(Box<RangeMapPage>),
}
