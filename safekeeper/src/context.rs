//! What all timelines of one core share.

use crate::peers::Peers;
use ironpage_consensus::ConnId;
use ironpage_daemon::problems::Problems;
use ironpage_io::fs::Durability;
use ironpage_io::sync::Watch;
use ironpage_io::time::{Instant, now};
use ironpage_layout::NodeId;
use std::cell::Cell;

/// The daemon's identity and peers, and one core's counters and troubles.
pub struct Context {
    pub node: NodeId,
    pub peers: Peers,
    /// How WAL is flushed.
    pub durability: Durability,
    pub counters: Counters,
    /// Problems that keep it from acknowledging WAL.
    pub troubles: Problems,
    /// Whether the safekeeper may make promises. It may not before a peer has confirmed its disk.
    pub admitted: Watch<bool>,
    /// Where `/metrics` is served. Only the first core knows.
    pub http_port: Cell<Option<u16>>,
    last_conn: Cell<u64>,
    started: Instant,
}

impl Context {
    pub fn new(node: NodeId, peers: Peers, durability: Durability) -> Context {
        Context {
            node,
            peers,
            durability,
            counters: Counters::default(),
            troubles: Problems::default(),
            admitted: Watch::new(true),
            http_port: Cell::new(None),
            last_conn: Cell::new(0),
            started: now(),
        }
    }

    /// The clock of the acceptors.
    pub fn uptime_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// A number that no earlier connection of this core had.
    pub fn next_conn(&self) -> ConnId {
        self.last_conn.set(self.last_conn.get() + 1);
        ConnId(self.last_conn.get())
    }
}

/// A number that only grows. Only one core uses it, so it is a plain cell.
#[derive(Default)]
pub struct Counter(Cell<u64>);

impl Counter {
    pub fn add(&self, more: u64) {
        self.0.set(self.0.get().wrapping_add(more));
    }

    pub fn get(&self) -> u64 {
        self.0.get()
    }
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// What a core counts, by the names under which `Status` reports the sums.
        #[derive(Default)]
        pub struct Counters { $($(#[$doc])* pub $name: Counter),* }

        impl Counters {
            /// All counters by name.
            pub fn all(&self) -> Vec<(String, u64)> {
                vec![$((stringify!($name).to_string(), self.$name.get())),*]
            }
        }
    };
}

impl Counters {
    /// Grows whenever a timeline makes something durable.
    pub fn durable_writes(&self) -> u64 {
        self.flushes.get().wrapping_add(self.control_writes.get())
    }
}

counters! {
    /// Bytes of WAL taken in.
    appended_bytes,
    /// Append frames handled, heartbeats included.
    appends,
    /// Flushes of WAL. Appends divided by flushes is the gain from group commit.
    flushes,
    /// Control files written.
    control_writes,
    /// Bytes of WAL sent to readers.
    streamed_bytes,
    /// Bytes of WAL pulled from peers.
    recovered_bytes,
    /// Bytes of segments freed because the bucket has them.
    trimmed_bytes,
    /// Times that all peers were asked what is committed.
    peers_asked,
    /// Connections welcomed.
    connections,
    /// Connections that ended with an error that the other side caused.
    connections_refused,
}
