//! The acceptor: makes a safekeeper's decisions about one timeline.
//!
//! The daemon passes in messages (`vote_request`, `elected`, `append`) and the completions of storage work (`flushed`,
//! `truncated`, `persisted`). Each call appends [`Action`]s to `out`, which the daemon must carry out **in order**. The acceptor
//! asks for a reply only once everything that the reply promises is durable.
//!
//! ```text
//! vote      FlushWal -> Persist(term)                 -> Send(VoteReply granted)
//! elected   FlushWal -> Truncate -> Persist(history)  -> Send(AppendReply), perhaps Recover
//! append    Write -> FlushWal                         -> Send(AppendReply), one for all that was flushed
//! configure FlushWal -> Persist(membership)           -> Send(Configured), and Send(AppendReply) to the leader
//! jump      WriteAhead -> FlushWal -> Persist(wal_begin, commit_lsn) -> Send(AppendReply)
//! ```
//!
//! Without a leader, acceptors find out from each other how much is committed, with [`Acceptor::standing`] and
//! [`Acceptor::compare`]. [`crate::standing`] explains why that is safe.
//!
//! While a vote, an election, a membership or a [`Jump`] is becoming durable, the acceptor is [`Acceptor::busy`]. The daemon must
//! then hold back further messages of this timeline, but must still pass in completions. Appends may arrive during a flush: they
//! are written at once, and the next flush covers them all.
//!
//! The acceptor truncates the WAL on disk before it persists the new history. In the other order, a crash in between would leave
//! a deposed leader's WAL attributed to the new leader, and that WAL would win the next election.

mod membership;
mod trimming;

pub use trimming::Jump;

use crate::error::{Error, Result};
use crate::history;
use crate::lease::Promises;
use crate::planted::planted;
use crate::standing::{self, Standing};
use ironpage_layout::members::{Addresses, Membership};
use ironpage_layout::wire::append::{AppendReply, LeaseStamp, TermHistory, VoteReply};
use ironpage_layout::{Lsn, NodeId, Term};
use std::collections::VecDeque;
use std::ops::Range;
use zerocopy::little_endian::U64;

/// A connection of a proposer. The daemon numbers them from 1 on and never reuses a number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnId(pub u64);

impl ConnId {
    /// Stands for a sender that is no proposer, or that is known only through a peer. Replies to it go nowhere.
    pub const NOBODY: ConnId = ConnId(0);
}

/// Who an acceptor is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    pub node: NodeId,
    /// The system identifier of the timeline's Postgres cluster.
    pub system_id: u64,
}

/// The state that must survive a crash. It is written as a whole.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PersistentState {
    pub term: Term,
    pub history: TermHistory,
    /// May be lower than the real commit position, because it is only written with other changes or by
    /// [`Acceptor::persist_commit`]. After a restart, the scan for the end of the WAL starts here.
    pub commit_lsn: Lsn,
    /// First LSN of the timeline.
    pub start_lsn: Lsn,
    /// Start of the first segment that is kept. The timeline's WAL before it is committed, and the bucket has it.
    pub wal_begin: Lsn,
    pub membership: Membership,
}

/// A message to a proposer. The frame's term is in [`Action::Send`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    Vote(VoteReply),
    Append(AppendReply),
    Configured(VoteReply),
}

/// Work for the daemon, which must carry it out in the given order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Write bytes `range` of the WAL that was passed to [`Acceptor::append`] or [`Acceptor::recovered`], at `lsn`.
    Write { lsn: Lsn, range: Range<usize> },
    /// Write the WAL of a [`Jump`] at `lsn`, and continue after it. If a crash comes before the next `Persist` is durable, the log
    /// ends at its first gap, as always.
    WriteAhead { lsn: Lsn },
    /// Make everything that was written so far durable, then call [`Acceptor::flushed`].
    FlushWal,
    /// Remove all WAL from `to` on, durably, then call [`Acceptor::truncated`].
    Truncate { to: Lsn },
    /// Make the state durable, then call [`Acceptor::persisted`].
    Persist(PersistentState),
    /// Send a frame with `term` in its header.
    Send { conn: ConnId, term: Term, reply: Reply },
    /// Fetch WAL from a peer, see [`Recovery`]. This replaces any earlier recovery.
    Recover(Recovery),
    /// The proposer broke the protocol: send it `error`, then close the connection. The state has not changed.
    Close { conn: ConnId, error: Error },
}

