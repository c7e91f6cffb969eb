//! What Ironpage needs of a store.

use bytes::Bytes;
use std::ops::Range;
use std::path::Path;
use std::pin::Pin;

/// A request under way. It may be dropped at any time, and the store may still carry it out later.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + 'a>>;

/// Carries out each request once, without blocking the core. Keys are relative to the bucket's URL.
pub trait Executor {
    fn put<'a>(&'a self, key: &'a str, bytes: Bytes, how: Put) -> Pending<'a, ()>;

    /// Returns the whole object, or as much of `range` as it has.
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Pending<'a, Bytes>;

    /// Lists objects whose keys begin with `prefix`. `next` comes from the page before.
    fn list<'a>(&'a self, prefix: &'a str, next: Option<&'a str>) -> Pending<'a, Page>;

    /// Succeeds if there is no such object.
    fn delete<'a>(&'a self, key: &'a str) -> Pending<'a, ()>;

    /// Durably stores a file that never changes as a hard link, in place of any object with this key. Returns false if the store
    /// cannot do that, or if there is no such file.
    fn link<'a>(&'a self, _key: &'a str, _file: &'a Path) -> Pending<'a, bool> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// A setting of the store that the operator should change, as far as the requests so far have shown it.
    fn warning(&self) -> Option<String> {
        None
    }
}

/// How an object is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Put {
    /// Fails with [`Failure::Exists`] if the object exists and the store has conditional writes. Other stores replace it.
    New,
    Replace,
    /// Like `Replace`, for an object that a power cut may destroy.
    Fleeting,
}

/// An object in a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    pub key: String,
    pub length: u64,
}

/// A part of a listing.
#[derive(Clone, Default, Debug)]
pub struct Page {
    pub objects: Vec<Listed>,
    /// The keys of those `objects` that are in an archive storage class.
    pub archived: Vec<String>,
    /// `None` on the last page.
    pub next: Option<String>,
}

/// Why a request failed. A write may have happened nevertheless.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Failure {
    /// The bucket exists, but not this object.
    #[error("there is no such object")]
    NotFound,
    #[error("the object exists already")]
    Exists,
    /// Another attempt may succeed: no connection, a reset, 5xx, 409, 429.
    #[error("{0}")]
    Passing(String),
    /// An operator has to act, and the text says how: wrong credentials, no such bucket, no space.
    #[error("{0}")]
    Refused(String),
    /// The object is encrypted, and its key is not available. That says nothing about the object, which may be intact.
    #[error("{0}")]
    NoKey(String),
}
