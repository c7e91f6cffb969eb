//! Branches and their history.

use crate::{Connection, Data, Endpoint, Operation, Origin, SettingsChange};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A writable copy of a project's data. It shares unchanged pages with its parent.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Branch {
    /// It stays the same through a rename, a reset and a restore.
    #[schema(example = "br-5t0m8c1vzq")]
    pub id: String,
    pub project_id: String,
    #[schema(example = "feature/checkout")]
    pub name: String,
    pub state: BranchState,
    /// The branch that it was made from. Null for a project's first branch, a masked or schema-only one, and after the parent's deletion. A backup has the
    /// parent of the restored branch.
    pub parent_id: Option<String>,
    /// The name of that branch.
    pub parent: Option<String>,
    /// The id of the branch whose restore left this one as its backup.
    pub backup_of: Option<String>,
    /// Null unless `ironpage import` or `ironpage follow` has made it.
    #[serde(default)]
    pub origin: Option<Origin>,
    #[serde(default)]
    pub data: Data,
    /// The name of the branch that it got its schema or its masked rows from. Null after the deletion of that.
    #[serde(default)]
    pub copied_from: Option<String>,
    /// Whether its new branches are masked.
    #[serde(default)]
    pub has_masking_rules: bool,
    /// Whether it is the project's default branch.
    pub default: bool,
    /// A protected branch cannot be deleted or reset, cannot have an expiry, and is restored only with a confirmation. The API deletes
    /// neither its roles, its databases nor its read-write endpoint.
    pub protected: bool,
    /// Its read-write endpoint, if it has one.
    pub endpoint_id: Option<String>,
    #[schema(format = DateTime)]
    pub created_at: String,
    /// When it will be deleted, with its endpoints. Its children stay.
    #[schema(format = DateTime)]
    pub expires_at: Option<String>,
    /// Null until the branch is created, and while the storage does not answer.
    pub storage: Option<BranchStorage>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BranchState {
    Creating,
    Ready,
    Resetting,
    Restoring,
    Deleting,
}

/// What the storage has of a branch. An LSN is a position in Postgres's write-ahead log.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct BranchStorage {
    /// Its major version of Postgres.
    #[schema(example = 17)]
    pub postgres_version: u32,
    /// Where its own history begins.
    #[schema(example = "0/1500028")]
    pub start_lsn: String,
    /// Older states cannot be read.
    pub oldest_lsn: String,
    /// Its present state.
    pub head_lsn: String,
    /// The size of all its tables and indexes. 0 if the branch has not been used since the storage started.
    pub logical_bytes: u64,
    /// The size of its own files, without what it shares with its parent.
    pub disk_bytes: u64,
    /// When it was last reset or restored. Its LSNs belong to its history since then.
    #[schema(format = DateTime)]
    pub replaced_at: Option<String>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewBranch {
    /// Printable characters, without a space at either end. It must not look like an id. If the project has a branch of this
    /// name, the answer is 409 with the code `branch_exists`.
    #[schema(min_length = 1, max_length = 128, example = "feature/checkout")]
    pub name: String,
    /// The id or name of its parent. Default: the project's default branch.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub parent: Option<String>,
    /// Begins with the parent's state at this LSN, instead of its present state.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$")]
    pub at_lsn: Option<String>,
    /// Begins with the parent's state at this time. Give at most one of `at_lsn` and `at_time`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub at_time: Option<String>,
    /// Default: `masked` if the parent has masking rules, and otherwise `all`. Only an admin may bypass the rules with `all`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<Data>,
    /// Deletes the branch at this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub expires_at: Option<String>,
    /// Deletes the branch after this long. Give at most one of `expires_at` and `ttl_seconds`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 315360000)]
    pub ttl_seconds: Option<u32>,
    /// A protected branch cannot be deleted or reset, cannot have an expiry, and is restored only with a confirmation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protected: Option<bool>,
    /// By default, the roles that this API manages get new passwords, so that the branch's connection string does not open its
    /// parent. With true they keep the parent's passwords, and no Postgres is started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_passwords: Option<bool>,
    /// With true, the branch gets no endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_endpoint: Option<bool>,
    /// Where its endpoint differs from the project's defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<SettingsChange>,
    /// The branch also gets one replica for each item, which says where it differs from the project's defaults.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 100)]
    pub replicas: Vec<SettingsChange>,
}

/// Fields that are left out keep their values.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BranchChange {
    /// Connection strings stay valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protected: Option<bool>,
    /// Null removes the expiry.
    #[serde(default, deserialize_with = "crate::nullable", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub expires_at: Option<Option<String>>,
    /// Sets the expiry to so many seconds from now.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 315360000)]
    pub ttl_seconds: Option<u32>,
}

/// Replaces a branch's data with its parent's present data. Its connection strings stay valid.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Reset {
    /// Also deletes the branches and read-only endpoints that need the branch's present data. Otherwise they prevent the reset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recursive: Option<bool>,
}

/// Takes a branch back to an earlier point in time. Give exactly one of `at_lsn` and `at_time`.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$")]
    pub at_lsn: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub at_time: Option<String>,
    /// The name of the new branch that keeps the present state. Default: `NAME-before-TIME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub backup_name: Option<String>,
    /// The branch's name. A protected branch needs it, and stays protected.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub confirm: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct BranchCreated {
    pub branch: Branch,
    /// Null with `no_endpoint`.
    pub endpoint: Option<Endpoint>,
    /// The replicas of the new branch, in the order of the request.
    #[serde(default)]
    pub replicas: Vec<Endpoint>,
    /// To the read-write endpoint, or else to the first replica. Null without both, and if the branch has no role or no database to
    /// connect to.
    pub connection: Option<Connection>,
    /// For example that the parent follows a server, and lags behind it.
    #[serde(default)]
    pub warnings: Vec<String>,
    pub operation: Operation,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct BranchChanged {
    pub branch: Branch,
    /// For example that the parent follows a server, and lags behind it.
    #[serde(default)]
    pub warnings: Vec<String>,
    pub operation: Operation,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct BranchRestored {
    pub branch: Branch,
    /// The state before the restore. It has no endpoint, and gets the branch's expiry, if that has one.
    pub backup: Branch,
    /// For example that a replication slot is gone.
    #[serde(default)]
    pub warnings: Vec<String>,
    pub operation: Operation,
}

/// Branches, oldest first.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Branches {
    pub branches: Vec<Branch>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

/// A point in time in a branch's history.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Moment {
    #[schema(example = "0/1500028")]
    pub lsn: String,
    /// The time of the last commit up to that LSN, if there is one.
    #[schema(format = DateTime)]
    pub committed_at: Option<String>,
    /// With `backups=true`, the name of the backup to which the LSN belongs. Null if it belongs to the branch.
    pub backup: Option<String>,
}
