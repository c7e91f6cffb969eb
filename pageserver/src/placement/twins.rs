//! Finds a second process that runs as this pageserver, which a copy of its configuration file leads to.
//!
//! The safekeepers fence one of the two at any moment, so nothing is lost. But the map names both as the owner, and they take the tenants
//! from each other for ever.

use super::PlacementError;
use ironpage_daemon::http::Method;
use ironpage_daemon::http::client::{Call, ask_daemon};
use ironpage_io::time::{Instant, timeout};
use ironpage_layout::TenantId;
use ironpage_map::{Pageserver, PlacementNumber};
use ironpage_storage_api::Status;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a start waits for an answer from its own address. A free port refuses the connection at once.
const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// One claim is enough for a placement, and a late one of an earlier process can cost a second.
const CLAIMS_MAX: u32 = 2;
/// Claims that are further apart do not count together.
const CLAIMS_APART: Duration = Duration::from_secs(600);
/// How long the problem is shown after the last claim too many.
const SHOWN_FOR: Duration = Duration::from_secs(60);

/// Call this before the process listens.
pub(super) async fn refuse_running_twin(own: Pageserver) -> Result<(), PlacementError> {
    let call = Call { method: Method::GET, target: "/v1/status", body: &[], forwarded: None };
    let Ok(Ok(answer)) = timeout(ANSWER_WAIT, Box::pin(ask_daemon(own.http, &call))).await else { return Ok(()) };
    match serde_json::from_slice::<Status>(&answer.body) {
        Ok(status) if status.node == own.id.0 => Err(PlacementError::Twin(own)),
        _ => Ok(()),
    }
}

/// The recent claims of this process. They reveal a twin that has started while this pageserver was down.
#[derive(Default)]
pub(super) struct Claims {
    /// For each tenant its placement, the number of claims under that, and the time of the last.
    recent: RefCell<BTreeMap<TenantId, (PlacementNumber, u32, Instant)>>,
    last_too_many: Cell<Option<Instant>>,
}

impl Claims {
    pub fn note(&self, tenant: TenantId, number: PlacementNumber, now: Instant) {
        let mut recent = self.recent.borrow_mut();
        let before = recent.get(&tenant).filter(|(of, _, last)| *of == number && now < *last + CLAIMS_APART);
        let count = 1 + before.map_or(0, |(_, count, _)| *count);
        recent.insert(tenant, (number, count, now));
        if count > CLAIMS_MAX {
            self.last_too_many.set(Some(now));
        }
    }

    /// Forgets old claims, and says whether the recent ones were too many.
    pub fn show_a_twin(&self, now: Instant) -> bool {
        self.recent.borrow_mut().retain(|_, (_, _, last)| now < *last + CLAIMS_APART);
        self.last_too_many.get().is_some_and(|last| now < last + SHOWN_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_claims_under_one_placement_show_a_twin() {
        let at = |seconds| Instant::from_nanos(0) + Duration::from_secs(seconds);
        let shows = |claims: [(u16, u64); 3], seconds| {
            let noted = Claims::default();
            claims.iter().for_each(|(number, seconds)| noted.note(TenantId::default(), PlacementNumber(*number), at(*seconds)));
            noted.show_a_twin(at(seconds))
        };
        assert!(shows([(1, 0), (1, 20), (1, 40)], 90));
        assert!(!shows([(1, 0), (1, 20), (1, 40)], 100), "the twin has stopped");
        assert!(!shows([(1, 0), (1, 20), (3, 40)], 40), "the tenant has moved away and back");
        assert!(!shows([(1, 0), (1, 20), (1, 700)], 700), "the claims have different causes");
    }
}