/// WAL that this safekeeper lacks and that no leader will send. It may lie before the leader's term, the leader may have deleted
/// it, or the leader is gone and sent it only to other safekeepers. Any peer has it that has accepted `term`'s history and
/// flushed up to `until` (see [`Acceptor::may_serve_uncommitted`]).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Recovery {
    pub term: Term,
    pub from: Lsn,
    pub until: Lsn,
}

/// The storage work that must finish before a message can be answered.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    Idle,
    /// Waits for a flush, which was either in flight already or started by this phase.
    VoteFlush(ConnId),
    VotePersist(ConnId),
    ElectedFlush(ConnId, TermHistory),
    ElectedTruncate(ConnId, TermHistory),
    ElectedPersist(ConnId),
    ConfigureFlush(ConnId),
    ConfigurePersist(ConnId),
    JumpFlush(Jump),
    JumpPersist(Jump),
}

/// Why a `Persist` is in flight. They complete in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Persist {
    Phase,
    Commit,
}

#[derive(Clone, Debug)]
pub struct Acceptor {
    state: PersistentState,
    node: NodeId,
    system_id: u64,
    addresses: Addresses,
    /// End of the WAL that was handed to storage.
    written: Lsn,
    flush_lsn: Lsn,
    record_end: Lsn,
    /// Commit position according to the leader. May lie beyond the WAL that is here.
    leader_commit: Lsn,
    /// The leader has no WAL before this position any more, and all of that WAL is committed. 0 if the leader has not said so.
    leader_begin: Lsn,
    /// The leader's connection, which gets the replies to flushes.
    leader: Option<ConnId>,
    flushing: bool,
    phase: Phase,
    persists: VecDeque<Persist>,
    /// commit_lsn in the newest `Persist`.
    persisted_commit: Lsn,
    promises: Promises,
}

impl Acceptor {
    /// Starts from the persisted state and from what recovery found: the end of the WAL, and the end of its last whole record.
    /// The WAL must be durable up to `flush_lsn`, with nothing but zeros after it.
    pub fn new(state: PersistentState, identity: Identity, flush_lsn: Lsn, record_end: Lsn) -> Acceptor {
        assert!(record_end <= flush_lsn && state.commit_lsn <= record_end, "{state:?} {flush_lsn} {record_end}");
        Acceptor {
            persisted_commit: state.commit_lsn,
            state,
            node: identity.node,
            system_id: identity.system_id,
            addresses: Addresses::new(),
            written: flush_lsn,
            flush_lsn,
            record_end,
            leader_commit: Lsn::INVALID,
            leader_begin: Lsn::INVALID,
            leader: None,
            flushing: false,
            phase: Phase::Idle,
            persists: VecDeque::new(),
            promises: Promises::after_start(),
        }
    }

    /// Whether a vote, an election, a membership or a jump is becoming durable. If so, pass in completions only.
    pub fn busy(&self) -> bool {
        self.phase != Phase::Idle
    }

    pub fn term(&self) -> Term {
        self.state.term
    }

    pub fn history(&self) -> &TermHistory {
        &self.state.history
    }

    /// Start of the newest accepted term, for `WalData.term_start_lsn`.
    pub fn term_start(&self) -> Lsn {
        history::last_start(&self.state.history)
    }

    pub fn start_lsn(&self) -> Lsn {
        self.state.start_lsn
    }

    pub fn flush_lsn(&self) -> Lsn {
        self.flush_lsn
    }

    pub fn record_end(&self) -> Lsn {
        self.record_end
    }

