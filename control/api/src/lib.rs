//! The JSON objects of the control plane's HTTP API. Their doc comments are the descriptions in its OpenAPI document.
//!
//! A project has branches, and a branch has endpoints, databases and roles. A request that changes something is answered with
//! an [`Operation`]. Requests refuse unknown fields, and clients must ignore unknown fields of answers.

mod branch;
mod catalog;
mod endpoint;
mod failure;
mod operation;
mod project;
mod query;
mod server;

pub use branch::*;
pub use catalog::*;
pub use endpoint::*;
pub use failure::*;
pub use operation::*;
pub use project::*;
pub use query::*;
pub use server::*;

use serde::{Deserialize, Deserializer};

/// Distinguishes `null`, which becomes `Some(None)`, from a missing field.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(from).map(Some)
}
