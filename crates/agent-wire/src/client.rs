//! Asks the agent.

use crate::failover::{Absence, Event};
use crate::machines::{Freshness, MachineReport};
use crate::tunnel::Tunnels;
use crate::{
    Admission, Answer, Code, Connections, Counts, Definition, EndpointId, Following, Number, PoolLimits, PoolState, Proxies,
    ProxyCounts, Refusal, Report, Request, Runs, Target, link,
};
use ironpage_storage_api::catalog::Catalog;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// The agent gives up on a start or a stop before this.
const PATIENCE: Duration = Duration::from_secs(180);
/// The scheduler learns within this time that another machine has suspended an endpoint.
const SUSPENSION_NOTICE: Duration = Duration::from_secs(4);
/// Enough for the reports of 65,000 endpoints.
const ANSWER_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("the agent does not answer ({0}); `ironpage status` on the server shows why")]
    Unreachable(#[from] io::Error),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl Error {
    /// An agent that does not answer counts as [`Code::Unavailable`].
    pub fn code(&self) -> Code {
        if let Error::Refused(refusal) = self { refusal.code } else { Code::Unavailable }
    }
}

/// Each method sends the [`Request`] of its name once.
#[derive(Clone, Debug)]
pub struct Agent {
    socket: PathBuf,
    is_as_proxy: bool,
    tunnels: Tunnels,
}

impl Agent {
    /// `dir` is the service's directory.
    pub fn new(dir: &Path) -> Agent {
        Agent { socket: dir.join(crate::service::SOCKET), is_as_proxy: false, tunnels: Tunnels::default() }
    }

    /// Wraps every request in [`Request::AsProxy`].
    pub fn as_proxy(&self) -> Agent {
        Agent { is_as_proxy: true, ..self.clone() }
    }

    pub async fn admit(&self, id: &EndpointId, role: &str, client: IpAddr) -> Result<Admission, Error> {
        match self.ask(Request::Admit { id: id.clone(), role: role.into(), client }).await? {
            (Answer::Admission(admission), _) => Ok(admission),
            _ => Err(strange()),
        }
    }

    pub async fn connect(&self, id: &EndpointId, target: Target) -> Result<UnixStream, Error> {
        let began = Instant::now();
        loop {
            let (relay, ticket) = match self.ask(Request::Connect { id: id.clone(), target }).await? {
                (Answer::Connected, Some(socket)) => return Ok(socket),
                (Answer::Elsewhere(relay, ticket), _) => (relay, ticket),
                _ => return Err(strange()),
            };
            let why = match Box::pin(self.tunnels.open(self, &relay, ticket)).await {
                Ok(socket) => return Ok(socket),
                Err(link::Error::Refused(_)) if target == Target::Postgres && began.elapsed() < SUSPENSION_NOTICE => {
                    tokio::time::sleep(SUSPENSION_NOTICE / 40).await;
                    continue;
                }
                Err(link::Error::Refused(refusal)) => format!("{relay}: {refusal}"),
                Err(silent) => silent.to_string(),
            };
            return Err(Refusal::new(Code::Unavailable, why).into());
        }
    }

    pub(crate) async fn is_assigned(&self, id: &EndpointId, serial: u64) -> Result<bool, Error> {
        match self.ask(Request::IsAssigned { id: id.clone(), serial }).await? {
            (Answer::IsAssigned(is_assigned), _) => Ok(is_assigned),
            _ => Err(strange()),
        }
    }

    pub async fn proxies(&self, own: BTreeMap<EndpointId, Connections>) -> Result<Proxies, Error> {
        match self.ask(Request::Proxies(own)).await? {
            (Answer::Proxies(proxies), _) => Ok(proxies),
            _ => Err(strange()),
        }
    }

    pub async fn machines(&self, freshness: Freshness) -> Result<Vec<MachineReport>, Error> {
        match self.ask(Request::Machines(freshness)).await? {
            (Answer::Machines(machines), _) => Ok(machines),
            _ => Err(strange()),
        }
    }

    pub async fn events(&self) -> Result<Vec<Event>, Error> {
        match self.ask(Request::Events).await? {
            (Answer::Events(events), _) => Ok(events),
            _ => Err(strange()),
        }
    }

    pub async fn announce(&self, absence: Absence) -> Result<(), Error> {
        self.tell(Request::Announce(absence)).await
    }

    /// An agent of an earlier release does not need this.
    pub async fn reconciled(&self, number: Number) -> Result<(), Error> {
        self.tell(Request::Reconciled(number))
            .await
            .or_else(|error| if error.code() == Code::Failed { Ok(()) } else { Err(error) })
    }

    pub async fn used(&self, id: &EndpointId, idle: Duration) -> Result<(), Error> {
        self.tell(Request::Used { id: id.clone(), idle_ms: milliseconds(idle) }).await
    }

    pub async fn pool(&self, id: &EndpointId, state: PoolState, idle: Duration) -> Result<PoolLimits, Error> {
        match self.ask(Request::Pool { id: id.clone(), state, idle_ms: milliseconds(idle) }).await? {
            (Answer::PoolLimits(limits), _) => Ok(limits),
            _ => Err(strange()),
        }
    }

    pub async fn proxy_counts(&self, counts: ProxyCounts) -> Result<(), Error> {
        self.tell(Request::ProxyCounts(counts)).await
    }

    pub async fn counts(&self) -> Result<Counts, Error> {
        match self.ask(Request::Counts).await? {
            (Answer::Counts(counts), _) => Ok(counts),
            _ => Err(strange()),
        }
    }

    pub async fn outages(&self, tenants: Vec<String>) -> Result<Vec<String>, Error> {
        match self.ask(Request::Outages { tenants: tenants.into_iter().collect() }).await? {
            (Answer::Outages(outages), _) => Ok(outages),
            _ => Err(strange()),
        }
    }