    /// End of the WAL that is known here to be committed: a record end, and flushed here.
    pub fn commit_lsn(&self) -> Lsn {
        self.state.commit_lsn
    }

    /// The leader's connection, if it is still open.
    pub fn leader(&self) -> Option<ConnId> {
        self.leader
    }

    /// The term that wrote the end of the log.
    pub fn last_log_term(&self) -> Term {
        self.state.history.term_at(self.flush_lsn)
    }

    /// Whether `term` is the current term and this acceptor has accepted its leader, so the leader's history is durable here.
    fn accepted(&self, term: Term) -> bool {
        !self.busy() && term == self.lowest_term() && history::last_term(&self.state.history) == term
    }

    /// Proposers with a lower term than this cannot write here.
    fn lowest_term(&self) -> Term {
        if planted("older-term-accepted") { history::last_term(&self.state.history) } else { self.state.term }
    }

    /// Whether followers of `term` may read uncommitted WAL: everything that is flushed here is then part of that term's log.
    pub fn may_serve_uncommitted(&self, term: Term) -> bool {
        self.accepted(term)
    }

    /// The WAL between the end of the log here and the first position that the accepted leader can send, if any is missing.
    pub fn recovery(&self) -> Option<Recovery> {
        let until = self.term_start().max(self.leader_begin);
        (self.accepted(self.state.term) && self.flush_lsn < until).then_some(Recovery {
            term: self.state.term,
            from: self.flush_lsn,
            until,
        })
    }

    /// The greeting for a new proposer, and the term for its frame.
    pub fn greeting(&self) -> (Term, VoteReply) {
        (self.state.term, self.vote_reply(false))
    }

    /// Call this before each message and completion. The time counts from the start of the process. So within one process, a new
    /// acceptor for a timeline may only be made once the promises of the last one have ended.
    pub fn set_time(&mut self, uptime_ms: u64) {
        self.promises.set_time(uptime_ms);
    }

    /// Takes the stamp of a proposer's message, before any reply repeats it. A deposed leader gets no lease from that reply.
    pub fn stamped(&mut self, term: Term, stamp: LeaseStamp) {
        if term >= self.state.term || stamp == LeaseStamp::Returned {
            self.promises.note(term, stamp);
        }
    }

    /// A candidate asks for this acceptor's vote in `term`.
    pub fn vote_request(&mut self, conn: ConnId, term: Term, out: &mut Vec<Action>) {
        assert!(!self.busy(), "messages are held back while busy");
        if term <= self.state.term {
            out.push(self.send(conn, Reply::Vote(self.vote_reply(false))));
            return;
        }
        self.state.term = term;
        if !planted("older-term-accepted") {
            self.depose();
        }
        self.phase = Phase::VoteFlush(conn);
        self.advance_phase(out);
    }

    /// The leader of `term` sends its term history.
    pub fn elected(&mut self, conn: ConnId, term: Term, theirs: &TermHistory, out: &mut Vec<Action>) {
        assert!(!self.busy(), "messages are held back while busy");
        if term < self.state.term {
            out.push(self.append_reply(conn));
            return;
        }
        match self.check_elected(term, theirs) {
            Err(error) => out.push(Action::Close { conn, error }),
            Ok(()) if self.accepted(term) => {
                self.leader = Some(conn);
                out.push(self.append_reply(conn));
                out.extend(self.recovery().map(Action::Recover));
            }
            Ok(()) => {
                self.state.term = term;
                self.depose();
                self.phase = Phase::ElectedFlush(conn, theirs.clone());
                self.advance_phase(out);
            }
        }
    }

    fn check_elected(&self, term: Term, theirs: &TermHistory) -> Result<()> {
        history::check(theirs, term)?;
        if history::last_term(&self.state.history) == term && self.state.history != *theirs {
            return Err(Error::TwoLeaders { term });
        }
        let cut = self.cut_for(theirs, self.written);
        if cut < self.state.commit_lsn {
            return Err(Error::CutBelowCommit { term, cut, commit_lsn: self.state.commit_lsn });
        }
        Ok(())
    }

