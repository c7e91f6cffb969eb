//! Serves connections of proposers: supervisors that want a term, and walproposers that have one.
//!
//! Messages of a connection are handled in order; replies go out from a task of their own, because an
//! append is answered only when it is flushed. Replies to appends are cumulative: while one waits for the
//! socket, a newer one replaces it.

use crate::error::{Error, Result};
use crate::limits::{CLOSE_TIMEOUT, REPLIES_MAX};
use crate::pass::Pass;
use crate::timeline::Timeline;
use ironpage_consensus::acceptor::{ConnId, Reply};
use ironpage_daemon::frames::{FrameReader, FrameWriter};
use ironpage_io::spawn;
use ironpage_io::sync::Notify;
use ironpage_io::time::timeout;
use ironpage_layout::wire::append::{Append, Configure, Elected, LeaseStamp, TermHistory, VoteRequest};
use ironpage_layout::wire::{Kind, MAX_WAL_CHUNK, RemoteError, WireError};
use ironpage_layout::{Lsn, Term};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::rc::Rc;

/// Serves one connection until it ends. The hello has been answered.
pub async fn serve(timeline: Rc<Timeline>, pass: &Pass, reader: &mut FrameReader, writer: FrameWriter) -> Result<Infallible> {
    let conn = timeline.context.next_conn();
    let replies = Rc::new(Replies::default());
    let (term, greeting) = timeline.connect(conn, replies.clone())?;
    let guard = Connected { timeline: timeline.clone(), conn };
    writer.send(Kind::Greeting, 0, term, |out| greeting.encode(out)).await?;
    let sending = {
        let (replies, writer) = (replies.clone(), writer.clone());
        spawn(async move { replies.send_all(&writer).await })
    };
    let Err(error) = take_messages(&timeline, conn, pass, reader, &replies).await;
    drop(guard);
    replies.close(&error, timeline.term());
    // The proposer may not read the queued replies any more, so the wait is limited.
    let _ = timeout(CLOSE_TIMEOUT, sending).await;
    writer.shutdown();
    Err(error)
}

/// Hands the proposer's messages to the timeline, one after the other, until something ends the connection.
async fn take_messages(
    timeline: &Rc<Timeline>,
    conn: ConnId,
    pass: &Pass,
    reader: &mut FrameReader,
    replies: &Replies,
) -> Result<Infallible> {
    loop {
        let frame = reader.next().await?;
        let (header, payload) = (frame.header, frame.payload);
        pass.check_write()?;
        replies.room().await?;
        timeline.ready().await?;
        timeline.stamped(header.term, LeaseStamp::of_request_id(header.request_id));
        replies.request_id.set(header.request_id);
        match header.kind {
            Kind::VoteRequest => {
                replies.wants_promise.set(VoteRequest::decode(payload)?.flags.get() & VoteRequest::WITH_PROMISE != 0);
                timeline.vote_request(conn, header.term);
            }
            Kind::Elected => {
                let elected = Elected::decode(payload)?;
                check_history(&elected.history, "Elected")?;
                timeline.elected(conn, header.term, &elected.history);
            }
            Kind::Configure => {
                let (theirs, peers) = (Configure::decode(payload)?.0, &timeline.context.peers);
                match pass.rights.confined_to() {
                    Some(_) => peers.learn_missing(&theirs.addresses),
                    None => peers.learn(&theirs.addresses),
                }
                timeline.configure(conn, &theirs);
            }
            Kind::Append => {
                let (append, wal) = Append::decode_prefix(payload)?;
                let begin = Lsn(append.begin_lsn.get());
                if wal.len() > MAX_WAL_CHUNK || begin > Lsn::LIMIT {
                    return Err(WireError::BadPayload { what: "Append", why: "too much WAL, or too far" }.into());
                }
                timeline.append(conn, header.term, begin, Lsn(append.commit_lsn.get()), wal)?;
            }
            other => return Err(Error::NotAllowed { what: format!("a frame of kind {other:?}") }),
        }
    }
}

/// Checks the positions in a history that came with the message `what`.
pub fn check_history(history: &TermHistory, what: &'static str) -> Result<()> {
    if history.0.iter().any(|(_, start)| !can_be_record_end(*start)) {
        return Err(WireError::BadPayload { what, why: "a term starts where no record can end" }.into());
    }
    Ok(())
}

/// Whether `lsn` is a position where a record could end.
pub fn can_be_record_end(lsn: Lsn) -> bool {
    lsn.is_valid() && lsn <= Lsn::LIMIT && lsn == lsn.to_record_end().align_up()
}

/// Disconnects the proposer from the timeline when it is dropped.
struct Connected {
    timeline: Rc<Timeline>,
    conn: ConnId,
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.timeline.disconnect(self.conn);
    }
}

/// Replies that wait to be sent to one proposer. Each has the id of the newest request at that time.
#[derive(Default)]
pub struct Replies {
    queue: RefCell<VecDeque<(u64, Term, Reply)>>,
    /// The error that ends the connection. It is sent after the queued replies.
    last: RefCell<Option<(Term, RemoteError)>>,
    ended: Cell<bool>,
    request_id: Cell<u64>,
    /// See [`VoteRequest::WITH_PROMISE`].
    wants_promise: Cell<bool>,
    changed: Notify,
}

impl Replies {
    pub fn push(&self, term: Term, reply: Reply) {
        let mut queue = self.queue.borrow_mut();
        if let (Reply::Append(_), Some((_, queued_term, Reply::Append(_)))) = (&reply, queue.back())
            && *queued_term == term
        {
            queue.pop_back();
        }
        queue.push_back((self.request_id.get(), term, reply));
        self.changed.notify_all();
    }

    /// Ends the connection with an `Error` frame, once what is queued has been sent.
    pub fn close(&self, error: &Error, term: Term) {
        if let Some(remote) = error.to_remote() {
            self.last.borrow_mut().get_or_insert((term, remote));
        }
        self.end();
    }

    fn end(&self) {
        self.ended.set(true);
        self.changed.notify_all();
    }

    /// Waits until another request may be handled.
    async fn room(&self) -> Result<()> {
        loop {
            let changed = self.changed.notified();
            if self.ended.get() {
                return Err(Error::Closed);
            }
            if self.queue.borrow().len() < REPLIES_MAX {
                return Ok(());
            }
            changed.await;
        }
    }

    async fn send_all(&self, writer: &FrameWriter) {
        loop {
            let next = self.queue.borrow_mut().pop_front();
            let sent = match next {
                Some((request_id, term, Reply::Vote(mut vote))) => {
                    vote.promise_ms = vote.promise_ms.filter(|_| self.wants_promise.get());
                    writer.send(Kind::VoteReply, request_id, term, |out| vote.encode(out)).await
                }
                Some((request_id, term, Reply::Configured(state))) => {
                    writer.send(Kind::Configured, request_id, term, |out| state.encode(out)).await
                }
                Some((request_id, term, Reply::Append(append))) => {
                    writer.send(Kind::AppendReply, request_id, term, |out| append.encode(out)).await
                }
                None if self.ended.get() => {
                    let last = self.last.borrow_mut().take();
                    if let Some((term, error)) = last {
                        let _ = writer.send_error(self.request_id.get(), term, &error).await;
                    }
                    writer.shutdown();
                    return;
                }
                None => {
                    self.changed.notified().await;
                    Ok(())
                }
            };
            self.changed.notify_all();
            if sent.is_err() {
                // This ends the reading side too. No error can be sent any more.
                self.end();
                writer.shutdown();
                return;
            }
        }
    }
}
