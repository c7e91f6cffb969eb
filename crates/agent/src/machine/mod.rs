//! The users, addresses, credentials and processes of this machine's endpoints and services.
//!
//! Everything follows from its `settings`. The agent uses this for `hosted` endpoints, and the cluster manager for those with ports.

pub mod access;
pub(crate) mod always_on;
pub mod ca_dir;
pub mod control;
pub mod copies;
pub mod deposed;
pub(crate) mod deputy;
pub mod disk;
pub mod endpoint;
pub mod events;
pub mod failover;
pub mod gauge;
pub mod hba;
pub mod host;
pub mod hosted;
pub mod invitation;
pub mod launch;
pub mod member;
pub mod pending_restart;
pub mod ports;
pub mod probe;
pub mod quorum;
pub mod registry;
pub mod runner;
pub mod scheduler;
pub mod secret_keys;
pub(crate) mod secrets;
pub mod service;
pub mod service_files;
pub mod settings;
pub mod shutdown;
pub mod signal;
pub mod software;
pub mod storage;
pub mod units;
