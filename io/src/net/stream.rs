//! A connection.

use std::fmt::Display;
use std::net::ToSocketAddrs;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::address;
use super::half::{Endpoint, Incoming, Medium, Outgoing};
use crate::driver::{Handle, Op, Shutdown};
use crate::error::{Errno, IoError};
use crate::executor::{Core, Operation, Payload};
use crate::time;

/// A connected socket. It closes when it is dropped, or when both halves are if it was split.
pub struct Stream {
    reader: Reader,
    writer: Writer,
}

/// The receiving half of a [`Stream`], or the reading end of a pipe.
pub struct Reader {
    endpoint: Rc<Endpoint>,
    incoming: Incoming,
}

/// The sending half of a [`Stream`], or the writing end of a pipe.
pub struct Writer {
    endpoint: Rc<Endpoint>,
    outgoing: Outgoing,
}

impl Reader {
    pub(crate) fn new(endpoint: Rc<Endpoint>) -> Self {
        Self { incoming: Incoming::new(endpoint.clone()), endpoint }
    }

    /// Appends up to `max` received bytes to `bytes`, and returns it with their number; 0 is the end of the stream. If the future
    /// is dropped, `bytes` is lost, but the next read still gets the data that this one would have received. To collect data in
    /// one buffer, use [`read_into`](Self::read_into).
    pub async fn read(&mut self, bytes: Vec<u8>, max: usize) -> (Result<usize, IoError>, Vec<u8>) {
        self.incoming.read(bytes, max).await
    }

    /// Like [`read`](Self::read), but the buffer stays with the caller, at the cost of one more copy. Dropping the future loses
    /// nothing.
    pub async fn read_into(&mut self, bytes: &mut Vec<u8>, max: usize) -> Result<usize, IoError> {
        self.incoming.read_into(bytes, max).await
    }

    /// The socket of both halves, and the name of the other side.
    pub(crate) fn into_handle(self, writer: Writer) -> (Handle, Arc<str>) {
        assert!(self.incoming.is_idle(), "a socket would lose the bytes of a dropped read");
        drop((self.incoming, writer));
        let endpoint = Rc::into_inner(self.endpoint).expect("both halves are of one stream, and no write is under way");
        (endpoint.handle, endpoint.name)
    }

    /// The name of the other side.
    pub fn peer(&self) -> &Arc<str> {
        &self.endpoint.name
    }

    /// Closes both directions; see [`Stream::shutdown`].
    pub fn shutdown(&self) {
        shutdown(&self.endpoint, Shutdown::Both);
    }
}

impl Writer {
    pub(crate) fn new(endpoint: Rc<Endpoint>) -> Self {
        Self { outgoing: Outgoing::new(endpoint.clone()), endpoint }
    }

    /// Sends all of `bytes` and returns it. If the future is dropped, the rest is sent before the next write. If there is no next
    /// write, an unknown part of it gets sent. After an error nothing more can be sent.
    pub async fn write_all(&mut self, bytes: Vec<u8>) -> (Result<(), IoError>, Vec<u8>) {
        self.outgoing.write_all(bytes).await
    }

    pub fn peer(&self) -> &Arc<str> {
        &self.endpoint.name
    }

    /// Closes both directions; see [`Stream::shutdown`].
    pub fn shutdown(&self) {
        shutdown(&self.endpoint, Shutdown::Both);
    }

    /// Closes the sending direction. The peer sees the end of the stream.
    pub fn shutdown_write(&self) {
        shutdown(&self.endpoint, Shutdown::Write);
    }
}

fn shutdown(endpoint: &Endpoint, how: Shutdown) {
    if let (Medium::Socket, Some(core)) = (endpoint.medium, Core::try_current()) {
        core.sockets(|sockets| sockets.shutdown(&endpoint.handle, how));
    }
}

struct Connecting {
    handle: Handle,
    _address: address::Raw,
}

impl Payload for Connecting {}

