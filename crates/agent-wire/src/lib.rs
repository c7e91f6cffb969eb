//! What the control plane and the SQL proxy ask of the agent, which runs their endpoints on this machine.
//!
//! Both are *services*: programs without privileges, each with a directory that the agent fills ([`service`]). They reach
//! nothing else on the machine. For a connection to an endpoint they ask the agent, which passes them an open socket.
//!
//! A request is one line of JSON on a new connection to the agent's unix socket, and so is its answer. [`machines`] has the messages
//! between agents.

// These programs are no storage daemons, and the simulator never runs them.
#![allow(clippy::disallowed_methods)]

mod client;
mod definition;
pub mod failover;
pub mod link;
pub mod machines;
mod message;
pub mod secret_keys;
pub mod service;
pub mod storage;
pub mod tls;
pub mod tunnel;

pub use client::{Agent, Error};
pub use definition::{
    Access, Adoption, Definition, EndpointId, Gate, Ownership, PointInTime, Pool, PoolMode, Range, Restriction, Size, View,
};
pub use message::{
    Admission, Answer, Code, Connections, Counts, Following, Keeps, LogEnd, Number, PinnedSession, PoolLimits, PoolState,
    Proxies, ProxyCounts, Refusal, Report, Request, Run, Runs, State, Target,
};

/// The superuser of every endpoint. It needs no password on the agent's connections, so the proxy lets no client use it.
pub const ADMINISTRATOR: &str = "postgres";
/// Its members administer a branch without being superusers. The extension creates it (`compute-ext/shim/owner.h`).
pub const OWNER_ROLE: &str = "ironpage_owner";
/// The database in which the agent and the control plane work.
pub const ADMINISTRATION_DATABASE: &str = "postgres";
/// Settings for these sessions. They override those of the branch, which its users can change.
pub const ADMINISTRATION_OPTIONS: &str = "-c search_path=pg_catalog -c role=none -c default_transaction_read_only=off \
    -c default_transaction_isolation=read\\ committed -c synchronous_commit=on -c statement_timeout=0 -c lock_timeout=0 \
    -c idle_session_timeout=0 -c standard_conforming_strings=on -c log_statement=none -c log_min_duration_statement=-1 \
    -c log_min_error_statement=panic -c pg_stat_statements.track=none -c auto_explain.log_min_duration=-1 \
    -c log_min_duration_sample=-1 -c work_mem=4MB -c temp_file_limit=-1 -c local_preload_libraries=";
/// The application name of the administrator's sessions that do not count as use of an endpoint.
pub const OBSERVER: &str = "ironpage-metrics";
/// The name of the tenant and of the endpoint that keep the control plane's tables. The proxy cannot reach that endpoint.
pub const METADATA: &str = "control";
/// The end of an endpoint's name in its pooled address.
pub const POOLED_SUFFIX: &str = "-pooler";
