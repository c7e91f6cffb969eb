//! The proposer: wins a term or continues one, and brings WAL to a quorum of safekeepers.
//!
//! It has two users. The **launcher** wins a term. It waits for greetings, then asks for votes in a term above all that it has
//! seen. The best log among the votes becomes the donor, and the end X of its last whole record is the start of the new term. The
//! launcher announces this to all safekeepers, and waits until a quorum has everything up to X. It has no WAL itself: safekeepers
//! that lag behind recover from each other. The **worker inside Postgres** then continues the same term and sends WAL from X on.
//!
//! The driver passes in replies and the time, and carries out the [`Action`]s that each call appends to `out`. A connection
//! begins with [`Proposer::greeting`] and ends with [`Proposer::disconnected`], which the driver must also call after every
//! [`Action::Disconnect`]. When the members change, the proposer tells the driver which connections to open and to close.

mod election;
mod lease;
mod member;
mod membership;

use crate::error::{Error, Result};
use crate::history;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::members::{Addresses, Announcement, Membership};
use ironpage_layout::wire::append::{AppendReply, TermHistory, VoteReply};
use ironpage_layout::{Lsn, NodeId, Term};
pub use lease::Echo;
use lease::Lease;
use member::Member;
pub use member::Stage;
pub use membership::{MORE_CONNECTIONS_MAX, Voters};
use std::net::SocketAddr;

/// Limits and timeouts of a proposer.
#[derive(Clone, Debug)]
pub struct Config {
    /// Number of connections that the driver begins with. Each is named by its index, from 0 on.
    pub members: usize,
    /// The addresses of these connections. Without them, a membership makes the proposer connect to its members again.
    pub addresses: Vec<Option<SocketAddr>>,
    pub voters: Voters,
    /// System identifier that all of them must have.
    pub system_id: u64,
    /// Most bytes of WAL in one Append.
    pub chunk_bytes: u64,
    /// Most bytes of WAL that are sent to a safekeeper before it has acknowledged them.
    pub window_bytes: u64,
    /// Longest time without a message to a safekeeper.
    pub heartbeat_ms: u64,
    /// A new commit_lsn travels with the next WAL, or alone after this time. See also [`Proposer::set_has_replicas`].
    pub commit_delay_ms: u64,
    /// If a safekeeper leaves a message unanswered for this long, the connection is replaced.
    pub reply_timeout_ms: u64,
    /// A new leader shortens the term history to this length.
    pub history_entries_max: usize,
    /// A candidate stands for a term above this one, even if the safekeepers know only lower ones.
    pub term_floor: Term,
}

impl Config {
    pub fn new(members: usize, system_id: u64) -> Config {
        Config {
            members,
            addresses: Vec::new(),
            voters: Voters::Given,
            system_id,
            chunk_bytes: 256 << 10,
            window_bytes: 4 << 20,
            heartbeat_ms: 250,
            commit_delay_ms: 5,
            reply_timeout_ms: 10_000,
            history_entries_max: 1024,
            term_floor: Term(0),
        }
    }
}

/// A message to a safekeeper. [`Action::Send`] has the term for its frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    VoteRequest,
    Elected(TermHistory),
    Configure(Announcement),
    /// `length` bytes of local WAL from `begin` on, within one segment. Without any, this is a heartbeat: the leader does not
    /// send WAL before `begin` any more, so a safekeeper that lacks it must fetch it from the others.
    Append {
        begin: Lsn,
        length: usize,
        commit: Lsn,
    },
}

