//! The two directions of a channel. They share its TLS session, which neither holds while it waits.

use super::{Gate, TransportError};
use ironpage_auth::Session;
use ironpage_io::net::{Reader, Writer};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

/// A larger buffer is freed after use, since most connections are idle most of the time.
const KEEP_BYTES: usize = 64 << 10;

pub(super) type Shared = Rc<RefCell<Box<Session>>>;

pub struct Incoming {
    socket: Reader,
    session: Option<Shared>,
    /// Bytes that came with the handshake.
    early: Vec<u8>,
    wire: Vec<u8>,
}

impl Incoming {
    pub(super) fn new(socket: Reader, session: Option<Shared>, early: Vec<u8>) -> Incoming {
        Incoming { socket, session, early, wire: Vec::new() }
    }

    pub(super) fn into_parts(self) -> (Reader, Option<Shared>, Vec<u8>) {
        (self.socket, self.session, self.early)
    }

    pub fn peer(&self) -> &Arc<str> {
        self.socket.peer()
    }

    pub fn gate(&self) -> Gate {
        Gate(self.session.clone())
    }

    /// Appends about `max` received bytes to `bytes`, or up to one TLS record more. Returns their number; 0 is the end of the
    /// stream. If the future is dropped, `bytes` is lost, but the next read gets what this one would have received.
    pub async fn read(&mut self, mut bytes: Vec<u8>, max: usize) -> (Result<usize, TransportError>, Vec<u8>) {
        let before = bytes.len();
        bytes.append(&mut self.early);
        while bytes.len() == before {
            let Some(session) = &self.session else {
                let (read, bytes) = self.socket.read(bytes, max).await;
                return (read.map_err(Into::into), bytes);
            };
            self.wire.clear();
            self.wire.shrink_to(max.max(KEEP_BYTES));
            let read;
            (read, self.wire) = self.socket.read(std::mem::take(&mut self.wire), max).await;
            let Ok(1..) = read else { return (read.map_err(Into::into), bytes) };
            if let Err(error) = session.borrow_mut().receive(&self.wire, &mut bytes) {
                return (Err(TransportError::Tls { peer: self.peer().clone(), error }), bytes);
            }
        }
        (Ok(bytes.len() - before), bytes)
    }
}

pub struct Outgoing {
    socket: Writer,
    session: Option<Shared>,
    wire: Vec<u8>,
}

impl Outgoing {
    pub(super) fn new(socket: Writer, session: Option<Shared>) -> Outgoing {
        Outgoing { socket, session, wire: Vec::new() }
    }

    pub(super) fn into_socket(self) -> Writer {
        self.socket
    }

    /// Sends all of `bytes`, and returns it. If the future is dropped, nothing more may be sent.
    pub async fn write_all(&mut self, bytes: Vec<u8>) -> (Result<(), TransportError>, Vec<u8>) {
        let Some(session) = &self.session else {
            let (sent, bytes) = self.socket.write_all(bytes).await;
            return (sent.map_err(Into::into), bytes);
        };
        let mut wire = std::mem::take(&mut self.wire);
        wire.clear();
        if let Err(error) = session.borrow_mut().send(&bytes, &mut wire) {
            return (Err(TransportError::Tls { peer: self.socket.peer().clone(), error }), bytes);
        }
        let (sent, wire) = self.socket.write_all(wire).await;
        if wire.capacity() <= KEEP_BYTES {
            self.wire = wire;
        }
        (sent.map_err(Into::into), bytes)
    }

    /// Closes the sending direction in order.
    pub async fn finish(&mut self) {
        let mut wire = Vec::new();
        self.session.iter().for_each(|session| session.borrow_mut().close(&mut wire));
        // The client may be gone already.
        let _ = self.socket.write_all(wire).await;
        self.socket.shutdown_write();
    }

    /// Closes both directions at once.
    pub fn shutdown(&self) {
        self.socket.shutdown();
    }
}
