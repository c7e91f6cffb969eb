//! Counts the requests that are changing each tenant. A planned move waits for them, so that it fails none.

use ironpage_layout::TenantId;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

#[derive(Clone, Default)]
pub(super) struct OpenChanges(Rc<RefCell<BTreeMap<TenantId, usize>>>);

/// The change is over when this is dropped.
pub(crate) struct OpenChange {
    all: OpenChanges,
    tenant: TenantId,
}

impl OpenChanges {
    pub fn begin(&self, tenant: TenantId) -> OpenChange {
        *self.0.borrow_mut().entry(tenant).or_default() += 1;
        OpenChange { all: self.clone(), tenant }
    }

    pub fn any_of(&self, tenant: TenantId) -> bool {
        self.0.borrow().contains_key(&tenant)
    }
}

impl Drop for OpenChange {
    fn drop(&mut self) {
        let mut all = self.all.0.borrow_mut();
        let left = all.remove(&self.tenant).expect("each open change is counted") - 1;
        all.extend((left > 0).then_some((self.tenant, left)));
    }
}
