//! The pageserver's HTTP API: tenants and branches, the metadata of a cluster.
//!
//! Calls block, use one connection per request, and never wait forever. A refusal by the pageserver becomes
//! [`Error::Api`] with its code. If there is no valid answer, the error names the pageserver, the request and the way
//! out.

pub use ironpage_storage_api::{
    ApiCode, At, Branch, BranchState, Created, Kind, LsnOfTime, Member, NewBranch, Point, Report, Restored, Tenant, TimeOfLsn,
    storage, text,
};

use crate::error::{Error, Result};
use ironpage_layout::{BlockNumber, Fork, Lsn, RelTag, TenantId, TimelineId};
use ironpage_storage_api::catalog::Catalog;
use ironpage_storage_api::moves::{Losses, Moves};
use ironpage_storage_api::pageservers::{Drain, MoveTenant, Ordered, Pageservers, Rebalance, Rebuilt};
use ironpage_storage_api::scrub::Reports;
use ironpage_storage_api::usage::Readings;
use ironpage_storage_api::{
    AddSafekeepers, Branches, Failure, NewTenant, PatchBranch, PatchTenant, PointInTime, ReplicaReport, Reset, ResetBranch,
    Tenants, bucket,
};
use ironpage_storage_client::Peer;
use ironpage_storage_client::ScrubRequest;
use ironpage_storage_client::http::Http;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use storage::{ExplainedPage, Layers};

/// How long an answer may take. A create waits for WAL to be ingested and flushed, a delete for files to go.
const ANSWER: Duration = Duration::from_secs(120);
/// How much an error shows of an answer that is not the pageserver's.
const SHOWN_MAX: usize = 200;

/// A client of one pageserver.
pub struct Api {
    peer: Peer,
    http: Http,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Method {
    Get,
    Post,
    Put,
    Patch,
    Delete,
}

impl Method {
    fn word(self) -> &'static str {
        match self {
            Method::Get => "GET",
            Method::Post => "POST",
            Method::Put => "PUT",
            Method::Patch => "PATCH",
            Method::Delete => "DELETE",
        }
    }
}

/// What else is deleted or replaced together with a branch or a tenant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Nothing: a branch with children and a tenant with branches are refused.
    Alone,
    /// All descendants of a branch, or all branches of a tenant.
    Recursive,
    /// Nothing, and the children of a deleted branch stay without a parent.
    KeepChildren,
}

/// A page of a relation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Page {
    pub rel: RelTag,
    pub fork: Fork,
    pub block: BlockNumber,
}

impl Reach {
    pub fn of(recursive: bool) -> Reach {
        if recursive { Reach::Recursive } else { Reach::Alone }
    }

    fn query(self) -> &'static str {
        match self {
            Reach::Alone => "",
            Reach::Recursive => "?recursive=true",
            Reach::KeepChildren => "?keep_children=true",
        }
    }
}

impl Api {
    /// A client of the pageserver whose HTTP listens at the peer's address. Nothing is sent yet.
    pub fn new(peer: Peer) -> Api {
        Api::with_patience(peer, ANSWER)
    }

    pub fn with_patience(peer: Peer, answer: Duration) -> Api {
        Api { http: Http::new(peer.address, answer), peer }
    }

    /// Checks that the pageserver answers.
    pub fn ping(&self) -> Result<()> {
        self.tell(Method::Get, "/v1/status", None)
    }

    pub fn report(&self) -> Result<Report> {
        self.ask(Method::Get, "/v1/status", None)
    }

    /// How much the bucket has. `None` if the pageserver has no bucket.
    pub fn bucket(&self) -> Result<Option<bucket::Status>> {
        found(self.ask(Method::Get, "/v1/bucket", None))
    }

    /// The scrubs of all pageservers.
    pub fn scrub(&self, request: ScrubRequest) -> Result<Reports> {
        self.ask(if request == ScrubRequest::Begin { Method::Post } else { Method::Get }, "/v1/scrub", None)
    }

    /// What has yet to move to other safekeepers. `None` from an earlier release.
    pub fn moves(&self) -> Result<Option<Moves>> {
        found(self.ask(Method::Get, "/v1/safekeepers", None))
    }

    /// The branches that have no majority without these safekeepers.
    pub fn losses(&self, lost: &BTreeSet<Member>) -> Result<Losses> {
        let lost: Vec<_> = lost.iter().map(Member::to_string).collect();
        self.ask(Method::Get, &format!("/v1/safekeepers/losses?lost={}", lost.join(",")), None)
    }

    /// `None` from an earlier release.
    pub fn pageservers(&self) -> Result<Option<Pageservers>> {
        found(self.ask(Method::Get, "/v1/pageservers", None))
    }