/// Work for the driver, in the given order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    Send {
        member: usize,
        term: Term,
        message: Message,
    },
    /// Close the connection to this safekeeper, call [`Proposer::disconnected`], and connect again.
    Disconnect {
        member: usize,
        why: &'static str,
    },
    /// Connect to a member at once, under this index, which may be new. Close an earlier connection with the same index, and pass
    /// in nothing more from it.
    Connect {
        member: usize,
        node: NodeId,
        address: SocketAddr,
    },
    /// Close the connection, pass in nothing more from it, and do not connect again. The safekeeper is no member.
    Retire {
        member: usize,
    },
    /// A quorum has voted for this proposer. The term starts at `start`, and the WAL before it will never change.
    Won {
        term: Term,
        start: Lsn,
    },
    /// A quorum has all WAL before this record end. Sent once for each step.
    Committed(Lsn),
    /// The election is lost, because a safekeeper knows a term at or above this one, or because the members have changed meanwhile.
    /// Start again with a new proposer.
    Lost {
        seen: Term,
    },
    /// A safekeeper knows a higher term, so this proposer is no longer the leader. Its Postgres must not serve anyone any more.
    Fenced {
        seen: Term,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Gathering,
    Voting { term: Term },
    Leading { term: Term, start: Lsn, history: TermHistory },
    Ended,
}

#[derive(Clone, Debug)]
pub struct Proposer {
    config: Config,
    state: State,
    members: Vec<Member>,
    membership: Membership,
    addresses: Addresses,
    /// End of the local WAL that may be sent.
    wal_end: Lsn,
    /// The proposer does not read local WAL before this position any more; 0 while all of it is there.
    kept: Lsn,
    commit_lsn: Lsn,
    lease: Lease,
    wait_ms: u64,
    has_replicas: bool,
}

impl Proposer {
    /// A candidate: it wins a term and leads it without any WAL of its own.
    pub fn launch(config: Config) -> Proposer {
        let members = (0..config.members).map(|index| Member::new(config.addresses.get(index).copied().flatten())).collect();
        let (membership, addresses) = (Membership::default(), Addresses::new());
        let (wal_end, kept, commit_lsn) = (Lsn::INVALID, Lsn::INVALID, Lsn::INVALID);
        let (state, lease, wait_ms, has_replicas) = (State::Gathering, Lease::UntilMs(0), 0, false);
        Proposer { config, state, members, membership, addresses, wal_end, kept, commit_lsn, lease, wait_ms, has_replicas }
    }

    /// Continues a term that was won before. The caller must be the only one to continue it. `history` ends with that term.
    pub fn resume(config: Config, history: TermHistory) -> Result<Proposer> {
        let (term, start) = (history::last_term(&history), history::last_start(&history));
        history::check(&history, term)?;
        let mut it = Proposer::launch(config);
        it.state = State::Leading { term, start, history };
        it.wal_end = start;
        Ok(it)
    }

    /// The term that this proposer leads or asks for votes in.
    pub fn term(&self) -> Term {
        match &self.state {
            State::Voting { term } | State::Leading { term, .. } => *term,
            State::Gathering | State::Ended => Term(0),
        }
    }

    /// While leading: the term's history and its start.
    pub fn leading(&self) -> Option<(&TermHistory, Lsn)> {
        match &self.state {
            State::Leading { history, start, .. } => Some((history, *start)),
            _ => None,
        }
    }

    /// The record end up to which a quorum has all WAL in this term; 0 until that reaches the start of the term.
    pub fn commit_lsn(&self) -> Lsn {
        self.commit_lsn
    }

    /// The commit position that a quorum knows. The launcher has finished when this reaches the start of the term.
    pub fn commit_lsn_known(&self) -> Lsn {
        self.reached(|_, member| Some(member.commit_lsn)).unwrap_or_default()
    }

    /// Whether every connected safekeeper knows that `lsn` is committed. Readers may follow any safekeeper, so once a quorum
    /// knows, a launcher still gives the others a moment.
    pub fn all_connected_know(&self, lsn: Lsn) -> bool {
        self.members.iter().all(|member| member.stage == Stage::Absent || !self.counts(member) || member.commit_lsn >= lsn)
    }

    /// All safekeepers have the WAL before this position, so none will ask for it again. At least the term's start, because
    /// safekeepers get earlier WAL from each other.
    pub fn everywhere(&self) -> Lsn {
        let start = self.leading().map_or(Lsn::INVALID, |leading| leading.1);
        let everywhere = self.acknowledged().min().unwrap_or_default();
        everywhere.max(start)
    }

