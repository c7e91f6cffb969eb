//! A safekeeper in the simulation: the acceptor on a disk that loses unflushed data.

use super::driver::Ticket;
use super::random::Random;
use super::reads::Clock;
use super::wal::{SEGMENT_BYTES, START, Wal};
use super::{Seen, Situation};
use ironpage_consensus::acceptor::{Action, Reply};
use ironpage_consensus::history::is_outrun;
use ironpage_consensus::mover::Answer;
use ironpage_consensus::{Acceptor, ConnId, Error, Identity, Jump, PersistentState, Standing};
use ironpage_layout::members::{Addresses, Announcement, Membership, Revision};
use ironpage_layout::wire::append::{LeaseStamp, TermHistory, VoteReply};
use ironpage_layout::wire::member::Order;
use ironpage_layout::{Lsn, NodeId, Term};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

pub const SYSTEM_ID: u64 = 77;

#[derive(Clone, Debug)]
pub enum ToNode {
    Hello,
    Vote(Term),
    Elected(Term, LeaseStamp, TermHistory),
    Append { term: Term, stamp: LeaseStamp, begin: Lsn, commit: Lsn, wal: Vec<u8> },
    Configure(Box<Announcement>),
    Order(Ticket, Order, Box<Announcement>),
    Gone,
}

#[derive(Clone, Debug)]
pub enum FromNode {
    Greeting(Term, Box<VoteReply>),
    Reply(Term, LeaseStamp, Box<Reply>),
    /// The connection is closed, because the copy was deleted.
    Deleted,
    Closed(Error),
}

/// Work of the disk, which runs one item after the other.
#[derive(Clone, Debug)]
enum Work {
    /// Covers everything that was written before the flush began.
    Flush(Option<Lsn>),
    Truncate(Lsn),
    Persist(Box<PersistentState>),
}

pub struct Node {
    pub id: NodeId,
    pub address: SocketAddr,
    pub is_up: bool,
    /// Its disk is lost, so it never starts again.
    pub is_lost: bool,
    pub has_copy: bool,
    /// Whether the record has named this node since it got its copy. The driver must then delete it when it is not needed any more.
    pub is_recorded: bool,
    pub deletions: u64,
    /// The revision under which it last deleted a copy.
    left_at: Revision,
    /// The highest revision under which a deleted copy may have answered.
    forgotten: Option<Revision>,
    /// None while it is down, or has no copy.
    pub acceptor: Option<Acceptor>,
    pub boot: u64,
    /// Simulated time since the start of the process.
    pub uptime_ms: u64,
    clock: Clock,
    /// The stamp of the newest message on each connection.
    stamps: BTreeMap<ConnId, LeaseStamp>,
    /// The WAL as a read sees it, flushed or not. Trimmed WAL stays here for the oracle, but no peer gets it.
    pub wal: Wal,
    /// The log after the jump that is in progress.
    ahead: Option<Wal>,
    pub durable_end: Lsn,
    durable: PersistentState,
    work: VecDeque<Work>,
    held: VecDeque<(ConnId, ToNode)>,
    /// Set when the acceptor asks for WAL from its peers.
    pub wants_wal: bool,
    pub is_pulling: bool,
    /// Set when the node is ordered to follow the log of another one.
    pub source: Option<NodeId>,
    /// The order that is answered once the acceptor is not busy.
    unanswered: Option<Ticket>,
    /// The standings that its peers have sent.
    pub peers: BTreeMap<NodeId, Standing>,
    /// The events since the world last looked.
    pub replies: Vec<(ConnId, FromNode)>,
    pub answers: Vec<(Ticket, Answer)>,
    pub work_began: bool,
    pub seen: Seen,
    recovered: bool,
}

impl Node {
    pub fn new(id: NodeId, address: SocketAddr, clock: Clock) -> Node {
        Node {
            id,
            address,
            is_up: false,
            is_lost: false,
            has_copy: false,
            is_recorded: false,
            deletions: 0,
            left_at: Revision::NONE,
            forgotten: None,
            acceptor: None,
            boot: 0,
            uptime_ms: 0,
            clock,
            stamps: BTreeMap::new(),
            wal: Wal::new(START),
            ahead: None,
            durable_end: START,
            durable: PersistentState::new(START, Lsn(0)),
            work: VecDeque::new(),
            held: VecDeque::new(),
            wants_wal: false,
            is_pulling: false,
            source: None,
            unanswered: None,
            answers: Vec::new(),
            peers: BTreeMap::new(),
            replies: Vec::new(),
            work_began: false,
            seen: Seen::default(),
            recovered: false,
        }
    }

