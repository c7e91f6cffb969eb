//! A compute: first the launcher, which wins a term, then Postgres with its worker, which writes WAL in that term.

use crate::log::Log;
use crate::oracle::Oracle;
use crate::random::{Random, on_this_core};
use crate::world::hello;
use ironpage_consensus::Proposer;
use ironpage_consensus::proposer::{Action, Config, Message, Voters};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{self, FrameError, FrameReader, FrameWriter};
use ironpage_io::sync::Notify;
use ironpage_io::time::{now, sleep, timeout};
use ironpage_io::{JoinHandle, spawn};
use ironpage_layout::wire::append::{Append, AppendReply, Configure, Elected, VoteReply, VoteRequest};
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

    /// Whether the timeline may move, so that a safekeeper may lack it.
    fn may_move(&self) -> bool {
        false
    }

    /// Called when WAL is committed under a joint membership.
    fn committed_while_joint(&self) {}
}

/// The leader's state for one safekeeper.
#[derive(Default)]
struct Member {
    writer: RefCell<Option<FrameWriter>>,
    queue: RefCell<VecDeque<(Term, Message)>>,
    queued: Notify,
    /// End of all WAL that was ever sent to this safekeeper.
    sent: Cell<Lsn>,
    /// Set once the proposer wants to hear nothing more from this address.
    is_retired: Cell<bool>,
}

impl Member {
    fn disconnect(&self) {
        self.queue.borrow_mut().clear();
        if let Some(writer) = self.writer.borrow_mut().take() {
            writer.shutdown();
        }
    }

    fn retire(&self) {
        self.is_retired.set(true);
        self.disconnect();
    }
}

struct Leader {
    work: Rc<dyn Work>,
    proposer: RefCell<Proposer>,
    members: RefCell<Vec<Rc<Member>>>,
    tasks: RefCell<Vec<JoinHandle<()>>>,
    changed: Notify,
    /// Set once a higher term is known.
    over: Cell<bool>,
}

fn config(work: &dyn Work, safekeepers: &[Address], voters: Voters, random: &mut Random) -> Config {
    let chunk_bytes = random.between(work.chunk_bytes_min(), 40_000);
    Config {
        addresses: safekeepers.iter().map(|address| Some(address.socket)).collect(),
        voters,
        chunk_bytes,
        history_entries_max: [2, 3, 5, 1024][chunk_bytes as usize % 4],
        window_bytes: random.between(20_000, 200_000),
        heartbeat_ms: random.between(50, 250),
        commit_delay_ms: random.between(0, 10),
        reply_timeout_ms: random.between(1000, 5000),
        ..Config::new(safekeepers.len(), crate::log::SYSTEM_ID)
    }
}

fn now_ms() -> u64 {
    now().as_nanos() / 1_000_000
}

/// Wins a term and writes WAL until a higher term is known, or the work is over.
pub async fn run(work: Rc<dyn Work>, safekeepers: Vec<Address>, voters: Voters) {
    let mut random = on_this_core();
    let proposer = RefCell::new(Proposer::launch(config(&*work, &safekeepers, voters, &mut random)));
    let (members, tasks) = Default::default();
    let leader = Rc::new(Leader { work, proposer, members, tasks, changed: Notify::new(), over: Cell::new(false) });
    safekeepers.iter().enumerate().for_each(|(index, address)| leader.connect(index, address.clone()));
    leader.launch(&mut random).await;
    leader.write(&safekeepers, &mut random).await;
    for task in leader.tasks.take() {
        task.abort();
    }
}

impl Leader {
    fn is_over(&self) -> bool {
        self.over.get() || self.work.is_over()
    }

    /// Talks to this address under `index`, in place of any earlier one.
    fn connect(self: &Rc<Self>, index: usize, address: Address) {
        let (member, mut members) = (Rc::<Member>::default(), self.members.borrow_mut());
        match members.get_mut(index) {
            Some(earlier) => std::mem::replace(earlier, member.clone()).retire(),
            None => members.push(member.clone()),
        }
        self.tasks.borrow_mut().push(spawn(self.clone().talk_to(index, member, address)));
    }

