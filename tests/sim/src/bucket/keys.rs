//! The key source of an encrypted bucket. Its wrapping key changes several times in each run.

use super::Plan;
use ironpage_bucket::Pending;
use ironpage_bucket::encryption::{Current, KeySource, MasterKey, Occasion, Wrapped};
use ironpage_io::time::{Instant, now};
use ironpage_layout::TenantId;
use std::rc::Rc;

const KEYS: usize = 4;

#[derive(Clone)]
pub struct Keys {
    pub masters: Rc<[MasterKey; KEYS]>,
    period_ms: u64,
}

impl Keys {
    pub fn new(plan: &Plan) -> Keys {
        Keys { masters: Rc::new([(); KEYS].map(|()| MasterKey::generate())), period_ms: plan.duration_ms / 3 }
    }

    fn edition(&self) -> usize {
        let passed_ms = now().duration_since(Instant::from_nanos(0)).as_millis() as u64;
        ((passed_ms / self.period_ms) as usize).min(KEYS - 1)
    }
}

impl KeySource for Keys {
    fn current(&self) -> Pending<'_, Current> {
        let edition = self.edition();
        Box::pin(std::future::ready(Ok(Current { label: self.masters[edition].label(), edition: edition as u64 })))
    }

    fn wrap<'a>(&'a self, tenant: TenantId, secret: &'a [u8], occasion: Occasion) -> Pending<'a, Wrapped> {
        self.masters[self.edition()].wrap(tenant, secret, occasion)
    }

    fn unwrap<'a>(&'a self, tenant: TenantId, wrapped: &'a Wrapped) -> Pending<'a, Vec<u8>> {
        let master = self.masters.iter().find(|master| master.label() == wrapped.label);
        master.expect("a damaged keyring has passed its checksum").unwrap(tenant, wrapped)
    }
}