    /// Gives the node the timeline at its creation.
    pub fn found(&mut self, membership: Membership, peers: &Addresses) {
        (self.durable.membership, self.has_copy, self.is_recorded) = (membership, true, true);
        self.start(peers);
    }

    /// `peers` are the addresses on its command line.
    pub fn start(&mut self, peers: &Addresses) {
        if !std::mem::replace(&mut self.is_up, true) {
            self.uptime_ms = 0;
        }
        if !self.has_copy {
            return;
        }
        assert!(self.durable.wal_begin < self.durable.commit_lsn, "the scan would begin in trimmed WAL");
        let end = self.wal.record_end(self.wal.end());
        self.wal.cut(end);
        self.durable_end = end;
        self.boot += 1;
        let mut acceptor = Acceptor::new(self.durable.clone(), Identity { node: self.id, system_id: SYSTEM_ID }, end, end);
        acceptor.locate(peers);
        (self.acceptor, self.wants_wal) = (Some(acceptor), true);
    }

    /// Cuts the power. Any prefix of the unflushed WAL may survive, and so may any part of the work in progress.
    pub fn crash(&mut self, random: &mut Random) {
        let mut kept = random.between(self.durable_end.0, self.wal.end().0);
        let recovering = self.acceptor.as_ref().is_some_and(|acceptor| acceptor.recovery().is_some());
        self.seen.count_if(Situation::CrashInRecovery, recovering && self.recovered);
        self.seen.count_if(Situation::CrashInJump, self.ahead.is_some());
        if let Some(membership) = self.acceptor.as_ref().map(Acceptor::membership) {
            self.seen.count_if(Situation::CrashWhileStoringMembership, *membership != self.durable.membership);
            self.seen.count_if(Situation::CrashOfNewcomer, membership.is_set() && !membership.members.has(self.id));
        }
        match self.work.pop_front() {
            // The interrupted truncation had already removed part of the tail.
            Some(Work::Truncate(to)) => {
                self.seen.count(Situation::CrashInCut);
                kept = random.between(to.0, self.durable_end.0);
            }
            Some(Work::Persist(state)) if random.chance(500) => {
                self.store(*state);
                kept = kept.max(self.durable_end.0);
            }
            _ => {}
        }
        self.wal.cut(Lsn(kept));
        self.durable_end = self.durable_end.min(Lsn(kept));
        self.is_up = false;
        self.held.clear();
        self.replies.clear();
        self.close_copy();
    }

    fn close_copy(&mut self) {
        (self.ahead, self.acceptor, self.source, self.unanswered) = (None, None, None, None);
        (self.wants_wal, self.is_pulling) = (false, false);
        self.boot += 1;
        self.work.clear();
        self.peers.clear();
        self.stamps.clear();
    }

    pub fn receive(&mut self, conn: ConnId, message: ToNode) {
        match (message, self.acceptor.as_mut()) {
            _ if !self.is_up => {}
            (ToNode::Hello, Some(acceptor)) => {
                let (term, greeting) = acceptor.greeting();
                self.replies.push((conn, FromNode::Greeting(term, Box::new(greeting))));
            }
            (ToNode::Gone, Some(acceptor)) => acceptor.disconnected(conn),
            (message, _) => {
                self.held.push_back((conn, message));
                self.take_held();
            }
        }
    }

