//! A compute: first the launcher, which wins a term, then Postgres with its worker, which writes WAL in that term.

use crate::log::Log;
use crate::oracle::Oracle;
use crate::random::{Random, on_this_core};
use crate::world::hello;
use ironpage_consensus::Proposer;
use ironpage_consensus::proposer::{Action, Config, Message};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{self, FrameError, FrameReader, FrameWriter};
use ironpage_io::sync::Notify;
use ironpage_io::time::{now, sleep, timeout};
use ironpage_io::{JoinHandle, spawn};
use ironpage_layout::wire::append::{Append, AppendReply, Elected, VoteReply, VoteRequest};
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{Lsn, NodeId, Term, TimelineId};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use zerocopy::little_endian::U64;

/// A launcher gives up if it has not won a term after this time. The next one may reach other safekeepers.
const PATIENCE: Duration = Duration::from_secs(15);

/// What a compute writes, and whom it tells.
pub trait Work {
    fn timeline(&self) -> TimelineId;

    fn oracle(&self) -> &RefCell<Oracle>;

    /// Adds some records. Returns false if there will be no more for now, so that all of the log is to be flushed.
    fn write(&self, log: &mut Log, random: &mut Random) -> bool;

    /// The lower bound for the size of appends.
    fn chunk_bytes_min(&self) -> u64;

    /// Whether the compute is to end. Its timeline may be deleted then.
    fn is_over(&self) -> bool {
        false
    }

    /// Whether this safekeeper may report damaged data.
    fn excuses(&self, _safekeeper: usize) -> bool {
        false
    }

    /// Called for an append with WAL that the same safekeeper was sent before.
    fn sent_again(&self) {}
}

/// The leader's state for one safekeeper.
#[derive(Default)]
struct Member {
    writer: RefCell<Option<FrameWriter>>,
    queue: RefCell<VecDeque<(Term, Message)>>,
    queued: Notify,
    /// End of all WAL that was ever sent to this safekeeper.
    sent: Cell<Lsn>,
}

struct Leader {
    work: Rc<dyn Work>,
    proposer: RefCell<Proposer>,
    members: Vec<Member>,
    changed: Notify,
    /// Set once a higher term is known.
    over: Cell<bool>,
}

fn config(work: &dyn Work, members: usize, random: &mut Random) -> Config {
    Config {
        chunk_bytes: random.between(work.chunk_bytes_min(), 40_000),
        window_bytes: random.between(20_000, 200_000),
        heartbeat_ms: random.between(50, 250),
        commit_delay_ms: random.between(0, 10),
        reply_timeout_ms: random.between(1000, 5000),
        ..Config::new(members, crate::log::SYSTEM_ID)
    }
}

fn now_ms() -> u64 {
    now().as_nanos() / 1_000_000
}

/// Wins a term and writes WAL until a higher term is known, or the work is over.
pub async fn run(work: Rc<dyn Work>, safekeepers: Vec<Address>) {
    let mut random = on_this_core();
    let proposer = RefCell::new(Proposer::launch(config(&*work, safekeepers.len(), &mut random)));
    let members = safekeepers.iter().map(|_| Member::default()).collect();
    let leader = Rc::new(Leader { work, proposer, members, changed: Notify::new(), over: Cell::new(false) });
    let tasks: Vec<JoinHandle<()>> = safekeepers
        .into_iter()
        .enumerate()
        .map(|(index, address)| {
            let leader = leader.clone();
            spawn(async move { leader.talk_to(index, address).await })
        })
        .collect();
    leader.launch(&mut random).await;
    leader.write(&mut random).await;
    for task in tasks {
        task.abort();
    }
}

impl Leader {
    fn is_over(&self) -> bool {
        self.over.get() || self.work.is_over()
    }

    /// Runs the launcher until a quorum knows that everything before the term's start is committed.
    async fn launch(&self, random: &mut Random) {
        let begin = now();
        while !self.is_over() {
            if begin.elapsed() > PATIENCE {
                self.over.set(true);
            }
            let changed = self.changed.notified();
            let done = {
                let proposer = self.proposer.borrow();
                proposer.leading().is_some_and(|(_, start)| proposer.commit_lsn_known() >= start)
            };
            if done {
                break;
            }
            let _ = timeout(Duration::from_millis(random.between(5, 50)), changed).await;
            self.feed(|proposer, now, out| {
                proposer.tick(now, out);
                Ok(())
            });
        }
    }

