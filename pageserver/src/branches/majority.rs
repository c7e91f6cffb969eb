//! Acknowledges a change of tenants or branches only once a majority of the safekeepers has it.
//!
//! Any pageserver that takes a tenant over reads that majority, so it finds every acknowledged change. Snapshots are left out: a
//! read-only endpoint makes its snapshot again if that is lost, and so it can start while the safekeepers are down.

use super::{BranchError, Branches};
use crate::metadata::{BranchKind, BranchRecord};
use crate::planted::planted;
use ironpage_layout::TenantId;

impl Branches {
    /// Succeeds only if no other pageserver had taken the tenant over before the call. So what the caller has read of the tenant
    /// before was not out of date. Called before a change, it keeps a pageserver from making one that it could not acknowledge.
    pub async fn confirm_owner(&self, tenant: TenantId) -> Result<(), BranchError> {
        let (_visit, _) = (self.visit(tenant)?, self.own_placement(tenant)?);
        if planted("change-acknowledged-from-one-disk") {
            return Ok(());
        }
        self.mirrors().confirm(self, tenant).await.map_err(|why| self.unconfirmed(tenant, why))
    }

    /// Reads need no majority. But on a directory that is known to be outdated, they may show a state that their branch has left.
    pub fn refuse_if_outdated(&self, tenant: TenantId) -> Result<(), BranchError> {
        self.mirrors().why_outdated(tenant).map_or(Ok(()), |why| Err(self.unconfirmed(tenant, why)))
    }

    fn unconfirmed(&self, tenant: TenantId, why: String) -> BranchError {
        let name = self.state().tenant(tenant).map_or_else(|| tenant.to_string(), |tenant| tenant.name.clone());
        BranchError::Unconfirmed { name, why }
    }

    /// Waits until a majority has the tenant's present records.
    pub async fn acknowledge(&self, tenant: TenantId) -> Result<(), BranchError> {
        if planted("change-acknowledged-from-one-disk") {
            return Ok(());
        }
        let _visit = self.visit(tenant)?;
        self.mirrors().secure(self, tenant).await.map_err(|why| BranchError::Unacknowledged { why })
    }

    /// Call this before a branch of this kind is made or changed.
    pub(super) async fn before_change(&self, tenant: TenantId, kind: BranchKind) -> Result<(), BranchError> {
        if kind == BranchKind::Snapshot { Ok(()) } else { self.confirm_owner(tenant).await }
    }

    /// Call this before the client hears of the change.
    pub(super) async fn after_change(&self, branch: &BranchRecord) -> Result<(), BranchError> {
        // The hand-over of a tenant may be over already, and its next owner would miss a snapshot on which an endpoint starts.
        let is_exempt = branch.kind == BranchKind::Snapshot && !self.is_leaving(branch.tenant);
        if is_exempt { Ok(()) } else { self.acknowledge(branch.tenant).await }
    }
}