    fn take_held(&mut self) {
        while self.acceptor.as_ref().is_none_or(|acceptor| !acceptor.busy()) {
            if let Some(ticket) = self.unanswered.take() {
                let report = self.acceptor.as_ref().and_then(Acceptor::report);
                self.answers.push((ticket, report.map_or(Answer::Missing, Answer::Has)));
            }
            let Some((conn, message)) = self.held.pop_front() else {
                return;
            };
            if let ToNode::Elected(term, stamp, _) | ToNode::Append { term, stamp, .. } = message {
                self.stamps.insert(conn, stamp);
                self.step(&[], |acceptor, _| acceptor.stamped(term, stamp));
            }
            match message {
                ToNode::Vote(term) => self.step(&[], |acceptor, out| acceptor.vote_request(conn, term, out)),
                ToNode::Elected(term, _, history) => {
                    let is_outrun = |it: &Acceptor| it.flush_lsn() > it.commit_lsn() && is_outrun(it.history(), &history, START);
                    self.seen.count_if(Situation::HistoryOutrun, self.acceptor.as_ref().is_some_and(is_outrun));
                    self.step(&[], |acceptor, out| acceptor.elected(conn, term, &history, out))
                }
                ToNode::Append { term, begin, commit, wal, .. } => {
                    self.step(&wal, |acceptor, out| acceptor.append(conn, term, begin, commit, wal.len(), out))
                }
                ToNode::Configure(announcement) => self.configure(conn, &announcement),
                ToNode::Order(ticket, order, announcement) => self.obey(ticket, order, &announcement),
                ToNode::Hello | ToNode::Gone => {}
            }
        }
    }

    fn configure(&mut self, conn: ConnId, announcement: &Announcement) {
        let before = self.acceptor.as_ref().map(Acceptor::term);
        self.step(&[], |acceptor, out| acceptor.configure(conn, announcement, out));
        self.seen.count_if(Situation::FloorRaisedTerm, self.acceptor.as_ref().map(Acceptor::term) > before);
    }

    fn obey(&mut self, ticket: Ticket, order: Order, announcement: &Announcement) {
        let membership = announcement.membership;
        match (order, &self.acceptor) {
            (Order::Copy { .. }, None) => {
                let Ok(state) = PersistentState::new(START, Lsn(0)).into_copy(self.id, membership, self.left_at) else {
                    return self.seen.count(Situation::LateCopyRefused);
                };
                (self.durable, self.has_copy) = (state, true);
                self.seen.count(if self.deletions == 0 { Situation::CopyCreated } else { Situation::CopyCreatedAgain });
                self.start(&announcement.addresses);
            }
            (Order::Leave, Some(acceptor)) if acceptor.may_leave(&membership) => {
                self.forgotten = self.forgotten.max(Some(acceptor.membership().revision));
                self.close_copy();
                self.held.retain(|(_, message)| matches!(message, ToNode::Order(..)));
                (self.wal, self.durable_end, self.has_copy, self.is_recorded) = (Wal::new(START), START, false, false);
                (self.left_at, self.deletions) = (membership.revision, self.deletions + 1);
                self.seen.count(Situation::CopyDeleted);
            }
            (Order::Leave, Some(_)) => self.seen.count(Situation::LateLeaveRefused),
            _ => self.configure(ConnId::NOBODY, announcement),
        }
        if let Order::Copy { source } = order {
            self.source = Some(source);
        }
        self.unanswered = Some(ticket);
    }

    pub fn recovered(&mut self, term: Term, begin: Lsn, wal: &[u8]) {
        let mut out = Vec::new();
        if let Some(acceptor) = self.acceptor.as_mut().filter(|acceptor| !acceptor.busy()) {
            let lacks = acceptor.recovery().is_some();
            let has_start = acceptor.flush_lsn() >= acceptor.term_start();
            acceptor.recovered(term, begin, wal.len(), &mut out);
            if !out.is_empty() {
                self.seen.count(if lacks { Situation::Pulled } else { Situation::Levelled });
                self.seen.count_if(Situation::Refilled, lacks && has_start);
                self.recovered |= lacks;
            }
        }
        self.carry_out(out, wal);
    }

    /// The bucket has all WAL before `before`.
    pub fn trim(&mut self, before: Lsn) {
        if let Some(acceptor) = self.acceptor.as_mut() {
            self.durable.wal_begin = self.durable.begin_after_trim(before, SEGMENT_BYTES);
            acceptor.trim(self.durable.wal_begin);
        }
    }

    /// `wal` is the whole log up to the end of the jump.
    pub fn jump(&mut self, jump: Jump, wal: &[u8]) {
        self.step(wal, |acceptor, out| acceptor.jump(jump, out));
    }

