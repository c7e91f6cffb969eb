//! Learns from the agent where the other proxies are, and how many connections they have.

use crate::{Proxy, lock};
use ironpage_agent_wire::{Code, Error, Proxies, machines};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

const AGENT_TIME: Duration = Duration::from_secs(3);
/// An agent that restarts is back within this time.
const RESTART_TIME: Duration = Duration::from_secs(4);

#[derive(Default)]
pub struct Peers {
    addresses: Mutex<Vec<SocketAddr>>,
    agent_down_since: Mutex<Option<Instant>>,
    /// When the agent was last asked, and whether this proxy could take logins then.
    last: tokio::sync::Mutex<Option<(Instant, bool)>>,
    out_of_service: Notify,
}

impl Peers {
    /// Whether clients should try another proxy instead of waiting for this machine's agent.
    pub fn is_stranded(&self) -> bool {
        lock(&self.agent_down_since).is_some_and(|since| since.elapsed() >= RESTART_TIME) && !lock(&self.addresses).is_empty()
    }

    /// Gives a session up if this machine goes out of service. A commit there would wait, although another proxy could serve its client.
    pub async fn while_in_service<T>(&self, session: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = session => Some(done),
            () = self.out_of_service.notified() => None,
        }
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        lock(&self.addresses).clone()
    }
}

pub async fn follow(proxy: &Proxy) {
    loop {
        takes_logins(proxy).await;
        sleep(Proxies::EVERY).await;
    }
}

/// Asks the agent, unless that has just been done.
pub async fn takes_logins(proxy: &Proxy) -> bool {
    let mut last = proxy.peers.last.lock().await;
    if let Some((_, takes_logins)) = last.filter(|(at, _)| at.elapsed() < Proxies::EVERY / 2) {
        return takes_logins;
    }
    let answer = timeout(AGENT_TIME, proxy.agent.proxies(proxy.connections.own())).await;
    let mut since = lock(&proxy.peers.agent_down_since);
    *since = matches!(answer, Ok(Err(Error::Unreachable(_)))).then(|| since.unwrap_or_else(Instant::now));
    drop(since);
    let takes_logins = match answer {
        Ok(Ok(Proxies { addresses, connections, is_draining })) => {
            *lock(&proxy.peers.addresses) = addresses;
            proxy.connections.set_others(connections);
            !is_draining
        }
        Ok(Err(error)) if error.to_string().ends_with(machines::OUT_OF_SERVICE) => {
            proxy.peers.out_of_service.notify_waiters();
            false
        }
        // An agent of an earlier release does not know the request.
        Ok(Err(error)) => error.code() == Code::Failed,
        Err(_) => false,
    };
    last.insert((Instant::now(), takes_logins)).1
}
