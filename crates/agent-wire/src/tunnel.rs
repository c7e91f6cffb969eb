//! Carries a connection to an endpoint on another machine. Its user gets a unix socket, as for an endpoint on this one.

use crate::link::{self, CONNECT_TIME, Caller, line_of};
use crate::machines::{Call, Message, Relay, Ticket};
use crate::{Agent, Answer, EndpointId};
use rustix::net::sockopt;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The most that one TLS record holds.
const BUFFER_BYTES: usize = 16 << 10;
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long a client may take to close its side after the server's end.
const LINGER: Duration = Duration::from_secs(5);

/// The assignments that have tunnels. A dead machine closes no connection, so tunnels end with their assignment.
#[derive(Clone, Default, Debug)]
pub(crate) struct Tunnels(Arc<Mutex<Ends>>);

/// The drop of a sender ends the tunnels of its assignment.
type Ends = BTreeMap<(EndpointId, u64), watch::Sender<()>>;

impl Tunnels {
    pub async fn open(&self, agent: &Agent, relay: &Relay, ticket: Ticket) -> Result<UnixStream, link::Error> {
        let (assignment, silent) = ((ticket.id.clone(), ticket.serial), |error| link::silent(relay, error));
        let stream = call(relay, None, Message::Attach(ticket)).await?;
        let ((ours, theirs), mut end) = (UnixStream::pair().map_err(silent)?, self.watch(agent, assignment));
        tokio::spawn(async move {
            tokio::select! {
                () = forward(ours, stream) => {}
                _ = end.changed() => {}
            }
        });
        Ok(theirs)
    }

    fn watch(&self, agent: &Agent, assignment: (EndpointId, u64)) -> watch::Receiver<()> {
        let begin = |assignment: &(EndpointId, u64)| {
            tokio::spawn(self.clone().check(agent.clone(), assignment.clone()));
            watch::Sender::new(())
        };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(assignment).or_insert_with_key(begin).subscribe()
    }

    async fn check(self, agent: Agent, assignment: (EndpointId, u64)) {
        loop {
            // Connections go on while the scheduler is away. The pause after an end lets Postgres's last message through.
            let has_ended = matches!(agent.is_assigned(&assignment.0, assignment.1).await, Ok(false));
            sleep(CHECK_EVERY).await;
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if has_ended || all.get(&assignment).is_none_or(watch::Sender::is_closed) {
                all.remove(&assignment);
                return;
            }
        }
    }
}

/// Sends a message after whose answer the connection leads elsewhere.
pub async fn call(relay: &Relay, caller: Option<&Caller>, message: Message) -> Result<TlsStream<TcpStream>, link::Error> {
    match timeout(2 * CONNECT_TIME, exchange(relay, caller, message)).await.unwrap_or_else(|late| Err(late.into())) {
        Ok((Answer::Connected, stream)) => Ok(stream),
        Ok((Answer::Refused(refusal), _)) => Err(refusal.into()),
        other => Err(link::silent(relay, other.err().unwrap_or(io::ErrorKind::InvalidData.into()))),
    }
}

async fn exchange(relay: &Relay, caller: Option<&Caller>, message: Message) -> io::Result<(Answer, TlsStream<TcpStream>)> {
    let ((config, name), socket) =
        (link::client_config(relay, caller.map(|it| &it.identity[..]))?, TcpStream::connect(relay.address).await?);
    tune(&socket)?;
    let mut stream = TlsConnector::from(config).connect(name, socket).await?;
    stream.write_all(&line_of(&Call { caller: caller.map(|it| (it.machine, it.role)), message })?).await?;
    stream.flush().await?;
    let mut line = Vec::new();
    while !line.ends_with(b"\n") && line.len() < BUFFER_BYTES {
        line.push(stream.read_u8().await?);
    }
    Ok((serde_json::from_slice(&line)?, stream))
}

/// The session of a machine that has vanished would keep its locks. The kernel gives it up after 30 s of silence, unless an answer
/// is on its way. TCP_USER_TIMEOUT would cover that, but would also end clients that pause while they read a result.
pub fn tune(socket: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, Duration::from_secs(10))?;
    sockopt::set_tcp_keepintvl(socket, Duration::from_secs(5))?;
    sockopt::set_tcp_keepcnt(socket, 4)?;
    socket.set_nodelay(true)
}

/// Forwards both directions until the server has ended, or the client takes no more. The server's last bytes always get through.
pub async fn forward(client: impl AsyncRead + AsyncWrite, server: impl AsyncRead + AsyncWrite) {
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (tokio::io::split(client), tokio::io::split(server));
    let requests = async {
        copy(&mut from_client, &mut to_server).await;
        std::future::pending().await
    };
    tokio::select! {
        () = requests => {}
        () = copy(&mut from_server, &mut to_client) => {}
    }
    drop((from_server, to_server));
    // Closing a socket with unread bytes resets the connection, and the client could lose the server's error.
    let _ = timeout(LINGER, tokio::io::copy(&mut from_client, &mut tokio::io::sink())).await;
}

async fn copy(from: &mut (impl AsyncRead + Unpin), to: &mut (impl AsyncWrite + Unpin)) {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while matches!(from.read_buf(&mut buffer).await, Ok(1..)) && to.write_all(&buffer).await.is_ok() && to.flush().await.is_ok() {
        buffer.clear();
    }
    let _ = to.shutdown().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_is_still_sending_gets_the_last_message_of_its_server() {
        let ((mut client, near), (far, mut server)) = (UnixStream::pair().unwrap(), UnixStream::pair().unwrap());
        server.write_all(b"FATAL").await.unwrap();
        drop(server);
        tokio::spawn(forward(near, far));
        client.write_all(&vec![0; 4 << 20]).await.unwrap();
        let mut said = String::new();
        client.read_to_string(&mut said).await.unwrap();
        assert_eq!(said, "FATAL");
    }

    #[tokio::test]
    async fn a_server_still_answers_after_its_client_has_closed_one_direction() {
        let ((mut client, near), (far, mut server)) = (UnixStream::pair().unwrap(), UnixStream::pair().unwrap());
        tokio::spawn(forward(near, far));
        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        server.write_all(b"Z").await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'Z');
    }
}
