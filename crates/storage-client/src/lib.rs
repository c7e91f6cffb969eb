//! How blocking programs, such as the command line and follow mode, talk to the daemons in frames.
//!
//! `connection` holds one conversation. `timeline` and `wal` contain the requests that more than one program makes. `founding`
//! gives a new timeline to its first safekeepers, and `contacts` says where to look for them later. `quorum` holds a proposer's
//! conversations with all its safekeepers, both to win a term and to lead one. `http` speaks to the pageserver's API.
//! All of them use `transport`, which adds TLS if the process has credentials. `http_transport` runs ureq over such a stream,
//! or over the control client's TLS connection to a control plane.
// Blocking calls are fine here: this crate is no part of a daemon, and the simulator does not run it.
#![allow(clippy::disallowed_methods)]

pub mod connection;
pub mod contacts;
pub mod error;
pub mod founding;
pub mod http;
pub mod http_transport;
pub mod quorum;
#[cfg(test)]
mod scripted;
pub mod timeline;
pub mod transport;
pub mod wal;

pub use connection::{Client, Identity, Peer, scrub, status};
pub use contacts::Contacts;
pub use error::{Error, Result};
pub use ironpage_layout::wire::scrub::ScrubRequest;
