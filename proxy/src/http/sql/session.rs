//! A connection to Postgres on which the proxy itself runs queries.

use super::request::Work;
use super::wire::{SYNC, State, Wire, query};
use crate::backend::{Backend, Guest};
use crate::cancel::{self, Registration};
use crate::failure::Failure;
use crate::limits::{Place, Share};
use crate::message::tagged;
use crate::{Proxy, stream};
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

const QUERY_TIME: Duration = Duration::from_secs(300);
/// How long a reset or a check may take before the session is given up.
const CHORE_TIME: Duration = Duration::from_secs(5);
/// How long each attempt waits for the session's end. Postgres ignores a cancel request that comes before the query has begun.
const END_WAITS_MS: [u64; 4] = [50, 250, 1000, 4000];

pub struct Session {
    proxy: &'static Proxy,
    wire: Wire,
    cancel: Registration<'static>,
    _place: Place<'static>,
    pub opened: Instant,
}

impl Session {
    pub fn new(guest: &Guest<'static>, backend: Backend, place: Place<'static>) -> Session {
        let cancel = guest.proxy.cancels.register(&guest.id, &backend);
        Session { proxy: guest.proxy, wire: Wire::new(backend.socket), cancel, _place: place, opened: Instant::now() }
    }

    /// Returns the JSON of the answer, once the request has committed.
    pub async fn run(&mut self, work: &Work, share: &mut Share<'static>) -> Result<Vec<u8>, Failure> {
        self.wire.run(work, share, QUERY_TIME).await
    }

    /// Removes what a request has left in the session. Returns whether the session can serve another.
    pub async fn reset(&mut self) -> bool {
        let steps = async {
            if self.wire.state == State::InTransaction {
                self.wire.command(&query("ROLLBACK")).await.ok()?;
            }
            if self.wire.state == State::Idle { self.wire.command(&query("DISCARD ALL")).await.ok() } else { None }
        };
        matches!(timeout(CHORE_TIME, steps).await, Ok(Some(())))
    }

    /// An endpoint that stops ends its idle sessions.
    pub async fn is_alive(&mut self) -> bool {
        matches!(timeout(CHORE_TIME, self.wire.command(SYNC)).await, Ok(Ok(())))
    }

    /// Cancels what still runs. Postgres keeps the socket open until its process has ended, and so has released all locks.
    pub async fn close(mut self) {
        for wait in END_WAITS_MS.map(Duration::from_millis) {
            let attempt = async {
                if self.wire.state != State::Busy {
                    let _ = stream::send(&mut self.wire.writer, &tagged(b'X', &[])).await;
                }
                let _ = self.wire.writer.shutdown().await;
                if self.wire.state == State::Busy {
                    cancel::deliver(self.proxy, self.cancel.key).await;
                }
                tokio::io::copy_buf(&mut self.wire.reader, &mut tokio::io::sink()).await
            };
            if timeout(wait, attempt).await.is_ok() {
                return;
            }
        }
    }
}
