//! Measures Ironpage, comparable programs and the raw limits of the machine in one run.
//!
//! - [`report`]: the result of every measurement. Text, JSON, the HTML page and `compare` are made from it.
//! - [`frame`], [`progress`], [`plan`], [`scratch`], [`interrupt`], [`machine`]: shared by all subcommands.
//! - [`targets`]: compares results with promised numbers. [`student`]: statistics for few samples.
//! - [`load`], [`random`], [`histogram`], [`cpu`]: clients on Ironpage's own ring, their requests, and how long these take.
//! - [`bare`], [`area`]: the raw disk through a ring without an executor, and the memory for that.
//! - [`device`], [`echo`], [`connection`], [`getpage`], [`proposer`], [`client`], [`api`], [`cluster`], [`daemons`], [`stock`],
//!   [`pgbench`], [`command`]: the measured programs and devices.
//! - [`scaling`]: what the curves of `--cores` share.
//! - [`connect`]: measures a running cluster, from any machine.
//! - The rest: one module per subcommand.
//!
//! This is also a library, so that `engines`, which is outside the workspace, can make the same kind of report.

// This crate needs its own threads, clocks and sockets.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod api;
pub mod area;
pub mod bare;
pub mod branches;
pub mod client;
pub mod cluster;
pub mod command;
pub mod connect;
pub mod connection;
pub mod cpu;
pub mod daemons;
pub mod device;
pub mod echo;
pub mod encryption;
pub mod failover;
pub mod first_light;
pub mod frame;
pub mod getpage;
pub mod histogram;
pub mod hw;
pub mod ingest;
pub mod interrupt;
pub mod latency;
pub mod load;
pub mod machine;
pub mod options;
pub mod pageserver;
pub mod pgbench;
pub mod plan;
pub mod postgres;
pub mod progress;
pub mod proposer;
pub mod proxy;
pub mod random;
pub mod redo;
pub mod report;
pub mod safekeeper;
pub mod scaling;
pub mod scheduler;
pub mod scratch;
pub mod stock;
pub mod student;
pub mod targets;
pub mod tls;
mod version;

pub use options::Options;
