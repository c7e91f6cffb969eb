//! A minimal client for Ironpage's frames that runs on the ring. `client` has a blocking one.

use anyhow::{Context, bail};
use ironpage_io::net::Stream;
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::{Header, Kind, RemoteError, encode_frame, split_frame};
use ironpage_layout::{TenantId, Term, TimelineId};
use std::time::Duration;

const CONNECT: Duration = Duration::from_secs(5);
/// Most bytes of a single receive.
const RECEIVE_MAX: usize = 256 << 10;

pub struct Connection {
    stream: Stream,
    out: Vec<u8>,
    incoming: Vec<u8>,
    /// Length of the returned frames that are still at the front of `incoming`.
    taken: usize,
}

impl Connection {
    /// Connects and says hello.
    pub async fn open(address: &str, role: Role, tenant: TenantId, timeline: TimelineId) -> anyhow::Result<Connection> {
        let stream = Stream::connect_tcp(address, CONNECT).await?;
        let mut connection = Connection { stream, out: Vec::new(), incoming: Vec::new(), taken: 0 };
        let hello = Hello { role, tenant, timeline, system_id: 0, postgres_version: 0, token: Vec::new() };
        connection.ask(Kind::Hello, |out| hello.encode(out), Kind::HelloReply).await?;
        Ok(connection)
    }

    /// Sends one frame.
    pub async fn send(&mut self, kind: Kind, term: Term, payload: impl FnOnce(&mut Vec<u8>)) -> anyhow::Result<()> {
        self.queue(kind, 1, term, payload);
        self.send_queued().await
    }

    /// Adds a frame to those that [`Connection::send_queued`] sends together.
    pub fn queue(&mut self, kind: Kind, request_id: u64, term: Term, payload: impl FnOnce(&mut Vec<u8>)) {
        encode_frame(&mut self.out, kind, request_id, term, payload);
    }

    pub async fn send_queued(&mut self) -> anyhow::Result<()> {
        let (result, mut out) = self.stream.write_all(std::mem::take(&mut self.out)).await;
        out.clear();
        self.out = out;
        Ok(result?)
    }

    /// Waits for the next frame. It must be of kind `expected`; an error frame becomes an error. Dropping the future loses
    /// nothing.
    pub async fn receive(&mut self, expected: Kind) -> anyhow::Result<(Header, &[u8])> {
        let (header, end) = loop {
            if let Some((header, _, end)) = split_frame(&self.incoming[self.taken..])? {
                break (header, self.taken + end);
            }
            self.incoming.drain(..std::mem::take(&mut self.taken));
            if self.stream.read_into(&mut self.incoming, RECEIVE_MAX).await? == 0 {
                bail!("{} closed the connection", self.stream.peer());
            }
        };
        self.taken = end;
        let payload = self.incoming.get(end - header.length..end).context("a frame without its payload")?;
        if header.kind == Kind::Error {
            bail!("{} refused: {}", self.stream.peer(), RemoteError::decode(payload)?);
        }
        if header.kind != expected {
            bail!("{} sent {:?}, not {expected:?}", self.stream.peer(), header.kind);
        }
        Ok((header, payload))
    }

    /// Sends one frame and returns the payload of the answer, which must be of kind `expected`.
    pub async fn ask(&mut self, kind: Kind, payload: impl FnOnce(&mut Vec<u8>), expected: Kind) -> anyhow::Result<&[u8]> {
        self.send(kind, Term(0), payload).await?;
        Ok(self.receive(expected).await?.1)
    }
}
