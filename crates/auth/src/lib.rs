//! Authentication and permissions. This crate opens no socket: `Session` turns bytes into bytes, and each program drives it.
//!
//! A `ca` issues `certificate`s and holds the key that signs each `token`. A process finds what it was given in one
//! directory, its `credentials`. Daemons know each other by their certificates. Everybody else shows a token, whose scope gives
//! `rights`. SECURITY.md explains the trust model.

pub mod ca;
pub mod certificate;
pub mod credentials;
mod error;
mod file;
mod foreign;
pub mod issuance;
pub mod renewal;
mod rights;
mod session;
pub mod token;

pub use credentials::{Credentials, Keyring};
pub use error::{Denied, Error};
pub use foreign::ForeignTrust;
pub use rights::{Reach, Rights};
pub use session::{Session, TlsError, is_tls};
pub use token::{Claims, Scope};

#[cfg(test)]
mod tests;
