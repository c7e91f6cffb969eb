//! Sends WAL: to pageservers up to commit_lsn, and to supervisors and peers that follow the accepted term up to flush_lsn. A
//! connection has one stream, which another `WalStart` replaces. Also tells peers the timeline's standing, and describes it.

use crate::agreement;
use crate::error::{Error, Result};
use crate::limits::{CLOSE_TIMEOUT, KEEPALIVE, WAL_DATA_BYTES_MAX};
use crate::pass::Pass;
use crate::places;
use crate::timeline::{Position, Timeline};
use crate::wal::reader::Reader;
use ironpage_consensus::planted::planted;
use ironpage_daemon::frames::{FrameReader, FrameWriter};
use ironpage_io::futures::race;
use ironpage_io::spawn;
use ironpage_io::sync::Notify;
use ironpage_io::time::{now, timeout};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::walstream::{WalData, WalKeepalive, WalStart};
use ironpage_layout::{Lsn, Term};
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use zerocopy::little_endian::U64;

/// `WalStart::from` of a peer that wants uncommitted WAL from wherever it begins here.
pub const FROM_THE_BEGINNING: Lsn = Lsn::INVALID;

/// `WalStart::uncommitted` of a peer. It wants the log of the accepted term, even if this safekeeper has voted in a later one.
pub const OF_ACCEPTED_TERM: u32 = 2;

/// What a reader asked for.
#[derive(Clone, Copy, Debug)]
struct Request {
    id: u64,
    from: Lsn,
    /// `Lsn::MAX` for a stream without an end.
    until: Lsn,
    /// The term whose log the reader follows, if it may also get uncommitted WAL.
    uncommitted: Option<Term>,
    /// Whether a vote in a later term leaves the stream alone.
    outlasts_votes: bool,
}

/// What the reading half of a connection tells the streaming half.
#[derive(Default)]
struct Orders {
    request: RefCell<Option<Request>>,
    ended: Cell<bool>,
    changed: Notify,
}

/// Serves one connection until it ends. The hello has been answered.
pub async fn serve(timeline: Rc<Timeline>, pass: &Pass, reader: &mut FrameReader, writer: FrameWriter) -> Result<Infallible> {
    let orders = Rc::new(Orders::default());
    let streaming = {
        let (orders, writer) = (orders.clone(), writer.clone());
        spawn(
            Stream { reader: timeline.wal_reader(), timeline: timeline.clone(), writer, orders, checked: false, replacements: 0 }
                .run(),
        )
    };
    let Err(error) = take_orders(&timeline, pass, reader, &writer, &orders).await;
    orders.ended.set(true);
    orders.changed.notify_all();
    // The reader may not read what is being sent any more, so the wait is limited.
    if timeout(CLOSE_TIMEOUT, streaming).await.is_err() {
        writer.shutdown();
    }
    Err(error)
}

async fn take_orders(
    timeline: &Rc<Timeline>,
    pass: &Pass,
    reader: &mut FrameReader,
    writer: &FrameWriter,
    orders: &Orders,
) -> Result<Infallible> {
    loop {
        let frame = reader.next().await?;
        if frame.header.kind == Kind::Standing {
            pass.check_peer()?;
            let (id, theirs) = (frame.header.request_id, agreement::decode(frame.payload)?);
            let ours = timeline.settled_standing().await?;
            writer.send(Kind::StandingReply, id, timeline.term(), |out| agreement::encode(&ours, out)).await?;
            timeline.asked(&theirs);
            continue;
        }
        if frame.header.kind == Kind::Describe {
            pass.check_peer()?;
            let (id, description) = (frame.header.request_id, timeline.describe().await?);
            writer.send(Kind::Description, id, timeline.term(), |out| description.encode(out)).await?;
            continue;
        }
        if frame.header.kind != Kind::WalStart {
            return Err(Error::NotAllowed { what: format!("a frame of kind {:?}", frame.header.kind) });
        }
        let start = WalStart::decode(frame.payload)?;
        let until = Lsn(start.until.get());
        pass.check_read(if until.is_valid() { until } else { Lsn::MAX })?;
        if !until.is_valid() {
            places::may_reader_stay().await?;
        }
        *orders.request.borrow_mut() = Some(Request {
            id: frame.header.request_id,
            from: Lsn(start.from.get()),
            until: if until.is_valid() { until } else { Lsn::MAX },
            uncommitted: (start.uncommitted.get() != 0).then_some(frame.header.term),
            outlasts_votes: start.uncommitted.get() == OF_ACCEPTED_TERM,
        });
        orders.changed.notify_all();
    }
}

/// The sending half.
struct Stream {
    timeline: Rc<Timeline>,
    reader: Reader,
    writer: FrameWriter,
    orders: Rc<Orders>,
    /// Whether uncommitted WAL was already read again and verified for this request.
    checked: bool,
    /// [`Timeline::replacements`] before the last read.
    replacements: u64,
}

