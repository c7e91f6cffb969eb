//! Finds the timeline that the name of a branch leads to.

use crate::api::{Api, ApiCode, Branch, Kind};
use crate::error::{Error, Result};
use crate::ticket::SUBSCRIPTIONS_MARKER;
use ironpage_layout::Major;
use ironpage_layout::TenantId;
use ironpage_storage_client::Identity;
use std::path::Path;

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

    /// Whether the pages are as a followed server's WAL left them, so that sequences may be behind the values that were used
    /// (compute-ext/shim/followed.c). `data_dir` has the files of the branch. If nobody can tell any more, the answer is yes,
    /// which at worst skips some values.
    pub fn is_as_followed(&self, api: &Api, data_dir: &Path) -> Result<bool> {
        // The first primary of this branch, or of an ancestor, has done what is needed.
        if data_dir.join(SUBSCRIPTIONS_MARKER).exists() {
            return Ok(false);
        }
        let mut root = self.branch.clone();
        while let Some(ancestor) = root.ancestor_id {
            root = match api.ancestor(self.tenant, ancestor) {
                Err(Error::Api { code: ApiCode::NotFound, .. }) => return Ok(true),
                // The token of a read-only endpoint covers only its snapshot.
                Err(Error::Api { code: ApiCode::Denied, .. }) if self.branch.kind == Kind::Snapshot => return Ok(true),
                found => found?,
            };
        }
        // A restore turns a followed branch into an archive. Unlike an import, that is readable only from the end of its backup.
        let was_followed = root.kind == Kind::Follow || root.readable_lsn > root.start_lsn;
        let had_ancestor = root.parent_id.is_some() || root.replaced_at_us.is_some();
        Ok(was_followed || had_ancestor)
    }

    /// Fails unless the branch is one that primaries write to.
    pub fn check_replicable(&self) -> Result<()> {
        let why = match self.branch.kind {
            Kind::Branch | Kind::Backup => return Ok(()),
            Kind::Snapshot | Kind::Archive => "never changes",
            Kind::Follow => "follows another server",
        };
        let name = &self.branch.name;
        Err(Error::Refused(format!("branch '{name}' {why}, so it cannot have replicas: start a read-only endpoint with --at")))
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
