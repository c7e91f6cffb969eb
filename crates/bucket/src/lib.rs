//! The bucket: the permanent home of all data. docs/internals/bucket-design.md explains the whole.
//!
//! The rules are state machines without I/O: `generation` says which pageserver owns a tenant, `upload_tracker` and `archive` say
//! what to upload, read back and delete. `owner` says which cluster owns the bucket. A [`Bucket`] adds deadlines and retries to
//! an [`Executor`], which only carries out requests. With a key source, it also encrypts the tenants' objects (`encryption`).

pub mod archive;
pub mod bundle;
mod client;
mod directory;
pub mod encryption;
mod executor;
pub mod generation;
pub mod marker_files;
mod object;
pub mod owner;
pub mod upload_tracker;

pub use bytes::Bytes;
pub use client::{Bucket, Error};
pub use directory::Directory;
pub use executor::{Executor, Failure, Listed, Page, Pending, Put};
pub use object::Finding;
