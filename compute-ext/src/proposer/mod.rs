//! Sends WAL to the safekeepers: the consensus proposer, and the frames of its connections.
//!
//! The C worker (`../../shim/walproposer.c`) owns sockets, the clock and the WAL files. It hands in what
//! arrived, takes out what is to be sent, and reads the WAL that [`Work::ReadWal`] names.

mod ffi;
mod lag;
mod session;

use crate::tunnel::Tunnel;
use ironpage_auth::TlsError;
use ironpage_consensus::proposer::{Action, Config, Echo, Message, Voters};
use ironpage_consensus::{Error as ConsensusError, Proposer};
use ironpage_layout::id::{TenantId, Term, TimelineId};
use ironpage_layout::members::Revision;
use ironpage_layout::wire::append::{Append, AppendReply, Elected, LeaseStamp, TermHistory, VoteReply};
use ironpage_layout::wire::hello::{Hello, HelloReply, Role};
use ironpage_layout::wire::{ErrorCode, Header, Kind, RemoteError, WireError, encode_frame};
use ironpage_layout::{Lsn, NodeId};
use lag::{Lag, WalAges};
use session::Session;
use std::collections::VecDeque;
use std::net::SocketAddr;
use zerocopy::little_endian::U64;

/// What can go wrong. After an error on a connection, it is closed and opened again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposerError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("safekeeper refused us: {0}")]
    Remote(#[from] RemoteError),
    #[error("{0:?} frame where none belongs")]
    Unexpected(Kind),
    #[error("launch ticket has the history '{0}', expected term:lsn,term:lsn")]
    BadHistory(String),
}

/// Work for the C worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// Read `length` bytes of local WAL from `begin` on, within one segment, and hand them to [`Worker::supply`].
    ReadWal { member: usize, begin: Lsn, length: usize },
    /// Close the connection, call [`Worker::disconnected`], and connect anew after a pause.
    Disconnect { member: usize },
    /// Close the connection with this index if there is one, call [`Worker::disconnected`], and connect to `address` at once.
    Connect { member: usize, address: SocketAddr },
    /// Close the connection, call [`Worker::disconnected`], and do not connect again.
    Retire { member: usize },
}

/// The connections that a worker begins with.
#[derive(Clone, Copy, Debug)]
pub struct FirstConnections<'a> {
    /// `HOST:PORT` of each, separated by commas or spaces.
    pub addresses: &'a str,
    /// Until a safekeeper shows a membership, a majority of so many commits. Those beyond the addresses are lost. With `None`,
    /// nothing commits until then.
    pub voters: Option<usize>,
}

/// Who we are, in the hello.
#[derive(Clone, Debug)]
pub struct Identity {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    pub system_id: u64,
    pub postgres_version: u32,
}

/// WAL that [`Work::ReadWal`] asked for and that has not come yet.
struct AwaitedWal {
    member: usize,
    term: Term,
    begin: Lsn,
    length: usize,
    commit: Lsn,
}

/// The proposer over its connections.
pub struct Worker {
    proposer: Proposer,
    identity: Identity,
    sessions: Vec<Session>,
    actions: VecDeque<Action>,
    disconnects: VecDeque<usize>,
    awaited: Option<AwaitedWal>,
    term: Term,
    /// Highest term seen above ours, 0 if none: we are fenced.
    fenced: Term,
    /// An invariant is broken: histories mixed. Nothing may be served any more.
    broken: Option<String>,
    messages: VecDeque<String>,
    /// Why each connection last ended. Each reason is logged once, however often the connection is tried.
    complaints: Vec<String>,
    /// Where each connection leads, unless it was given by a host name.
    addresses: Vec<Option<SocketAddr>>,
    /// The revision of the proposer's membership and the addresses of its members, as last reported.
    members: (Revision, String),
    /// Whether [`Worker::take_members`] has something new.
    members_changed: bool,
    ages: WalAges,
    /// The time of the last tick. No frame leaves earlier than that, so it is the time of their stamps.
    ticked_ms: u64,
}