    /// Runs the launcher until a quorum knows that everything before the term's start is committed.
    async fn launch(self: &Rc<Self>, random: &mut Random) {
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
    async fn write(self: &Rc<Self>, given: &[Address], random: &mut Random) {
        let leading = self.proposer.borrow().leading().map(|(history, start)| (history.clone(), start));
        let Some((history, start)) = leading else { return };
        let term = self.proposer.borrow().term();
        let announcement = self.proposer.borrow().announcement();
        let config = if announcement.membership.is_set() {
            let members: Vec<Address> = announcement.addresses.into_values().map(Address::from).collect();
            self.members.take().iter().for_each(|member| member.retire());
            members.iter().enumerate().for_each(|(index, address)| self.connect(index, address.clone()));
            config(&*self.work, &members, Voters::Unknown, random)
        } else {
            self.members.borrow().iter().for_each(|member| member.disconnect());
            config(&*self.work, given, Voters::Given, random)
        };
        let resumed = Proposer::resume(config, history);
        *self.proposer.borrow_mut() = resumed.unwrap_or_else(|error| panic!("our own history: {error}"));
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

    fn feed(self: &Rc<Self>, input: impl FnOnce(&mut Proposer, u64, &mut Vec<Action>) -> ironpage_consensus::Result<()>) {
        let mut out = Vec::new();
        let term = {
            let mut proposer = self.proposer.borrow_mut();
            input(&mut proposer, now_ms(), &mut out).unwrap_or_else(|error| panic!("a leader found: {error}"));
            proposer.term()
        };
        for action in out {
            match action {
                Action::Send { member, term, message } => {
                    let member = &self.members.borrow()[member];
                    member.queue.borrow_mut().push_back((term, message));
                    member.queued.notify_one();
                }
                Action::Disconnect { member, .. } => {
                    if let Some(writer) = &*self.members.borrow()[member].writer.borrow() {
                        writer.shutdown();
                    }
                }
                Action::Connect { member, address, .. } => self.connect(member, address.into()),
                Action::Retire { member } => self.members.borrow()[member].retire(),
                Action::Won { term, start } => {
                    let history = self.proposer.borrow().leading().map(|(history, _)| history.clone()).unwrap_or_default();
                    self.oracle(|oracle| oracle.won(term, start, &history));
                }
                Action::Committed(lsn) => {
                    self.oracle(|oracle| oracle.committed(term, lsn, "a leader"));
                    if self.work.may_move() && self.proposer.borrow().announcement().membership.is_joint() {
                        self.work.committed_while_joint();
                    }
                }
                Action::Lost { .. } | Action::Fenced { .. } => self.over.set(true),
            }
        }
        self.changed.notify_all();
    }

    fn oracle(&self, tell: impl FnOnce(&mut Oracle)) {
        tell(&mut self.work.oracle().borrow_mut());
    }

    /// Connects to a safekeeper, again and again.
    async fn talk_to(self: Rc<Self>, index: usize, member: Rc<Member>, address: Address) {
        while !member.is_retired.get() {
            match self.conversation(index, &member, &address).await {
                Err(FrameError::Remote { error, .. }) if error.code == ErrorCode::NotFound && self.work.may_move() => {}
                Err(error) if !self.work.is_over() => check(&error, || self.work.excuses(index)),
                _ => {}
            }
            member.disconnect();
            if !member.is_retired.get() {
                self.proposer.borrow_mut().disconnected(index);
            }
            sleep(Duration::from_millis(5 + ironpage_io::random() % 150)).await;
        }
    }

    async fn conversation(self: &Rc<Self>, index: usize, member: &Rc<Member>, address: &Address) -> Result<(), FrameError> {
        let hello = Hello { timeline: self.work.timeline(), ..hello(Role::Proposer) };
        let (mut reader, writer, node) = frames::connect(address, &hello).await?;
        let frame = reader.expect(&[Kind::Greeting], "Greeting").await?;
        let (term, greeting) = (frame.header.term, VoteReply::decode(frame.payload));
        let greeting = greeting.unwrap_or_else(|error| panic!("a greeting does not decode: {error}"));
        if member.is_retired.get() {
            return Ok(());
        }
        member.queue.borrow_mut().clear();
        *member.writer.borrow_mut() = Some(writer.clone());
        self.feed(|proposer, now, out| proposer.greeting(index, node, term, greeting, now, out));
        let sending = spawn(self.clone().send_all(member.clone(), writer));
        let result = self.take_replies(index, member, node, &mut reader).await;
        sending.abort();
        result
    }

    async fn take_replies(
        self: &Rc<Self>,
        index: usize,
        member: &Member,
        node: NodeId,
        reader: &mut FrameReader,
    ) -> Result<(), FrameError> {
        loop {
            let frame = reader.expect(&[Kind::VoteReply, Kind::AppendReply, Kind::Configured], "a reply").await?;
            if member.is_retired.get() {
                return Ok(());
            }
            let (kind, term) = (frame.header.kind, frame.header.term);
            let bad = |error| panic!("a reply of safekeeper {node} does not decode: {error}");
            if kind == Kind::VoteReply {
                let vote = VoteReply::decode(frame.payload).unwrap_or_else(bad);
                self.feed(|proposer, now, out| proposer.vote_reply(index, term, vote, now, out));
            } else if kind == Kind::Configured {
                let reply = VoteReply::decode(frame.payload).unwrap_or_else(bad);
                self.feed(|proposer, now, out| proposer.configured(index, term, reply, now, out));
            } else {
                let reply = AppendReply::decode(frame.payload).unwrap_or_else(|error| panic!("safekeeper {node}: {error}"));
                self.feed(|proposer, now, out| proposer.append_reply(index, term, &reply, now, out));
            }
        }
    }

    async fn send_all(self: Rc<Self>, member: Rc<Member>, writer: FrameWriter) {
        let mut random = on_this_core();
        loop {
            let next = member.queue.borrow_mut().pop_front();
            let Some((term, message)) = next else {
                member.queued.notified().await;
                continue;
            };
            let sent = match message {
                Message::VoteRequest => {
                    writer.send(Kind::VoteRequest, 1, term, |out| VoteRequest { flags: U64::ZERO }.encode(out)).await
                }
                Message::Configure(announcement) => {
                    writer.send(Kind::Configure, 1, term, |out| Configure(announcement).encode(out)).await
                }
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
