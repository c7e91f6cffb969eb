//! Layer files: opened when first needed, read through bounded caches, every byte checked.
//!
//! `residence` knows which layers only the bucket has. `remote` reads parts of these, and `download` brings them back.

mod cache;
mod condition;
mod context;
mod cursor;
mod download;
mod files;
mod layer;
mod neighbours;
mod piece;
mod remote;
mod residence;
mod resident;
mod set;
mod verify;
mod writer;

pub use condition::{Condition, examine, examine_file, examine_object};
pub use context::{Access, CacheSizes, LayerCaches, LayerContext};
pub use cursor::Cursor;
pub use download::{Downloads, put_in_place};
pub use layer::{Layer, Wanted};
pub use piece::{Content, Piece, settle};
pub use set::{Edit, LayerSet, SlotFiles, SlotId, bytes_of, is_same_file};
pub use verify::verify;
pub use writer::LayerWriter;

use std::cell::Cell;

/// Number of versions that a task decodes, encodes or applies before other tasks get a turn.
pub const VERSIONS_PER_TURN: usize = 2048;

pub(crate) fn count(counter: &Cell<u64>, by: u64) {
    counter.set(counter.get() + by);
}