    /// How much of the log, which ends at `end`, stays under a leader with the history `theirs`.
    fn cut_for(&self, theirs: &TermHistory, end: Lsn) -> Lsn {
        // No entry says how far the logs agree. The rest may go, because a quorum has the leader's first entry, and all WAL before it.
        if history::is_outrun(&self.state.history, theirs, self.state.start_lsn) {
            return self.state.commit_lsn.max(self.state.start_lsn).min(theirs.0[0].1);
        }
        history::common_point(&self.state.history, end, theirs)
    }

    /// The leader sends `length` bytes of WAL from `begin` on. Without any it is a heartbeat, and `begin` is where the leader
    /// would continue.
    pub fn append(&mut self, conn: ConnId, term: Term, begin: Lsn, commit: Lsn, length: usize, out: &mut Vec<Action>) {
        assert!(!self.busy(), "messages are held back while busy");
        if term < self.lowest_term() {
            out.push(self.append_reply(conn));
            return;
        }
        if let Err(error) = self.check_append(conn, term, begin, length) {
            out.push(Action::Close { conn, error });
            return;
        }
        if length > 0 {
            self.write(begin, length, out);
        } else if begin > self.written.max(self.leader_begin) && begin <= commit {
            // The leader would continue after a gap. The missing WAL is committed, so other safekeepers have it.
            self.leader_begin = begin;
            out.extend(self.recovery().map(Action::Recover));
        }
        self.leader_commit = self.leader_commit.max(commit);
        self.advance_commit();
        if cfg!(feature = "planted-ack-before-flush") {
            let reply = AppendReply { flush_lsn: lsn(self.written), record_end: lsn(self.written), ..self.acknowledgement() };
            out.push(self.send(conn, Reply::Append(reply)));
        } else if begin + length as u64 <= self.flush_lsn || length == 0 {
            out.push(self.append_reply(conn));
        }
    }

    fn check_append(&self, conn: ConnId, term: Term, begin: Lsn, length: usize) -> Result<()> {
        if !self.accepted(term) || self.leader.is_none() {
            return Err(Error::NotElected { term });
        }
        if self.leader != Some(conn) {
            return Err(Error::Superseded { term });
        }
        if length > 0 && begin < self.term_start() {
            return Err(Error::BeforeTerm { begin, term, start: self.term_start() });
        }
        if length > 0 && begin > self.written {
            return Err(Error::Gap { begin, end: self.written });
        }
        Ok(())
    }

    /// WAL that a peer sent for a [`Recovery`] in `term`. Like all WAL here, it belongs to the log of that term's leader. WAL
    /// that is not needed any more is ignored.
    pub fn recovered(&mut self, term: Term, begin: Lsn, length: usize, out: &mut Vec<Action>) {
        if self.accepted(term) && begin <= self.written {
            self.write(begin, length, out);
        }
    }

    /// What this acceptor has durably on disk, for peers that ask; `None` while that is changing.
    pub fn standing(&self) -> Option<Standing> {
        (!self.busy()).then(|| Standing {
            term: history::last_term(&self.state.history),
            term_start: self.term_start(),
            flush_lsn: self.flush_lsn,
            record_end: self.record_end,
            commit_lsn: self.state.commit_lsn,
            revision: self.state.membership.revision,
        })
    }

    /// Finds out how much is committed from the standings of peers, which may be old. `peers` must have each peer once. `all` is
    /// the number of safekeepers including this one, which matters only without a membership. Has no effect while
    /// [`Acceptor::busy`].
    pub fn compare(&mut self, peers: &[(NodeId, Standing)], all: usize) {
        if let Some(ours) = self.standing() {
            let committed = standing::committed((self.node, ours), peers, &self.state.membership, all);
            self.state.commit_lsn = self.state.commit_lsn.max(committed);
        }
    }

