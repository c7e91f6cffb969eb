//! The pools of one endpoint: each proxy with pooled clients has its own.

use ironpage_agent_wire::machines::MachineId;
use ironpage_agent_wire::{PoolLimits, PoolState};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A proxy describes each pool more often than this, unless it has ended.
const STATE_TIME: Duration = Duration::from_secs(15);

/// The last description of each, and when it came.
#[derive(Default)]
pub struct Pools(BTreeMap<MachineId, (PoolState, Instant)>);

impl Pools {
    pub fn note(&mut self, proxy: MachineId, state: PoolState) {
        self.0.retain(|other, (_, at)| *other != proxy && at.elapsed() < STATE_TIME);
        self.0.extend((state.clients > 0 || state.backends > 0).then(|| (proxy, (state, Instant::now()))));
    }

    fn live(&self) -> impl Iterator<Item = (&MachineId, &(PoolState, Instant))> {
        self.0.iter().filter(|(_, (_, at))| at.elapsed() < STATE_TIME)
    }

    /// Whether all have confirmed a move that began at this time. A pool without backends needs the agent for its next transaction.
    pub fn have_stopped_since(&self, time: Instant) -> bool {
        self.live().all(|(_, (state, at))| *at > time && (state.is_moving || state.backends == 0))
    }

    /// The proxies share the pool's size, because Postgres has only that many connections for them.
    pub fn share_of(&self, proxy: MachineId, mut limits: PoolLimits) -> PoolLimits {
        let others = self.live().filter(|(other, _)| **other != proxy).count() as u32;
        limits.pool.size = (limits.pool.size / (others + 1)).max(1);
        limits
    }

    pub fn sum(&self) -> Option<PoolState> {
        self.live().map(|(_, (state, _))| state.clone()).reduce(|mut sum, other| {
            let add = |sum: &mut u32, more| *sum = sum.saturating_add(more);
            add(&mut sum.clients, other.clients);
            add(&mut sum.waiting_clients, other.waiting_clients);
            add(&mut sum.backends, other.backends);
            add(&mut sum.pinned_sessions, other.pinned_sessions);
            other
                .pinned_by_reason
                .into_iter()
                .for_each(|(reason, count)| add(sum.pinned_by_reason.entry(reason).or_default(), count));
            sum.state_bytes = sum.state_bytes.saturating_add(other.state_bytes);
            sum.pinned.extend(other.pinned);
            sum.pinned.sort_by_key(|session| std::cmp::Reverse(session.seconds));
            sum.pinned.truncate(PoolState::LISTED_MAX);
            sum
        })
    }
}
