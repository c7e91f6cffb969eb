//! How safekeepers remember the state of each other's disks, over `Admin` connections. docs/decisions/0031 has the reasons.

use super::payload;
use zerocopy::little_endian::U64;

payload! {
    /// A moment in the life of a safekeeper's disk. All zeros stand for none. Payload of `WitnessReply`, where it is what the witness
    /// remembers after the request.
    Mark, 24 {
        /// Counts the starts of the safekeeper, from 1 on.
        start: U64,
        /// A random number that this start has chosen.
        nonce: U64,
        tick: U64,
    }
}

impl Mark {
    pub const NONE: Mark = Mark { start: U64::ZERO, nonce: U64::ZERO, tick: U64::ZERO };
}

payload! {
    /// Asks a witness what it remembers of safekeeper `node`. If that is `checked`, the witness first replaces it with `new`. So
    /// nothing is overwritten that the sender has not seen. Nothing follows.
    WitnessRequest, 56 { node: U64, checked: Mark, new: Mark }
}
