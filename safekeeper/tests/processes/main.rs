//! Tests of real safekeeper processes.

// The tests run outside the daemon, with blocking calls.
#![allow(clippy::disallowed_methods)]

mod common;
mod crash;
mod deletion;
mod failures;
mod identity;
mod lost_segments;
mod members;
mod peers;
mod refill;
mod space;
mod thin_path;
mod trimming;