    /// Returns the LSN from which local WAL must be kept. The proposer never reads WAL before it again: either all safekeepers
    /// have that WAL, or a quorum has it and the others lack more than `laggard_bytes`. Those laggards fetch it from the other
    /// safekeepers. To give them time to catch up, the position then stays where it is until `laggard_bytes` more have reached a
    /// quorum.
    ///
    /// `begin` is where local WAL begins now: a record end, with everything before it committed. Call this only when all WAL of
    /// earlier [`Message::Append`]s has been read. If some of the term's WAL is already gone, call it before anything else.
    pub fn keep(&mut self, begin: Lsn, laggard_bytes: u64) -> Lsn {
        let start = self.leading().map_or(Lsn::INVALID, |leading| leading.1);
        let before = self.kept.max(begin).max(start);
        let wanted = self.acknowledged().map(|acked| acked.max(before));
        // commit_lsn would be wrong here: if a safekeeper came back with less than it had acknowledged, there may be no quorum
        // left that has all WAL before commit_lsn.
        let there = self.reached(|_, member| Some(member.acked)).unwrap_or_default();
        let kept = wanted.filter(|from| there.since(*from) <= laggard_bytes).min().unwrap_or(before);
        assert!(before <= kept && kept <= self.commit_lsn.max(before), "{before} {kept} {}", self.commit_lsn);
        self.kept = kept;
        kept
    }

    /// When a quorum was last heard from in this term; 0 if never.
    pub fn quorum_heard_at(&self) -> u64 {
        self.reached(|_, member| member.replied_at).unwrap_or(0)
    }

    pub fn stage(&self, member: usize) -> Stage {
        self.members.get(member).map_or(Stage::Absent, |member| member.stage)
    }

    /// The flush position in the safekeeper's last reply.
    pub fn flush_lsn(&self, member: usize) -> Lsn {
        self.members.get(member).map_or(Lsn::INVALID, |member| member.flush_lsn)
    }

    /// A safekeeper answered the hello on a new connection with its greeting. Its term is `term`.
    pub fn greeting(
        &mut self,
        index: usize,
        node: NodeId,
        term: Term,
        greeting: VoteReply,
        now_ms: u64,
        out: &mut Vec<Action>,
    ) -> Result<()> {
        if self.state == State::Ended || self.members.get(index).is_some_and(|member| member.is_retired) {
            return Ok(());
        }
        let known = self.members.get(index).ok_or(Error::UnknownMember { member: node })?.node;
        if greeting.system_id != self.config.system_id {
            return Err(Error::OtherSystem { member: node, ours: self.config.system_id, theirs: greeting.system_id });
        }
        // A membership counts ids. Without one, addresses count, so each must keep its safekeeper.
        let revision = greeting.announcement.membership.revision;
        let counts_ids =
            self.membership.is_set() || greeting.announcement.membership.is_set() || self.config.voters == Voters::Unknown;
        let twin = self.members.iter().enumerate().position(|(other, it)| other != index && it.node == Some(node));
        if !counts_ids && (twin.is_some() || known.is_some_and(|known| known != node)) {
            return Err(Error::TwinMember { member: node });
        }
        if twin.is_some_and(|twin| self.members[twin].stage != Stage::Absent) {
            self.retire(index, out);
            return self.learn(&greeting.announcement, now_ms, out);
        }
        for stale in twin.into_iter().chain((known != Some(node)).then_some(index)) {
            self.members[stale] = Member::new(self.members[stale].address);
        }
        let member = &mut self.members[index];
        member.disconnected();
        (member.node, member.stage, member.term, member.revision) = (Some(node), Stage::Greeted, term, revision);
        self.learn(&greeting.announcement, now_ms, out)
    }

