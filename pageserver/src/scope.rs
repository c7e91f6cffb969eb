//! Which branches the token of an endpoint covers.

use crate::metadata::{BranchKind, BranchRecord, State};
use ironpage_auth::Scope;
use ironpage_layout::{TenantId, TimelineId};

/// Whether the timeline is the endpoint's own. `record` is the timeline's, if it exists.
pub fn owns(scope: &Scope, (tenant, timeline): (TenantId, TimelineId), record: Option<&BranchRecord>) -> bool {
    match scope {
        Scope::Branch(own) => (own.tenant, own.timeline) == (tenant, timeline),
        Scope::Replica(own) => (own.tenant, own.timeline) == (tenant, timeline),
        Scope::Snapshot(own) => record.is_some_and(|it| {
            (it.tenant, it.kind, &it.name) == (own.tenant, BranchKind::Snapshot, &own.name)
                && (it.ancestor, it.start_lsn) == (Some(own.of.timeline), own.of.lsn)
        }),
        Scope::Admin | Scope::Metrics => false,
    }
}

/// The tenant of an endpoint, and the name of its branch or snapshot.
pub fn home(scope: &Scope) -> Option<(TenantId, &str)> {
    match scope {
        Scope::Branch(own) => Some((own.tenant, &own.name)),
        Scope::Replica(own) => Some((own.tenant, &own.name)),
        Scope::Snapshot(own) => Some((own.tenant, &own.name)),
        Scope::Admin | Scope::Metrics => None,
    }
}

/// Whether the endpoint's branch continues the history of `record`.
pub fn descends_from(scope: &Scope, record: &BranchRecord, state: &State) -> bool {
    let Scope::Branch(own) = scope else { return false };
    let mut line = std::iter::successors(Some(own.timeline), |id| state.branch(own.tenant, *id)?.ancestor);
    own.tenant == record.tenant && line.any(|id| id == record.timeline)
}
