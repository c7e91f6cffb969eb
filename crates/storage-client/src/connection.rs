//! A blocking connection to a daemon, which exchanges frames. Every wait has a time limit.

use crate::error::{Error, Result};
use crate::transport::{self, Stream};
use ironpage_layout::wire::hello::{Hello, HelloReply, Role};
use ironpage_layout::wire::scrub::ScrubRequest;
use ironpage_layout::wire::{HEADER_SIZE, Header, Kind, RemoteError, WireError, admin, encode_frame};
use ironpage_layout::{NodeId, TenantId, Term, TimelineId};
use ironpage_storage_api::scrub::Report;
use std::io::{self, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// How many bytes to read ahead, since a base backup consists of many small frames.
const READ_AHEAD: usize = 256 << 10;
/// Two pageservers name each other until both have the same map. So the pause before each further hop grows by this much.
const REDIRECT_PAUSE: Duration = Duration::from_millis(20);
const REDIRECTS_MAX: u32 = 10;

/// The daemon at the other end. Errors name it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    pub name: String,
    pub address: SocketAddr,
}

impl Peer {
    pub fn safekeeper(id: NodeId, address: SocketAddr) -> Peer {
        Peer { name: format!("safekeeper-{id}"), address }
    }

    pub fn unreachable(&self, source: io::Error) -> Error {
        Error::Unreachable { peer: self.name.clone(), address: self.address, source }
    }

    pub fn broken(&self, source: io::Error) -> Error {
        Error::Broken { peer: self.name.clone(), address: self.address, source }
    }

    pub fn wire(&self, source: WireError) -> Error {
        Error::Wire { peer: self.name.clone(), source }
    }
}

/// What our hello says about us besides the role.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Identity {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    /// 0 if not known.
    pub system_id: u64,
    /// PG_VERSION_NUM, 0 if not known.
    pub postgres_version: u32,
}

/// A connection on which the daemon has answered our hello.
pub struct Client {
    pub peer: Peer,
    /// The node id that the daemon gave in its answer.
    pub node: NodeId,
    stream: BufReader<Stream>,
    out: Vec<u8>,
}

impl Client {
    /// Connects and says hello. `timeout` limits the connect, and afterwards each read and each write. If a pageserver names another
    /// one for the tenant, it connects there.
    pub fn connect(peer: &Peer, role: Role, identity: Identity, timeout: Duration) -> Result<Client> {
        let mut result = Client::connect_to(peer, role, identity, timeout);
        for hops in 0..REDIRECTS_MAX {
            let Err(Error::Remote { source, .. }) = &result else { break };
            let Some(address) = source.moved_to() else { break };
            std::thread::sleep(REDIRECT_PAUSE * hops);
            result = Client::connect_to(&Peer { name: "the tenant's pageserver".into(), address }, role, identity, timeout);
        }
        result
    }

    fn connect_to(peer: &Peer, role: Role, identity: Identity, timeout: Duration) -> Result<Client> {
        let stream = TcpStream::connect_timeout(&peer.address, timeout).map_err(|error| peer.unreachable(error))?;
        let set = stream.set_nodelay(true).and_then(|()| stream.set_write_timeout(Some(timeout)));
        set.and_then(|()| stream.set_read_timeout(Some(timeout))).map_err(|error| peer.broken(error))?;
        let credentials = transport::credentials();
        let stream = Stream::connect(stream, credentials.as_deref()).map_err(|error| peer.unreachable(readable(error)))?;
        let stream = BufReader::with_capacity(READ_AHEAD, stream);
        let mut client = Client { peer: peer.clone(), node: NodeId(0), stream, out: Vec::new() };
        let hello = Hello {
            role,
            tenant: identity.tenant,
            timeline: identity.timeline,
            system_id: identity.system_id,
            postgres_version: identity.postgres_version,
            token: credentials.map(|credentials| credentials.token().to_vec()).unwrap_or_default(),
        };
        client.send(Kind::Hello, 0, Term(0), |out| hello.encode(out))?;
        let (_, payload) = client.expect(Kind::HelloReply, "HelloReply")?;
        let reply = HelloReply::decode(&payload).map_err(|error| client.peer.wire(error))?;
        client.node = NodeId(reply.node.get());
        Ok(client)
    }

    /// A second handle to the same socket, so that one thread can read while another writes.
    pub fn writer(&self) -> Result<Stream> {
        self.stream.get_ref().try_clone().map_err(|error| self.peer.broken(error))
    }

    /// Limits each read and each write to `timeout` from now on.
    pub fn set_timeouts(&self, timeout: Duration) -> Result<()> {
        let set = self.stream.get_ref().socket().set_write_timeout(Some(timeout));
        set.map_err(|error| self.peer.broken(error))?;
        self.set_read_timeout(timeout)
    }

    pub fn set_read_timeout(&self, timeout: Duration) -> Result<()> {
        self.stream.get_ref().socket().set_read_timeout(Some(timeout)).map_err(|error| self.peer.broken(error))
    }

