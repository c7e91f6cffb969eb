//! Keeps work on a tenant from outlasting the tenant's stay on this pageserver.
//!
//! A tenant may leave and come back while the process runs. A request or a background task from its first stay would then write
//! old records, or acknowledge a change that was discarded. So each holds a [`Visit`], and a detach waits until all are gone.

use ironpage_io::futures::{First, race};
use ironpage_io::sync::Watch;
use ironpage_layout::TenantId;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Has an entry for each tenant that is visited or in transit.
#[derive(Default)]
pub(super) struct Tenures(Rc<RefCell<BTreeMap<TenantId, Rc<Tenure>>>>);

struct Tenure {
    /// Whether the tenant is being attached or detached. Its records and files are of no value then.
    is_in_transit: Watch<bool>,
    visits: Watch<usize>,
}

/// Delays the tenant's detach until it is dropped.
pub struct Visit {
    tenures: Tenures,
    tenant: TenantId,
    tenure: Rc<Tenure>,
}

impl Tenures {
    fn of(&self, tenant: TenantId) -> Rc<Tenure> {
        let new = || Rc::new(Tenure { is_in_transit: Watch::new(false), visits: Watch::new(0) });
        self.0.borrow_mut().entry(tenant).or_insert_with(new).clone()
    }

    /// `None` if the tenant is in transit.
    pub fn visit(&self, tenant: TenantId) -> Option<Visit> {
        let tenure = Some(self.of(tenant)).filter(|tenure| !tenure.is_in_transit.get())?;
        tenure.visits.set(tenure.visits.get() + 1);
        Some(Visit { tenures: Tenures(self.0.clone()), tenant, tenure })
    }

    pub fn is_in_transit(&self, tenant: TenantId) -> bool {
        self.0.borrow().get(&tenant).is_some_and(|tenure| tenure.is_in_transit.get())
    }

    pub fn all_in_transit(&self) -> Vec<TenantId> {
        self.0.borrow().iter().filter(|(_, tenure)| tenure.is_in_transit.get()).map(|(tenant, _)| *tenant).collect()
    }

    /// Refuses new visits, and ends the background tasks.
    pub fn begin_transit(&self, tenant: TenantId) {
        self.of(tenant).is_in_transit.set(true);
    }

    pub async fn wait_until_unvisited(&self, tenant: TenantId) {
        self.of(tenant).visits.wait_for(|visits| *visits == 0).await;
    }

    pub fn end_transit(&self, tenant: TenantId) {
        let tenure = self.0.borrow_mut().remove(&tenant);
        assert!(tenure.is_none_or(|tenure| tenure.visits.get() == 0), "tenant {tenant} was visited in transit");
    }
}

impl Visit {
    /// Runs `work`, but drops it when the tenant's detach begins. Returns `None` then.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        match race(self.tenure.is_in_transit.wait_for(|is_in_transit| *is_in_transit), work).await {
            First::Left(_) => None,
            First::Right(output) => Some(output),
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.tenure.visits.set(self.tenure.visits.get() - 1);
        if self.tenure.visits.get() == 0 && !self.tenure.is_in_transit.get() {
            self.tenures.0.borrow_mut().remove(&self.tenant);
        }
    }
}
