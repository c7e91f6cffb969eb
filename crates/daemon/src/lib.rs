//! What both daemons share: `settings`, the `log`, `metrics`, the `transport` under `frames` and `http`, the lock on the data
//! directory, start-up errors, and what their status and systemd are told.

pub mod cli;
pub mod core;
pub mod exit;
pub mod frames;
pub mod hedge;
pub mod http;
pub mod lock;
pub mod log;
pub mod metrics;
pub mod problems;
pub mod scrub;
pub mod settings;
pub mod transport;
pub mod unauthenticated;
pub mod watchdog;
