//! The bytes of a connection: with TLS if this daemon has credentials, and without otherwise. Frames and HTTP both use it.

mod halves;

pub use halves::{Incoming, Outgoing};

use crate::cli::Address;
use ironpage_auth::{Denied, Keyring, Rights, Session, TlsError, is_tls};
use ironpage_io::IoError;
use ironpage_io::cores::Socket;
use ironpage_io::net::Stream;
use ironpage_io::time::{now, wall_clock};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// A handshake has about 2 KiB. This limits the memory that a stranger can occupy.
const HANDSHAKE_BYTES_MAX: usize = 32 << 10;
const HANDSHAKE_READ_BYTES: usize = 4 << 10;
/// Refusals are logged at most this often, because a stranger could fill the log.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

static KEYRING: OnceLock<Keyring> = OnceLock::new();
/// Number of connections and requests that were refused for their TLS or their token.
pub(crate) static DENIED: AtomicU64 = AtomicU64::new(0);

/// From now on, all connections of this process need TLS, and its clients need a token. Call this once, during the start.
pub fn secure(keyring: Keyring) {
    assert!(KEYRING.set(keyring).is_ok(), "a daemon has one directory of credentials");
}

pub(crate) fn keyring() -> Option<&'static Keyring> {
    KEYRING.get()
}

/// Refuses to listen where other machines can connect, unless clients must prove who they are.
pub fn check_listener(setting: &str, address: &Address) -> Result<(), String> {
    if keyring().is_some() || address.socket.ip().to_canonical().is_loopback() {
        return Ok(());
    }
    Err(format!(
        "{setting} is {address}, which other machines can reach, so it needs TLS and tokens. Run `ironpage certs init` once and \
         `ironpage certs issue NAME` for this machine, and give the directory that it makes as `credentials`. Or listen on 127.0.0.1"
    ))
}

/// Counts a refusal, and logs some.
pub fn note_denial(peer: &str, why: &dyn std::fmt::Display) {
    static WARNED: Mutex<Option<ironpage_io::time::Instant>> = Mutex::new(None);
    DENIED.fetch_add(1, Ordering::Relaxed);
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    if warned.is_none_or(|at| now() >= at + WARNING_PAUSE) {
        *warned = Some(now());
        crate::warn!("{peer} was refused: {why}");
    }
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum TransportError {
    #[error("{0}")]
    Io(#[from] IoError),
    #[error("{peer}: {error}")]
    Tls { peer: Arc<str>, error: TlsError },
    #[error("{peer} closed the connection during the TLS handshake, or sent too much")]
    Handshake { peer: Arc<str> },
}

/// A connection whose handshake is done.
pub struct Channel {
    pub incoming: Incoming,
    pub outgoing: Outgoing,
}

/// A [`Channel`] on its way to another core.
pub struct Detached {
    socket: Socket,
    session: Option<Box<Session>>,
    early: Vec<u8>,
}

impl Detached {
    pub fn attach(self) -> Channel {
        Channel::new(self.socket.attach(), self.session, self.early)
    }
}

impl Channel {
    /// `early` was received before, and is the first to be read.
    fn new(stream: Stream, session: Option<Box<Session>>, early: Vec<u8>) -> Channel {
        let ((reader, writer), session) = (stream.split(), session.map(|session| Rc::new(RefCell::new(session))));
        Channel { incoming: Incoming::new(reader, session.clone(), early), outgoing: Outgoing::new(writer, session) }
    }

    /// A channel without TLS.
    pub fn plain(stream: Stream) -> Channel {
        Channel::new(stream, None, Vec::new())
    }

    /// Server side. A client without TLS gets a channel too, so that it can be told in its own protocol what it lacks:
    /// its [`Gate`] gives it no rights. The caller limits the time.
    pub async fn accept(mut stream: Stream) -> Result<Channel, TransportError> {
        let Some(keyring) = keyring() else { return Ok(Channel::plain(stream)) };
        let (read, first) = stream.read(Vec::new(), HANDSHAKE_READ_BYTES).await;
        read?;
        if !first.first().copied().is_some_and(is_tls) {
            return Ok(Channel::new(stream, None, first));
        }
        let shaken = Channel::shake_hands(stream, Session::server(&keyring.current()), first).await;
        if let Err(TransportError::Tls { peer, error }) = &shaken {
            note_denial(peer, error);
        }
        shaken
    }

    /// Client side. The caller limits the time.
    pub async fn connect(stream: Stream) -> Result<Channel, TransportError> {
        match keyring() {
            Some(keyring) => Channel::shake_hands(stream, Session::client(&keyring.current()), Vec::new()).await,
            None => Ok(Channel::plain(stream)),
        }
    }

    /// Client side, to a server that is no daemon. The caller limits the time.
    pub async fn connect_with(stream: Stream, session: Result<Session, TlsError>) -> Result<Channel, TransportError> {
        Channel::shake_hands(stream, session, Vec::new()).await
    }

    async fn shake_hands(
        mut stream: Stream,
        session: Result<Session, TlsError>,
        mut wire: Vec<u8>,
    ) -> Result<Channel, TransportError> {
        let peer = stream.peer().clone();
        let failed = |error| TransportError::Tls { peer: peer.clone(), error };
        let (mut session, mut early, mut received) = (Box::new(session.map_err(failed)?), Vec::new(), wire.len());
        loop {
            let taken = session.receive(&wire, &mut early);
            wire.clear();
            session.flush(&mut wire);
            let sent;
            (sent, wire) = stream.write_all(wire).await;
            taken.map_err(failed)?;
            sent?;
            if !session.is_handshaking() {
                return Ok(Channel::new(stream, Some(session), early));
            }
            wire.clear();
            let read;
            (read, wire) = stream.read(wire, HANDSHAKE_READ_BYTES).await;
            received += wire.len();
            if read? == 0 || received > HANDSHAKE_BYTES_MAX {
                return Err(TransportError::Handshake { peer });
            }
        }
    }

    /// Takes the channel off this core. No read or write may be under way.
    pub fn detach(self) -> Detached {
        let writer = self.outgoing.into_socket();
        let (reader, session, early) = self.incoming.into_parts();
        let session = session.map(|session| Rc::into_inner(session).expect("the other half is gone").into_inner());
        Detached { socket: Socket::detach(reader, writer), session, early }
    }
}

/// Decides what the client of one connection may do.
#[derive(Clone)]
pub struct Gate(Option<halves::Shared>);

impl Gate {
    /// The rights of the client if it shows `token`.
    pub fn rights(&self, token: &[u8]) -> Result<Rights, Denied> {
        let Some(keyring) = keyring() else { return Ok(Rights::All) };
        let session = self.0.as_ref().map(|session| session.borrow());
        keyring.current().admit(session.as_deref().map(Box::as_ref), token, wall_clock())
    }

    /// The rights of a request that a daemon passes on for a client with `token`. They are that client's, not the daemon's.
    pub fn rights_on_behalf(&self, token: &[u8]) -> Result<Rights, Denied> {
        let own = self.rights(&[])?;
        keyring().filter(|_| !token.is_empty()).map_or(Ok(own), |keyring| keyring.current().rights_of(token, wall_clock()))
    }
}
