//! Finds the timeline that the name of a branch leads to.

use crate::api::{Api, Branch};
use crate::error::Result;
use ironpage_client::Identity;
use ironpage_layout::Major;
use ironpage_layout::TenantId;

/// An existing branch, with the ids that identify its timeline.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    pub tenant: TenantId,
    pub branch: Branch,
}

impl Place {
    /// `branch` is a name or an id. The tenant's id is asked for unless the caller knows it.
    pub fn find(api: &Api, tenant: &str, tenant_id: Option<TenantId>, branch: &str) -> Result<Place> {
        let id = match tenant_id {
            Some(id) => id,
            None => api.tenant(tenant)?.id,
        };
        Ok(Place { tenant: id, branch: api.branch(tenant, branch)? })
    }

    /// The version of Postgres that the branch's data belongs to.
    pub fn major(&self) -> Result<Major> {
        Ok(Major::supporting(self.branch.postgres_version)?)
    }

    /// The ids by which daemons and the extension know the timeline.
    pub fn identity(&self) -> Identity {
        Identity {
            tenant: self.tenant,
            timeline: self.branch.id,
            system_id: self.branch.system_id,
            postgres_version: self.branch.postgres_version,
        }
    }
}
