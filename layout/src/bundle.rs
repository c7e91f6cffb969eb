//! A bundle has the files that a clean stop keeps, as one stream of bytes (decision 25).
//!
//! ```text
//! | BundleHead | BundleEntry, path, content | BundleEntry, path, content | ... | CRC-32C of all bytes before, 4 bytes |
//! ```
//!
//! Everything is little-endian. Paths are UTF-8, and relative to the data directory.

use crate::wire::payload;
use zerocopy::little_endian::{U16, U64};

/// The last byte is the version of the format.
pub const MAGIC: [u8; 8] = *b"IRPGSTP1";
/// Kind of an entry whose path is followed by `length` bytes of content.
pub const FILE: u8 = 1;
/// Kind of an entry that only says how long a file was.
pub const LENGTH: u8 = 2;

payload! {
    /// Says which stop made the bundle.
    BundleHead, 48 {
        magic: [u8; 8],
        timeline: [u8; 16],
        /// Where the branch's WAL ended.
        end_lsn: U64,
        /// The term of the server that stopped.
        term: U64,
        entries: U64,
    }
}

payload! {
    /// Describes one file. `kind` is [`FILE`] or [`LENGTH`].
    BundleEntry, 11 { kind: u8, path_length: U16, length: U64 }
}
