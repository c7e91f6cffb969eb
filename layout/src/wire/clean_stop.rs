//! Stores, reads and removes a timeline's [bundle](crate::bundle) at the pageserver, which does not look into it.
//!
//! The requests need an admin connection whose hello names the timeline. They carry the sender's term, and are refused if the
//! pageserver knows a higher one. Each is answered with one `CleanStopReply` or `Error`.
//!
//! | request | payload | payload of the reply |
//! |---|---|---|
//! | `CleanStopWrite` | the next piece of a new bundle | none |
//! | `CleanStopWrite` | none: the bundle is complete | none, once the bundle has durably replaced the previous one |
//! | `CleanStopRead` | [`CleanStopRead`] | the bytes: fewer at the bundle's end, and none if there is no bundle |
//! | `CleanStopRemove` | none | none, once the removal is durable |

use super::payload;
use zerocopy::little_endian::{U32, U64};

/// Most bytes that are read with one request. Writers use the same size.
pub const PIECE_BYTES_MAX: usize = 1 << 20;

payload! {
    /// Asks for `length` bytes of the bundle, at most [`PIECE_BYTES_MAX`].
    CleanStopRead, 12 { offset: U64, length: U32 }
}
