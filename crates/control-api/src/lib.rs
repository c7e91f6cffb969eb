//! The JSON objects of the control plane's HTTP API. Their doc comments are the descriptions in its OpenAPI document.
//!
//! An organisation has members, keys and projects. A project has branches, and a branch has endpoints, databases and roles. A request
//! that changes a project is answered with an [`Operation`]. Requests refuse unknown fields, and clients must ignore unknown fields of answers.

mod activity;
mod audit;
mod branch;
mod catalog;
mod deleted;
mod endpoint;
mod failure;
mod import;
mod machine;
mod masking;
mod operation;
mod organisation;
mod postgres_settings;
mod project;
mod query;
mod server;
mod settings;
mod sql;
mod usage;
mod user;

pub use activity::*;
pub use audit::*;
pub use branch::*;
pub use catalog::*;
pub use deleted::*;
pub use endpoint::*;
pub use failure::*;
pub use import::*;
pub use machine::*;
pub use masking::*;
pub use operation::*;
pub use organisation::*;
pub use postgres_settings::*;
pub use project::*;
pub use query::*;
pub use server::*;
pub use settings::*;
pub use sql::*;
pub use usage::*;
pub use user::*;

use serde::{Deserialize, Deserializer};

/// Distinguishes `null`, which becomes `Some(None)`, from a missing field.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(from).map(Some)
}

/// In the header `Prefer`, this ends the wait for an operation early if a step has failed and is being repeated.
pub const PREFER_REASONS: &str = "reasons";