impl Stream {
    async fn run(mut self) {
        while !self.orders.ended.get() {
            let (moved, changed) = (self.timeline.moved(), self.orders.changed.notified());
            let request = self.orders.request.borrow_mut().take();
            let result = match (self.timeline.check_there(), request) {
                (Err(deleted), _) => Err((0, deleted)),
                (Ok(()), Some(request)) => self.stream(request).await.map_err(|error| (request.id, error)),
                (Ok(()), None) => {
                    race(moved, changed).await;
                    continue;
                }
            };
            if let Err((request_id, error)) = result {
                // While the timeline's files are being deleted, reads fail in various ways. The client should hear of the
                // deletion instead.
                let deleted = self.timeline.check_there().err();
                let ends = deleted.is_some();
                let error = deleted.unwrap_or(error);
                let told = match error.to_remote() {
                    Some(remote) => self.writer.send_error(request_id, self.timeline.term(), &remote).await.is_ok(),
                    None => false,
                };
                if !told || ends {
                    // Otherwise the reading half would wait for orders that cannot come.
                    self.writer.shutdown();
                    return;
                }
            }
        }
    }

    /// Sends until `until` is reached, the orders change, or something fails.
    async fn stream(&mut self, request: Request) -> Result<()> {
        // A cut since the last request may have replaced the segment that is open.
        self.reader.close();
        self.checked = false;
        let wants_all = request.from == FROM_THE_BEGINNING && request.uncommitted.is_some();
        let mut at = if wants_all { self.timeline.wal_begin() } else { request.from };
        let hold = self.timeline.readers.hold(at);
        let mut told = None;
        let mut told_at = now();
        loop {
            let (moved, ordered) = (self.timeline.moved(), self.orders.changed.notified());
            if self.orders.ended.get() || self.orders.request.borrow().is_some() {
                return Ok(());
            }
            let position = self.position(&request).await?;
            self.timeline.check_kept(at)?;
            let end = self.end(&request, &position).min(request.until);
            if at < end {
                at = self.send_data(&request, at, end).await?;
                hold.advance(at);
                (told, told_at) = (Some(position), now());
                continue;
            }
            let done = at >= request.until;
            // A leader's heartbeats wake this loop too, more often than keepalives are due.
            if done || told != Some(position) || told_at.elapsed() >= KEEPALIVE {
                self.send_keepalive(&request, position).await?;
                (told, told_at) = (Some(position), now());
            }
            if done {
                return Ok(());
            }
            let _ = timeout(KEEPALIVE.saturating_sub(told_at.elapsed()), race(moved, ordered)).await;
        }
    }

    /// The timeline's position. Fails if the reader's term is not the accepted one any more.
    async fn position(&self, request: &Request) -> Result<Position> {
        self.timeline.check_there()?;
        if let Some(asked) = request.uncommitted {
            // A new membership must not end the stream, so this waits until it is known what has changed.
            let is_steady = self.timeline.steady().await.is_ok();
            self.timeline.check_there()?;
            let is_served = if request.outlasts_votes {
                self.timeline.holds_log_of(asked)
            } else {
                self.timeline.may_serve_uncommitted(asked)
            };
            if !is_steady || !is_served {
                let known = self.timeline.term();
                return Err(if known > asked { Error::Fenced { known, asked } } else { Error::NotAccepted { known, asked } });
            }
        }
        let mut position = self.timeline.position();
        if request.uncommitted.is_none() && !planted("uncommitted-to-readers") {
            // This reader gets only committed WAL, so a flush alone is no reason to send it anything.
            position.flush_lsn = position.flush_lsn.min(position.commit_lsn);
        }
        Ok(position)
    }

    fn end(&self, request: &Request, position: &Position) -> Lsn {
        if request.uncommitted.is_some() || planted("uncommitted-to-readers") { position.flush_lsn } else { position.commit_lsn }
    }

    async fn send_data(&mut self, request: &Request, at: Lsn, end: Lsn) -> Result<Lsn> {
        let max = end.since(at).min(WAL_DATA_BYTES_MAX as u64) as usize;
        let recent = self.timeline.recent(at, max);
        let from_disk;
        let wal: &[u8] = match &recent {
            Some(recent) => recent,
            None => {
                if request.uncommitted.is_some() && !self.checked {
                    self.timeline.check_uncommitted().await?;
                    self.checked = true;
                }
                if self.replacements != self.timeline.replacements() {
                    self.replacements = self.timeline.replacements();
                    self.reader.close();
                }
                let read = self.reader.read(at, max).await;
                // A trim during the read may have made it fail, or return zeros.
                self.timeline.check_kept(at)?;
                if read.as_ref().is_err_and(Error::is_damage) {
                    self.timeline.suspect(&at.segment_file_name());
                }
                from_disk = read?;
                &from_disk
            }
        };
        // While the disk was being read, a new leader may have cut uncommitted WAL.
        let position = self.position(request).await?;
        if at + wal.len() as u64 > self.end(request, &position) {
            self.reader.close();
            return Ok(at);
        }
        let data = WalData {
            begin_lsn: U64::new(at.0),
            commit_lsn: U64::new(position.commit_lsn.0),
            term_start_lsn: U64::new(position.term_start.0),
        };
        let payload = |out: &mut Vec<u8>| {
            data.encode(out);
            out.extend_from_slice(wal);
        };
        self.writer.send(Kind::WalData, request.id, position.term, payload).await?;
        self.timeline.context.counters.streamed_bytes.add(wal.len() as u64);
        Ok(at + wal.len() as u64)
    }

    async fn send_keepalive(&self, request: &Request, position: Position) -> Result<()> {
        let keepalive = WalKeepalive {
            commit_lsn: U64::new(position.commit_lsn.0),
            flush_lsn: U64::new(self.timeline.position().flush_lsn.0),
            term_start_lsn: U64::new(position.term_start.0),
        };
        Ok(self.writer.send(Kind::WalKeepalive, request.id, position.term, |out| keepalive.encode(out)).await?)
    }
}
