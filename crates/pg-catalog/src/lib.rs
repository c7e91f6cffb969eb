//! Reads the rows of Postgres's system catalogs from their pages, without a server. The caller does all I/O: the command line
//! reads a data directory, and the pageserver a branch. A superuser can write any bytes to these pages, so nothing here trusts them.

mod heap;
pub mod relation;
mod row;
pub mod shared;
mod visibility;

pub use heap::{mapped_file, tuples};
pub use row::{Column, Row};
pub use visibility::{Snapshot, Undecided};

fn number(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn half(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}
