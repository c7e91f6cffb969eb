//! Slows down the guessing of passwords, for each pair of address and endpoint. Correct logins never add to the delay.

use crate::lock;
use ironpage_agent_wire::EndpointId;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Each failure adds this much debt, which time pays off.
const COST: Duration = Duration::from_millis(500);
/// The debt that needs no waiting: ten failures.
const CREDIT: Duration = Duration::from_secs(5);
const PAIRS_MAX: usize = 16_384;

/// When the debt of each pair is paid off.
#[derive(Default)]
pub struct Brake(Mutex<BTreeMap<(IpAddr, EndpointId), Instant>>);

impl Brake {
    /// Returns when a proof may be checked. The caller must check it and report a failure without waiting in between, or parallel
    /// guesses would all pass. Correct proofs wait too, because a quick answer would give them away.
    pub async fn wait(&self, address: IpAddr, id: &EndpointId) {
        while let Some(delay) = self.delay(address, id, Instant::now()) {
            tokio::time::sleep(delay).await;
        }
    }

    fn delay(&self, address: IpAddr, id: &EndpointId, now: Instant) -> Option<Duration> {
        lock(&self.0)
            .get(&(super::origin(address), id.clone()))?
            .checked_duration_since(now + CREDIT - COST)
            .filter(|it| !it.is_zero())
    }

    pub fn failed(&self, address: IpAddr, id: &EndpointId, now: Instant) {
        let mut debts = lock(&self.0);
        if debts.len() >= PAIRS_MAX {
            // Forgets the smaller half of the debts, so that this happens seldom.
            let mut ends: Vec<Instant> = debts.values().copied().collect();
            let median = *ends.select_nth_unstable(PAIRS_MAX / 2).1;
            debts.retain(|_, end| *end > median);
        }
        let end = debts.entry((super::origin(address), id.clone())).or_insert(now);
        *end = now.max(*end) + COST;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_failures_delay_only_their_own_address_and_endpoint() {
        let (brake, now, address) = (Brake::default(), Instant::now(), IpAddr::from([192, 0, 2, 1]));
        let [id, other] = ["ep-a", "ep-b"].map(|id| id.parse().unwrap());
        for _ in 0..10 {
            assert_eq!(brake.delay(address, &id, now), None);
            brake.failed(address, &id, now);
        }
        assert_eq!(brake.delay(address, &id, now), Some(COST));
        assert_eq!(brake.delay(address, &id, now + COST), None);
        assert_eq!((brake.delay(address, &other, now), brake.delay([192, 0, 2, 2].into(), &id, now)), (None, None));

        // Failures from many addresses neither grow the table without bound, nor clear a large debt.
        (0..2 * PAIRS_MAX as u32).for_each(|host| brake.failed(host.to_be_bytes().into(), &id, now));
        assert!(lock(&brake.0).len() <= PAIRS_MAX);
        assert_eq!(brake.delay(address, &id, now), Some(COST));
    }
}