impl Worker {
    /// Continues the term that the supervisor won. `history` is the ticket's: `term:lsn,term:lsn`.
    pub fn new(history: &str, identity: Identity, first: FirstConnections<'_>) -> Result<Worker, ProposerError> {
        let history = parse_history(history)?;
        let term = history.0.last().map_or(Term(0), |entry| entry.0);
        let given = first.addresses.split([',', ' ']).filter(|address| !address.is_empty());
        let mut addresses: Vec<Option<SocketAddr>> = given.map(|address| address.parse().ok()).collect();
        let members = addresses.len().max(first.voters.unwrap_or(0));
        addresses.resize(members, None);
        let voters = first.voters.map_or(Voters::Unknown, |_| Voters::Given);
        let config = Config { addresses: addresses.clone(), voters, ..Config::new(members, identity.system_id) };
        let proposer = Proposer::resume(config, history)?;
        let sessions = (0..members).map(|_| Session::default()).collect();
        Ok(Worker {
            proposer,
            identity,
            sessions,
            actions: VecDeque::new(),
            disconnects: VecDeque::new(),
            awaited: None,
            term,
            fenced: Term(0),
            broken: None,
            messages: VecDeque::new(),
            complaints: vec![String::new(); members],
            addresses,
            members: (Revision::NONE, String::new()),
            members_changed: false,
            ages: WalAges::default(),
            ticked_ms: 0,
        })
    }

    /// Says hello on a socket that was just opened.
    pub fn connected(&mut self, member: usize) {
        match Tunnel::open() {
            Ok(tunnel) => self.say_hello(member, tunnel),
            Err(error) => self.failed(member, &error.into()),
        }
    }

    fn say_hello(&mut self, member: usize, tunnel: Option<Tunnel>) {
        let (identity, term) = (self.identity.clone(), self.term);
        let Some(session) = self.sessions.get_mut(member) else {
            return;
        };
        let hello = Hello {
            role: Role::Proposer,
            tenant: identity.tenant,
            timeline: identity.timeline,
            system_id: identity.system_id,
            postgres_version: identity.postgres_version,
            token: tunnel.as_ref().map(Tunnel::token).unwrap_or_default().to_vec(),
        };
        *session = Session::over(tunnel);
        encode_frame(&mut session.output.bytes, Kind::Hello, 0, term, |out| hello.encode(out));
    }

    pub fn disconnected(&mut self, member: usize) {
        if let Some(session) = self.sessions.get_mut(member) {
            *session = Session::default();
        }
        self.proposer.disconnected(member);
        self.disconnects.retain(|other| *other != member);
    }

    /// Handles bytes from a safekeeper. Invalid ones end the connection, and mixed histories end the endpoint.
    pub fn received(&mut self, member: usize, bytes: &[u8], now_ms: u64) {
        let Some(session) = self.sessions.get_mut(member).filter(|session| session.open) else {
            return;
        };
        if let Err(error) = session.receive(bytes) {
            return self.failed(member, &error.into());
        }
        while let Some(next) = self.sessions.get_mut(member).map(Session::next_frame) {
            let mut out = Vec::new();
            let handled = match next {
                Ok(None) => break,
                Ok(Some((header, payload))) => self.frame(member, header, &payload, now_ms, &mut out),
                Err(error) => Err(error.into()),
            };
            if let Err(error) = &handled {
                self.failed(member, error);
            }
            self.queue(out);
            if handled.is_err() {
                break;
            }
        }
    }

    /// Adds to the waiting actions. A connection that they replace or retire is silent from now on, although the C worker closes
    /// it later.
    fn queue(&mut self, actions: Vec<Action>) {
        for action in actions {
            if let Action::Connect { member, .. } | Action::Retire { member } = action {
                let count = self.sessions.len().max(member + 1);
                self.sessions.resize_with(count, Session::default);
                self.complaints.resize(count, String::new());
                self.addresses.resize(count, None);
                (self.sessions[member], self.complaints[member]) = (Session::default(), String::new());
                self.addresses[member] = if let Action::Connect { address, .. } = action { Some(address) } else { None };
                self.disconnects.retain(|other| *other != member);
                self.actions.retain(
                    |it| !matches!(it, Action::Send { member: to, .. } | Action::Disconnect { member: to, .. } if *to == member),
                );
            }
            self.actions.push_back(action);
        }
    }

    /// Notes the proposer's membership, after a safekeeper has shown its own.
    fn note_members(&mut self) {
        let shown = self.proposer.announcement();
        // A safekeeper need not know its own address.
        let connected = |node| self.sessions.iter().zip(&self.addresses).find(|it| it.0.node == Some(node)).and_then(|it| *it.1);
        let addresses = shown.membership.ids().filter_map(|node| shown.addresses.get(&node).copied().or_else(|| connected(node)));
        let members = (shown.membership.revision, addresses.map(|address| address.to_string()).collect::<Vec<_>>().join(","));
        if members.0 > self.members.0 {
            self.messages.push_back(format!("WAL goes to {}", shown.membership));
        }
        if members != self.members {
            (self.members, self.members_changed) = (members, true);
        }
    }

