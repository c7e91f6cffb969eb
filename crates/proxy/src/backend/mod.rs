//! Gets a client its connection to Postgres or its place in the pool, and waits for the endpoint if need be.

mod login;
mod retry;

pub use login::Backend;
pub use retry::{Setback, persist};

use crate::admission::{self, Claim};
use crate::cancel::{Destination, Registration};
use crate::failure::{Failure, state};
use crate::limits::{ConnectionSlot, Purpose};
use crate::pools::{self, EndpointPool};
use crate::route::Kind;
use crate::scram::Credentials;
use crate::startup::Startup;
use crate::stream::Transport;
use crate::{Proxy, message};
use ironpage_agent_wire::{Admission, EndpointId, PoolLimits, Target};
use ironpage_pool::{Connect, Connection, Login};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// A client that closes a connection and opens another may arrive before the proxy has seen the first one end.
const PLACE_WAITS: [Duration; 3] = [Duration::from_millis(5), Duration::from_millis(50), Duration::from_millis(250)];
/// For this long after its admission, a client opens backends without another check.
const ADMISSION_TIME: Duration = Duration::from_millis(100);

/// A client that has proved its password.
pub struct Guest {
    pub proxy: &'static Proxy,
    pub id: EndpointId,
    pub address: IpAddr,
    pub startup: Startup,
    pub admission: Admission,
    pub credentials: Credentials,
}

/// A client's session after its login.
pub struct LoggedIn {
    pub server: Server,
    /// Its parameters, notices, cancel key and first ReadyForQuery.
    pub welcome: Vec<u8>,
    /// These two count until the session ends.
    pub cancel: Registration<'static>,
    pub slot: ConnectionSlot<'static>,
}

pub enum Server {
    Direct(Backend),
    Pooled(Box<PooledSession>),
}

pub struct PooledSession {
    client: ironpage_pool::Client<Opener>,
    _pool: Arc<EndpointPool>,
}

impl PooledSession {
    pub async fn serve(self, stream: &mut impl Transport) -> Result<(), Failure> {
        self.client.serve(stream).await
    }
}

/// Opens backends of the pool with a client's password.
struct Opener {
    guest: Arc<Guest>,
    admitted_at: Instant,
}

impl Connect for Opener {
    async fn connect(&self) -> Result<Connection, Failure> {
        let (guest, packet) = (&self.guest, self.guest.startup.packet_for_pool());
        if self.admitted_at.elapsed() >= ADMISSION_TIME {
            let claim = Claim { id: &guest.id, role: &guest.startup.role, address: guest.address };
            admission::check_again(guest.proxy, claim, &guest.credentials).await?;
        }
        let attempt = || async {
            let backend = guest.log_in_once(&packet).await?;
            if !backend.socket.buffer().is_empty() {
                return Err(Setback::Passing("it has ended a connection right after the login".into()));
            }
            Ok(Connection { socket: backend.socket.into_inner(), key: backend.key })
        };
        persist(&guest.proxy.peers, &guest.id, attempt).await
    }
}

impl Guest {
    pub async fn log_in(self: &Arc<Self>, kind: Kind) -> Result<LoggedIn, Failure> {
        // A replication connection speaks another protocol.
        let limits = self.admission.pool.filter(|_| kind == Kind::Pooled && self.startup.get("replication").is_none());
        match limits {
            Some(limits) => match self.log_in_to_pool(limits).await {
                // After an upgrade, an endpoint of an earlier release may still run. Otherwise the client gets this error again.
                Err(failure) if failure.state() == state::UNDEFINED_OBJECT => self.log_in_directly().await,
                outcome => outcome,
            },
            None => self.log_in_directly().await,
        }
    }

    async fn log_in_directly(&self) -> Result<LoggedIn, Failure> {
        let limit = self.admission.connections_max;
        let slot = self.slot(Purpose::Direct, limit).await.ok_or_else(|| {
            let problem = format!("endpoint {} allows {limit} direct connections", self.id);
            let pinned = self.proxy.pools.find(&self.id).map_or(0, |it| it.pool.census().pinned.len());
            let of_pool =
                if pinned > 0 { format!(", and {pinned} pinned sessions of its pool may have some") } else { "".into() };
            let text = format!("{problem}{of_pool}; close some, use its pooled address, or raise its limit");
            Failure::new(state::TOO_MANY_CONNECTIONS, text)
        })?;
        let packet = self.startup.packet();
        let mut backend = persist(&self.proxy.peers, &self.id, || self.log_in_once(&packet)).await?;
        let [a, b, c, d, ..] = backend.key;
        let cancel = self.proxy.cancels.register(&self.id, [a, b, c, d], Destination::Backend(backend.key));
        let welcome = self.welcome(std::mem::take(&mut backend.welcome), &cancel);
        Ok(LoggedIn { server: Server::Direct(backend), welcome, cancel, slot })
    }

    async fn log_in_to_pool(self: &Arc<Self>, limits: PoolLimits) -> Result<LoggedIn, Failure> {
        let limit = limits.pool.clients_max;
        let slot = self.slot(Purpose::Pooled, limit).await.ok_or_else(|| {
            let text = format!("endpoint {} allows {limit} pooled connections; close some, or raise its limit", self.id);
            Failure::new(state::TOO_MANY_CONNECTIONS, text)
        })?;
        let pool = pools::open(self.proxy, &self.id, limits);
        let (role, database) = (self.startup.role.clone(), self.startup.database().to_vec());
        let login = Login { role, database, secret: self.credentials.stored_key().to_vec() };
        let opener = Opener { guest: self.clone(), admitted_at: Instant::now() };
        let (client, welcome) = ironpage_pool::Client::log_in(&pool.pool, login, &self.startup.settings(), opener).await?;
        let cancel = self.proxy.cancels.register(&self.id, welcome.pid.to_be_bytes(), Destination::Pooled(client.canceller()));
        let server = Server::Pooled(Box::new(PooledSession { client, _pool: pool }));
        Ok(LoggedIn { server, welcome: self.welcome(welcome.messages, &cancel), cancel, slot })
    }

    fn welcome(&self, mut messages: Vec<u8>, cancel: &Registration<'_>) -> Vec<u8> {
        messages.extend(self.admission.warnings.iter().flat_map(|text| message::warning(text)));
        [messages, message::tagged(b'K', &[&cancel.key]), message::tagged(b'Z', &[b"I"])].concat()
    }

    async fn log_in_once(&self, packet: &[u8]) -> Result<Backend, Setback> {
        let socket = self.proxy.agent.connect(&self.id, Target::Postgres).await?;
        Ok(login::log_in(socket, packet, &self.startup.role, &self.credentials).await?)
    }

    async fn slot(&self, purpose: Purpose, limit: u32) -> Option<ConnectionSlot<'static>> {
        for wait in PLACE_WAITS {
            if let Some(slot) = self.try_slot(purpose, limit).await {
                return Some(slot);
            }
            sleep(wait).await;
        }
        self.try_slot(purpose, limit).await
    }

    /// Idle backends of the pool give up their direct connection slots.
    async fn try_slot(&self, purpose: Purpose, limit: u32) -> Option<ConnectionSlot<'static>> {
        loop {
            let slot = self.proxy.connections.take(&self.id, purpose, limit);
            if slot.is_some() || purpose != Purpose::Direct || !self.proxy.pools.find(&self.id)?.pool.give_up_permit().await {
                return slot;
            }
        }
    }
}
