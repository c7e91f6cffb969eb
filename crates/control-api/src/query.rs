//! The parameters in query strings.

use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct Paging {
    /// The most items in the answer. Default: 100.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
    /// The `next_cursor` of the previous page.
    pub cursor: Option<String>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct Waiting {
    /// Answers when the operation has ended, with its error if it has failed. After 60 seconds the answer is 202 anyway.
    pub wait: Option<bool>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct BranchDeletion {
    /// Also deletes the branches that were made from it, its backups, and theirs.
    pub recursive: Option<bool>,
    /// Keeps the branches that were made from it, without a parent. Without this or `recursive`, they prevent the deletion.
    pub keep_children: Option<bool>,
    /// Deletes for good also what has been protected, and could otherwise be undeleted. That needs the role admin.
    pub purge: Option<bool>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ProjectDeletion {
    /// Deletes it for good, so that it cannot be undeleted.
    pub purge: Option<bool>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ConnectionChoice {
    /// Default: the project's first role, or else the only one that can log in.
    pub role: Option<String>,
    /// Default: the project's first database, or else the only one.
    pub database: Option<String>,
    /// The id of one of the branch's endpoints. Default: its read-write endpoint.
    pub endpoint: Option<String>,
    /// Lists all proxies in the URIs, for drivers that try several hosts. Only without a domain.
    pub all_proxies: Option<bool>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SchemaChoice {
    /// Default: the project's first database.
    pub database: Option<String>,
}

/// Exactly one of `lsn` and `time`.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct MomentChoice {
    /// Finds the time of this LSN. Give either this or `time`.
    #[param(pattern = "^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$")]
    pub lsn: Option<String>,
    /// Finds the LSN of this time.
    #[param(format = DateTime)]
    pub time: Option<String>,
    /// If a restore has moved the state at `time` into a backup, finds it there. Otherwise such a time is refused.
    pub backups: Option<bool>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct OperationFilter {
    /// Lists only the operations of the project with this id or name.
    pub project: Option<String>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct OperationWaiting {
    /// Answers when the operation has ended, or after 60 seconds. The status is 200 also if it has failed.
    pub wait: Option<bool>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct OutageFilter {
    /// Probes only the project with this id or name. Default: all that the caller can see.
    pub project: Option<String>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ProjectFilter {
    /// Lists only the projects of the organisation with this id or name.
    pub organisation: Option<String>,
}
