//! Tenants.

use super::{BranchError, Branches, find_tenant, micros, now_us, random_id};
use crate::metadata::{BranchKind, BranchRecord, Record, State, TenantRecord, TenantState};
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
        // The map may have this name or id for a tenant of another pageserver.
        for taken in [name, &id.to_string()].into_iter().filter(|taken| self.tenant(taken).is_err()) {
            self.refuse_unless_owner(taken).await?;
        }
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
                return self.acknowledge(id).await.map(|()| tenant);
            }
            // A tenant with this id was just deleted, and its directory still exists.
            removed.await;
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