    /// This and the next two return once the moves are ordered.
    pub fn move_tenant(&self, tenant: &str, request: MoveTenant) -> Result<Ordered> {
        self.ask(Method::Post, &format!("{}/move", tenant_path(tenant)), Some(to_json(&request)?))
    }

    pub fn drain(&self, pageserver: u64, request: Drain) -> Result<Ordered> {
        self.ask(Method::Post, &format!("/v1/pageservers/{pageserver}/drain"), Some(to_json(&request)?))
    }

    pub fn rebalance(&self, request: Rebalance) -> Result<Ordered> {
        self.ask(Method::Post, "/v1/pageservers/rebalance", Some(to_json(&request)?))
    }

    pub fn cancel_drain(&self, pageserver: u64) -> Result<()> {
        self.tell(Method::Delete, &format!("/v1/pageservers/{pageserver}/drain"), None)
    }

    /// Returns once its tenants have other owners.
    pub fn fail_over(&self, pageserver: u64) -> Result<Ordered> {
        self.ask(Method::Put, &format!("/v1/pageservers/{pageserver}/failure"), None)
    }

    pub fn end_failure(&self, pageserver: u64) -> Result<()> {
        self.tell(Method::Delete, &format!("/v1/pageservers/{pageserver}/failure"), None)
    }

    pub fn remove_pageserver(&self, pageserver: u64) -> Result<()> {
        self.tell(Method::Delete, &format!("/v1/pageservers/{pageserver}"), None)
    }

    /// Makes all pageservers use the safekeeper list of this one.
    pub fn share_safekeeper_list(&self) -> Result<()> {
        self.tell(Method::Post, "/v1/safekeepers/source", None)
    }

    /// Fails unless the pageserver has a copy of the cluster map.
    pub fn check_map(&self) -> Result<()> {
        self.tell(Method::Get, "/v1/pageservers/map", None)
    }

    pub fn rebuild_map(&self) -> Result<Rebuilt> {
        self.ask(Method::Post, "/v1/pageservers/rebuild-map", None)
    }

    /// The next page of the meter's readings. The pageserver may delete those before `after`.
    pub fn take_readings(&self, after: Option<&str>) -> Result<Readings> {
        self.ask(Method::Post, "/v1/usage", Some(serde_json::json!({ "after": after })))
    }

    pub fn tenants(&self) -> Result<Vec<Tenant>> {
        self.ask(Method::Get, "/v1/tenants", None).map(|Tenants { tenants }| tenants)
    }

    /// Finds a tenant by its name, or by its id as 32 hexadecimal digits.
    pub fn tenant(&self, tenant: &str) -> Result<Tenant> {
        self.ask(Method::Get, &tenant_path(tenant), None)
    }

    /// `None` if there is none of that name.
    pub fn find_tenant(&self, tenant: &str) -> Result<Option<Tenant>> {
        found(self.tenant(tenant))
    }

    /// Has the pageserver try again to recover a tenant, or waits for the attempt that runs. It may still run afterwards.
    pub fn recover_tenant(&self, tenant: &str, request: bucket::RecoverTenant) -> Result<()> {
        self.tell(Method::Post, &format!("{}/recover", tenant_path(tenant)), Some(to_json(&request)?))
    }

    pub fn create_tenant(&self, name: &str, id: Option<TenantId>) -> Result<Tenant> {
        let new = NewTenant { name: name.into(), id: id.map(|id| id.to_string()) };
        self.ask(Method::Post, "/v1/tenants", Some(to_json(&new)?))
    }

    pub fn set_history(&self, tenant: &str, seconds: u32) -> Result<Tenant> {
        self.ask(Method::Patch, &tenant_path(tenant), Some(to_json(&PatchTenant { history_seconds: Some(seconds) })?))
    }

    /// Waits until a majority of the safekeepers has the tenant as it is now. A change whose request has failed may be visible before that.
    pub fn secure_tenant(&self, tenant: &str) -> Result<()> {
        let nothing = to_json(&PatchTenant { history_seconds: None })?;
        found(self.tell(Method::Patch, &tenant_path(tenant), Some(nothing))).map(drop)
    }

    pub fn delete_tenant(&self, tenant: &str, reach: Reach) -> Result<()> {
        self.tell(Method::Delete, &format!("{}{}", tenant_path(tenant), reach.query()), None)
    }

    /// All branches that exist, without those that are being created or deleted.
    pub fn branches(&self, tenant: &str) -> Result<Vec<Branch>> {
        let Branches { mut branches } = self.ask(Method::Get, &format!("{}/branches", tenant_path(tenant)), None)?;
        branches.retain(|branch| branch.state == BranchState::Active);
        Ok(branches)
    }

