//! Cancel requests. They name no endpoint, so the proxy gives each client a key of its own and remembers where it leads.

use crate::{Proxy, lock, startup, stream};
use ironpage_agent_wire::{EndpointId, Target};
use ironpage_pool::{CancelKey, Canceller};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Mutex;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

const PEER_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Keys(Mutex<BTreeMap<CancelKey, (EndpointId, Destination)>>);

#[derive(Clone)]
pub enum Destination {
    /// With Postgres's own key.
    Backend(CancelKey),
    Pooled(Canceller),
}

/// The key works until this is dropped.
pub struct Registration<'a> {
    keys: &'a Keys,
    pub key: CancelKey,
}

impl Keys {
    /// The secret half is random. The process id stays, because clients compare it with notifications and `pg_stat_activity`.
    pub fn register(&self, id: &EndpointId, pid: [u8; 4], destination: Destination) -> Registration<'_> {
        loop {
            let mut key: CancelKey = crate::random();
            key[..4].copy_from_slice(&pid);
            if let Entry::Vacant(entry) = lock(&self.0).entry(key) {
                entry.insert((id.clone(), destination));
                return Registration { keys: self, key };
            }
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.keys.0).remove(&self.key);
    }
}

/// Like Postgres, this tells the client nothing about the outcome.
pub async fn deliver(proxy: &Proxy, key: CancelKey) {
    if deliver_here(proxy, key).await {
        return;
    }
    // A load balancer may have given the session to another proxy, which closes the connection once it has delivered the request.
    let pass_on = |peer| async move {
        let mut socket = timeout(PEER_TIME, TcpStream::connect(peer)).await??;
        stream::send(&mut socket, &startup::peer_cancel_request(&key)).await?;
        socket.read(&mut [0]).await
    };
    JoinSet::from_iter(proxy.peers.addresses().into_iter().map(pass_on)).join_all().await;
}

/// Returns whether the key is one of this proxy.
pub async fn deliver_here(proxy: &Proxy, key: CancelKey) -> bool {
    let Some((id, destination)) = lock(&proxy.cancels.0).get(&key).cloned() else { return false };
    match destination {
        Destination::Backend(key) => drop(send(proxy, &id, key).await),
        Destination::Pooled(canceller) => canceller.cancel(|key| send(proxy, &id, key)).await,
    }
    true
}

/// Returns whether Postgres has closed the connection, which it does after it has signalled the backend.
async fn send(proxy: &Proxy, id: &EndpointId, key: CancelKey) -> bool {
    let Ok(mut socket) = proxy.agent.connect(id, Target::RunningPostgres).await else { return false };
    stream::send(&mut socket, &startup::cancel_request(&key)).await.is_ok() && matches!(socket.read(&mut [0]).await, Ok(0))
}
