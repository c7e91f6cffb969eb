//! A safekeeper in the simulation: the acceptor on a disk that loses unflushed data.

use super::Seen;
use super::random::Random;
use super::wal::{SEGMENT_BYTES, START, Wal};
use ironpage_consensus::acceptor::{Action, Reply};
use ironpage_consensus::{Acceptor, ConnId, Error, Identity, Jump, PersistentState, Recovery, Standing};
use ironpage_layout::wire::append::{TermHistory, VoteReply};
use ironpage_layout::{Lsn, NodeId, Term};
use std::collections::{BTreeMap, VecDeque};

pub const SYSTEM_ID: u64 = 77;

#[derive(Clone, Debug)]
pub enum ToNode {
    Hello,
    Vote(Term),
    Elected(Term, TermHistory),
    Append { term: Term, begin: Lsn, commit: Lsn, wal: Vec<u8> },
    Gone,
}

#[derive(Clone, Debug)]
pub enum FromNode {
    Greeting(Term, VoteReply),
    Reply(Term, Reply),
    Closed(Error),
}

/// Work of the disk, which runs one item after the other.
#[derive(Clone, Debug)]
enum Work {
    /// Covers everything that was written before the flush began.
    Flush(Option<Lsn>),
    Truncate(Lsn),
    Persist(PersistentState),
}

pub struct Node {
    id: NodeId,
    /// None while it is down.
    pub acceptor: Option<Acceptor>,
    pub boot: u64,
    /// The WAL as a read sees it, flushed or not. Trimmed WAL stays here for the oracle, but no peer gets it.
    pub wal: Wal,
    /// The log after the jump that is in progress.
    ahead: Option<Wal>,
    durable_end: Lsn,
    durable: PersistentState,
    work: VecDeque<Work>,
    held: VecDeque<(ConnId, ToNode)>,
    /// Set when the acceptor asks for WAL from its peers.
    pub wants: Option<Recovery>,
    /// The standings that its peers have sent.
    pub peers: BTreeMap<usize, Standing>,
    /// The events since the world last looked.
    pub replies: Vec<(ConnId, FromNode)>,
    pub work_began: bool,
    pub seen: Seen,
    recovered: bool,
}

impl Node {
    pub fn new(id: NodeId) -> Node {
        let durable = PersistentState { start_lsn: START, commit_lsn: START, ..PersistentState::default() };
        let mut node = Node {
            id,
            acceptor: None,
            boot: 0,
            wal: Wal::new(START),
            ahead: None,
            durable_end: START,
            durable,
            work: VecDeque::new(),
            held: VecDeque::new(),
            wants: None,
            peers: BTreeMap::new(),
            replies: Vec::new(),
            work_began: false,
            seen: Seen::default(),
            recovered: false,
        };
        node.start();
        node
    }

    pub fn start(&mut self) {
        assert!(self.durable.wal_begin < self.durable.commit_lsn, "the scan would begin in trimmed WAL");
        let end = self.wal.record_end(self.wal.end());
        self.wal.cut(end);
        self.durable_end = end;
        self.boot += 1;
        self.acceptor = Some(Acceptor::new(self.durable.clone(), Identity { node: self.id, system_id: SYSTEM_ID }, end, end));
    }

    /// Cuts the power. Any prefix of the unflushed WAL may survive, and so may any part of the work in progress.
    pub fn crash(&mut self, random: &mut Random) {
        let mut kept = random.between(self.durable_end.0, self.wal.end().0);
        let recovering = self.acceptor.as_ref().is_some_and(|acceptor| acceptor.recovery().is_some());
        self.seen.crashes_in_recovery += u64::from(recovering && self.recovered);
        self.seen.crashes_in_jump += u64::from(self.ahead.is_some());
        match self.work.pop_front() {
            // The interrupted truncation had already removed part of the tail.
            Some(Work::Truncate(to)) => {
                self.seen.crashes_in_cut += 1;
                kept = random.between(to.0, self.durable_end.0);
            }
            Some(Work::Persist(state)) if random.chance(500) => {
                self.store(state);
                kept = kept.max(self.durable_end.0);
            }
            _ => {}
        }
        self.wal.cut(Lsn(kept));
        self.ahead = None;
        self.acceptor = None;
        self.boot += 1;
        self.work.clear();
        self.held.clear();
        self.replies.clear();
        self.peers.clear();
        self.wants = None;
    }

