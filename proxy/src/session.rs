//! One connection of a client, from its first byte to its last.

use crate::admission::Claim;
use crate::backend::Guest;
use crate::failure::Failure;
use crate::greeting::{self, Greeting, Visitor};
use crate::limits::STEP_TIME;
use crate::pooling::{self, Watch};
use crate::relay::{End, Relay};
use crate::route::{self, Kind};
use crate::stream::{self, Client};
use crate::{Proxy, admission, cancel, http, lock, message};
use ironpage_agent_wire::Target;
use rustix::net::sockopt;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// What a connection has turned out to be.
enum Arrival {
    Postgres(Client, Box<Guest<'static>>, Kind),
    Http(Client),
}

pub async fn run(proxy: &'static Proxy, socket: TcpStream, address: IpAddr) {
    if tune(&socket).is_ok()
        && let Some(client) = attend(proxy, Box::pin(greeting::greet(proxy, socket)), address).await
    {
        Box::pin(http::serve(proxy, client, address)).await;
    }
}

/// Serves a Postgres client to its end. Returns the connection if it speaks HTTP instead.
pub async fn attend(
    proxy: &'static Proxy,
    greeting: impl Future<Output = Result<Greeting, Failure>>,
    address: IpAddr,
) -> Option<Client> {
    match in_lobby(proxy, address, Box::pin(receive(proxy, greeting, address))).await?? {
        Arrival::Http(client) => Some(client),
        Arrival::Postgres(mut client, mut guest, kind) => {
            if let Err(failure) = serve(&mut client, &mut guest, kind).await {
                proxy.journal.refused(&format!("role {:?} on {} from {address}", guest.startup.role, guest.id), &failure);
                stream::refuse(&mut client, &failure).await;
            }
            None
        }
    }
}

/// Runs `work` for a connection that has proved no password. Returns `None` if the connection must make room for others.
pub async fn in_lobby<T>(proxy: &Proxy, address: IpAddr, work: impl Future<Output = T>) -> Option<T> {
    let ticket = proxy.lobby.enter(address);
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
            Some(Arrival::Postgres(client, Box::new(Guest { proxy, id: route.id, startup, admission, credentials }), route.kind))
        }
        Err(failure) => {
            proxy.journal.refused(&format!("{who} from {address}"), &failure);
            stream::refuse(&mut visitor.client, &failure).await;
            None
        }
    }
}

async fn serve(client: &mut Client, guest: &mut Guest<'_>, kind: Kind) -> Result<(), Failure> {
    let connect = async {
        match (kind, pooling::obstacle_at_login(&guest.startup)) {
            (Kind::Direct, _) => guest.connect_directly(None).await,
            (Kind::Pooled, Some(reason)) => guest.connect_directly(Some(&reason)).await,
            (Kind::Pooled, None) => guest.connect_to_pool().await,
        }
    };
    let (mut backend, mut place) = stream::while_present(client, Box::pin(connect)).await?;
    let cancel = guest.proxy.cancels.register(&guest.id, &backend);
    backend.welcome.extend(guest.admission.warnings.iter().flat_map(|text| message::warning(text)));
    let welcome = [std::mem::take(&mut backend.welcome), message::tagged(b'K', &[&cancel.key]), message::tagged(b'Z', &[b"I"])];
    stream::send(client, &welcome.concat()).await?;

    let mut relay = Relay::new();
    let mut watch = Watch::new(guest.admission.pool_keeps).filter(|_| backend.target == Target::Pool).map(Mutex::new);
    while let End::Obstacle(reason) = relay.run(client, &mut backend, watch.as_ref()).await {
        for (name, value) in watch.take().map(|watch| std::mem::take(&mut lock(&watch).settings)).unwrap_or_default() {
            guest.startup.set(name, value);
        }
        // Without Terminate, PgBouncer would log the end as unexpected.
        let _ = stream::send(&mut backend.socket, &message::tagged(b'X', &[])).await;
        (backend, place) = stream::while_present(client, Box::pin(guest.connect_directly(Some(reason)))).await?;
        cancel.redirect(&guest.id, &backend);
    }
    drop((backend, place, cancel));
    // Once the session is gone, Postgres cannot tell the agent about its last query. An agent that is down counts anew at its start.
    let _ = tokio::join!(guest.proxy.agent.used(&guest.id, relay.last_use.elapsed()), stream::close(client));
    Ok(())
}