    pub fn adopt(&mut self, history: &TermHistory) {
        self.step(&[], |acceptor, out| acceptor.adopt(history, out));
    }

    fn step(&mut self, bytes: &[u8], input: impl FnOnce(&mut Acceptor, &mut Vec<Action>)) {
        let mut out = Vec::new();
        if let Some(acceptor) = self.acceptor.as_mut() {
            acceptor.set_time(self.clock.after(self.uptime_ms));
            input(acceptor, &mut out);
        }
        self.carry_out(out, bytes);
    }

    /// The state has become durable. If it is that of a jump, the new log counts from now on.
    fn store(&mut self, state: PersistentState) {
        let counts_again = state.membership.has(self.id) && Some(state.membership.revision) <= self.forgotten;
        assert!(!counts_again, "safekeeper {} has forgotten its answers under {}", self.id, state.membership);
        if let Some(ahead) = self.ahead.take_if(|ahead| ahead.end() == state.commit_lsn) {
            self.seen.count(Situation::Jump);
            self.durable_end = ahead.end();
            self.wal = ahead;
        }
        self.durable = PersistentState { wal_begin: state.wal_begin.max(self.durable.wal_begin), ..state };
    }

    pub fn persist_commit(&mut self) {
        self.step(&[], |acceptor, out| acceptor.persist_commit(100, out));
    }

    fn carry_out(&mut self, actions: Vec<Action>, bytes: &[u8]) {
        for action in actions {
            match action {
                Action::Write { lsn, range } => {
                    assert_eq!(lsn, self.wal.end(), "writes follow each other");
                    self.wal.extend(&bytes[range]);
                }
                Action::WriteAhead { .. } => {
                    assert!(bytes.starts_with(self.wal.bytes()), "a jump drops WAL that neither the bucket nor the peer has");
                    self.ahead.insert(Wal::new(START)).extend(bytes);
                }
                Action::FlushWal => self.add_work(Work::Flush(None)),
                Action::Truncate { to } => self.add_work(Work::Truncate(to)),
                Action::Persist(state) => self.add_work(Work::Persist(Box::new(state))),
                Action::Send { conn, term, reply } => {
                    let stamp = self.stamps.get(&conn).copied().unwrap_or_default();
                    self.replies.push((conn, FromNode::Reply(term, stamp, Box::new(reply))));
                }
                Action::Recover(_) => (self.recovered, self.wants_wal) = (false, true),
                Action::Close { conn: ConnId::NOBODY, error } => panic!("a node refused a peer or a driver: {error}"),
                Action::Close { conn, error } => self.replies.push((conn, FromNode::Closed(error))),
            }
        }
    }

    fn add_work(&mut self, work: Work) {
        self.work.push_back(work);
        if self.work.len() == 1 {
            self.begin_work();
        }
    }

    fn begin_work(&mut self) {
        let end = self.wal.end();
        if let Some(work) = self.work.front_mut() {
            self.work_began = true;
            if let Work::Flush(covers) = work {
                *covers = Some(end);
            }
        }
    }

    /// The oldest work is done.
    pub fn work_done(&mut self) {
        let Some(work) = self.work.pop_front() else {
            return;
        };
        let mut out = Vec::new();
        let acceptor = self.acceptor.as_mut().expect("work of a node that is down is dropped");
        acceptor.set_time(self.clock.after(self.uptime_ms));
        match work {
            Work::Flush(covers) => {
                self.durable_end = covers.expect("begun");
                let (wal, end) = self.ahead.as_ref().map_or((&self.wal, self.durable_end), |ahead| (ahead, ahead.end()));
                acceptor.flushed(end, wal.record_end(end), &mut out);
            }
            Work::Truncate(to) => {
                self.seen.count(Situation::LogCut);
                self.wal.cut(to);
                self.durable_end = to;
                acceptor.truncated(self.wal.record_end(to), &mut out);
            }
            Work::Persist(state) => {
                acceptor.persisted(&mut out);
                self.store(*state);
            }
        }
        self.begin_work();
        self.carry_out(out, &[]);
        self.take_held();
    }
}