    /// Finds a branch by its name, or by its id as 32 hexadecimal digits. A branch that is being deleted no longer
    /// exists: its name may already belong to another one.
    pub fn branch(&self, tenant: &str, branch: &str) -> Result<Branch> {
        let found: Branch = self.ask(Method::Get, &branch_path(tenant, branch), None)?;
        if found.state == BranchState::Deleting {
            let message = format!("branch {}, which was '{}', is gone", found.id, found.name);
            return Err(Error::Api { peer: self.peer.name.clone(), code: ApiCode::NotFound, message });
        }
        Ok(found)
    }

    /// Finds the ancestor of a branch, even if it is deleted. Its record and its WAL stay until that branch has been written to.
    pub fn ancestor(&self, tenant: TenantId, ancestor: TimelineId) -> Result<Branch> {
        self.ask(Method::Get, &branch_path(&tenant.to_string(), &ancestor.to_string()), None)
    }

    /// `None` if there is no such branch, or no such tenant.
    pub fn find_branch(&self, tenant: &str, branch: &str) -> Result<Option<Branch>> {
        found(self.branch(tenant, branch))
    }

    /// The branch is durable when this returns.
    pub fn create_branch(&self, tenant: &str, new: &NewBranch) -> Result<Created> {
        self.ask(Method::Post, &format!("{}/branches", tenant_path(tenant)), Some(to_json(new)?))
    }

    pub fn rename_branch(&self, tenant: &str, branch: &str, name: &str) -> Result<Branch> {
        self.ask(
            Method::Patch,
            &branch_path(tenant, branch),
            Some(to_json(&PatchBranch { name: Some(name.into()), ttl_seconds: None })?),
        )
    }

    /// Fails unless the pageserver could acknowledge a change of the branch now. It changes nothing.
    pub fn confirm_branch(&self, tenant: &str, branch: &str) -> Result<()> {
        self.tell(Method::Patch, &branch_path(tenant, branch), Some(to_json(&PatchBranch { name: None, ttl_seconds: None })?))
    }

    /// Makes the branch expire after so many seconds, or never with `None`.
    pub fn set_ttl(&self, tenant: &str, branch: &str, seconds: Option<u64>) -> Result<Branch> {
        self.ask(
            Method::Patch,
            &branch_path(tenant, branch),
            Some(to_json(&PatchBranch { name: None, ttl_seconds: Some(seconds) })?),
        )
    }

    pub fn delete_branch(&self, tenant: &str, branch: &str, reach: Reach) -> Result<()> {
        self.tell(Method::Delete, &format!("{}{}", branch_path(tenant, branch), reach.query()), None)
    }

    /// A new timeline from the parent's present head takes the branch's name.
    pub fn reset_branch(&self, tenant: &str, branch: &str, reach: Reach) -> Result<Branch> {
        let body = to_json(&ResetBranch { recursive: reach == Reach::Recursive })?;
        let reset: Reset = self.ask(Method::Post, &format!("{}/reset", branch_path(tenant, branch)), Some(body))?;
        Ok(reset.branch)
    }

    /// A new timeline from the branch at `at` takes its name; the old one stays as a backup.
    pub fn restore_branch(&self, tenant: &str, branch: &str, at: At) -> Result<Restored> {
        self.ask(Method::Post, &format!("{}/restore", branch_path(tenant, branch)), Some(to_json(&PointInTime::from(at))?))
    }

    /// Notes durably that these safekeepers have the branch's timeline. A pageserver with a roster only takes the first such note, so
    /// read the branch again afterwards.
    pub fn add_safekeepers(&self, tenant: &str, branch: &str, members: &[Member]) -> Result<()> {
        self.tell(
            Method::Put,
            &format!("{}/safekeepers", branch_path(tenant, branch)),
            Some(to_json(&AddSafekeepers { members: members.into() })?),
        )
    }

    /// Takes or renews the lease of a read replica.
    pub fn renew_replica(&self, tenant: &str, branch: &str, name: &str, report: ReplicaReport) -> Result<Branch> {
        self.ask(Method::Put, &format!("{}/replicas/{name}", branch_path(tenant, branch)), Some(to_json(&report)?))
    }

    pub fn end_replica(&self, tenant: &str, branch: &str, name: &str) -> Result<()> {
        self.tell(Method::Delete, &format!("{}/replicas/{name}", branch_path(tenant, branch)), None)
    }

    /// The LSN just before the first commit after this time, which is in microseconds since 1970.
    pub fn lsn_of_time(&self, tenant: &str, branch: &str, timestamp_us: i64) -> Result<LsnOfTime> {
        self.ask(Method::Get, &format!("{}/lsn?timestamp_us={timestamp_us}", branch_path(tenant, branch)), None)
    }

    /// Where a branch from this one at `at` would begin. An error if its history has no such moment.
    pub fn point(&self, tenant: &str, branch: &str, at: At) -> Result<Point> {
        let query = match at {
            At::Lsn(lsn) => format!("lsn={lsn}"),
            At::TimestampUs(time) => format!("timestamp_us={time}"),
        };
        self.ask(Method::Get, &format!("{}/point?{query}", branch_path(tenant, branch)), None)
    }

