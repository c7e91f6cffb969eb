//! The relay serves TLS for the agent, which runs as root and therefore listens on no port.
//!
//! It checks that a caller's certificate names the machine and the role that the call claims, and passes the call to the agent, which
//! decides. If the agent answers with a socket, the relay forwards the connection there.

// This is no storage daemon, and the simulator never runs it.
#![allow(clippy::disallowed_methods)]

use ironpage_agent_wire::link::{self, LINE_BYTES_MAX};
use ironpage_agent_wire::machines::{Call, MachineId, Message};
use ironpage_agent_wire::{Agent, Answer, Code, Refusal, service, tunnel};
use ironpage_telemetry::log::{self, Level};
use ironpage_telemetry::notice::{self, Notice};
use serde::de::IgnoredAny;
use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;

/// Connections that have not sent their call yet. The oldest makes room for the next, so idle strangers keep nobody out.
const UNAUTHENTICATED_MAX: usize = 512;
/// How long a client may take to send its call, and to read the answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// The longest call without a certificate. A request to join lists the machine's locales and libraries.
const ANONYMOUS_BYTES_MAX: u64 = 128 << 10;
const RELOAD_EVERY: Duration = Duration::from_secs(1);
const FAILURES_EVERY: Duration = Duration::from_millis(250);

type Failed = watch::Receiver<Vec<MachineId>>;

/// Runs until a signal ends the process. No other thread may exist yet.
pub fn run(dir: &Path) -> io::Result<()> {
    let (settings, listener) = service::begin(dir)?;
    let config =
        load(dir).map_err(|error| io::Error::other(format!("cannot use the certificates in {}: {error}", dir.display())))?;
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(async {
        let (listener, status) = (TcpListener::from_std(listener)?, format!("listening at {}", settings.listen));
        log::write(Level::Info, &status);
        notice::send(Notice::Ready, &status);
        let (sender, failed) = watch::channel(Vec::new());
        tokio::select! {
            never = accept(dir, &listener, config, failed) => match never {},
            never = read_failures(dir, sender) => match never {},
        }
    })
}

fn load(dir: &Path) -> io::Result<Arc<ServerConfig>> {
    link::server_config(&std::fs::read(dir.join(service::AUTHORITY))?, &std::fs::read(dir.join(service::IDENTITY))?)
}

async fn read_failures(dir: &Path, sender: watch::Sender<Vec<MachineId>>) -> std::convert::Infallible {
    loop {
        let read = std::fs::read(dir.join(service::FAILED)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        sender.send_if_modified(|failed| std::mem::replace(failed, read.unwrap_or_default()) != *failed);
        sleep(FAILURES_EVERY).await;
    }
}

async fn accept(dir: &Path, listener: &TcpListener, mut config: Arc<ServerConfig>, failed: Failed) -> std::convert::Infallible {
    let (agent, mut loaded_at, mut unauthenticated) = (Agent::new(dir), Instant::now(), VecDeque::<oneshot::Sender<()>>::new());
    loop {
        let socket = match listener.accept().await {
            Ok((socket, _)) => socket,
            Err(error) => {
                log::write(Level::Warn, &format!("cannot accept a connection: {error}"));
                sleep(RELOAD_EVERY).await;
                continue;
            }
        };
        if loaded_at.elapsed() >= RELOAD_EVERY {
            // The agent repairs a damaged file.
            (config, loaded_at) = (load(dir).unwrap_or(config), Instant::now());
        }
        let (place, evicted) = oneshot::channel();
        unauthenticated.retain(|place| !place.is_closed());
        unauthenticated.push_front(place);
        unauthenticated.truncate(UNAUTHENTICATED_MAX);
        // The client reports a failure. Logging it here would let strangers fill the log.
        tokio::spawn(serve(agent.clone(), config.clone(), socket, evicted, failed.clone()));
    }
}

async fn serve(
    agent: Agent,
    config: Arc<ServerConfig>,
    socket: TcpStream,
    evicted: oneshot::Receiver<()>,
    mut failed: Failed,
) -> io::Result<()> {
    let (mut stream, call) = tokio::select! {
        received = timeout(PATIENCE, receive(config, socket)) => received??,
        _ = evicted => return Ok(()),
    };
    let refuse = |code, why: String| link::line_of(&Answer::Refused(Refusal::new(code, why))).map(|line| (line, None));
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let (answer, socket) = match serde_json::from_slice::<Call<IgnoredAny>>(&call)?.caller {
        Some(caller) if !certificate.is_some_and(|certificate| link::is_of(certificate, caller)) => {
            refuse(Code::Denied, format!("the caller's certificate is not for its machine in the role {}", caller.1.name()))?
        }
        _ => {
            agent.exchange(&call).await.or_else(|error| refuse(Code::NoAgent, format!("its agent does not answer ({error})")))?
        }
    };
    timeout(PATIENCE, async { stream.write_all(&answer).await.and(stream.flush().await) }).await??;
    let holder = socket.as_ref().and_then(|_| match serde_json::from_slice::<Call>(&call).ok()?.message {
        Message::Attach(ticket) => Some(ticket.holder),
        _ => None,
    });
    drop((call, answer));
    match socket {
        // The sessions of a dead proxy would keep their locks.
        Some(socket) => tokio::select! {
            () = tunnel::forward(stream, socket) => {}
            _ = failed.wait_for(|failed| holder.is_some_and(|holder| failed.contains(&holder))) => {}
        },
        None => timeout(PATIENCE, stream.shutdown()).await??,
    }
    Ok(())
}

async fn receive(config: Arc<ServerConfig>, socket: TcpStream) -> io::Result<(TlsStream<TcpStream>, Vec<u8>)> {
    tunnel::tune(&socket)?;
    let (mut stream, mut line) = (TlsAcceptor::from(config).accept(socket).await?, Vec::new());
    let bytes_max = if stream.get_ref().1.peer_certificates().is_some() { LINE_BYTES_MAX } else { ANONYMOUS_BYTES_MAX };
    (&mut stream).take(bytes_max).read_until(b'\n', &mut line).await?;
    if line.ends_with(b"\n") { Ok((stream, line)) } else { Err(io::ErrorKind::InvalidData.into()) }
}