    /// The WAL that `peer` has and this safekeeper lacks, if both follow the same log. Fetching it lets more WAL be committed.
    /// `None` once this safekeeper has voted in a later term.
    pub fn behind(&self, peer: &Standing) -> Option<Recovery> {
        let ours = self.standing().filter(|ours| self.accepted(ours.term) && ours.is_of_one_log_with(peer))?;
        // Ask for whole records only. An incomplete one cannot be checked, and no commit ends inside a record.
        (ours.flush_lsn >= ours.term_start && self.written < peer.record_end).then_some(Recovery {
            term: ours.term,
            from: self.written,
            until: peer.record_end,
        })
    }

    /// Writes the new part of WAL that starts at or before the end of what is written. Two leaders never write different bytes
    /// under the same term and LSN, so an overlap can be skipped.
    fn write(&mut self, begin: Lsn, length: usize, out: &mut Vec<Action>) {
        assert!(begin <= self.written);
        let skip = self.written.since(begin) as usize;
        if skip >= length {
            return;
        }
        out.push(Action::Write { lsn: self.written, range: skip..length });
        self.written = begin + length as u64;
        if !self.flushing {
            self.flushing = true;
            out.push(Action::FlushWal);
        }
    }

    /// An [`Action::FlushWal`] has finished: all WAL before `flush_lsn` is durable. `record_end` is the end of the last whole
    /// record at or before `flush_lsn`.
    pub fn flushed(&mut self, flush_lsn: Lsn, record_end: Lsn, out: &mut Vec<Action>) {
        assert!(self.flushing, "no flush was asked for");
        self.flushing = false;
        if let Phase::JumpFlush(jump) = self.phase {
            assert_eq!((flush_lsn, record_end), (jump.end, jump.end));
            return self.advance_phase(out);
        }
        assert!(self.flush_lsn <= flush_lsn && flush_lsn <= self.written, "{} {flush_lsn} {}", self.flush_lsn, self.written);
        assert!(self.record_end <= record_end && record_end <= flush_lsn, "{} {record_end} {flush_lsn}", self.record_end);
        self.flush_lsn = flush_lsn;
        self.record_end = record_end;
        self.advance_commit();
        if self.busy() {
            self.advance_phase(out);
            return;
        }
        if let Some(conn) = self.leader {
            out.push(self.append_reply(conn));
        }
        if self.written > self.flush_lsn {
            self.flushing = true;
            out.push(Action::FlushWal);
        }
    }

    /// The [`Action::Truncate`] has finished. `record_end` is as in [`Acceptor::flushed`].
    pub fn truncated(&mut self, record_end: Lsn, out: &mut Vec<Action>) {
        assert!(matches!(self.phase, Phase::ElectedTruncate(..)), "no cut was asked for");
        assert!(self.state.commit_lsn <= record_end && record_end <= self.flush_lsn);
        self.record_end = record_end;
        self.advance_phase(out);
    }

    /// The oldest unconfirmed [`Action::Persist`] is durable.
    pub fn persisted(&mut self, out: &mut Vec<Action>) {
        let why = self.persists.pop_front();
        assert!(why.is_some(), "nothing was to be persisted");
        if why == Some(Persist::Phase) {
            self.advance_phase(out);
        }
    }

    /// Persists commit_lsn if it has moved by at least `distance` bytes since the last time. This limits how much WAL a restart
    /// has to scan.
    pub fn persist_commit(&mut self, distance: u64, out: &mut Vec<Action>) {
        if !self.busy() && self.persists.is_empty() && self.state.commit_lsn.since(self.persisted_commit) >= distance.max(1) {
            self.persist(Persist::Commit, out);
        }
    }

    /// A proposer's connection was closed.
    pub fn disconnected(&mut self, conn: ConnId) {
        if self.leader == Some(conn) {
            self.leader = None;
        }
    }

    fn depose(&mut self) {
        self.leader = None;
        self.leader_commit = Lsn::INVALID;
        self.leader_begin = Lsn::INVALID;
    }

    fn advance_commit(&mut self) {
        // During an election the end of the log may still be truncated. So only the commit position from the accepted leader of
        // the current term counts, and `depose` has discarded that of earlier leaders.
        let end = if planted("commit-within-record") { self.flush_lsn } else { self.record_end };
        let commit = self.leader_commit.min(end);
        self.state.commit_lsn = self.state.commit_lsn.max(commit);
    }