    pub async fn following(&self, tenant: &str) -> Result<Option<Following>, Error> {
        match self.ask(Request::Following { tenant: tenant.into() }).await? {
            (Answer::Following(following), _) => Ok(following),
            _ => Err(strange()),
        }
    }

    /// `None` from an agent of an earlier release.
    pub async fn number(&self) -> Result<Option<Number>, Error> {
        match self.ask(Request::Number).await {
            Ok((Answer::Number(number), _)) => Ok(Some(number)),
            Err(error) if error.code() == Code::Failed => Ok(None),
            other => other.and(Err(strange())),
        }
    }

    pub async fn define(&self, number: Option<Number>, definition: Definition) -> Result<(), Error> {
        match number {
            Some(number) => self.tell(Request::DefineNumbered(number, definition)).await,
            None => self.tell(Request::Define(definition)).await,
        }
    }

    /// `None` after some minutes without a client.
    pub async fn accept_client(&self) -> Result<Option<(IpAddr, UnixStream)>, Error> {
        match self.ask(Request::AcceptClient).await? {
            (Answer::Client(client), Some(socket)) => Ok(Some((client, socket))),
            _ => Ok(None),
        }
    }

    pub async fn remove(&self, id: &EndpointId) -> Result<(), Error> {
        self.tell(Request::Remove { id: id.clone() }).await
    }

    pub async fn wake(&self, id: &EndpointId) -> Result<(), Error> {
        self.tell(Request::Wake { id: id.clone() }).await
    }

    pub async fn suspend(&self, id: &EndpointId) -> Result<(), Error> {
        self.tell(Request::Suspend { id: id.clone() }).await
    }

    pub async fn report(&self, id: Option<&EndpointId>) -> Result<Vec<Report>, Error> {
        match self.ask(Request::Report { id: id.cloned() }).await? {
            (Answer::Reports(reports), _) => Ok(reports),
            _ => Err(strange()),
        }
    }

    pub async fn catalog(&self, id: &EndpointId) -> Result<Catalog, Error> {
        match self.ask(Request::Catalog { id: id.clone() }).await? {
            (Answer::Catalog(catalog), _) => Ok(catalog),
            _ => Err(strange()),
        }
    }

    pub async fn log(&self, id: &EndpointId) -> Result<String, Error> {
        match self.ask(Request::Log { id: id.clone() }).await? {
            (Answer::Log(end), _) => Ok(end.text),
            _ => Err(strange()),
        }
    }

    pub async fn create_tenant(&self, name: &str, postgres: Option<u32>) -> Result<(), Error> {
        self.tell(Request::CreateTenant { name: name.into(), postgres }).await
    }

    pub async fn create_empty_branch(&self, tenant: &str, name: &str, postgres: u32) -> Result<(), Error> {
        self.tell(Request::CreateEmptyBranch { tenant: tenant.into(), name: name.into(), postgres }).await
    }

    pub async fn runs(&self) -> Result<Runs, Error> {
        match self.ask(Request::Runs).await? {
            (Answer::Runs(runs), _) => Ok(runs),
            _ => Err(strange()),
        }
    }

    pub async fn forget_runs(&self, ids: Vec<String>) -> Result<(), Error> {
        self.tell(Request::ForgetRuns { ids }).await
    }

    async fn tell(&self, request: Request) -> Result<(), Error> {
        self.ask(request).await.map(drop)
    }

    async fn ask(&self, request: Request) -> Result<(Answer, Option<UnixStream>), Error> {
        let request = if self.is_as_proxy { Request::AsProxy(request.into()) } else { request };
        let (line, socket) = self.exchange(&link::line_of(&request)?).await?;
        match serde_json::from_slice(&line).map_err(io::Error::from)? {
            Answer::Refused(refusal) => Err(refusal.into()),
            answer => Ok((answer, socket)),
        }
    }

    /// Sends one line. Returns the line of the answer, and the socket that came with it.
    pub async fn exchange(&self, request: &[u8]) -> io::Result<(Vec<u8>, Option<UnixStream>)> {
        let (line, socket) = tokio::time::timeout(PATIENCE, self.converse(request)).await??;
        let socket = socket.map(std::os::unix::net::UnixStream::from);
        Ok((line, socket.map(|socket| socket.set_nonblocking(true).and_then(|()| UnixStream::from_std(socket))).transpose()?))
    }

    async fn converse(&self, request: &[u8]) -> io::Result<(Vec<u8>, Option<OwnedFd>)> {
        let mut stream = UnixStream::connect(&self.socket).await?;
        stream.write_all(request).await?;
        let (mut line, mut socket) = (Vec::new(), None);
        while !line.ends_with(b"\n") {
            if stream.async_io(Interest::READABLE, || receive(&stream, &mut line, &mut socket)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if line.len() > ANSWER_BYTES_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
        Ok((line, socket))
    }
}

fn milliseconds(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

fn receive(stream: &UnixStream, line: &mut Vec<u8>, socket: &mut Option<OwnedFd>) -> io::Result<usize> {
    let (mut bytes, mut space) = ([0; 8192], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let length = recvmsg(stream, &mut [IoSliceMut::new(&mut bytes)], &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(mut sockets) = message {
            *socket = sockets.next();
        }
    }
    line.extend_from_slice(&bytes[..length]);
    Ok(length)
}

/// The kernel drops a passed socket if the receiver has too many open files (unix(7), SCM_RIGHTS).
fn strange() -> Error {
    io::Error::new(io::ErrorKind::InvalidData, "its answer does not fit the request, or this process has too many open files")
        .into()
}
