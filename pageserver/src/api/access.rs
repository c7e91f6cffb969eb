//! The requests that a token with a narrow scope allows. Whatever is not named here needs an administrator.

use super::route::Endpoint;
use super::{Call, input};
use crate::scope;
use ironpage_auth::Scope;
use ironpage_storage_api::{NewBranch, PatchBranch};

impl Call<'_> {
    pub(super) fn is_within(&self, scope: &Scope, endpoint: Endpoint) -> bool {
        let Some((tenant, name)) = scope::home(scope) else { return endpoint == Endpoint::Metrics };
        let branches = self.service.branches();
        // An endpoint may learn that its tenant is gone.
        let Ok(found) = branches.tenant(self.name(0)) else {
            let has_row = branches.placements().is_some_and(|placements| placements.of(tenant).is_some());
            let is_own =
                || branches.placements().and_then(|placements| placements.find(self.name(0))).is_some_and(|row| row.id == tenant);
            let is_gone = branches.state().tenant(tenant).is_none() && (!has_row || is_own());
            return is_gone && matches!(endpoint, Endpoint::Tenant | Endpoint::Branch);
        };
        if found.id != tenant {
            return false;
        }
        let record = branches.branch(self.name(0), self.name(1)).ok();
        let timeline = record.as_ref().map(|record| record.timeline).or_else(|| self.name(1).parse().ok());
        let is_own = timeline.is_some_and(|timeline| scope::owns(scope, (tenant, timeline), record.as_deref()));
        // A snapshot that has expired is only known by an id, which its token does not have.
        let is_gone = record.is_none() && timeline.is_some();
        match (endpoint, scope) {
            (Endpoint::Tenant, _) => true,
            (Endpoint::Branch, _) => {
                let is_ancestor = || record.as_ref().is_some_and(|record| scope::descends_from(scope, record, &branches.state()));
                is_own || is_gone || self.name(1) == name || is_ancestor()
            }
            (Endpoint::AddSafekeepers, Scope::Branch(_)) => is_own,
            (Endpoint::RenewReplica | Endpoint::EndReplica, Scope::Replica(own)) => is_own && self.name(2) == own.endpoint,
            (Endpoint::CreateBranch, Scope::Snapshot(own)) => input::body::<NewBranch>(self.body).is_ok_and(|new| {
                let (from, lsn) = (new.from.parse().ok(), new.at_lsn.and_then(|lsn| lsn.parse().ok()));
                (new.name.as_str(), new.kind.as_deref(), from, lsn)
                    == (name, Some("snapshot"), Some(own.of.timeline), Some(own.of.lsn))
                    && new.ttl_seconds.is_some()
            }),
            (Endpoint::PatchBranch, Scope::Snapshot(_)) => {
                let renews = |patch| matches!(patch, PatchBranch { name: None, ttl_seconds: Some(Some(_)) });
                (is_own || is_gone) && input::body(self.body).is_ok_and(renews)
            }
            (Endpoint::DeleteBranch, Scope::Snapshot(_)) => (is_own || is_gone) && self.query.none().is_ok(),
            _ => false,
        }
    }
}
