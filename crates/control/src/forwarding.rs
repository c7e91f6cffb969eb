//! API servers on joined machines. Each serves TLS, and passes its connections on to the control plane that has the lock on the tables.

use crate::error::Error;
use crate::listener::{self, Peer};
use axum::Router;
use axum::http::header::CONNECTION;
use ironpage_agent_wire::link::Caller;
use ironpage_agent_wire::machines::{Message, Role};
use ironpage_agent_wire::service::{MACHINE_IDENTITY, Upstream};
use ironpage_agent_wire::{Agent, tunnel};
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

const RETRY: Duration = Duration::from_millis(500);
/// The control plane sends this byte first. Until then, the API server can still answer for it.
const ACCEPTED: u8 = b'\n';
const ACCEPT_PATIENCE: Duration = Duration::from_secs(3);

/// The API server's side.
pub async fn pass_on(stream: impl AsyncRead + AsyncWrite + Unpin, dir: &Path, upstream: &Upstream, peer: Peer) {
    let open = async {
        let caller = Caller { machine: upstream.machine, role: Role::Api, identity: std::fs::read(dir.join(MACHINE_IDENTITY))? };
        let mut server = tunnel::call(&upstream.relay, Some(&caller), Message::Api { client: peer.0 }).await?;
        anyhow::ensure!(matches!(timeout(ACCEPT_PATIENCE, server.read_u8()).await, Ok(Ok(ACCEPTED))), "it does not answer");
        Ok(server)
    };
    match open.await {
        Ok(server) => _ = timeout(listener::LONGEST_TIME, tunnel::forward(stream, server)).await,
        Err(error) => {
            let message = format!("this API server does not reach the control plane on the pageserver host: {error}");
            let refuse = move || async move { ([(CONNECTION, "close")], Error::unavailable(message)) };
            listener::answer_requests(stream, Router::new().fallback(refuse), peer).await;
        }
    }
}

/// The control plane's side.
pub async fn take(agent: &Agent, router: Router) -> Infallible {
    let slots = Arc::new(Semaphore::new(listener::CONNECTIONS_MAX));
    loop {
        let (slot, router) = (slots.clone().acquire_owned().await, router.clone());
        let Ok(Some((client, mut stream))) = agent.accept_client().await else {
            sleep(RETRY).await;
            continue;
        };
        tokio::spawn(async move {
            if stream.write_u8(ACCEPTED).await.is_ok() {
                listener::answer_requests(stream, router, Peer(client)).await;
            }
            drop(slot);
        });
    }
}
