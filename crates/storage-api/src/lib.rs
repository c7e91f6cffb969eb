//! The JSON objects of every HTTP API, for servers and clients alike. docs/openapi.json describes them.
//!
//! Readers of an answer ignore unknown fields, so later releases can add some. Readers of a request refuse them, because a
//! misspelt field would otherwise be ignored silently. Requests keep LSNs and ids as text, so that the server can say which
//! field is wrong. Times are microseconds since 1970 UTC.

mod branch;
pub mod bucket;
pub mod catalog;
mod failure;
mod history;
pub mod moves;
pub mod pageservers;
pub mod scrub;
mod status;
pub mod storage;
mod tenant;
pub mod text;
pub mod usage;

pub use branch::{
    AddSafekeepers, Branch, BranchState, Branches, Created, Kind, Member, NewBranch, PatchBranch, Replica, ReplicaReport, Reset,
    ResetBranch, Restored, Slot,
};
pub use failure::{ApiCode, Failure, FailureBody};
pub use history::{At, LsnOfTime, Point, PointInTime, TimeOfLsn};
pub use status::{Report, Status};
pub use tenant::{NewTenant, PatchTenant, Tenant, Tenants};