    /// Takes the next step with each member that has only sent its greeting.
    fn go_on(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        if self.state == State::Gathering {
            self.gather();
        }
        for index in 0..self.members.len() {
            let (member, term) = (&self.members[index], self.members[index].term);
            match self.state {
                _ if member.stage != Stage::Greeted || !self.counts(member) => {}
                State::Voting { term: ours } if term >= ours => self.end(Action::Lost { seen: term }, out),
                State::Voting { .. } => self.ask(index, now_ms, out),
                State::Leading { term: ours, .. } if term > ours => self.end(Action::Fenced { seen: term }, out),
                State::Leading { .. } => self.tell(index, now_ms, out),
                State::Gathering | State::Ended => {}
            }
        }
    }

    /// A safekeeper answered a vote request. Its term is now `term`.
    pub fn vote_reply(&mut self, index: usize, term: Term, reply: VoteReply, now_ms: u64, out: &mut Vec<Action>) -> Result<()> {
        match self.state {
            State::Voting { term: ours } => self.count_vote(ours, index, term, reply, now_ms, out),
            State::Leading { term: ours, .. } if term > ours => {
                self.end(Action::Fenced { seen: term }, out);
                Ok(())
            }
            // This vote came after the quorum was reached.
            _ => Ok(()),
        }
    }

    /// A safekeeper reports how far its log reaches. Its term is `term`.
    pub fn append_reply(
        &mut self,
        index: usize,
        term: Term,
        reply: &AppendReply,
        now_ms: u64,
        out: &mut Vec<Action>,
    ) -> Result<()> {
        let (ours, start) = match self.state {
            State::Leading { term, start, .. } => (term, start),
            _ => return Ok(()),
        };
        if term > ours {
            self.end(Action::Fenced { seen: term }, out);
            return Ok(());
        }
        let wal_end = self.wal_end;
        let Some(member) = self.members.get_mut(index) else {
            return Ok(());
        };
        if term < ours || !matches!(member.stage, Stage::Told | Stage::Accepted) {
            return Ok(());
        }
        let node = member.node.unwrap_or_default();
        let (flush_lsn, record_end) = (Lsn(reply.flush_lsn.get()), Lsn(reply.record_end.get()));
        if record_end > flush_lsn {
            return Err(Error::BadPosition { member: node, flush_lsn, record_end });
        }
        if flush_lsn > wal_end {
            return Err(Error::AheadOfLeader { member: node, term: ours, ours: wal_end, theirs: flush_lsn });
        }
        member.replied_now(now_ms);
        if member.stage == Stage::Told {
            member.stage = Stage::Accepted;
            member.sent = flush_lsn;
            // If its disk was replaced or has decayed, the safekeeper may have less than it acknowledged.
            member.acked = member.acked.min(record_end);
        }
        member.flush_lsn = flush_lsn;
        member.sent = member.sent.max(flush_lsn);
        member.commit_lsn = member.commit_lsn.max(Lsn(reply.commit_lsn.get()));
        member.revision = member.revision.max(reply.revision);
        if record_end >= start && reply.revision == self.membership.revision {
            member.acked = member.acked.max(record_end);
        }
        self.advance_commit(start, out);
        self.announce(now_ms, out);
        self.pump(now_ms, out);
        Ok(())
    }

    /// The connection to a safekeeper was closed.
    pub fn disconnected(&mut self, index: usize) {
        if let Some(member) = self.members.get_mut(index) {
            member.disconnected();
        }
    }

    /// Local WAL is flushed up to `end` and may be sent.
    pub fn wal_available(&mut self, end: Lsn, now_ms: u64, out: &mut Vec<Action>) {
        if end > self.wal_end {
            self.wal_end = end;
            self.pump(now_ms, out);
        }
    }

    /// Time has passed. Call this at [`Proposer::deadline_ms`] at the latest.
    pub fn tick(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        for (index, member) in self.members.iter_mut().enumerate() {
            let waits = member.unanswered_since.map_or(0, |since| now_ms.saturating_sub(since));
            if waits > self.config.reply_timeout_ms {
                member.disconnected();
                out.push(Action::Disconnect { member: index, why: "it leaves our messages unanswered" });
            }
        }
        self.announce(now_ms, out);
        self.pump(now_ms, out);
    }

