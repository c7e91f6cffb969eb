//! TLS between machines, and an agent's blocking calls to another machine's relay.

use crate::machines::{Call, MachineId, Message, Relay, Role};
use crate::{Answer, Refusal};
use serde::de::DeserializeOwned;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, ClientConnection, RootCertStore, ServerConfig, StreamOwned};

/// How long a connect and a handshake may each take.
pub(crate) const CONNECT_TIME: Duration = Duration::from_secs(2);
/// The kernel would repeat a lost SYN only after a second.
const CONNECT_ATTEMPT: Duration = Duration::from_millis(500);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Enough for the ids of 65,000 endpoints, or for a catalog.
pub const LINE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{relay} does not answer ({why})")]
    Silent { relay: String, why: io::Error },
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// The role in which a machine calls, and the certificate and key that prove it.
pub struct Caller {
    pub machine: MachineId,
    pub role: Role,
    pub identity: Vec<u8>,
}

/// Sends the message once. `patience` is for the answer.
pub fn call(relay: &Relay, caller: Option<&Caller>, message: Message, patience: Duration) -> Result<Answer, Error> {
    Link::open(relay, caller, message, patience, &|| false).map(|(answer, _)| answer)
}

/// A connection to a relay, with a line of JSON for each message.
pub struct Link<'a>(BufReader<StreamOwned<ClientConnection, Socket<'a>>>);

/// A dead machine closes no connection, so each wait also ends once `is_futile` says so.
struct Socket<'a> {
    stream: TcpStream,
    patience: Duration,
    is_futile: &'a dyn Fn() -> bool,
}

impl<'a> Link<'a> {
    /// Returns the answer to the first message too.
    pub fn open(
        relay: &Relay,
        caller: Option<&Caller>,
        message: Message,
        patience: Duration,
        is_futile: &'a dyn Fn() -> bool,
    ) -> Result<(Answer, Link<'a>), Error> {
        let open = || {
            let (config, name) = client_config(relay, caller.map(|caller| &caller.identity[..]))?;
            let stream = persist(CONNECT_TIME, is_futile, || TcpStream::connect_timeout(&relay.address, CONNECT_ATTEMPT))?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(LOOK_EVERY))?;
            stream.set_write_timeout(Some(LOOK_EVERY))?;
            let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
            let mut socket = Socket { stream, patience: CONNECT_TIME, is_futile };
            session.complete_io(&mut socket)?;
            let mut link = Link(BufReader::new(StreamOwned::new(session, Socket { patience, ..socket })));
            Ok((link.exchange(&Call { caller: caller.map(|caller| (caller.machine, caller.role)), message })?, link))
        };
        match open().map_err(|error| silent(relay, error))? {
            (Answer::Refused(refusal), _) => Err(refusal.into()),
            opened => Ok(opened),
        }
    }

    pub fn exchange<T: DeserializeOwned>(&mut self, message: &impl serde::Serialize) -> io::Result<T> {
        self.0.get_mut().write_all(&line_of(message)?)?;
        self.0.get_mut().flush()?;
        read_line(&mut self.0)
    }
}

pub fn read_line<T: DeserializeOwned>(stream: &mut impl BufRead) -> io::Result<T> {
    let mut line = Vec::new();
    match stream.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(serde_json::from_slice(&line)?),
    }
}

/// Repeats an attempt that has a short timeout.
fn persist<T>(patience: Duration, is_futile: &dyn Fn() -> bool, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let began = Instant::now();
    while began.elapsed() < patience {
        if is_futile() {
            return Err(io::Error::other("it sends no heartbeats"));
        }
        match attempt() {
            Err(error)
                if [io::ErrorKind::WouldBlock, io::ErrorKind::TimedOut, io::ErrorKind::Interrupted].contains(&error.kind()) => {}
            done => return done,
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

impl Read for Socket<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        persist(self.patience, self.is_futile, || self.stream.read(bytes))
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        persist(self.patience, self.is_futile, || self.stream.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn silent(relay: &Relay, error: io::Error) -> Error {
    // The text of rustls lists all names in the certificate.
    let is_other_machine = matches!(
        error.get_ref().and_then(|cause| cause.downcast_ref()),
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
        ))
    );
    let why = match error.kind() {
        _ if is_other_machine => io::Error::other("it is another machine of the cluster"),
        io::ErrorKind::UnexpectedEof => io::Error::other("it has closed the connection"),
        _ => error,
    };
    Error::Silent { relay: relay.to_string(), why }
}

pub fn line_of(value: &impl serde::Serialize) -> io::Result<Vec<u8>> {
    Ok((serde_json::to_string(value)? + "\n").into_bytes())
}

/// crates/auth/src/certificate.rs says why this is ring, and only X25519.
#[allow(deprecated)]
fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups.retain(|group| group.name() == rustls::NamedGroup::X25519);
    provider.into()
}

fn roots(pem: &[u8]) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem).flatten());
    roots
}

fn chain_and_key(pem: &[u8]) -> io::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
    Ok((CertificateDer::pem_slice_iter(pem).flatten().collect(), PrivateKeyDer::from_pem_slice(pem).map_err(io::Error::other)?))
}

pub(crate) fn client_config(relay: &Relay, identity: Option<&[u8]>) -> io::Result<(Arc<ClientConfig>, ServerName<'static>)> {
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&rustls::version::TLS13]);
    let builder = builder.map_err(io::Error::other)?.with_root_certificates(roots(relay.authority.as_bytes()));
    let config = match identity.map(chain_and_key).transpose()? {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(io::Error::other)?,
        None => builder.with_no_client_auth(),
    };
    Ok((config.into(), relay.machine.in_certificate().try_into().map_err(io::Error::other)?))
}

/// Clients need no certificate, but one that they show must come from the CA.
pub fn server_config(authority: &[u8], identity: &[u8]) -> io::Result<Arc<ServerConfig>> {
    let clients =
        WebPkiClientVerifier::builder_with_provider(roots(authority).into(), provider()).allow_unauthenticated().build();
    let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&rustls::version::TLS13]);
    let builder = builder.map_err(io::Error::other)?.with_client_cert_verifier(clients.map_err(io::Error::other)?);
    let (chain, key) = chain_and_key(identity)?;
    let mut config = builder.with_single_cert(chain, key).map_err(io::Error::other)?;
    config.send_tls13_tickets = 0;
    Ok(config.into())
}

/// Whether a certificate names this machine and this role. The handshake has checked its signature.
pub fn is_of(certificate: &CertificateDer<'_>, (machine, role): (MachineId, Role)) -> bool {
    let Ok(parsed) = ParsedCertificate::try_from(certificate) else { return false };
    let has =
        |name: String| ServerName::try_from(name).is_ok_and(|name| rustls::client::verify_server_name(&parsed, &name).is_ok());
    has(machine.in_certificate()) && has(role.in_certificate())
}
