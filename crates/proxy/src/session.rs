//! One connection of a client, from its first byte to its last.

use crate::admission::Claim;
use crate::backend::{Guest, LoggedIn, Server};
use crate::failure::Failure;
use crate::greeting::{self, Greeting, Visitor};
use crate::limits::STEP_TIME;
use crate::route::{self, Kind};
use crate::stream::{self, Client};
use crate::{Proxy, admission, balancer, cancel, http, relay};
use rustix::net::sockopt;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// What a connection has turned out to be.
enum Arrival {
    Postgres(Client, Arc<Guest>, Kind),
    Http(Client),
}

pub async fn run(proxy: &'static Proxy, mut socket: TcpStream, peer: IpAddr) {
    let _open = proxy.counters.accept();
    if tune(&socket).is_ok()
        && let Some(address) = Box::pin(client_address(proxy, &mut socket, peer)).await
        && let Some(client) = attend(proxy, Box::pin(greeting::greet(proxy, socket)), address).await
    {
        Box::pin(http::serve(proxy, client, address)).await;
    }
}

/// `None` if a load balancer does not name its client.
async fn client_address(proxy: &Proxy, socket: &mut TcpStream, peer: IpAddr) -> Option<IpAddr> {
    if !proxy.settings.load_balancers.iter().any(|network| network.contains(&peer)) {
        return Some(peer);
    }
    match while_unauthenticated(proxy, peer, timeout(STEP_TIME, balancer::client_of(socket))).await?.ok()? {
        Ok(client) => Some(client.unwrap_or(peer)),
        Err(failure) => {
            proxy.journal.refused(&format!("a connection from {peer}"), &failure);
            stream::refuse(socket, &failure).await;
            None
        }
    }
}

/// Serves a Postgres client to its end. Returns the connection if it speaks HTTP instead.
pub async fn attend(
    proxy: &'static Proxy,
    greeting: impl Future<Output = Result<Greeting, Failure>>,
    address: IpAddr,
) -> Option<Client> {
    match while_unauthenticated(proxy, address, Box::pin(receive(proxy, greeting, address))).await?? {
        Arrival::Http(client) => Some(client),
        Arrival::Postgres(mut client, guest, kind) => {
            if let Err(failure) = serve(&mut client, &guest, kind).await {
                proxy.journal.refused(&format!("role {:?} on {} from {address}", guest.startup.role, guest.id), &failure);
                stream::refuse(&mut client, &failure).await;
            }
            None
        }
    }
}

/// Runs `work` for a connection that has proved no password. Returns `None` if the connection must make room for others.
pub async fn while_unauthenticated<T>(proxy: &Proxy, address: IpAddr, work: impl Future<Output = T>) -> Option<T> {
    let ticket = proxy.unauthenticated.enter(address);
    tokio::select! {
        done = work => Some(done),
        () = ticket.evicted() => {
            proxy.journal.warn(&format!("closed a connection from {address}, because too many have not logged in yet"));
            None
        }
    }
}

/// A client that has vanished would keep its locks and its place. The kernel gives it up after two minutes of silence.
fn tune(socket: &TcpStream) -> std::io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, Duration::from_secs(60))?;
    sockopt::set_tcp_keepintvl(socket, Duration::from_secs(10))?;
    sockopt::set_tcp_keepcnt(socket, 6)?;
    socket.set_nodelay(true)
}

/// Everything that happens before a password is proved. Returns `None` if that is the end of the connection.
async fn receive(
    proxy: &'static Proxy,
    greeting: impl Future<Output = Result<Greeting, Failure>>,
    address: IpAddr,
) -> Option<Arrival> {
    let mut visitor = match timeout(STEP_TIME, greeting).await.ok()? {
        Ok(Greeting::Login(visitor)) => visitor,
        Ok(Greeting::Http(client)) => return Some(Arrival::Http(client)),
        Ok(Greeting::Answered) => return None,
        Ok(Greeting::Cancel(key, mut connection)) => {
            let _ = timeout(STEP_TIME, cancel::deliver(proxy, key)).await;
            stream::close(&mut connection).await;
            return None;
        }
        Err(failure) => {
            proxy.journal.refused(&format!("a connection from {address}"), &failure);
            return None;
        }
    };
    let role = visitor.startup.role.clone();
    let mut who = format!("role {role:?}");
    let checks = async {
        let route = route::find(visitor.host.as_deref(), &proxy.settings.proxy_host, &mut visitor.startup)?;
        who += &format!(" on {}", route.id);
        Ok((admission::admit(proxy, &mut visitor, Claim { id: &route.id, role: &role, address }).await?, route))
    };
    match checks.await {
        Ok(((admission, credentials), route)) => {
            let Visitor { client, startup, .. } = *visitor;
            Some(Arrival::Postgres(
                client,
                Arc::new(Guest { proxy, id: route.id, address, startup, admission, credentials }),
                route.kind,
            ))
        }
        Err(failure) => {
            proxy.journal.refused(&format!("{who} from {address}"), &failure);
            stream::refuse(&mut visitor.client, &failure).await;
            None
        }
    }
}

async fn serve(client: &mut Client, guest: &Arc<Guest>, kind: Kind) -> Result<(), Failure> {
    let LoggedIn { server, welcome, cancel, slot } = stream::while_present(client, Box::pin(guest.log_in(kind))).await?;
    stream::send(client, &welcome).await?;
    drop(welcome);
    let peers = &guest.proxy.peers;
    match server {
        Server::Direct(backend) => {
            let Some(last_use) = peers.while_in_service(pin!(relay::run(client, backend))).await else { return Ok(()) };
            drop((slot, cancel));
            // Postgres cannot tell the agent about the last query of a session that is gone. An agent that is down counts anew.
            let _ = tokio::join!(Box::pin(guest.proxy.agent.used(&guest.id, last_use.elapsed())), stream::close(client));
        }
        Server::Pooled(session) => {
            peers.while_in_service(pin!(session.serve(client))).await.transpose()?;
            drop((slot, cancel));
            stream::close(client).await;
        }
    }
    Ok(())
}
