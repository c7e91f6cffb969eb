//! Wins a term for a new start of Postgres, and with it fixes where the WAL ends.
//!
//! An election is done when a quorum has all WAL up to the start of the term and knows that it is committed.
//! `ironpage_storage_client::quorum` handles the conversations with the safekeepers.

use crate::commands::RELOAD;
use crate::error::{Error, Result};
use crate::sys::Signals;
use ironpage_consensus::proposer::{Action, Config};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::append::{TermHistory, VoteReply};
use ironpage_layout::{Lsn, Term};
use ironpage_storage_client::quorum::{Count, Event, Quorum, Timing};
use ironpage_storage_client::{Contacts, Identity};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How long an attempt may go without a quorum of votes. Then the supervisor begins another one.
const VOTES: Duration = Duration::from_secs(2);
/// How long an election may go on while the slower safekeepers' logs do not grow.
const RECOVERY: Duration = Duration::from_secs(15);
/// How long a won election waits for the slowest safekeeper, because the pageserver may read from that one.
const STRAGGLERS: Duration = Duration::from_millis(100);
const TIMING: Timing = Timing {
    connect: Duration::from_secs(1),
    silence: RECOVERY,
    reconnect: Duration::from_millis(50),
    // An attempt does not last long.
    reconnect_refused: Duration::from_millis(50),
};
/// The upper half of a term is its placement number.
const PLACEMENT_SHIFT: u32 = 32;
/// Longest turn of the loop.
const TURN: Duration = Duration::from_millis(5);

/// A won term.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Won {
    pub term: Term,
    /// End of the WAL: nothing before it will ever change.
    pub start_lsn: Lsn,
    pub history: TermHistory,
    /// The safekeepers that had the WAL up to there when the election ended.
    pub holders: Vec<SocketAddr>,
    /// Until then, an earlier primary may have a read lease.
    pub leased_until: Instant,
}

/// The terms of this supervisor, so that it recognises those of others.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Record {
    /// Highest term asked for.
    asked: Term,
    /// Highest term won.
    pub won: Term,
    placement: Option<u32>,
}

impl Record {
    pub fn new(placement: Option<u32>) -> Record {
        Record { placement, ..Record::default() }
    }

    /// The record of a supervisor that ran its Postgres in this term.
    pub fn after_term(self, term: Term) -> Record {
        Record { asked: term, won: term, ..self }
    }

    /// Fails if the term belongs to a later placement. Asking for it would end the primary that the scheduler has started since.
    fn check_placement(&self, term: Term) -> Result<()> {
        let seen = (term.0 >> PLACEMENT_SHIFT) as u32;
        if self.placement.is_some_and(|own| own < seen) { Err(Error::LaterPlacement(seen)) } else { Ok(()) }
    }

    /// The term of another endpoint, if a safekeeper with this `term` and `state` shows one: it knows a term that this supervisor
    /// never asked for, or has WAL of a term that it never won.
    fn foreign_term(&self, term: Term, state: &VoteReply) -> Option<Term> {
        // The floor is a term in which earlier members have voted, and these may be gone by now. Our own terms become floors too.
        let known = term.max(state.announcement.membership.floor);
        let written = ironpage_consensus::history::last_term(&state.history);
        (known > self.asked || written > self.won).then_some(known.max(written))
    }
}

/// Whether our election may end another launcher's term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// A user asked for this start, so whoever leads is fenced.
    TakeOver,
    /// The supervisor restarts Postgres by itself, but only if nobody has taken over since.
    StayFenced,
}

/// Stands for election among the safekeepers that keep the timeline of `identity`, and notes in `contacts` who these are by the end.
/// Returns `None` if they changed during the vote. The next attempt may then begin at once.
pub fn elect(
    branch: &str,
    contacts: &mut Contacts,
    identity: Identity,
    rule: Rule,
    record: &mut Record,
    signals: Option<&Signals>,
) -> Result<Option<Won>> {
    let term_floor = Term(u64::from(record.placement.unwrap_or(0)) << PLACEMENT_SHIFT);
    let config = Config { commit_delay_ms: 0, term_floor, ..contacts.config(identity.system_id) };
    let quorum = Quorum::connect(contacts, identity, config, TIMING);
    let mut election = Election { quorum, moved: Instant::now(), reached: 0 };
    let outcome = election.run(branch, rule, record, signals);
    *contacts = election.quorum.contacts();
    outcome
}

struct Election {
    quorum: Quorum,
    /// When the election last made progress, and the sum of the safekeepers' flush positions at that time.
    moved: Instant,
    reached: u64,
}