    /// The revision of the newest membership and its members' addresses, separated by commas, if they have changed since the last call.
    pub fn take_members(&mut self) -> Option<&(Revision, String)> {
        std::mem::take(&mut self.members_changed).then_some(&self.members)
    }

    fn frame(
        &mut self,
        member: usize,
        header: Header,
        payload: &[u8],
        now_ms: u64,
        out: &mut Vec<Action>,
    ) -> Result<(), ProposerError> {
        let node = self.sessions.get(member).and_then(|session| session.node);
        match (header.kind, node) {
            (Kind::HelloReply, None) => {
                let reply = HelloReply::decode(payload)?;
                if let Some(session) = self.sessions.get_mut(member) {
                    session.node = Some(NodeId(reply.node.get()));
                }
            }
            (Kind::Greeting, Some(node)) => {
                let greeting = VoteReply::decode(payload)?;
                let (flush, term) = (greeting.flush_lsn, header.term);
                self.proposer.greeting(member, node, header.term, greeting, now_ms, out)?;
                if self.complaints.get(member).is_none_or(String::is_empty) {
                    self.messages.push_back(format!("connected to safekeeper {node}: term {term}, WAL up to {flush}"));
                }
                if let Some(session) = self.sessions.get_mut(member) {
                    session.greeted = true;
                }
                self.note_members();
            }
            (Kind::Configured, Some(_)) => {
                self.proposer.configured(member, header.term, VoteReply::decode(payload)?, now_ms, out)?;
                self.note_members();
            }
            (Kind::AppendReply, Some(_)) => {
                let reply = AppendReply::decode(payload)?;
                self.proposer.append_reply(member, header.term, &reply, now_ms, out)?;
                let stamp = LeaseStamp::of_request_id(header.request_id);
                self.proposer.echo(member, Echo { term: header.term, revision: reply.revision, stamp }, now_ms);
                self.complaints.get_mut(member).map(String::clear);
            }
            (Kind::VoteReply, Some(_)) => {}
            (Kind::Error, _) => {
                let error = RemoteError::decode(payload)?;
                if error.code == ErrorCode::Fenced && header.term > self.term {
                    self.fenced = self.fenced.max(header.term);
                }
                return Err(error.into());
            }
            (kind, _) => return Err(ProposerError::Unexpected(kind)),
        }
        Ok(())
    }

    fn failed(&mut self, member: usize, error: &ProposerError) {
        let node = self.sessions.get(member).and_then(|session| session.node);
        let node = node.map_or("of unknown number".to_string(), |node| node.to_string());
        let message = format!("connection {member}, to safekeeper {node}, ends: {error}");
        if let Some(complaint) = self.complaints.get_mut(member).filter(|complaint| **complaint != message) {
            complaint.clone_from(&message);
            self.messages.push_back(message);
        }
        if let ProposerError::Consensus(ConsensusError::AheadOfLeader { .. }) = error {
            self.broken = Some(error.to_string());
        }
        self.disconnects.push_back(member);
    }

    pub fn wal_available(&mut self, end: Lsn, now_ms: u64) {
        let mut out = Vec::new();
        self.ages.note(end, now_ms);
        self.proposer.wal_available(end, now_ms, &mut out);
        self.actions.extend(out);
    }

    /// The lag of the quorum behind the flushed WAL, and that of the pageserver behind the committed WAL.
    fn lags(&self, commit: Lsn, ingested: Lsn, now_ms: u64) -> [Lag; 2] {
        // Flushed WAL may end within a record, where no commit position can be.
        let has_all = self.proposer.is_quorum(|member| self.proposer.flush_lsn(member) == self.ages.end);
        let quorum = if has_all { self.ages.end } else { commit };
        [self.ages.lag(quorum, self.ages.end, now_ms), self.ages.lag(ingested, commit, now_ms)]
    }

    /// The flush position of a safekeeper, and its lag. One that has never answered is assumed to lack the whole term.
    fn lag_of(&self, member: usize, now_ms: u64) -> (Lsn, Lag) {
        let flush = self.proposer.flush_lsn(member);
        let has = if flush.is_valid() { flush } else { self.proposer.leading().map_or(flush, |(_, start)| start) };
        (flush, self.ages.lag(has, self.ages.end, now_ms))
    }

