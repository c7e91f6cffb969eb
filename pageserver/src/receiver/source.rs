//! A stream of WAL from one safekeeper.

use crate::timeline::Timeline;
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{Frame, FrameError, FrameReader, connect};
use ironpage_io::JoinHandle;
use ironpage_io::cores::{self, Kept};
use ironpage_io::sync::{OneSender, Receiver, Sender, channel, oneshot};
use ironpage_layout::wire::hello::Hello;
use ironpage_layout::wire::walstream::{WalData, WalKeepalive, WalStart};
use ironpage_layout::wire::{ErrorCode, Kind, WireError};
use ironpage_layout::{Lsn, Term};
use std::cell::Cell;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// Number of events that are read ahead of ingest. Each has up to about 1 MiB of WAL (MAX_WAL_CHUNK).
const CHUNKS_AHEAD: usize = 2;
/// After less WAL than this, ingest's stream lets more gather in the socket for a moment. So a busy timeline does not wake two or three
/// cores for each commit. No query waits for that: endpoints keep changed pages until they are ingested, and a wait ends the pause.
const LITTLE_BYTES: usize = 32 << 10;
const GATHER_PAUSE: Duration = Duration::from_millis(10);

/// What a safekeeper sent.
#[derive(Debug)]
pub enum Event {
    Wal {
        begin: Lsn,
        bytes: Vec<u8>,
        commit_lsn: Lsn,
        term: Term,
    },
    Idle {
        commit_lsn: Lsn,
        term: Term,
    },
    /// The safekeeper has deleted that WAL, and says so in these words.
    Trimmed(String),
    /// The connection ended, for this reason.
    Ended(String),
}

/// An open stream. A task of its own reads the socket, on a helper core, so waiting for the next event may be given up at any time.
pub struct Source {
    /// The safekeeper's index among the configured ones.
    pub index: usize,
    pub address: Address,
    events: Receiver<Event>,
    peeked: Option<Event>,
    task: JoinHandle<()>,
}

impl Source {
    /// Connects and asks for WAL from `from` up to `until`, or for ever if that is [`Lsn::INVALID`].
    pub async fn open(address: &Address, index: usize, hello: &Hello, from: Lsn, until: Lsn) -> Result<Source, FrameError> {
        let start = WalStart { from: from.0.into(), until: until.0.into(), uncommitted: 0.into(), reserved: 0.into() };
        Source::start(address, index, hello, (Term(0), start), Weak::new()).await
    }

    /// Asks for all WAL from `from` on, for the ingest of `timeline`.
    pub async fn follow(address: &Address, index: usize, timeline: &Rc<Timeline>, from: Lsn) -> Result<Source, FrameError> {
        let start = WalStart { from: from.0.into(), until: 0.into(), uncommitted: 0.into(), reserved: 0.into() };
        Source::start(address, index, &timeline.hello(), (Term(0), start), Rc::downgrade(timeline)).await
    }

    /// Asks for a part of the log of `term`, committed or not. Such WAL may be ingested only if it is a [`Tail`](super::Tail).
    pub async fn open_log_of(term: Term, address: &Address, hello: &Hello, wal: Range<Lsn>) -> Result<Source, FrameError> {
        let start = WalStart { from: wal.start.0.into(), until: wal.end.0.into(), uncommitted: 2.into(), reserved: 0.into() };
        Source::start(address, 0, hello, (term, start), Weak::new()).await
    }

    async fn start(
        address: &Address,
        index: usize,
        hello: &Hello,
        (term, start): (Term, WalStart),
        ingesting: Weak<Timeline>,
    ) -> Result<Source, FrameError> {
        let ((sender, events), (opened, is_open)) = (channel(CHUNKS_AHEAD), oneshot());
        let inbox = Kept::new(Inbox { events: sender, opened: Cell::new(Some(opened)), ingesting });
        let (to, hello) = (address.clone(), hello.clone());
        let task = ironpage_io::spawn(cores::on_helper(async move || {
            let connected = async {
                let (reader, writer, _) = connect(&to, &hello).await?;
                writer.send(Kind::WalStart, 1, term, |out| start.encode(out)).await?;
                Ok((reader, writer))
            };
            let connected = connected.await;
            let outcome = connected.as_ref().map(drop).map_err(FrameError::clone);
            inbox.call(async move |inbox| drop(inbox.opened.take().map(|opened| opened.send(outcome)))).await;
            // The writer is kept so that the connection stays open both ways.
            if let Ok((reader, _writer)) = connected {
                pump(reader, &inbox).await;
            }
        }));
        let source = Source { index, address: address.clone(), events, peeked: None, task };
        is_open.await.unwrap_or_else(|| Err(FrameError::Closed { peer: address.to_string(), within: "" }))?;
        Ok(source)
    }

    /// The next event. Nothing is lost if the future is dropped.
    pub async fn next(&mut self) -> Event {
        match self.peeked.take() {
            Some(event) => event,
            None => self.events.recv().await.unwrap_or_else(|| Event::Ended(format!("{}: the stream ended", self.address))),
        }
    }