impl Stream {
    /// Connects to `HOST:PORT` or a `SocketAddr`, with TCP_NODELAY. A host name has to be looked up first, which may block the
    /// core; a numeric address does not.
    pub async fn connect_tcp<A: ToSocketAddrs + Display>(address: A, timeout: Duration) -> Result<Self, IoError> {
        let resolved = address::resolve(&address)?;
        let name: Arc<str> = resolved.to_string().into();
        let domain = if resolved.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
        let connecting = Self::connect(domain, address::tcp(resolved), name.clone());
        match time::timeout(timeout, connecting).await {
            Ok(connected) => Ok(Self::tcp(connected?, name)),
            Err(_) => Err(IoError::TimedOut { operation: "connect to", address: name, after: timeout }),
        }
    }

    /// Connects to a unix socket.
    pub async fn connect_unix(path: impl AsRef<Path>) -> Result<Self, IoError> {
        let path = path.as_ref();
        let name: Arc<str> = path.display().to_string().into();
        let raw = address::unix(path).map_err(|errno| connect_error(&name, errno))?;
        let handle = Self::connect(libc::AF_UNIX, raw, name.clone()).await?;
        Ok(Self::new(handle, name))
    }

    async fn connect(domain: libc::c_int, raw: address::Raw, name: Arc<str>) -> Result<Handle, IoError> {
        let handle = Core::current().sockets(|sockets| sockets.stream(domain)).map_err(|errno| connect_error(&name, errno))?;
        let op = Op::Connect { fd: handle.raw(), address: Rc::as_ptr(&raw.storage).cast(), len: raw.len };
        // SAFETY: the payload owns the socket and shares the address, which stays in place.
        let operation = unsafe { Operation::submit(op, Connecting { handle, _address: raw }) };
        let (outcome, payload) = operation.await;
        match Errno::check(outcome.result) {
            Ok(_) => Ok(payload.handle),
            Err(errno) => Err(connect_error(&name, errno)),
        }
    }

    pub(crate) fn new(handle: Handle, name: Arc<str>) -> Self {
        let endpoint = Rc::new(Endpoint { handle, medium: Medium::Socket, name });
        Self { reader: Reader::new(endpoint.clone()), writer: Writer::new(endpoint) }
    }

    pub(super) fn tcp(handle: Handle, name: Arc<str>) -> Self {
        Core::current().sockets(|sockets| sockets.tune_tcp(&handle));
        Self::new(handle, name)
    }

    /// See [`Reader::read`].
    pub async fn read(&mut self, bytes: Vec<u8>, max: usize) -> (Result<usize, IoError>, Vec<u8>) {
        self.reader.read(bytes, max).await
    }

    /// See [`Reader::read_into`].
    pub async fn read_into(&mut self, bytes: &mut Vec<u8>, max: usize) -> Result<usize, IoError> {
        self.reader.read_into(bytes, max).await
    }

    /// See [`Writer::write_all`].
    pub async fn write_all(&mut self, bytes: Vec<u8>) -> (Result<(), IoError>, Vec<u8>) {
        self.writer.write_all(bytes).await
    }

    /// Closes both directions now, even if other tasks hold halves of the stream. Pending and later reads then return 0, and
    /// writes fail.
    pub fn shutdown(&self) {
        self.writer.shutdown();
    }

    /// Closes the sending direction. The peer sees the end of the stream.
    pub fn shutdown_write(&self) {
        self.writer.shutdown_write();
    }

    /// Splits the stream into halves for two tasks. The socket closes when both are dropped. To close it earlier, call
    /// `shutdown`.
    pub fn split(self) -> (Reader, Writer) {
        (self.reader, self.writer)
    }

    #[cfg(test)]
    pub(super) fn raw(&self) -> std::os::fd::RawFd {
        self.reader.endpoint.handle.raw()
    }

    /// The address of the other side.
    pub fn peer(&self) -> &Arc<str> {
        self.reader.peer()
    }
}

fn connect_error(name: &Arc<str>, errno: Errno) -> IoError {
    IoError::Socket { operation: "connect to", address: name.clone(), errno }
}