    pub fn send(&mut self, kind: Kind, request_id: u64, term: Term, payload: impl FnOnce(&mut Vec<u8>)) -> Result<()> {
        self.out.clear();
        encode_frame(&mut self.out, kind, request_id, term, payload);
        let Err(error) = self.stream.get_mut().write_all(&self.out) else { return Ok(()) };
        // A daemon that refuses what we are sending says why before it closes the connection, so read its reason first.
        match self.receive() {
            Err(refusal @ Error::Remote { .. }) => Err(refusal),
            _ => Err(self.peer.broken(error)),
        }
    }

    /// Returns the next frame, whole and with its checksum verified. An `Error` frame becomes an [`Error::Remote`].
    pub fn receive(&mut self) -> Result<(Header, Vec<u8>)> {
        let mut head = [0; HEADER_SIZE];
        self.stream.read_exact(&mut head).map_err(|error| self.peer.broken(readable(error)))?;
        let header = Header::decode(&head).map_err(|error| self.peer.wire(error))?;
        let mut payload = vec![0; header.length];
        self.stream.read_exact(&mut payload).map_err(|error| self.peer.broken(readable(error)))?;
        header.check(&payload).map_err(|error| self.peer.wire(error))?;
        if header.kind == Kind::Error {
            let source = RemoteError::decode(&payload).map_err(|error| self.peer.wire(error))?;
            return Err(Error::Remote { peer: self.peer.name.clone(), source });
        }
        Ok((header, payload))
    }

    /// Returns the next frame, and fails if it is not of `kind`.
    pub fn expect(&mut self, kind: Kind, wanted: &'static str) -> Result<(Header, Vec<u8>)> {
        let (header, payload) = self.receive()?;
        if header.kind != kind {
            return Err(self.unexpected(header.kind, wanted));
        }
        Ok((header, payload))
    }

    pub fn unexpected(&self, kind: Kind, wanted: &'static str) -> Error {
        Error::UnexpectedFrame { peer: self.peer.name.clone(), kind: format!("{kind:?}"), wanted }
    }
}

/// Rewords a timeout and an end of stream, whose own messages say little.
pub(crate) fn readable(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => io::Error::new(io::ErrorKind::TimedOut, "no answer in time"),
        io::ErrorKind::UnexpectedEof => io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection"),
        _ => error,
    }
}

/// Asks a daemon for its state.
pub fn status(peer: &Peer, timeout: Duration) -> Result<admin::StatusReply> {
    let mut client = Client::connect(peer, Role::Admin, Identity::default(), timeout)?;
    client.send(Kind::Status, 1, Term(0), |out| admin::Status::ALL.encode(out))?;
    let (_, payload) = client.expect(Kind::StatusReply, "StatusReply")?;
    admin::StatusReply::decode(&payload).map_err(|error| peer.wire(error))
}

/// Asks a safekeeper what its scrub has found. This needs an administrator's rights.
pub fn scrub(peer: &Peer, request: ScrubRequest, patience: Duration) -> Result<Report> {
    let mut client = Client::connect(peer, Role::Admin, Identity::default(), patience)?;
    client.send(Kind::ScrubRequest, 1, Term(0), |out| request.encode(out))?;
    let (_, payload) = client.expect(Kind::ScrubReply, "ScrubReply")?;
    serde_json::from_slice(&payload).map_err(|_| peer.wire(WireError::BadPayload { what: "ScrubReply", why: "it is no report" }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    /// A daemon that answers one connection's first bytes with `answer`.
    fn daemon(answer: Vec<u8>) -> Peer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0; HEADER_SIZE + 64]).unwrap();
            stream.write_all(&answer).unwrap();
        });
        Peer { name: "safekeeper-1".into(), address }
    }

    #[test]
    fn what_is_no_answer_is_an_error_that_names_the_daemon() {
        let mut refused = Vec::new();
        let error = RemoteError { code: ironpage_layout::wire::ErrorCode::Refused, message: "another cluster".into() };
        encode_frame(&mut refused, Kind::Error, 0, Term(0), |out| error.encode(out));
        let mut wrong_kind = Vec::new();
        encode_frame(&mut wrong_kind, Kind::Status, 0, Term(0), |out| out.extend_from_slice(&[0; 8]));
        let mut flipped = wrong_kind.clone();
        flipped[HEADER_SIZE] ^= 1;
        let cases = [
            (refused, "safekeeper-1 says: another cluster"),
            (wrong_kind, "safekeeper-1 answered with Status where HelloReply was due"),
            (flipped, "safekeeper-1 sent what the protocol does not allow: CRC"),
            (b"HTTP/1.1 400 Bad Request\r\n\r\nand more".to_vec(), "not an Ironpage frame"),
            (Vec::new(), "it closed the connection"),
        ];
        for (answer, wanted) in cases {
            let error = status(&daemon(answer), Duration::from_secs(5)).unwrap_err().to_string();
            assert!(error.contains(wanted), "{error}");
        }
    }
}
