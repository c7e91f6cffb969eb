//! The pools of the endpoints that have pooled clients. Each tells the agent about itself, and gets its limits from there.

use crate::limits::Purpose;
use crate::{Proxy, lock};
use ironpage_agent_wire::{EndpointId, PinnedSession, PoolLimits, PoolMode, PoolState};
use ironpage_pool::{Census, Limits, Memory, Mode, Permit, Pool};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// For the settings and prepared statements of the sessions of one endpoint, and of all. Other endpoints cannot take the minimum.
const ENDPOINT_BYTES: RangeInclusive<usize> = 8 << 20..=256 << 20;
const TOTAL_BYTES_MAX: usize = 1 << 30;
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// How often a pool with backends is described. The shortest time until a suspension is one second.
const BUSY_PERIOD: Duration = Duration::from_millis(250);
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// An unchanged description is repeated after this many periods.
const REPEAT_AFTER: u32 = 4;
/// The pool leaves the last direct connection slots alone, so that an administrator can log in and end what has filled it.
const SPARE_ONE_SLOT_IN: u32 = 20;
const AGENT_TIME: Duration = Duration::from_secs(5);

pub struct Pools {
    by_endpoint: Mutex<BTreeMap<EndpointId, Arc<EndpointPool>>>,
    memory: Arc<Memory>,
}

/// It stays in its table while anybody else holds it.
pub struct EndpointPool {
    pub pool: Arc<Pool>,
    connections_max: Arc<AtomicU32>,
}

impl EndpointPool {
    fn set_limits(&self, limits: PoolLimits) {
        self.connections_max.store(limits.connections_max, Relaxed);
        self.pool.set_limits(limits_of(limits));
    }
}

impl Pools {
    pub fn new() -> Pools {
        Pools { by_endpoint: Mutex::default(), memory: Memory::new(TOTAL_BYTES_MAX) }
    }

    pub fn find(&self, id: &EndpointId) -> Option<Arc<EndpointPool>> {
        lock(&self.by_endpoint).get(id).cloned()
    }
}

/// Makes the endpoint's pool if it has none, and gives it these limits.
pub fn open(proxy: &'static Proxy, id: &EndpointId, limits: PoolLimits) -> Arc<EndpointPool> {
    let make = || {
        let connections_max = Arc::new(AtomicU32::new(limits.connections_max));
        let (limit, endpoint) = (connections_max.clone(), id.clone());
        let ask_for_permit = move || {
            let limit = limit.load(Relaxed);
            Some(Box::new(proxy.connections.take(&endpoint, Purpose::Direct, limit - limit.div_ceil(SPARE_ONE_SLOT_IN))?)
                as Permit)
        };
        let pool = Pool::new(limits_of(limits), proxy.pools.memory.part(ENDPOINT_BYTES), ask_for_permit);
        let made = Arc::new(EndpointPool { pool, connections_max });
        tokio::spawn(run(proxy, id.clone(), made.clone()));
        made
    };
    let found = lock(&proxy.pools.by_endpoint).entry(id.clone()).or_insert_with(make).clone();
    found.set_limits(limits);
    found
}

/// The pool closes its idle backends well before the agent suspends the endpoint. A query then has to ask the agent for a backend,
/// so it never meets one that is being stopped.
fn limits_of(limits: PoolLimits) -> Limits {
    let half_of_suspension = limits.suspend_after_seconds.map(|seconds| Duration::from_secs(seconds.into()) / 2);
    Limits {
        mode: if limits.pool.mode == PoolMode::Session { Mode::Session } else { Mode::Transaction },
        size: limits.pool.size.max(1) as usize,
        idle_time: half_of_suspension.map_or(IDLE_TIME_MAX, |time| time.min(IDLE_TIME_MAX)),
    }
}

async fn run(proxy: &Proxy, id: EndpointId, own: Arc<EndpointPool>) {
    tokio::select! {
        never = own.pool.maintain() => match never {},
        () = report(proxy, &id, &own) => {}
    }
}

/// Returns when the pool has neither clients nor backends, and is out of its table.
async fn report(proxy: &Proxy, id: &EndpointId, own: &Arc<EndpointPool>) {
    let (mut last, mut unchanged_for, mut period) = (None, 0, BUSY_PERIOD);
    loop {
        sleep(period).await;
        let census = own.pool.census();
        let (state, is_empty) =
            (state_of(&census, own.pool.is_winding_down.load(Relaxed)), census.clients + census.backends == 0);
        let now = Some((state.clone(), census.used_at));
        unchanged_for = if now == last { (unchanged_for + 1) % REPEAT_AFTER } else { 0 };
        // An agent that is down counts anew at its start, and the old limits stay until then.
        if unchanged_for == 0
            && let Ok(Ok(limits)) = timeout(AGENT_TIME, proxy.agent.pool(id, state, census.used_at.elapsed())).await
        {
            own.set_limits(limits);
            own.pool.is_winding_down.store(limits.is_moving, Relaxed);
        }
        (last, period) = (now, if census.backends > 0 { BUSY_PERIOD } else { QUIET_PERIOD });
        let mut all = lock(&proxy.pools.by_endpoint);
        // The table and this task hold it.
        if is_empty && Arc::strong_count(own) == 2 && own.pool.census().backends == 0 {
            all.remove(id);
            return;
        }
    }
}

fn state_of(census: &Census, is_moving: bool) -> PoolState {
    let (count, now) = (|number: usize| number.try_into().unwrap_or(u32::MAX), Instant::now());
    let mut pinned_by_reason = BTreeMap::new();
    for reason in census.pinned.iter().flat_map(|pinned| pinned.reasons.names()) {
        *pinned_by_reason.entry(reason.into()).or_default() += 1;
    }
    let listed = census.pinned.iter().take(PoolState::LISTED_MAX).map(|pinned| PinnedSession {
        pid: pinned.pid,
        role: pinned.role.clone(),
        database: pinned.database.clone(),
        reasons: pinned.reasons.names().map(String::from).collect(),
        seconds: now.saturating_duration_since(pinned.since).as_secs(),
    });
    PoolState {
        clients: count(census.clients),
        waiting_clients: count(census.waiting_clients),
        backends: count(census.backends),
        state_bytes: census.state_bytes as u64,
        pinned_sessions: count(census.pinned.len()),
        pinned_by_reason,
        pinned: listed.collect(),
        is_moving,
    }
}
