//! Branches whose data comes from another server.

use crate::{Branch, Project};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How a branch got the data of another server. A branch that follows cannot have endpoints; its children can.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Import,
    Follow,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewImport {
    /// The id or name of a project. It is created if there is none of that name.
    #[schema(min_length = 1, max_length = 128, example = "shop")]
    pub project: String,
    /// The id or name of its organisation. Default: the caller's only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub organisation: Option<String>,
    /// The name of the new branch. It has no parent.
    #[schema(min_length = 1, max_length = 128, example = "main")]
    pub branch: String,
    pub origin: Origin,
    /// The role that takes the place of the source's first superuser. Default: that superuser's name, or a free name instead of
    /// `postgres`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub role: Option<String>,
    /// The database of connection strings, if the source has it. Default: the source's oldest.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub database: Option<String>,
}

/// A branch that waits for its data.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Import {
    /// Its id is the name of its tenant in the storage.
    pub project: Project,
    pub branch: Branch,
    /// The name that the data must get in that tenant.
    #[schema(example = "br-5t0m8c1vzq")]
    pub storage_name: String,
}
