//! A blocking client of the control plane's API.
//!
//! `client` sends requests over `https`, repeats them while the server restarts, and waits for their operations. `login` stores a
//! user's server and key, and `link` stores the project and branch of a directory.
// Blocking calls are fine here: this crate is no part of a daemon, and the simulator does not run it.
#![allow(clippy::disallowed_methods)]
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod client;
mod error;
pub mod https;
pub mod link;
pub mod login;
mod pinned;

pub use client::{Client, check_health, member, with_query};
pub use error::{Error, Result};
pub use ureq::http::Method;
