//! The API's JSON objects, as docs/openapi.json describes them. Unknown fields are ignored, so later releases can add some.

use super::text;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tenant {
    #[serde(with = "text")]
    pub id: TenantId,
    pub name: String,
    pub state: BranchState,
    /// How many branches it has.
    pub branches: u64,
    /// How long the past of its branches stays readable. A pageserver of an earlier release has no limit.
    #[serde(default)]
    pub history_seconds: Option<u64>,
}

/// A safekeeper's number.
pub type Member = u64;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Branch {
    #[serde(with = "text")]
    pub id: TimelineId,
    /// Name of its tenant.
    pub tenant: String,
    pub name: String,
    pub kind: Kind,
    /// Name of the branch it was made from, whose head a reset takes over; none for a root.
    pub parent: Option<String>,
    #[serde(default, with = "text::option")]
    pub parent_id: Option<TimelineId>,
    /// The branch whose history it continues at `start_lsn`; none for a root. It may be deleted.
    pub ancestor: Option<String>,
    #[serde(default, with = "text::option")]
    pub ancestor_id: Option<TimelineId>,
    /// The branch in whose files its reads continue; none if it has all its data itself. It may be deleted.
    #[serde(default)]
    pub reads_from: Option<String>,
    #[serde(default, with = "text::option")]
    pub reads_from_id: Option<TimelineId>,
    /// The WAL that it began with ends here; its own WAL follows.
    #[serde(with = "text")]
    pub start_lsn: Lsn,
    /// Older states cannot be read.
    #[serde(with = "text")]
    pub readable_lsn: Lsn,
    /// Start of the record that ends at `start_lsn`.
    #[serde(with = "text")]
    pub prev_record_lsn: Lsn,
    pub state: BranchState,
    #[serde(with = "text")]
    pub system_id: u64,
    /// PG_VERSION_NUM of the server it was made by.
    pub postgres_version: u32,
    /// Microseconds since 1970, UTC.
    pub created_at_us: i64,
    /// When it expires; never if null.
    pub expires_at_us: Option<i64>,
    /// When it was last reset or restored; never if null. Its LSNs belong to the timeline since then.
    #[serde(default)]
    pub replaced_at_us: Option<i64>,
    /// The safekeepers that have its timeline; none before its first endpoint started.
    pub safekeepers: Vec<Member>,
    /// Numbers the changes of its safekeepers. 0 if it has no membership: it was never started, or an earlier release started it.
    #[serde(default)]
    pub safekeepers_revision: u64,
    /// The safekeepers that it is moving to. Until the move ends, commits need a majority of these too.
    #[serde(default)]
    pub next_safekeepers: Vec<Member>,
    #[serde(with = "text")]
    pub last_record_lsn: Lsn,
    #[serde(with = "text")]
    pub disk_consistent_lsn: Lsn,
    /// Bytes of all relations at `last_record_lsn`.
    pub logical_size: u64,
    /// Bytes of its own files on the pageserver's disk.
    #[serde(default)]
    pub disk_size: u64,
    /// Why its ingest stopped.
    #[serde(default)]
    pub stopped: Option<String>,
}

impl Branch {
    /// The LSN at which it left its ancestor's history.
    pub fn branched_at(&self) -> Option<Lsn> {
        self.ancestor_id.or(self.parent_id).map(|_| self.start_lsn)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    #[default]
    Branch,
    /// The old head of a branch that was restored.
    Backup,
    /// Holds the moment that a read-only endpoint shows, and is deleted with the endpoint.
    Snapshot,
    /// Follows a Postgres server outside Ironpage; read-only.
    Follow,
    /// History from before the cluster was restored from its bucket; read-only.
    Archive,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Kind::Branch => "branch",
            Kind::Backup => "backup",
            Kind::Snapshot => "snapshot",
            Kind::Follow => "follow",
            Kind::Archive => "archive",
        })
    }
}

/// State of a branch or a tenant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BranchState {
    Creating,
    Active,
    Deleting,
}

impl fmt::Display for BranchState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            BranchState::Creating => "creating",
            BranchState::Active => "active",
            BranchState::Deleting => "deleting",
        })
    }
}

/// A moment in a branch's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub enum At {
    #[serde(rename = "at_lsn", with = "text")]
    Lsn(Lsn),
    /// Microseconds since 1970, UTC.
    #[serde(rename = "at_timestamp_us")]
    TimestampUs(i64),
}

/// A branch to be made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct NewBranch {
    pub name: String,
    /// Name of the parent.
    pub from: String,
    /// The parent's head if none.
    #[serde(flatten)]
    pub at: Option<At>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
    pub kind: Kind,
}

/// Answer to a create.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Created {
    pub branch: Branch,
    /// The requested LSN, if the request had one.
    #[serde(default, with = "text::option")]
    pub requested_lsn: Option<Lsn>,
    /// The branch point: a record's end.
    #[serde(with = "text")]
    pub lsn: Lsn,
    /// Whether `requested_lsn` was not a record's end, so that `lsn` differs from it.
    pub rounded: bool,
}

/// Where a branch made at a moment would begin.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct Point {
    /// Name of the branch whose history has `lsn`.
    pub ancestor: String,
    #[serde(with = "text")]
    pub lsn: Lsn,
}

#[derive(Deserialize)]
pub struct Reset {
    pub branch: Branch,
}

/// Answer to a restore.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restored {
    pub branch: Branch,
    /// The old head, which is now a branch of its own.
    pub backup: Branch,
    #[serde(default, with = "text::option")]
    pub requested_lsn: Option<Lsn>,
    #[serde(with = "text")]
    pub lsn: Lsn,
    pub rounded: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LsnOfTime {
    #[serde(with = "text")]
    pub lsn: Lsn,
    /// Time of the last commit before `lsn`.
    #[serde(default)]
    pub last_commit_timestamp_us: Option<i64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimeOfLsn {
    /// Time of the last commit at or before `lsn`.
    pub timestamp_us: i64,
    /// End of that commit's record, or the LSN asked for.
    #[serde(with = "text")]
    pub lsn: Lsn,
}

/// What kind of refusal it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApiCode {
    NotFound,
    Exists,
    BadRequest,
    HasChildren,
    OutOfRange,
    Conflict,
    Unavailable,
    Internal,
    /// A code of a later release.
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
pub struct Failure {
    pub error: FailureBody,
}

#[derive(Deserialize)]
pub struct FailureBody {
    pub code: ApiCode,
    pub message: String,
}

#[derive(Deserialize)]
pub struct Tenants {
    pub tenants: Vec<Tenant>,
}

#[derive(Deserialize)]
pub struct Branches {
    pub branches: Vec<Branch>,
}
