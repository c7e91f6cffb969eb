//! Tenants.

use super::{BranchError, Branches, find_tenant, micros, now_us, random_id};
use crate::metadata::{BranchKind, BranchRecord, Invalid, Record, State, TenantRecord, TenantState};
use crate::placement::coordinating;
use ironpage_daemon::info;
use ironpage_layout::TenantId;

impl Branches {
    /// Creates a tenant. If a tenant with this id and this name exists already, returns that one.
    pub async fn create_tenant(&self, name: &str, id: Option<TenantId>) -> Result<TenantRecord, BranchError> {
        let id = match id {
            Some(id) => id,
            None => TenantId(random_id()),
        };
        [name, &id.to_string()].into_iter().try_for_each(|name| self.refuse_unrecovered(name))?;
        let _visit = self.visit(id)?;
        self.update_map(id, name).await?;
        let tenant = TenantRecord {
            id,
            name: name.to_string(),
            state: TenantState::Active,
            created_at_us: now_us(),
            history_seconds: None,
        };
        let make = |state: &State| match state.tenant(id) {
            Some(there) if there.name == name && there.state == TenantState::Active => Ok((Vec::new(), Some((**there).clone()))),
            Some(there) => {
                let why = format!("tenant {id} is there already; its name is '{}'", there.name);
                Err(BranchError::Conflict { why })
            }
            None if self.shared.leaving.borrow().contains(&id) => Ok((Vec::new(), None)),
            None => Ok((vec![Record::Tenant(tenant.clone())], Some(tenant.clone()))),
        };
        loop {
            let removed = self.shared.removed.notified();
            if let (_, Some(tenant)) = self.shared.journal.change(make).await? {
                self.acknowledge(id).await?;
                // The row comes last, so that a pageserver that follows it finds the tenant at the safekeepers.
                return self.update_map(id, name).await.map(|()| tenant);
            }
            // A tenant with this id was just deleted, and its directory still exists.
            removed.await;
        }
    }

    /// Brings the map up to date, and fails if it has this name or this id for another tenant.
    async fn update_map(&self, id: TenantId, name: &str) -> Result<(), BranchError> {
        let Some(placements) = self.placements() else { return Ok(()) };
        coordinating::catch_up(self, placements).await?;
        let map = placements.map();
        match (map.tenant_named(name), map.tenant(id)) {
            (Some(row), _) if row.id != id => {
                coordinating::remove_namesakes(self, placements).await;
                Err(Invalid::TenantExists { name: name.into() }.into())
            }
            (_, Some(row)) if row.name != name => {
                Err(BranchError::Conflict { why: format!("tenant {id} is there already; its name is '{}'", row.name) })
            }
            (_, Some(_)) if self.is_elsewhere(id) || self.is_arriving(id) => Err(self.not_here(id)),
            (_, None) if map.pageserver(placements.node()).is_none() => Err(BranchError::Conflict {
                why: "this pageserver was removed from the cluster; restart it to add it again".into(),
            }),
            _ => Ok(()),
        }
    }

    /// Sets how long the past of a tenant's branches stays readable. A longer window does not bring back what is gone.
    pub async fn set_history(&self, tenant: &str, seconds: u32) -> Result<TenantRecord, BranchError> {
        let id = self.tenant(tenant)?.id;
        let _visit = self.visit(id)?;
        self.confirm_owner(id).await?;
        let make = |state: &State| {
            let old = find_tenant(state, tenant)?;
            let tenant = TenantRecord { history_seconds: Some(seconds), ..(*old).clone() };
            // An archive expires when its end leaves the window.
            let longer_us = micros(tenant.history()) - micros(old.history());
            let archives = state.branches_of(old.id).filter(|branch| branch.kind == BranchKind::Archive).map(|archive| {
                let expires_at_us = archive.expires_at_us.map(|at_us| at_us.saturating_add(longer_us));
                Record::Branch(BranchRecord { expires_at_us, ..(**archive).clone() })
            });
            Ok::<_, BranchError>((archives.chain([Record::Tenant(tenant.clone())]).collect(), tenant))
        };
        let (_, tenant) = self.shared.journal.change(make).await?;
        info!("tenant '{}' keeps {seconds} s of history", tenant.name);
        self.acknowledge(tenant.id).await?;
        Ok(tenant)
    }
}