    /// Continues the term on new connections, like Postgres's worker.
    async fn write(&self, random: &mut Random) {
        let leading = self.proposer.borrow().leading().map(|(history, start)| (history.clone(), start));
        let Some((history, start)) = leading else { return };
        let term = self.proposer.borrow().term();
        let resumed = Proposer::resume(config(&*self.work, self.members.len(), random), history);
        *self.proposer.borrow_mut() = resumed.unwrap_or_else(|error| panic!("our own history: {error}"));
        for member in &self.members {
            member.queue.borrow_mut().clear();
            if let Some(writer) = member.writer.borrow_mut().take() {
                writer.shutdown();
            }
        }
        let mut flushed = start;
        let pace = random.between(4, 60);
        // This is less than a safekeeper misses while it is down for some time. So leaders sometimes drop WAL that a safekeeper
        // lacks.
        let laggard_bytes = pace * 1000;
        while !self.is_over() {
            flushed = self.write_some(term, flushed, random);
            self.feed(|proposer, now, out| {
                proposer.wal_available(flushed, now, out);
                proposer.tick(now, out);
                proposer.keep(start, laggard_bytes);
                Ok(())
            });
            sleep(Duration::from_micros(random.between(100, pace * 1000))).await;
        }
    }

    /// Writes the WAL of some transactions, and flushes part of it locally. Returns the flush position, which may be almost
    /// anywhere in a record.
    fn write_some(&self, term: Term, flushed: Lsn, random: &mut Random) -> Lsn {
        let mut oracle = self.work.oracle().borrow_mut();
        let log = oracle.log_mut(term);
        if !self.work.write(log, random) {
            return log.end();
        }
        // Postgres only flushes up to ends of records or pages, which are all multiples of 8. A restarted safekeeper relies on
        // that: it expects zeros between the end of a record and the next multiple.
        Lsn(random.between(flushed.0, log.end().0) & !7).max(flushed)
    }

    fn feed(&self, input: impl FnOnce(&mut Proposer, u64, &mut Vec<Action>) -> ironpage_consensus::Result<()>) {
        let mut out = Vec::new();
        let term = {
            let mut proposer = self.proposer.borrow_mut();
            input(&mut proposer, now_ms(), &mut out).unwrap_or_else(|error| panic!("a leader found: {error}"));
            proposer.term()
        };
        for action in out {
            match action {
                Action::Send { member, term, message } => {
                    let member = &self.members[member];
                    member.queue.borrow_mut().push_back((term, message));
                    member.queued.notify_one();
                }
                Action::Disconnect { member, .. } => {
                    if let Some(writer) = &*self.members[member].writer.borrow() {
                        writer.shutdown();
                    }
                }
                Action::Connect { .. } | Action::Retire { .. } => unreachable!("the members never change"),
                Action::Won { term, start } => {
                    let history = self.proposer.borrow().leading().map(|(history, _)| history.clone()).unwrap_or_default();
                    self.oracle(|oracle| oracle.won(term, start, &history));
                }
                Action::Committed(lsn) => self.oracle(|oracle| oracle.committed(term, lsn, "a leader")),
                Action::Lost { .. } | Action::Fenced { .. } => self.over.set(true),
            }
        }
        self.changed.notify_all();
    }

    fn oracle(&self, tell: impl FnOnce(&mut Oracle)) {
        tell(&mut self.work.oracle().borrow_mut());
    }

    /// Connects to a safekeeper, again and again.
    async fn talk_to(self: Rc<Self>, index: usize, address: Address) {
        loop {
            if let Err(error) = self.conversation(index, &address).await
                && !self.work.is_over()
            {
                check(&error, || self.work.excuses(index));
            }
            let member = &self.members[index];
            if let Some(writer) = member.writer.borrow_mut().take() {
                writer.shutdown();
            }
            member.queue.borrow_mut().clear();
            self.proposer.borrow_mut().disconnected(index);
            sleep(Duration::from_millis(5 + ironpage_io::random() % 150)).await;
        }
    }

