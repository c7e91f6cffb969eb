//! Proposer and acceptor of a timeline's WAL as sans-I/O state machines.
//!
//! This is Raft's leader election and log matching, specialised to one stream of bytes. Safekeepers run the acceptor. The
//! proposer runs in a launcher, which wins a term, and then in the worker inside Postgres, which continues that term. Neither
//! knows about sockets, files or clocks: they take input and return actions. So the daemon, Postgres and the simulation in
//! `tests/` all drive the same code.
//!
//! Together they guarantee the following, which the simulation checks:
//! 1. A term has at most one leader, because an acceptor grants each term only once, and makes that durable before it answers.
//! 2. If two logs have WAL of the same term at a position, they are equal up to there.
//! 3. Committed WAL is in the log of every later leader, and is never truncated from any log. It is only trimmed once the
//!    bucket has it.
//! 4. `commit_lsn` is always the end of a WAL record.
//! 5. Where members of a quorum can talk to each other, they find out what is committed, with a leader or without.
//! 6. A leader that has its read `lease` misses no commit of a later leader.
//! 7. All of this holds while the `mover` changes the members.

pub mod acceptor;
mod error;
pub mod history;
pub mod lease;
pub mod mover;
pub mod planted;
pub mod proposer;
pub mod standing;

pub use acceptor::{Acceptor, ConnId, Identity, Jump, PersistentState, Recovery};
pub use error::{Error, Result};
pub use proposer::Proposer;
pub use standing::Standing;
