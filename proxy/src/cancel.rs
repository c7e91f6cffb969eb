//! Cancel requests. They name no endpoint, so the proxy gives each client a key of its own and remembers where it leads.

use crate::backend::Backend;
use crate::startup::{self, CancelKey};
use crate::{Proxy, lock, stream};
use ironpage_agent_wire::{EndpointId, Target};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Mutex;
use tokio::io::AsyncReadExt;

#[derive(Default)]
pub struct Keys(Mutex<BTreeMap<CancelKey, Destination>>);

#[derive(Clone)]
struct Destination {
    id: EndpointId,
    target: Target,
    key: CancelKey,
}

/// The key works until this is dropped.
pub struct Registration<'a> {
    keys: &'a Keys,
    pub key: CancelKey,
}

impl Keys {
    /// The secret half is random. The process id stays, because clients compare it with notifications and `pg_stat_activity`.
    pub fn register(&self, id: &EndpointId, backend: &Backend) -> Registration<'_> {
        loop {
            let mut key: CancelKey = crate::random();
            key[..4].copy_from_slice(&backend.key[..4]);
            if let Entry::Vacant(entry) = lock(&self.0).entry(key) {
                entry.insert(Destination::new(id, backend));
                return Registration { keys: self, key };
            }
        }
    }
}

impl Destination {
    fn new(id: &EndpointId, backend: &Backend) -> Destination {
        let target = if backend.target == Target::Pool { Target::RunningPool } else { Target::RunningPostgres };
        Destination { id: id.clone(), target, key: backend.key }
    }
}

impl Registration<'_> {
    pub fn redirect(&self, id: &EndpointId, backend: &Backend) {
        lock(&self.keys.0).insert(self.key, Destination::new(id, backend));
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.keys.0).remove(&self.key);
    }
}

/// Like Postgres, this tells the client nothing about the outcome.
pub async fn deliver(proxy: &Proxy, key: CancelKey) {
    let Some(destination) = lock(&proxy.cancels.0).get(&key).cloned() else { return };
    let Ok(mut socket) = proxy.agent.connect(&destination.id, destination.target).await else { return };
    if stream::send(&mut socket, &startup::cancel_request(&destination.key)).await.is_ok() {
        // The backend closes the connection when it has acted. PgBouncer drops a request whose sender leaves earlier.
        let _ = socket.read(&mut [0]).await;
    }
}
