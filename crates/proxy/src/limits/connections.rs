//! Counts the connections of each endpoint.

use crate::lock;
use ironpage_agent_wire::{Connections, EndpointId};
use std::collections::BTreeMap;
use std::sync::Mutex;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Purpose {
    /// A direct client, or a backend that the pool has beyond its size.
    Direct,
    /// A client of the pool.
    Pooled,
}

#[derive(Default)]
pub struct ConnectionLimits {
    own: Mutex<BTreeMap<(EndpointId, Purpose), u32>>,
    /// The connections that the other proxies had a moment ago.
    others: Mutex<BTreeMap<EndpointId, Connections>>,
}

pub struct ConnectionSlot<'a> {
    connections: &'a ConnectionLimits,
    key: (EndpointId, Purpose),
}

impl ConnectionLimits {
    pub fn take(&self, id: &EndpointId, purpose: Purpose, limit: u32) -> Option<ConnectionSlot<'_>> {
        let others = lock(&self.others).get(id).copied().unwrap_or_default();
        let limit = limit.saturating_sub(if purpose == Purpose::Direct { others.direct } else { others.pooled });
        let (key, mut counts) = ((id.clone(), purpose), lock(&self.own));
        if counts.get(&key).copied().unwrap_or(0) >= limit {
            return None;
        }
        *counts.entry(key.clone()).or_default() += 1;
        Some(ConnectionSlot { connections: self, key })
    }

    pub fn own(&self) -> BTreeMap<EndpointId, Connections> {
        let own = lock(&self.own);
        let count = |id: &EndpointId, purpose| own.get(&(id.clone(), purpose)).copied().unwrap_or(0);
        let of = |id| Connections { direct: count(id, Purpose::Direct), pooled: count(id, Purpose::Pooled) };
        own.keys().map(|(id, _)| (id.clone(), of(id))).collect()
    }

    pub fn set_others(&self, others: BTreeMap<EndpointId, Connections>) {
        *lock(&self.others) = others;
    }
}

impl Drop for ConnectionSlot<'_> {
    fn drop(&mut self) {
        let mut counts = lock(&self.connections.own);
        match counts.get_mut(&self.key) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(counts.remove(&self.key)),
        }
    }
}
