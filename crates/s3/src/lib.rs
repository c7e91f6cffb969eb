//! Buckets in S3-compatible stores.
//!
//! A [`Location`] says where a bucket is, and opens it. `store` is the executor and runs on a core. It passes each request to a
//! `connection`, which signs and sends it in `threads` of this crate. `answer` and `listing` judge what comes back. The [`doctor`]
//! tests a store and leaves the result in the bucket, where every executor finds it (`features`). `keys` gives an encrypted bucket
//! its wrapping keys, from a file or from Vault.
//!
//! Invariants: only the store's own word counts as proof that an object does not exist. No message contains a secret key.

mod address;
mod answer;
mod connection;
mod credentials;
pub mod doctor;
mod error;
mod features;
mod keys;
mod listing;
mod location;
mod store;
mod threads;
mod tls;
mod versions;

pub use address::Addressing;
pub use credentials::check_credentials;
pub use error::Error;
pub use features::Features;
pub use keys::KeyFile;
pub use location::Location;