    pub fn receive(&mut self, conn: ConnId, message: ToNode) {
        let Some(acceptor) = self.acceptor.as_mut() else {
            return;
        };
        match message {
            ToNode::Hello => {
                let (term, greeting) = acceptor.greeting();
                self.replies.push((conn, FromNode::Greeting(term, greeting)));
            }
            ToNode::Gone => acceptor.disconnected(conn),
            message => {
                self.held.push_back((conn, message));
                self.take_held();
            }
        }
    }

    fn take_held(&mut self) {
        while let Some(acceptor) = self.acceptor.as_mut().filter(|acceptor| !acceptor.busy()) {
            let Some((conn, message)) = self.held.pop_front() else {
                return;
            };
            let (mut out, mut bytes) = (Vec::new(), Vec::new());
            match message {
                ToNode::Vote(term) => acceptor.vote_request(conn, term, &mut out),
                ToNode::Elected(term, history) => acceptor.elected(conn, term, &history, &mut out),
                ToNode::Append { term, begin, commit, wal } => {
                    acceptor.append(conn, term, begin, commit, wal.len(), &mut out);
                    bytes = wal;
                }
                ToNode::Hello | ToNode::Gone => {}
            }
            self.carry_out(out, &bytes);
        }
    }

    pub fn recovered(&mut self, term: Term, begin: Lsn, wal: &[u8]) {
        let mut out = Vec::new();
        if let Some(acceptor) = self.acceptor.as_mut().filter(|acceptor| !acceptor.busy()) {
            let lacks = acceptor.recovery().is_some();
            let has_start = acceptor.flush_lsn() >= acceptor.term_start();
            acceptor.recovered(term, begin, wal.len(), &mut out);
            if !out.is_empty() {
                self.seen.pulled += u64::from(lacks);
                self.seen.refilled += u64::from(lacks && has_start);
                self.seen.levelled += u64::from(!lacks);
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
            input(acceptor, &mut out);
        }
        self.carry_out(out, bytes);
    }

    /// The state has become durable. If it is that of a jump, the new log counts from now on.
    fn store(&mut self, state: PersistentState) {
        if let Some(ahead) = self.ahead.take_if(|ahead| ahead.end() == state.commit_lsn) {
            self.seen.jumps += 1;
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
                    self.wal.bytes.extend_from_slice(&bytes[range]);
                }
                Action::WriteAhead { .. } => {
                    assert!(bytes.starts_with(&self.wal.bytes), "a jump drops WAL that neither the bucket nor the peer has");
                    self.ahead = Some(Wal { base: START, bytes: bytes.to_vec() });
                }
                Action::FlushWal => self.add_work(Work::Flush(None)),
                Action::Truncate { to } => self.add_work(Work::Truncate(to)),
                Action::Persist(state) => self.add_work(Work::Persist(state)),
                Action::Send { conn, term, reply } => self.replies.push((conn, FromNode::Reply(term, reply))),
                Action::Recover(recovery) => {
                    self.recovered = false;
                    self.wants = Some(recovery);
                }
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
        match work {
            Work::Flush(covers) => {
                self.durable_end = covers.expect("begun");
                let (wal, end) = self.ahead.as_ref().map_or((&self.wal, self.durable_end), |ahead| (ahead, ahead.end()));
                acceptor.flushed(end, wal.record_end(end), &mut out);
            }
            Work::Truncate(to) => {
                self.seen.cuts += 1;
                self.wal.cut(to);
                self.durable_end = to;
                acceptor.truncated(self.wal.record_end(to), &mut out);
            }
            Work::Persist(state) => {
                acceptor.persisted(&mut out);
                self.store(state);
            }
        }
        self.begin_work();
        self.carry_out(out, &[]);
        self.take_held();
    }
}
