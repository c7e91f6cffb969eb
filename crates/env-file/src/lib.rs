//! Points the connection strings of an application's `.env` file to another branch.
//!
//! `variables` decides which variables change, `url` keeps the application's own parameters in each connection string, and `file`
//! reads and writes the assignments.
// Blocking calls are fine here: this crate is no part of a daemon, and the simulator does not run it.
#![allow(clippy::disallowed_methods)]
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod error;
mod file;
mod url;
pub mod variables;

pub use error::{Error, Result};
pub use file::{can_hold, read, set};