    /// The time of the last commit at or before `lsn`.
    pub fn time_of_lsn(&self, tenant: &str, branch: &str, lsn: Lsn) -> Result<TimeOfLsn> {
        self.ask(Method::Get, &format!("{}/timestamp?lsn={lsn}", branch_path(tenant, branch)), None)
    }

    /// The roles and databases of a branch at an LSN, or else after all acknowledged commits.
    pub fn catalog(&self, tenant: &str, branch: &str, at: Option<Lsn>) -> Result<Catalog> {
        let query = at.map(|lsn| format!("?lsn={lsn}")).unwrap_or_default();
        self.ask(Method::Get, &format!("{}/catalog{query}", branch_path(tenant, branch)), None)
    }

    /// What is stored for a branch. Lists all its files, or only so many of the largest.
    pub fn layers(&self, tenant: &str, branch: &str, largest: Option<usize>) -> Result<Layers> {
        let query = largest.map(|count| format!("?largest={count}")).unwrap_or_default();
        self.ask(Method::Get, &format!("{}/layers{query}", branch_path(tenant, branch)), None)
    }

    /// The versions that produce a page at an LSN, or else after all acknowledged commits.
    pub fn explain(&self, tenant: &str, branch: &str, page: Page, at: Option<Lsn>) -> Result<ExplainedPage> {
        let Page { rel: RelTag { tablespace, database, relation }, fork, block: BlockNumber(block) } = page;
        let fork = fork.suffix().strip_prefix('_').unwrap_or("main");
        let at = at.map(|lsn| format!("&lsn={lsn}")).unwrap_or_default();
        let query = format!("tablespace={tablespace}&database={database}&relation={relation}&fork={fork}&block={block}{at}");
        self.ask(Method::Get, &format!("{}/explain?{query}", branch_path(tenant, branch)), None)
    }

    fn tell(&self, method: Method, path: &str, body: Option<Value>) -> Result<()> {
        self.send(method, path, body).map(drop)
    }

    fn ask<T: DeserializeOwned>(&self, method: Method, path: &str, body: Option<Value>) -> Result<T> {
        let text = self.send(method, path, body)?;
        serde_json::from_str(&text).map_err(|error| self.strange(method, path, &format!("{error} in {}", shown(&text))))
    }

    /// The body of a success.
    fn send(&self, method: Method, path: &str, body: Option<Value>) -> Result<String> {
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let (status, text) = self.http.send(method.word(), path, body).map_err(|error| self.no_answer(method, path, &error))?;
        if (200..300).contains(&status) {
            return Ok(text);
        }
        match serde_json::from_str::<Failure>(&text) {
            Ok(Failure { error }) => Err(Error::Api { peer: self.peer.name.clone(), code: error.code, message: error.message }),
            Err(_) => Err(self.strange(method, path, &format!("status {status} with {}", shown(&text)))),
        }
    }

    fn no_answer(&self, method: Method, path: &str, error: &std::io::Error) -> Error {
        Error::ApiUnreachable {
            peer: self.peer.name.clone(),
            address: self.peer.address,
            request: format!("{} {path}", method.word()),
            why: error.to_string(),
        }
    }

    fn strange(&self, method: Method, path: &str, why: &str) -> Error {
        let (peer, address) = (self.peer.name.clone(), self.peer.address);
        Error::ApiStrange { peer, address, request: format!("{} {path}", method.word()), why: why.into() }
    }
}

fn tenant_path(tenant: &str) -> String {
    format!("/v1/tenants/{}", escaped(tenant))
}

fn branch_path(tenant: &str, branch: &str) -> String {
    format!("{}/branches/{}", tenant_path(tenant), escaped(branch))
}

/// A name as part of a path. Valid names need no escapes, but others must reach the pageserver unchanged too.
fn escaped(name: &str) -> String {
    let mut path = String::new();
    for byte in name.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' => path.push(char::from(byte)),
            _ => path += &format!("%{byte:02X}"),
        }
    }
    path
}

fn to_json<T: serde::Serialize>(body: &T) -> Result<Value> {
    serde_json::to_value(body).map_err(|error| Error::Refused(format!("a request cannot be written as JSON: {error}")))
}

fn found<T>(answer: Result<T>) -> Result<Option<T>> {
    match answer {
        Err(Error::Api { code: ApiCode::NotFound, .. }) => Ok(None),
        answer => answer.map(Some),
    }
}

/// The beginning of an answer, on one line.
fn shown(text: &str) -> String {
    let start: String = text.chars().take(SHOWN_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
    if start.is_empty() { "nothing".into() } else { format!("'{start}'") }
}

#[cfg(test)]
mod tests;
