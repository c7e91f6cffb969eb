//! The Rust half of the Postgres extension: formats and decisions. The C half (`../shim`) calls Postgres.
//!
//! `cache` is the map of the blocks that the local files hold, in memory that all processes share. `pins` decides which
//! of them must stay. `pages` encodes and decodes the page protocol. `proposer` sends WAL to the safekeepers, after
//! `wal_check` has seen it. `files` finds changes among the files that belong to the branch, and `slots` stores
//! replication slots as such files. `tunnel` encrypts the connections. `digest` names the prepared statements of pooled sessions.
//!
//! Invariant: nothing here calls Postgres, and no panic unwinds into it. Exported functions that can panic go through
//! [`guard`].

pub mod cache;
pub mod digest;
pub mod files;
pub mod pages;
pub mod pins;
pub mod proposer;
pub mod slots;
pub mod tunnel;
pub mod wal_check;

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Exported functions return 0 or a count for success, or one of these errors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i32)]
pub enum Status {
    /// There was a Rust panic, which is a bug in Ironpage. Its message went to stderr, which is Postgres's log.
    Panicked = -1,
    /// The received bytes are not a valid message.
    Malformed = -2,
    /// A buffer or the map has no room.
    Full = -3,
    /// Not there (yet).
    Missing = -4,
}

/// Runs the body of an exported function; a panic becomes [`Status::Panicked`].
pub fn guard(body: impl FnOnce() -> Result<i32, Status>) -> i32 {
    match catch_unwind(AssertUnwindSafe(body)) {
        Ok(Ok(value)) => value,
        Ok(Err(status)) => status as i32,
        Err(_) => Status::Panicked as i32,
    }
}

/// Copies a text for C: cut to fit, with a final zero.
fn put_message(message: &mut [u8; 512], text: &str) {
    let length = text.floor_char_boundary(message.len() - 1);
    message[..length].copy_from_slice(&text.as_bytes()[..length]);
    message[length] = 0;
}

/// [`ironpage_layout::Lsn::to_record_end`] for C.
#[unsafe(no_mangle)]
pub extern "C" fn ironpage_rs_to_record_end(lsn: u64) -> u64 {
    ironpage_layout::Lsn(lsn).to_record_end().0
}
