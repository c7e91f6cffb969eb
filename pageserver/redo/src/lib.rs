//! Redo of Postgres's WAL, as pure functions.
//!
//! During ingest, [`encode`] makes a **delta** from a record and one of the blocks that it references. A delta has the few bytes
//! that this block's page needs. In a read, [`apply`] applies a delta to a page. The result equals that of Postgres's own redo
//! routines bit for bit. If a record has a page image, [`restore`] makes the page at once.
//!
//! Nothing here does I/O, keeps state, or allocates memory to apply a delta. Damaged deltas and pages return an error. Such a
//! page is half-changed then, and must not be served.
//!
//! [`Postgres`] is a table of the records that a version of Postgres writes. Its rows name the record types, and for each
//! referenced block the function that makes its delta. A kind of delta means the same for all versions, so applying one
//! needs no table. Where the redo of two versions differs, their tables make different kinds.

#![forbid(unsafe_code)]

mod apply;
mod btree;
mod delta;
mod encode;
mod error;
mod generic;
mod hash;
mod heap;
mod image;
mod page;
#[cfg(feature = "planted")]
pub mod planted;
#[cfg(not(feature = "planted"))]
mod planted;
mod sequence;
mod version;

pub use apply::{Place, apply};
pub use delta::{Kind, initialises};
pub use encode::{Encoded, encode};
pub use error::{EncodeError, RedoError};
pub use image::{page_of_image, restore};
pub use version::{HintBits, POSTGRES_15, POSTGRES_16, POSTGRES_17, POSTGRES_18, Postgres, RecordType};

#[cfg(test)]
mod tests;
