//! Heap pages (access/heap/heapam.c, or heapam_xlog.c since 18; both resource managers).

pub mod encode;
mod forms;
pub mod map;
mod prune;
mod tuple;

pub use prune::{freeze, prune, prune_and_freeze, vacuum, visible};
pub use tuple::{confirm, delete, inplace, insert, lock, lock_updated, multi_insert, update, update_old};

/// Flags of a delta: changes of the page's PD_ALL_VISIBLE, and the optional parts that the delta has.
mod flags {
    pub const CLEAR_ALL_VISIBLE: u8 = 0x01;
    pub const SET_ALL_VISIBLE: u8 = 0x02;
    /// The new tuple has an xmax.
    pub const XMAX: u8 = 0x04;
    pub const HOT: u8 = 0x08;
    pub const PREFIX: u8 = 0x10;
    pub const SUFFIX: u8 = 0x20;
    /// Kinds of deletion: a speculative insertion is undone, or the row moved to another partition.
    pub const SUPER: u8 = 0x40;
    pub const PARTITION_MOVE: u8 = 0x80;
}

#[cfg(test)]
mod tests;
