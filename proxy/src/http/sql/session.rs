//! A connection to Postgres on which the proxy itself runs queries.

use super::request::{Statement, Work};
use super::results::{self, ANSWER_BYTES_MAX, Json, Progress, Table};
use crate::backend::Guest;
use crate::cancel::{self, Registration};
use crate::failure::Failure;
use crate::limits::{Place, Share};
use crate::message::tagged;
use crate::{Proxy, stream};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

const BUFFER_BYTES: usize = 16 << 10;
/// How long a reset or a check may take before the session is given up.
const CHORE_TIME: Duration = Duration::from_secs(5);
/// How long each attempt waits for the session's end. Postgres ignores a cancel request that comes before the query has begun.
const END_WAITS_MS: [u64; 4] = [50, 250, 1000, 4000];

pub struct Session {
    proxy: &'static Proxy,
    /// The inner buffer is the small one of the login, which may have read ahead.
    socket: BufReader<BufReader<UnixStream>>,
    state: State,
    cancel: Registration<'static>,
    _place: Place<'static>,
    pub opened: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    InTransaction,
    /// Postgres has not answered everything with ReadyForQuery.
    Busy,
}

/// Counts a request's memory while its answer grows.
struct Meter<'a> {
    share: &'a mut Share<'static>,
    request_bytes: usize,
    json: Json,
}

impl Session {
    pub async fn open(guest: &Guest<'static>, detour: Option<&str>) -> Result<Session, Failure> {
        let (backend, place) = guest.connect_directly(detour).await?;
        let cancel = guest.proxy.cancels.register(&guest.id, &backend);
        let socket = BufReader::with_capacity(BUFFER_BYTES, backend.socket);
        Ok(Session { proxy: guest.proxy, socket, state: State::Idle, cancel, _place: place, opened: Instant::now() })
    }

    /// Commits only once the whole answer is in memory. So a request that exceeds a limit, or whose client leaves, changes nothing.
    pub async fn run(&mut self, work: &Work, share: &mut Share<'static>) -> Result<Vec<u8>, Failure> {
        let mut meter = Meter { share, request_bytes: work.bytes(), json: Json::default() };
        if let Some(begin) = &work.begin {
            self.command(&query(begin)).await?;
            meter.json.push(r#"{"results":["#)?;
        }
        for (index, statement) in work.statements.iter().enumerate() {
            meter.json.push(if index > 0 { "," } else { "" })?;
            self.execute(statement, &mut meter).await?;
        }
        if work.begin.is_some() {
            meter.json.push("]}")?;
            self.command(&query("COMMIT")).await?;
        }
        Ok(meter.json.0)
    }

    async fn execute(&mut self, statement: &Statement, meter: &mut Meter<'_>) -> Result<(), Failure> {
        self.send(&statement.messages).await;
        let mut table = Table::new(statement.format);
        let outcome = loop {
            let (tag, body) = self.receive(|bytes| meter.count(bytes)).await?;
            if tag == b'E' {
                break Err(Failure::Relayed(body));
            }
            if table.feed(tag, &body, &mut meter.json)? == Progress::Complete {
                meter.count(0)?;
                break Ok(());
            }
            // Rows that are in the buffer already would never let other tasks run.
            tokio::task::consume_budget().await;
        };
        // Outside a batch this commits, which can fail too.
        outcome.and(self.command(&tagged(b'S', &[])).await)
    }

    /// Removes what a request has left in the session. Returns whether the session can serve another.
    pub async fn reset(&mut self) -> bool {
        let steps = async {
            if self.state == State::InTransaction {
                self.command(&query("ROLLBACK")).await.ok()?;
            }
            if self.state == State::Idle { self.command(&query("DISCARD ALL")).await.ok() } else { None }
        };
        matches!(timeout(CHORE_TIME, steps).await, Ok(Some(())))
    }

    /// An endpoint that stops ends its idle sessions.
    pub async fn is_alive(&mut self) -> bool {
        matches!(timeout(CHORE_TIME, self.command(&tagged(b'S', &[]))).await, Ok(Ok(())))
    }

    /// Cancels what still runs. Postgres keeps the socket open until its process has ended, and so has released all locks.
    pub async fn close(mut self) {
        for wait in END_WAITS_MS.map(Duration::from_millis) {
            let attempt = async {
                if self.state != State::Busy {
                    let _ = stream::send(&mut self.socket, &tagged(b'X', &[])).await;
                }
                let _ = self.socket.shutdown().await;
                if self.state == State::Busy {
                    cancel::deliver(self.proxy, self.cancel.key).await;
                }
                tokio::io::copy_buf(&mut self.socket, &mut tokio::io::sink()).await
            };
            if timeout(wait, attempt).await.is_ok() {
                return;
            }
        }
    }

    /// Sends a message that Postgres answers with ReadyForQuery and without rows.
    async fn command(&mut self, message: &[u8]) -> Result<(), Failure> {
        self.send(message).await;
        let mut outcome = Ok(());
        loop {
            match self.receive(|_| Ok(())).await {
                Ok((b'Z', status)) => {
                    self.state = if status == b"I" { State::Idle } else { State::InTransaction };
                    return outcome;
                }
                Ok((b'E', body)) => outcome = outcome.and(Err(Failure::Relayed(body))),
                Ok((b'C', _)) => {}
                Ok(_) => return Err(results::unexpected()),
                Err(failure) => return outcome.and(Err(failure)),
            }
        }
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.state = State::Busy;
        // If Postgres has closed the connection, its error is still there to read.
        let _ = stream::send(&mut self.socket, bytes).await;
    }

    /// Skips notices, notifications and changes of settings. `reserve` gets the size of a message before it is read.
    async fn receive(&mut self, mut reserve: impl FnMut(usize) -> Result<(), Failure>) -> Result<(u8, Vec<u8>), Failure> {
        loop {
            let (tag, length) = (self.socket.read_u8().await?, self.socket.read_u32().await?);
            let length = length.checked_sub(4).ok_or_else(results::unexpected)?;
            if matches!(tag, b'N' | b'A' | b'S') {
                tokio::io::copy_buf(&mut (&mut self.socket).take(length.into()), &mut tokio::io::sink()).await?;
                continue;
            }
            if length as usize > ANSWER_BYTES_MAX {
                return Err(results::too_large());
            }
            reserve(length as usize)?;
            let mut body = vec![0; length as usize];
            self.socket.read_exact(&mut body).await?;
            return Ok((tag, body));
        }
    }
}

impl Meter<'_> {
    fn count(&mut self, message_bytes: usize) -> Result<(), Failure> {
        self.share.grow_to(self.request_bytes + self.json.0.len() + message_bytes)
    }
}

fn query(sql: &str) -> Vec<u8> {
    tagged(b'Q', &[sql.as_bytes(), b"\0"])
}