    async fn conversation(self: &Rc<Self>, index: usize, address: &Address) -> Result<(), FrameError> {
        let hello = Hello { timeline: self.work.timeline(), ..hello(Role::Proposer) };
        let (mut reader, writer, node) = frames::connect(address, &hello).await?;
        let frame = reader.expect(&[Kind::Greeting], "Greeting").await?;
        let (term, greeting) = (frame.header.term, VoteReply::decode(frame.payload));
        let greeting = greeting.unwrap_or_else(|error| panic!("a greeting does not decode: {error}"));
        let member = &self.members[index];
        member.queue.borrow_mut().clear();
        *member.writer.borrow_mut() = Some(writer.clone());
        self.feed(|proposer, now, out| proposer.greeting(index, node, term, greeting, now, out));
        let leader = self.clone();
        let sending = spawn(async move { leader.send_all(index, writer).await });
        let result = self.take_replies(index, node, &mut reader).await;
        sending.abort();
        result
    }

    async fn take_replies(&self, index: usize, node: NodeId, reader: &mut FrameReader) -> Result<(), FrameError> {
        loop {
            let frame = reader.expect(&[Kind::VoteReply, Kind::AppendReply], "a reply").await?;
            let (kind, term) = (frame.header.kind, frame.header.term);
            let bad = |error| panic!("a reply of safekeeper {node} does not decode: {error}");
            if kind == Kind::VoteReply {
                let vote = VoteReply::decode(frame.payload).unwrap_or_else(bad);
                self.feed(|proposer, now, out| proposer.vote_reply(index, term, vote, now, out));
            } else {
                let reply = AppendReply::decode(frame.payload).unwrap_or_else(|error| panic!("safekeeper {node}: {error}"));
                self.feed(|proposer, now, out| proposer.append_reply(index, term, &reply, now, out));
            }
        }
    }

    async fn send_all(&self, index: usize, writer: FrameWriter) {
        let member = &self.members[index];
        let mut random = on_this_core();
        loop {
            let next = member.queue.borrow_mut().pop_front();
            let Some((term, message)) = next else {
                member.queued.notified().await;
                continue;
            };
            let sent = match message {
                Message::VoteRequest => {
                    writer.send(Kind::VoteRequest, 1, term, |out| VoteRequest { reserved: U64::ZERO }.encode(out)).await
                }
                Message::Configure(_) => unreachable!("the members never change"),
                Message::Elected(history) => {
                    // A process can be delayed at any point. If it is delayed here, another leader may go on meanwhile.
                    if random.chance(300) {
                        sleep(Duration::from_millis(random.between(1, 200))).await;
                    }
                    writer.send(Kind::Elected, 1, term, |out| Elected { history }.encode(out)).await
                }
                Message::Append { begin, length, commit } => {
                    let wal = match length {
                        0 => Vec::new(),
                        _ => self.work.oracle().borrow_mut().log_mut(term).range(begin, begin + length as u64).to_vec(),
                    };
                    if length > 0 && begin < member.sent.get() {
                        self.work.sent_again();
                    }
                    member.sent.set(member.sent.get().max(begin + length as u64));
                    let append = Append { begin_lsn: U64::new(begin.0), commit_lsn: U64::new(commit.0) };
                    let payload = |out: &mut Vec<u8>| {
                        append.encode(out);
                        out.extend_from_slice(&wal);
                    };
                    writer.send(Kind::Append, 1, term, payload).await
                }
            };
            if sent.is_err() {
                writer.shutdown();
                return;
            }
        }
    }
}

/// Connections may fail, and safekeepers that lag may refuse messages. But an error that means mixed-up histories must never
/// occur.
fn check(error: &FrameError, excused: impl FnOnce() -> bool) {
    let expected = ["came before its history", "took over leadership", "leaves a gap", "lies before the start"];
    match error {
        FrameError::Remote { error, .. } if error.code == ErrorCode::Protocol => {
            assert!(expected.iter().any(|part| error.message.contains(part)), "a safekeeper refused: {}", error.message);
        }
        FrameError::Remote { error, .. } if error.code == ErrorCode::Corrupt || error.code == ErrorCode::NotFound => {
            assert!(error.code == ErrorCode::Corrupt && excused(), "a safekeeper lost what it had: {}", error.message);
        }
        FrameError::Wire { peer, error } => panic!("{peer} sent what does not decode: {error}"),
        FrameError::Unexpected { peer, expected, found } => panic!("{peer} sent {found:?} where {expected} was due"),
        _ => {}
    }
}
