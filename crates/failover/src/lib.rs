//! Decides which machines have failed, and which one is the scheduler. This crate does no I/O, and reads no clock.
//!
//! Each agent has a [`Node`]. It sends a [`Beat`] to each of its peers, and gets a [`Reply`]. From those, `hearing` knows who is silent,
//! the `election` gives one machine a lease as the scheduler, and that one reaches the `verdicts`.
//! docs/internals/failover-design.md explains the whole.

mod election;
mod group;
mod hearing;
mod message;
mod node;
mod verdicts;

pub use election::Ballot;
pub use group::{Group, MachineId};
pub use message::{Absence, Beat, Reply, Term};
pub use node::Node;
pub use verdicts::{Cause, Verdict};

use std::time::Duration;

/// A reading of one machine's monotonic clock. Clocks must run within 5 % of the true rate.
pub type Time = Duration;

pub const BEAT_EVERY: Duration = Duration::from_millis(250);
/// A voter misses a machine after this much silence. It is also the longest lease of the scheduler.
pub const MISSED_AFTER: Duration = Duration::from_secs(3);
/// A machine counts as heard, and its reply as current, for this time.
const FRESH: Duration = Duration::from_millis(1500);