    fn persist(&mut self, why: Persist, out: &mut Vec<Action>) {
        self.persisted_commit = self.state.commit_lsn;
        self.persists.push_back(why);
        out.push(Action::Persist(self.state.clone()));
    }

    /// Goes through the phases until one has to wait for storage.
    fn advance_phase(&mut self, out: &mut Vec<Action>) {
        let needs_flush = matches!(self.phase, Phase::VoteFlush(_) | Phase::ElectedFlush(..) | Phase::ConfigureFlush(_));
        if needs_flush && self.written > self.flush_lsn && !self.flushing {
            self.flushing = true;
            out.push(Action::FlushWal);
        }
        if needs_flush && self.flushing {
            return;
        }
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Idle => {}
            Phase::ConfigureFlush(conn) => {
                self.phase = Phase::ConfigurePersist(conn);
                self.persist(Persist::Phase, out);
            }
            Phase::ConfigurePersist(conn) => {
                self.configured(conn, out);
                out.extend(self.recovery().map(Action::Recover));
            }
            Phase::JumpFlush(jump) => self.persist_jump(jump, out),
            Phase::JumpPersist(jump) => self.finish_jump(jump, out),
            Phase::VoteFlush(conn) if cfg!(feature = "planted-vote-not-persisted") => {
                out.push(self.send(conn, Reply::Vote(self.vote_reply(true))));
            }
            Phase::VoteFlush(conn) => {
                self.phase = Phase::VotePersist(conn);
                self.persist(Persist::Phase, out);
            }
            Phase::VotePersist(conn) => out.push(self.send(conn, Reply::Vote(self.vote_reply(true)))),
            Phase::ElectedFlush(conn, theirs) => {
                let cut = self.cut_for(&theirs, self.flush_lsn);
                assert!(cut >= self.state.commit_lsn, "checked when the message came");
                let shorter = cut < self.flush_lsn;
                self.phase = Phase::ElectedTruncate(conn, theirs);
                if shorter {
                    self.flush_lsn = cut;
                    self.written = cut;
                    self.record_end = self.record_end.min(cut);
                    out.push(Action::Truncate { to: cut });
                } else {
                    self.advance_phase(out);
                }
            }
            Phase::ElectedTruncate(conn, theirs) => {
                self.state.history = theirs;
                self.phase = Phase::ElectedPersist(conn);
                self.persist(Persist::Phase, out);
            }
            Phase::ElectedPersist(conn) => {
                self.leader = Some(conn);
                out.push(self.append_reply(conn));
                out.extend(self.recovery().map(Action::Recover));
            }
        }
    }

    fn vote_reply(&self, granted: bool) -> VoteReply {
        VoteReply {
            granted,
            promise_ms: granted.then(|| self.promises.left_ms()),
            start_lsn: self.state.start_lsn,
            flush_lsn: self.flush_lsn,
            record_end: self.record_end,
            commit_lsn: self.state.commit_lsn,
            system_id: self.system_id,
            history: self.state.history.clone(),
            announcement: self.announcement(),
        }
    }

    fn append_reply(&self, conn: ConnId) -> Action {
        Action::Send { conn, term: self.lowest_term(), reply: Reply::Append(self.acknowledgement()) }
    }

    /// What a leader is told about the log here.
    pub fn acknowledgement(&self) -> AppendReply {
        AppendReply {
            flush_lsn: lsn(self.flush_lsn),
            record_end: lsn(self.record_end),
            commit_lsn: lsn(self.state.commit_lsn),
            revision: self.state.membership.revision,
        }
    }

    fn send(&self, conn: ConnId, reply: Reply) -> Action {
        Action::Send { conn, term: self.state.term, reply }
    }
}

fn lsn(lsn: Lsn) -> U64 {
    U64::new(lsn.0)
}

#[cfg(test)]
mod tests;