impl Election {
    fn run(&mut self, branch: &str, rule: Rule, record: &mut Record, signals: Option<&Signals>) -> Result<Option<Won>> {
        let mut actions = Vec::new();
        let (mut known_at, mut won_at) = (None, Instant::now());
        loop {
            if signals.and_then(Signals::take).is_some_and(|signal| signal != RELOAD) {
                return Err(Error::Interrupted);
            }
            let before = self.quorum.proposer.announcement().membership;
            if let Some(event) = self.quorum.next(TURN) {
                if rule == Rule::StayFenced {
                    self.check_unfenced(&event, record)?;
                }
                self.feed(event, &mut actions)?;
            }
            let members_changed = self.quorum.proposer.announcement().membership != before;
            if members_changed {
                (self.moved, self.reached) = (Instant::now(), 0);
            }
            self.quorum.proposer.tick(self.quorum.now_ms(), &mut actions);
            for action in actions.drain(..) {
                match action {
                    Action::Send { member, term, message } => {
                        record.check_placement(term)?;
                        record.asked = record.asked.max(term);
                        let sent = self.quorum.send(member, term, message, |_, _| None);
                        assert!(sent, "a launcher has no WAL to send");
                    }
                    Action::Disconnect { member, why } => self.quorum.disconnect(member, why.to_string()),
                    Action::Won { term, .. } => (record.won, won_at) = (record.won.max(term), Instant::now()),
                    Action::Committed(_) | Action::Connect { .. } | Action::Retire { .. } => {}
                    Action::Lost { .. } if members_changed => return Ok(None),
                    Action::Lost { seen } | Action::Fenced { seen } => {
                        return Err(Error::Endpoint(format!(
                            "lost the election to term {seen}: another endpoint of the same branch is starting too"
                        )));
                    }
                }
            }
            let proposer = &self.quorum.proposer;
            if let Some((history, start_lsn)) = proposer.leading()
                && proposer.commit_lsn_known() >= start_lsn
                && (self.all_told(start_lsn) || known_at.get_or_insert_with(Instant::now).elapsed() > STRAGGLERS)
            {
                let (history, holders) = (history.clone(), self.quorum.holders_of(start_lsn));
                let leased_until = won_at + Duration::from_millis(proposer.wait_ms());
                return Ok(Some(Won { term: record.won, start_lsn, history, holders, leased_until }));
            }
            let patience = if proposer.leading().is_some() { RECOVERY } else { VOTES };
            self.note_progress();
            if self.moved.elapsed() > patience {
                return Err(self.no_quorum(branch));
            }
        }
    }

    fn note_progress(&mut self) {
        let flushed = |member| self.quorum.proposer.flush_lsn(member).0;
        let reached = (0..self.quorum.proposer.connections()).map(flushed).fold(0, u64::saturating_add);
        if reached > self.reached {
            self.reached = reached;
            self.moved = Instant::now();
        }
    }

    /// Whether every safekeeper knows that `lsn` is committed, or cannot be reached.
    fn all_told(&self, lsn: Lsn) -> bool {
        self.quorum.proposer.all_connected_know(lsn) && self.quorum.all_tried()
    }

    /// Returns an error if the event shows that another endpoint took over.
    fn check_unfenced(&self, event: &Event, record: &Record) -> Result<()> {
        let (origin, seen) = match event {
            Event::Connected { origin, term, greeting, .. } => (origin, record.foreign_term(*term, greeting)),
            // The next term is chosen above the terms and the floor in these answers too.
            Event::Frame { origin, header, payload } if header.kind == Kind::Configured => {
                (origin, VoteReply::decode(payload).ok().and_then(|state| record.foreign_term(header.term, &state)))
            }
            _ => return Ok(()),
        };
        let Some(seen) = seen else { return Ok(()) };
        let (name, won) = (self.quorum.name(origin.member), record.won);
        Err(Error::Fenced(format!(
            "another endpoint took over the branch: {name} knows term {seen}, and this endpoint ran with {won}"
        )))
    }

    fn feed(&mut self, event: Event, actions: &mut Vec<Action>) -> Result<()> {
        match self.quorum.feed(event, actions) {
            // This election cannot go on with that safekeeper, but another attempt may.
            Err(error @ ironpage_storage_client::Error::Consensus { .. }) => Err(Error::Endpoint(error.to_string())),
            fed => Ok(fed?),
        }
    }

    fn no_quorum(&self, branch: &str) -> Error {
        let (silent, Count { answering, members, needed }) = (self.quorum.silent_in_words(), self.quorum.count());
        let is_untold = self.quorum.membership().is_set() && !self.quorum.proposer.announcement().membership.is_set();
        let reasons = match silent.as_slice() {
            [] if is_untold => {
                "All are connected, but the pageserver has not told them yet that they are the members".to_string()
            }
            [] => "All are connected, but too few have recovered the WAL up to the end of the log".to_string(),
            some if answering >= needed => {
                format!("Too few of those that answered have recovered the WAL up to the end of the log; {}", some.join("; "))
            }
            some => some.join("; "),
        };
        Error::NoQuorum { branch: branch.to_string(), answered: answering, members, needed, reasons }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::NodeId;
    use ironpage_layout::members::{Addresses, Announcement, Membership};

    #[test]
    fn only_a_floor_above_the_own_terms_shows_another_endpoint() {
        // The supervisor ran in term 4, and lost the vote for term 5 when the members changed.
        let record = Record { asked: Term(5), won: Term(4), placement: None };
        let foreign = |term, floor, written| {
            let membership = Membership { floor: Term(floor), ..Membership::first([NodeId(1)].into_iter().collect()) };
            let state = VoteReply {
                announcement: Announcement::new(membership, &Addresses::new()),
                granted: false,
                promise_ms: None,
                start_lsn: Lsn(8),
                flush_lsn: Lsn(8),
                record_end: Lsn(8),
                commit_lsn: Lsn(8),
                system_id: 0,
                history: TermHistory(vec![(Term(written), Lsn(8))]),
            };
            record.foreign_term(Term(term), &state).map(|term| term.0)
        };
        assert_eq!([foreign(4, 0, 4), foreign(4, 4, 4), foreign(5, 5, 4)], [None; 3]);
        assert_eq!([foreign(6, 0, 4), foreign(4, 6, 4), foreign(5, 0, 5)], [Some(6), Some(6), Some(5)]);
    }
}
