//! The reading half of a connection.

use super::FrameError;
use crate::transport::{Gate, Incoming};
use ironpage_io::time::{now, timeout};
use ironpage_layout::wire::{self, HEADER_SIZE, Header, Kind, MAX_PAYLOAD, RemoteError};
use std::rc::Rc;
use std::time::Duration;

/// How many bytes to ask of the socket at once, unless a frame lacks more.
const READ_SIZE: usize = 64 << 10;
/// Most bytes that are held for a client which has not said who it is. A token has about 600.
const STRANGER_BYTES_MAX: usize = 4 << 10;
/// An empty buffer larger than this is freed, since most connections are idle most of the time.
const KEEP_SIZE: usize = 64 << 10;
/// Longest time from the first byte of a frame to its last. Between frames a connection may stay idle as long as it likes.
const FRAME_TIMEOUT: Duration = Duration::from_secs(60);

/// A frame whose checksum was verified. It stays in the reader's buffer until the next one is asked for.
#[derive(Debug)]
pub struct Frame<'a> {
    pub header: Header,
    pub payload: &'a [u8],
}

/// Reads frames, for one task. Holds at most one frame and the bytes of one read.
pub struct FrameReader {
    socket: Incoming,
    peer: Rc<str>,
    buffer: Vec<u8>,
    /// How many bytes at the start of `buffer` belong to frames that were already returned.
    taken: usize,
    pub(super) is_stranger: bool,
}

impl FrameReader {
    pub(super) fn new(socket: Incoming, peer: Rc<str>) -> FrameReader {
        FrameReader { socket, peer, buffer: Vec::new(), taken: 0, is_stranger: false }
    }

    pub(super) fn with_unread(self, buffer: Vec<u8>) -> FrameReader {
        FrameReader { buffer, taken: 0, ..self }
    }

    /// The socket, and the bytes that were received but not returned yet.
    pub(super) fn into_parts(self) -> (Incoming, Vec<u8>) {
        (self.socket, self.buffer[self.taken..].to_vec())
    }

    pub(super) fn gate(&self) -> Gate {
        self.socket.gate()
    }

    /// The name of the other side, for messages.
    pub fn peer(&self) -> &str {
        &self.peer
    }

    /// Returns the next frame. An error ends the connection. Not cancel-safe: a call that is dropped may have consumed part of a
    /// frame. So put a time limit on a whole connection, but not on one read of a connection that goes on.
    pub async fn next(&mut self) -> Result<Frame<'_>, FrameError> {
        let mut begun = None;
        let (header, end) = loop {
            let rest = self.buffer.get(self.taken..).unwrap_or_default();
            let frame = wire::split_frame(rest).map_err(|error| FrameError::Wire { peer: self.peer.to_string(), error })?;
            if let Some((header, _, length)) = frame {
                break (header, self.taken + length);
            }
            if rest.is_empty() {
                self.fill(READ_SIZE).await?;
                continue;
            }
            let length = rest.first_chunk().and_then(|head| Header::decode(head).ok()).map_or(0, |header| header.length);
            let missing = (HEADER_SIZE + length).saturating_sub(rest.len());
            // A peer that stops mid-frame would hold on to the frame's memory and a connection slot.
            let left = (*begun.get_or_insert_with(now) + FRAME_TIMEOUT).saturating_duration_since(now());
            let filled = timeout(left, self.fill(missing.max(READ_SIZE))).await;
            filled.unwrap_or_else(|_| {
                let (peer, seconds) = (self.peer.to_string(), FRAME_TIMEOUT.as_secs());
                Err(FrameError::Timeout { peer, what: "the rest of a frame", seconds })
            })?;
        };
        let start = self.taken + HEADER_SIZE;
        self.taken = end;
        Ok(Frame { header, payload: self.buffer.get(start..end).unwrap_or_default() })
    }

    /// Whether [`next`](Self::next) would return without a read of the socket.
    pub fn has_frame(&self) -> bool {
        !matches!(wire::split_unchecked_frame(self.buffer.get(self.taken..).unwrap_or_default()), Ok(None))
    }

    /// Returns the next frame, and fails if it is not of one of `kinds`. An `Error` frame becomes [`FrameError::Remote`].
    pub async fn expect(&mut self, kinds: &[Kind], expected: &'static str) -> Result<Frame<'_>, FrameError> {
        let peer = self.peer.clone();
        let frame = self.next().await?;
        if frame.header.kind == Kind::Error {
            let wire = |error| FrameError::Wire { peer: peer.to_string(), error };
            let error = RemoteError::decode(frame.payload).map_err(wire)?;
            return Err(FrameError::Remote { peer: peer.to_string(), error, term: frame.header.term });
        }
        if !kinds.contains(&frame.header.kind) {
            return Err(FrameError::Unexpected { peer: peer.to_string(), expected, found: frame.header.kind });
        }
        Ok(frame)
    }

    /// The error for a payload that did not decode.
    pub fn malformed(&self, error: wire::WireError) -> FrameError {
        FrameError::Wire { peer: self.peer.to_string(), error }
    }

    async fn fill(&mut self, bytes_max: usize) -> Result<(), FrameError> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.drain(..self.taken);
        self.taken = 0;
        if buffer.is_empty() && buffer.capacity() > KEEP_SIZE {
            buffer = Vec::new();
        }
        // `split_frame` has refused any header that claims more than this, so a whole frame fits.
        debug_assert!(buffer.len() < HEADER_SIZE + MAX_PAYLOAD);
        let before = buffer.len();
        if self.is_stranger && before >= STRANGER_BYTES_MAX {
            return Err(self.malformed(wire::WireError::BadPayload { what: "Hello", why: "it has more than 4 KiB" }));
        }
        let (result, buffer) = self.socket.read(buffer, if self.is_stranger { STRANGER_BYTES_MAX } else { bytes_max }).await;
        self.buffer = buffer;
        match result? {
            0 if before == 0 => Err(FrameError::Closed { peer: self.peer.to_string(), within: "" }),
            0 => Err(FrameError::Closed { peer: self.peer.to_string(), within: " within a frame" }),
            _ => Ok(()),
        }
    }
}
