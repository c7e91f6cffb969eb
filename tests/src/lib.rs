//! Whole-system tests: real processes, through public surfaces only.
//!
//! A [`Cluster`] is what `ironpage up` makes. Tests control it through the command line, `status --json`, SQL through psql,
//! pgbench, and signals. This crate uses no other crate of Ironpage.

#![allow(clippy::disallowed_methods)]

pub mod browser;
mod cluster;
pub mod etcd;
pub mod http;
pub mod network;
pub mod people;
pub mod platform;
pub mod postgres;
pub mod provider;
mod remover;
pub mod s3;
pub mod secrets;
mod session;
mod skip;
pub mod stock;
mod tenant;
pub mod tls;
mod wait;

pub use cluster::{Branch, Cluster, Process, Status, alive, forced_cores, signal};
pub use platform::{Platform, Project};
pub use session::{Outcome, Session};
pub use skip::{is_root, skip, skip_before_postgres, skip_without_icu, skip_without_root};
pub use stock::Stock;
pub use tenant::Tenant;
pub use wait::{eventually, keeps_within, wait_until};
