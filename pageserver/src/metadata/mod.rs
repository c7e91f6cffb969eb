//! The metadata of a cluster: which tenants and branches there are. One file has the only copy.
//!
//! [`State`] decides which changes are allowed, and [`Journal`] makes them durable. Before the journal has returned, nobody is
//! told of a change, and no file of a branch is touched because of it. Nothing here knows timelines, so that the journal can be
//! replaced by another store.

mod archive;
mod error;
mod journal;
mod state;
mod witness;

pub use archive::archived;
pub use error::{Invalid, MetadataError};
pub use ironpage_layout::metadata::{
    BranchKind, BranchRecord, BranchState, Former, MAX_FORMERS, Record, Replacement, TenantRecord, TenantState, is_name,
};
pub use journal::Journal;
pub use state::{State, lacks_majority, may_follow};
pub(crate) use witness::Witness;

#[cfg(test)]
mod tests;