    pub fn tick(&mut self, now_ms: u64) {
        let mut out = Vec::new();
        self.ticked_ms = now_ms;
        self.proposer.tick(now_ms, &mut out);
        self.actions.extend(out);
    }

    /// See [`Proposer::set_has_replicas`].
    pub fn set_has_replicas(&mut self, has_replicas: bool) {
        self.proposer.set_has_replicas(has_replicas);
    }

    /// See [`Proposer::return_lease`].
    pub fn return_lease(&mut self, now_ms: u64) {
        let mut out = Vec::new();
        self.proposer.return_lease(now_ms, &mut out);
        self.actions.extend(out);
    }

    /// Where local WAL must be kept from, see [`Proposer::keep`]. `None` while there is work to do, because that may
    /// need older WAL.
    pub fn keep(&mut self, begin: Lsn, laggard_bytes: u64) -> Option<Lsn> {
        let rests = self.actions.is_empty() && self.awaited.is_none();
        rests.then(|| self.proposer.keep(begin, laggard_bytes))
    }

    /// Encodes what needs no WAL, and returns the first thing that needs the C worker.
    pub fn next_work(&mut self) -> Option<Work> {
        if let Some(member) = self.disconnects.pop_front() {
            return Some(Work::Disconnect { member });
        }
        let stamp = self.proposer.stamp(self.ticked_ms);
        while let Some(action) = self.actions.pop_front() {
            match action {
                Action::Send { member, term, message } => {
                    let Some(session) = self.sessions.get_mut(member).filter(|session| session.open) else {
                        continue;
                    };
                    match message {
                        Message::VoteRequest => {}
                        Message::Configure(ours) => {
                            encode_frame(&mut session.output.bytes, Kind::Configure, stamp.request_id(), term, |out| {
                                ours.encode(out)
                            })
                        }
                        Message::Elected(history) => {
                            let elected = Elected { history };
                            encode_frame(&mut session.output.bytes, Kind::Elected, stamp.request_id(), term, |out| {
                                elected.encode(out)
                            });
                        }
                        Message::Append { begin, length: 0, commit } => encode_append(session, term, stamp, begin, commit, &[]),
                        Message::Append { begin, length, commit } => {
                            self.awaited = Some(AwaitedWal { member, term, begin, length, commit });
                            return Some(Work::ReadWal { member, begin, length });
                        }
                    }
                }
                Action::Disconnect { member, why } => {
                    self.messages.push_back(format!("connection to safekeeper {member} ends: {why}"));
                    return Some(Work::Disconnect { member });
                }
                Action::Fenced { seen } | Action::Lost { seen } => self.fenced = self.fenced.max(seen),
                Action::Connect { member, address, .. } => return Some(Work::Connect { member, address }),
                Action::Retire { member } => return Some(Work::Retire { member }),
                Action::Won { .. } | Action::Committed(_) => {}
            }
        }
        None
    }

    /// Takes the WAL that [`Work::ReadWal`] asked for. Returns false if it asked for none, or for another length.
    pub fn supply(&mut self, wal: &[u8]) -> bool {
        let Some(awaited) = self.awaited.take().filter(|awaited| awaited.length == wal.len()) else {
            return false;
        };
        if let Some(session) = self.sessions.get_mut(awaited.member).filter(|session| session.open) {
            encode_append(session, awaited.term, self.proposer.stamp(self.ticked_ms), awaited.begin, awaited.commit, wal);
        }
        true
    }
}

fn encode_append(session: &mut Session, term: Term, stamp: LeaseStamp, begin: Lsn, commit: Lsn, wal: &[u8]) {
    encode_frame(&mut session.output.bytes, Kind::Append, stamp.request_id(), term, |out| {
        Append { begin_lsn: U64::new(begin.0), commit_lsn: U64::new(commit.0) }.encode(out);
        out.extend_from_slice(wal);
    });
}

fn parse_history(text: &str) -> Result<TermHistory, ProposerError> {
    let entry = |part: &str| {
        let (term, lsn) = part.split_once(':')?;
        Some((Term(term.parse().ok()?), lsn.parse().ok()?))
    };
    let entries: Option<Vec<_>> = text.split(',').map(entry).collect();
    entries.map(TermHistory).ok_or_else(|| ProposerError::BadHistory(text.to_string()))
}

#[cfg(test)]
mod tests;
