//! The agent runs the endpoints of a control plane on this machine: it wakes them for connections, suspends them when they are idle,
//! and sizes them. It keeps their definitions on disk, so it needs neither the control plane nor its database.
//!
//! `server` answers the requests of `ironpage_agent_wire`. Each `endpoint` that is awake has a thread, its `worker`; one that
//! sleeps has only its `record`. `activity` and `scaling` decide without I/O. The agent may be killed at any time: endpoints run
//! on, and the next agent adopts them.
//!
//! With several machines, the agent of the pageserver host is their scheduler: `fleet` knows them, `dispatch` chooses one for each
//! wake-up, a `delegate` follows the endpoint there, and `drain` moves it. The `watch` finds failed machines, and gives the `office` of the
//! scheduler to a deputy while the host is away.
//!
//! `daemon` is its process. It knows its cluster only through the settings of its `machine`, which it asks for anew each time.

// This crate blocks, and no simulator runs it: it is not part of a daemon.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod activity;
mod cgroups;
pub mod daemon;
mod delegate;
mod dispatch;
mod drain;
mod endpoint;
mod fleet;
pub mod machine;
mod mutex;
mod office;
mod outages;
mod pgbouncer;
mod pools;
mod provisioner;
mod quota;
mod record;
mod roles;
mod runs;
mod scaling;
mod scope;
mod server;
mod settings;
mod socket;
mod sql;
mod ticket;
mod vacuum;
mod wakeup;
mod watch;
mod worker;