    /// The commit_lsn of the next event, which stays in the queue. `None` if the stream has ended.
    pub async fn peek(&mut self) -> Option<Lsn> {
        let event = self.next().await;
        let lsn = match &event {
            Event::Wal { commit_lsn, .. } | Event::Idle { commit_lsn, .. } => Some(*commit_lsn),
            Event::Trimmed(_) | Event::Ended(_) => None,
        };
        self.peeked = Some(event);
        lsn
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The task that reads the socket delivers to this state, which stays on the core of its [`Source`].
struct Inbox {
    events: Sender<Event>,
    opened: Cell<Option<OneSender<Result<(), FrameError>>>>,
    ingesting: Weak<Timeline>,
}

/// Reads frames into the queue, until the stream ends or the [`Source`] is gone.
async fn pump(mut reader: FrameReader, inbox: &Kept<Inbox>) {
    loop {
        let mut events = Vec::new();
        let read = read_events(&mut reader, &mut events).await;
        if let Err(error) = &read {
            let is_trimmed = matches!(error, FrameError::Remote { error, .. } if error.code == ErrorCode::OutOfRange);
            events.push(if is_trimmed { Event::Trimmed } else { Event::Ended }(error.to_string()));
        }
        let deliver = async move |inbox: Rc<Inbox>| {
            let bytes: usize =
                events.iter().map(|event| if let Event::Wal { bytes, .. } = event { bytes.len() } else { 0 }).sum();
            for event in events {
                inbox.events.send(event).await.ok()?;
            }
            if let Some(timeline) = inbox.ingesting.upgrade().filter(|_| (1..LITTLE_BYTES).contains(&bytes)) {
                timeline.pause_unless_awaited(GATHER_PAUSE).await;
            }
            Some(())
        };
        if inbox.call(deliver).await.is_none() || read.is_err() {
            return;
        }
    }
}

/// Waits for a frame, and takes all that came with it. Their WAL is joined, because each event costs a trip between cores.
async fn read_events(reader: &mut FrameReader, events: &mut Vec<Event>) -> Result<(), FrameError> {
    while events.is_empty() || reader.has_frame() {
        let frame = reader.expect(&[Kind::WalData, Kind::WalKeepalive], "WalData or WalKeepalive").await?;
        add_event(&frame, events).map_err(|error| reader.malformed(error))?;
    }
    Ok(())
}

fn add_event(frame: &Frame<'_>, events: &mut Vec<Event>) -> Result<(), WireError> {
    let term = frame.header.term;
    if frame.header.kind == Kind::WalKeepalive {
        events.push(Event::Idle { commit_lsn: Lsn(WalKeepalive::decode(frame.payload)?.commit_lsn.get()), term });
        return Ok(());
    }
    let (head, wal) = WalData::decode_prefix(frame.payload)?;
    let (begin, commit_lsn) = (Lsn(head.begin_lsn.get()), Lsn(head.commit_lsn.get()));
    match events.last_mut() {
        Some(Event::Wal { begin: first, bytes, commit_lsn: known, term: same })
            if *same == term && first.0.checked_add(bytes.len() as u64) == Some(begin.0) =>
        {
            bytes.extend_from_slice(wal);
            *known = commit_lsn.max(*known);
        }
        _ => events.push(Event::Wal { begin, bytes: wal.to_vec(), commit_lsn, term }),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::branches::tests::{import, open, simulate};
    use ironpage_io::driver::simulator::{Disk, Faults};
    use ironpage_io::time::{now, sleep};
    use ironpage_layout::wire::{encode_frame, split_frame};

    #[test]
    fn frames_are_joined_only_if_they_continue_each_other_in_one_term() {
        let mut events = Vec::new();
        for (begin, wal, term) in [(8, "ab", 1), (10, "c", 1), (11, "d", 2), (20, "e", 2)] {
            let (head, mut bytes) =
                (WalData { begin_lsn: begin.into(), commit_lsn: (begin + 8).into(), term_start_lsn: 0.into() }, Vec::new());
            encode_frame(&mut bytes, Kind::WalData, 1, Term(term), |out| {
                head.encode(out);
                out.extend_from_slice(wal.as_bytes());
            });
            let (header, payload, _) = split_frame(&bytes).unwrap().unwrap();
            add_event(&Frame { header, payload }, &mut events).unwrap();
        }
        let joined = events.iter().map(|event| match event {
            Event::Wal { begin, bytes, commit_lsn, .. } => (begin.0, &bytes[..], commit_lsn.0),
            other => panic!("{other:?}"),
        });
        assert_eq!(joined.collect::<Vec<_>>(), [(8, &b"abc"[..], 18), (11, b"d", 19), (20, b"e", 28)]);
    }

    #[test]
    fn a_wait_for_wal_ends_the_pause_of_ingest_and_prevents_the_next() {
        simulate(1, &Disk::new(), Faults::default(), || async {
            let branches = open().await.unwrap();
            import(&branches).await;
            let timeline = branches.timeline(&branches.branch("main", "main").unwrap()).unwrap();
            let (second, began, waiter) = (Duration::from_secs(1), now(), timeline.clone());
            drop(ironpage_io::spawn(async move {
                sleep(2 * second).await;
                waiter.wait_for(waiter.store().last_record_lsn() + 8, 100 * second).await
            }));
            for (pause, ends_after) in [(1, 1), (60, 2), (60, 2)] {
                timeline.pause_unless_awaited(pause * second).await;
                assert_eq!(began.elapsed().as_secs(), ends_after);
            }
        });
    }
}
