//! Operations.

use crate::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A change that the server has accepted. It continues after a crash. A project's operations run one at a time, in order.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Operation {
    #[schema(example = "op-w1r6b8n3fy")]
    pub id: String,
    pub kind: OperationKind,
    pub state: OperationState,
    pub project_id: String,
    pub branch_id: Option<String>,
    pub endpoint_id: Option<String>,
    /// What it is doing, for people to read. Null when it has ended.
    pub step: Option<String>,
    /// How often the present step has failed.
    pub retries: u32,
    /// Why it has failed. While it runs, why its present step is retried.
    pub error: Option<Problem>,
    #[schema(format = DateTime)]
    pub created_at: String,
    #[schema(format = DateTime)]
    pub finished_at: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    CreateProject,
    UpdateProject,
    DeleteProject,
    CreateBranch,
    UpdateBranch,
    DeleteBranch,
    ResetBranch,
    RestoreBranch,
    CreateEndpoint,
    UpdateEndpoint,
    DeleteEndpoint,
    StartEndpoint,
    StopEndpoint,
    CreateRole,
    UpdateRole,
    DeleteRole,
    CreateDatabase,
    UpdateDatabase,
    DeleteDatabase,
}

/// An operation ends as `succeeded` or `failed`. Before it fails, it is `undoing` its work.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationState {
    Pending,
    Running,
    Undoing,
    Succeeded,
    Failed,
}

impl OperationState {
    pub fn has_ended(self) -> bool {
        matches!(self, OperationState::Succeeded | OperationState::Failed)
    }
}

/// The answer to a deletion.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Deleted {
    /// The ids of the project or the branches that can be undeleted. All else is deleted for good.
    #[serde(default)]
    pub kept_ids: Vec<String>,
    /// Until when they can be undeleted. Null if there are none.
    #[serde(default)]
    #[schema(format = DateTime)]
    pub purge_at: Option<String>,
    pub operation: Operation,
}

/// Operations, newest first. They are kept for seven days after their end.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Operations {
    pub operations: Vec<Operation>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}
