//! The pageserver's bundle of a timeline, as a stream to read or to write.

use super::Run;
use ironpage_layout::Term;
use ironpage_layout::wire::clean_stop::{CleanStopRead, PIECE_BYTES_MAX};
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_storage_client::{Client, Error};
use std::io::{self, Read, Write};
use std::time::Duration;
use zerocopy::IntoBytes;

/// How long the pageserver may take to answer the hello, and then each request, which may wait for its disk.
const HELLO_WAIT: Duration = Duration::from_secs(3);
const ANSWER_WAIT: Duration = Duration::from_secs(10);
/// The kind of error if the pageserver is down or silent.
pub const NO_ANSWER: io::ErrorKind = io::ErrorKind::NotConnected;
/// The kind of error while the tenant is between two pageservers.
pub const MOVING: io::ErrorKind = io::ErrorKind::ResourceBusy;

/// Called before each request. Returns a reason to end the transfer, if there is one.
pub type GiveUp<'a> = &'a dyn Fn() -> Option<&'static str>;

pub struct Remote<'a> {
    client: Client,
    term: Term,
    give_up: GiveUp<'a>,
    /// Where the next read begins.
    offset: u64,
}

impl<'a> Remote<'a> {
    pub fn connect(run: &Run, give_up: GiveUp<'a>) -> io::Result<Remote<'a>> {
        let client = Client::connect(&run.pageserver, Role::Admin, run.identity, HELLO_WAIT).map_err(to_io)?;
        client.set_timeouts(ANSWER_WAIT).map_err(to_io)?;
        Ok(Remote { client, term: run.term, give_up, offset: 0 })
    }

    /// Makes the bytes written so far the timeline's bundle, durably. Without this call, the pageserver discards them.
    pub fn finish(mut self) -> io::Result<()> {
        self.ask(Kind::CleanStopWrite, &[]).map(drop)
    }

    /// Durably removes the timeline's bundle, if it has one.
    pub fn remove(mut self) -> io::Result<()> {
        self.ask(Kind::CleanStopRemove, &[]).map(drop)
    }

    fn ask(&mut self, kind: Kind, payload: &[u8]) -> io::Result<Vec<u8>> {
        if let Some(why) = (self.give_up)() {
            return Err(io::Error::other(why));
        }
        self.client.send(kind, 1, self.term, |out| out.extend_from_slice(payload)).map_err(to_io)?;
        Ok(self.client.expect(Kind::CleanStopReply, "CleanStopReply").map_err(to_io)?.1)
    }
}

impl Read for Remote<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let request = CleanStopRead { offset: self.offset.into(), length: (buffer.len().min(PIECE_BYTES_MAX) as u32).into() };
        let count = self.ask(Kind::CleanStopRead, request.as_bytes())?.as_slice().read(buffer)?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl Write for Remote<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(piece) = bytes.chunks(PIECE_BYTES_MAX).next() else { return Ok(0) };
        self.ask(Kind::CleanStopWrite, piece).map(|_| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn to_io(error: Error) -> io::Error {
    match error {
        Error::Unreachable { .. } | Error::Broken { .. } => io::Error::new(NO_ANSWER, error),
        _ if error.code() == Some(ErrorCode::Unavailable) => io::Error::new(MOVING, error),
        _ => io::Error::other(error),
    }
}
