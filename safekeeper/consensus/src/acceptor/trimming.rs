//! The rules for a log whose beginning is trimmed, and for an acceptor whose peers have trimmed the WAL that it lacks.
//!
//! Only committed WAL that the bucket has is ever trimmed. Every later leader's log contains that WAL, so elections need only its
//! positions.

use super::{Acceptor, Action, ConnId, Persist, PersistentState, Phase};
use crate::history;
use ironpage_layout::wire::append::TermHistory;
use ironpage_layout::{Lsn, Term};

/// The beginning of a peer's WAL, which replaces a log that ends before it. Afterwards the acceptor is in the same state as if it
/// had pulled all WAL up to `end`, and then trimmed like the peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Jump {
    /// The peer has accepted the leader of this term.
    pub term: Term,
    /// The peer's `wal_begin`, which may lie inside a record.
    pub begin: Lsn,
    /// A record end after `begin`, which the peer knows to be committed.
    pub end: Lsn,
}

impl PersistentState {
    /// Where the WAL may begin, if this state is durable and the bucket has all WAL before `before`. The segment with the last
    /// committed byte stays: a restart scans from there, and the next leader reads it.
    pub fn begin_after_trim(&self, before: Lsn, segment_bytes: u64) -> Lsn {
        let needed = before.0.min(self.commit_lsn.0.saturating_sub(1));
        self.wal_begin.max(Lsn(needed - needed % segment_bytes))
    }
}

impl Acceptor {
    /// No WAL before this position may be read.
    pub fn wal_begin(&self) -> Lsn {
        self.state.wal_begin
    }

    /// Gives up the WAL before `begin`, which comes from [`PersistentState::begin_after_trim`]. This is allowed while the acceptor
    /// is busy, because it may be waiting for the disk space.
    pub fn trim(&mut self, begin: Lsn) {
        // During a jump, the durable state is ahead of this one for a moment.
        if begin < self.state.commit_lsn {
            self.state.wal_begin = self.state.wal_begin.max(begin);
        }
    }

    /// Continues the log at the beginning of a peer's WAL. Has no effect if that is not needed any more, or during a flush. Until
    /// the jump is durable, all replies and standings show the old log.
    pub fn jump(&mut self, jump: Jump, out: &mut Vec<Action>) {
        let is_ahead = self.record_end < jump.begin && self.written.max(jump.begin) < jump.end;
        if self.accepted(jump.term) && !self.flushing && is_ahead {
            self.phase = Phase::JumpFlush(jump);
            self.flushing = true;
            out.extend([Action::WriteAhead { lsn: jump.begin }, Action::FlushWal]);
        }
    }

    pub(super) fn persist_jump(&mut self, jump: Jump, out: &mut Vec<Action>) {
        self.phase = Phase::JumpPersist(jump);
        self.persisted_commit = jump.end;
        self.persists.push_back(Persist::Phase);
        out.push(Action::Persist(self.state_after(jump)));
    }

    pub(super) fn finish_jump(&mut self, jump: Jump, out: &mut Vec<Action>) {
        self.state = self.state_after(jump);
        (self.written, self.flush_lsn, self.record_end) = (jump.end, jump.end, jump.end);
        out.extend(self.leader.map(|conn| self.append_reply(conn)));
        out.extend(self.recovery().map(Action::Recover));
    }

    fn state_after(&self, jump: Jump) -> PersistentState {
        PersistentState { wal_begin: jump.begin, commit_lsn: jump.end, ..self.state.clone() }
    }

    /// Whether the history of `term`'s leader would be accepted from a peer. An acceptor that never had a leader may not be a
    /// member. It must stay out of the peers' quorums, unless a membership says who counts.
    pub fn may_adopt(&self, term: Term) -> bool {
        let accepted = history::last_term(&self.state.history);
        let is_known = accepted != Term(0) || self.state.membership.is_set();
        !self.busy() && is_known && accepted < term && self.state.term <= term
    }

    /// Accepts a newer leader's history from a peer. This is the same as if that leader's own message had arrived late.
    pub fn adopt(&mut self, theirs: &TermHistory, out: &mut Vec<Action>) {
        let term = history::last_term(theirs);
        if self.may_adopt(term) {
            self.elected(ConnId::NOBODY, term, theirs, out);
        }
    }
}
