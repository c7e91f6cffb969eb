//! Projects.

use crate::{Branch, Connection, Endpoint, EndpointSettings, MemberRole, Operation, SettingsChange};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A Postgres cluster with all its branches. Projects share no data.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Project {
    #[schema(example = "pr-k3x9q2w7hd")]
    pub id: String,
    #[schema(example = "shop")]
    pub name: String,
    /// Empty in the answer of a server that has no organisations yet.
    #[serde(default)]
    pub organisation_id: String,
    /// The name of that organisation.
    #[serde(default)]
    pub organisation: String,
    pub state: ProjectState,
    /// The caller's role in it. Null in the answer of a server that has no roles for projects yet.
    #[serde(default)]
    pub role: Option<MemberRole>,
    /// A protected project cannot be deleted.
    pub protected: bool,
    /// How far back its branches can be restored or branched.
    pub history_seconds: u32,
    /// The parent of new branches, unless a request names another. It cannot be deleted.
    pub default_branch_id: String,
    /// The settings that new endpoints begin with.
    pub endpoint_defaults: EndpointSettings,
    #[schema(format = DateTime)]
    pub created_at: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProjectState {
    Creating,
    Ready,
    Deleting,
}

/// A new project has one branch with a read-write endpoint, one role, and one database that the role owns.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewProject {
    /// Printable characters, without a space at either end. No other project of the organisation may have it, and it must
    /// not look like an id.
    #[schema(min_length = 1, max_length = 128, example = "shop")]
    pub name: String,
    /// The id or name of its organisation. Default: the caller's only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub organisation: Option<String>,
    /// The name of its first branch. Default: `main`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub branch: Option<String>,
    /// Its major version of Postgres, which must be installed on the server. Default: the version of the server's tenant `main`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(example = 17)]
    pub postgres_version: Option<u32>,
    /// The name of its first role. Default: `app`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub role: Option<String>,
    /// The name of its first database. Default: `app`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub database: Option<String>,
    /// Makes the first role a superuser. Only an administrator of a server that isolates its endpoints may ask for that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superuser: Option<bool>,
    /// A protected project cannot be deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protected: Option<bool>,
    /// How far back its branches can be restored or branched. Default: seven days.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 315360000)]
    pub history_seconds: Option<u32>,
    /// The settings that its endpoints begin with, including the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint_defaults: Option<SettingsChange>,
}

/// Fields that are left out keep their values.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectChange {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protected: Option<bool>,
    /// History that a shorter retention period drops does not come back.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 315360000)]
    pub history_seconds: Option<u32>,
    /// The id or name of a branch that has no expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub default_branch: Option<String>,
    /// Existing endpoints keep their settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint_defaults: Option<SettingsChange>,
    /// Changes all existing endpoints, including those of deleted branches that can come back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all_endpoints: Option<SettingsChange>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ProjectCreated {
    pub project: Project,
    pub branch: Branch,
    pub endpoint: Endpoint,
    pub connection: Connection,
    pub operation: Operation,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ProjectChanged {
    pub project: Project,
    pub operation: Operation,
}

/// Projects, oldest first.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Projects {
    pub projects: Vec<Project>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}
