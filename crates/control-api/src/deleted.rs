//! Projects and branches that are deleted, and can still be brought back.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeletedProject {
    #[schema(example = "pr-k3x9q2w7hd")]
    pub id: String,
    /// Its last name. Other projects may have it too, deleted or not.
    #[schema(example = "shop")]
    pub name: String,
    pub organisation_id: String,
    /// The name of that organisation.
    pub organisation: String,
    /// Null in the answer of an earlier release.
    #[serde(default)]
    #[schema(format = DateTime)]
    pub created_at: Option<String>,
    #[schema(format = DateTime)]
    pub deleted_at: String,
    /// When it is deleted for good.
    #[schema(format = DateTime)]
    pub purge_at: String,
}

/// Deleted projects, in the order of their creation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeletedProjects {
    pub projects: Vec<DeletedProject>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeletedBranch {
    pub id: String,
    pub project_id: String,
    /// Its last name. Other branches may have it too, deleted or not.
    #[schema(example = "staging")]
    pub name: String,
    #[schema(format = DateTime)]
    pub deleted_at: String,
    /// When it is deleted for good.
    #[schema(format = DateTime)]
    pub purge_at: String,
}

/// Deleted branches, in the order of their creation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeletedBranches {
    pub branches: Vec<DeletedBranch>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Undeletion {
    /// The name under which it comes back. Default: its last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub name: Option<String>,
}
