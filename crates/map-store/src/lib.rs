//! Keeps the cluster map. A [`Store`] has the map that counts: a `file` on a single machine, and `etcd` otherwise. Each pageserver has
//! a `replica`, with which it goes on while the store is away. docs/internals/map-design.md explains the whole.

pub mod etcd;
mod file;
mod replica;

pub use file::FileStore;
pub use replica::{Replica, ReplicaError};

use ironpage_map::{Change, Map, MapError, Version};
use std::pin::Pin;

pub type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, StoreError>> + 'a>>;

/// Each call ends within seconds. Reads and writes take effect in one order, each at a moment during its call.
pub trait Store {
    /// For messages.
    fn name(&self) -> String;

    /// Finds what is new since the `known` version.
    fn read(&self, known: Option<Version>) -> Pending<'_, Found>;

    /// Makes the change if the store is at its base, and returns whether it was. After an error it may have been made.
    fn swap<'a>(&'a self, change: &'a Change) -> Pending<'a, bool>;

    /// Replaces everything by this map, unless the store has a map of its epoch or a later one. Returns whether it did.
    fn replace<'a>(&'a self, map: &'a Map) -> Pending<'a, bool>;

    /// Returns soon after the store has left the state of the last read, and may return before.
    fn watch(&self) -> Pending<'_, ()>;
}

#[derive(Debug)]
pub enum Found {
    /// The store has no map.
    Nothing,
    /// All changes since the known version.
    Changes(Vec<Change>),
    Whole(Map),
}

#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Damaged(String),
    #[error("{0}")]
    TooNew(String),
}

impl From<MapError> for StoreError {
    fn from(error: MapError) -> StoreError {
        match error {
            MapError::Format(_) => StoreError::TooNew(error.to_string()),
            _ => StoreError::Damaged(error.to_string()),
        }
    }
}

impl From<ironpage_io::IoError> for StoreError {
    fn from(error: ironpage_io::IoError) -> StoreError {
        StoreError::Unreachable(error.to_string())
    }
}
