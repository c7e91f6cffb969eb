//! The connections that each proxy has reported, so that an endpoint's limits hold for all of them together.

use ironpage_agent_wire::machines::MachineId;
use ironpage_agent_wire::{Connections, EndpointId};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A proxy reports every second.
const SILENCE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Proxies(BTreeMap<MachineId, (Instant, BTreeMap<EndpointId, Connections>)>);

impl Proxies {
    /// Returns the sums of the other proxies.
    pub fn note(&mut self, machine: MachineId, own: BTreeMap<EndpointId, Connections>) -> BTreeMap<EndpointId, Connections> {
        self.0.retain(|other, (at, _)| *other != machine && at.elapsed() < SILENCE);
        let mut sums = BTreeMap::<EndpointId, Connections>::new();
        for (id, count) in self.0.values().flat_map(|(_, counts)| counts) {
            let sum = sums.entry(id.clone()).or_default();
            (sum.direct, sum.pooled) = (sum.direct.saturating_add(count.direct), sum.pooled.saturating_add(count.pooled));
        }
        self.0.insert(machine, (Instant::now(), own));
        sums
    }

    pub fn is_heard(&self, machine: MachineId) -> bool {
        self.0.get(&machine).is_some_and(|(at, _)| at.elapsed() < SILENCE)
    }
}