    /// Replicas get WAL only once the safekeepers know that it is committed. So while there are any, a new commit_lsn does not
    /// wait for the next WAL. That costs up to one more message for each commit.
    pub fn set_has_replicas(&mut self, has_replicas: bool) {
        self.has_replicas = has_replicas;
    }

    fn commit_delay_ms(&self) -> u64 {
        if self.has_replicas { 0 } else { self.config.commit_delay_ms }
    }

    /// When [`Proposer::tick`] has to run next if nothing else happens.
    pub fn deadline_ms(&self) -> u64 {
        let deadline = |member: &Member| {
            let pending = member.sent_commit < self.commit_lsn;
            let wait = if pending { self.commit_delay_ms() } else { self.config.heartbeat_ms };
            member.sent_at + wait
        };
        let accepted = self.members.iter().filter(|member| member.stage == Stage::Accepted).map(deadline);
        let asked = self.members.iter().filter_map(|member| Some(member.unanswered_since? + self.config.reply_timeout_ms + 1));
        accepted.chain(asked).min().unwrap_or(u64::MAX)
    }

    /// Sends WAL and heartbeats to all safekeepers that are due.
    fn pump(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let State::Leading { term, start, .. } = self.state else {
            return;
        };
        let (config, wal_end, kept, commit_delay_ms) = (&self.config, self.wal_end, self.kept, self.commit_delay_ms());
        // All WAL before `kept` is committed, even if a restarted worker has not yet heard that from a quorum.
        let commit = self.commit_lsn.max(kept);
        for (index, member) in self.members.iter_mut().enumerate() {
            if member.stage != Stage::Accepted {
                continue;
            }
            let mut append = |member: &mut Member, length: u64| {
                let message = Message::Append { begin: member.sent.max(kept), length: length as usize, commit };
                out.push(Action::Send { member: index, term, message });
                member.sent = member.sent + length;
                member.sent_commit = commit;
                member.sent_now(now_ms);
            };
            // A safekeeper that lacks WAL from before the term, or from before `kept`, fetches it from the others. Until then it
            // gets only heartbeats.
            let goes_on = member.sent >= start.max(kept);
            while goes_on && member.sent < wal_end && member.sent.since(member.flush_lsn) < config.window_bytes {
                let segment_left = WAL_SEGMENT_SIZE - member.sent.segment_offset();
                let length = wal_end.since(member.sent).min(config.chunk_bytes).min(segment_left);
                append(member, length);
            }
            let silent = now_ms.saturating_sub(member.sent_at);
            let commit_is_news = member.sent_commit < commit && silent >= commit_delay_ms;
            if commit_is_news || silent >= config.heartbeat_ms {
                append(member, 0);
            }
        }
    }

    fn advance_commit(&mut self, start: Lsn, out: &mut Vec<Action>) {
        let acked = self.reached(|_, member| member.acked.is_valid().then_some(member.acked));
        let Some(reached) = acked.filter(|acked| *acked >= start && *acked > self.commit_lsn) else {
            return;
        };
        assert!(reached <= self.wal_end, "{reached} committed, but our WAL ends at {}", self.wal_end);
        self.commit_lsn = reached;
        out.push(Action::Committed(reached));
    }

    /// Sends the term history, which is the first message from a leader to a safekeeper.
    fn tell(&mut self, index: usize, now_ms: u64, out: &mut Vec<Action>) {
        let State::Leading { term, history, .. } = &self.state else {
            return;
        };
        let Some(member) = self.members.get_mut(index) else {
            return;
        };
        member.stage = Stage::Told;
        member.sent_now(now_ms);
        out.push(Action::Send { member: index, term: *term, message: Message::Elected(history.clone()) });
    }

    fn end(&mut self, why: Action, out: &mut Vec<Action>) {
        self.state = State::Ended;
        out.push(why);
    }
}

#[cfg(test)]
mod tests;
