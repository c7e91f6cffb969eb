//! Wins a term for a new start of Postgres, and with it fixes where the WAL ends.
//!
//! An election is done when a quorum has all WAL up to the start of the term and knows that it is committed.
//! `ironpage_client::quorum` handles the conversations with the safekeepers.

use crate::error::{Error, Result};
use crate::sys::Signals;
use ironpage_client::quorum::{Event, Quorum, Timing};
use ironpage_client::{Identity, Peer};
use ironpage_consensus::proposer::{Action, Config};
use ironpage_layout::wire::append::{TermHistory, VoteReply};
use ironpage_layout::{Lsn, Term};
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
/// Longest turn of the loop.
const TURN: Duration = Duration::from_millis(5);

/// A won term.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Won {
    pub term: Term,
    /// End of the WAL: nothing before it will ever change.
    pub start_lsn: Lsn,
    pub history: TermHistory,
}

/// The terms of this supervisor, so that it recognises those of others.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Record {
    /// Highest term asked for.
    asked: Term,
    /// Highest term won.
    pub won: Term,
}

impl Record {
    /// The record of a supervisor that ran its Postgres in this term.
    pub fn of_term(term: Term) -> Record {
        Record { asked: term, won: term }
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

/// Stands for election among `peers`, which keep the timeline of `identity`.
pub fn elect(
    branch: &str,
    peers: &[Peer],
    identity: Identity,
    rule: Rule,
    record: &mut Record,
    signals: &Signals,
) -> Result<Won> {
    let config = Config { commit_delay_ms: 0, ..Config::new(peers.len(), identity.system_id) };
    let quorum = Quorum::connect(peers, identity, config, TIMING);
    Election { quorum, moved: Instant::now(), reached: 0 }.run(branch, rule, record, signals)
}

struct Election<'a> {
    quorum: Quorum<'a>,
    /// When the election last made progress, and the sum of the safekeepers' flush positions at that time.
    moved: Instant,
    reached: u64,
}

impl Election<'_> {
    fn run(&mut self, branch: &str, rule: Rule, record: &mut Record, signals: &Signals) -> Result<Won> {
        let mut actions = Vec::new();
        let mut known_at = None;
        loop {
            if signals.take().is_some() {
                return Err(Error::Interrupted);
            }
            if let Some(event) = self.quorum.next(TURN) {
                if let (Rule::StayFenced, Event::Connected { member, term, greeting, .. }) = (rule, &event) {
                    self.check_unfenced(*member, *term, greeting, record)?;
                }
                self.feed(event, &mut actions)?;
            }
            self.quorum.proposer.tick(self.quorum.now_ms(), &mut actions);
            for action in actions.drain(..) {
                match action {
                    Action::Send { member, term, message } => {
                        record.asked = record.asked.max(term);
                        let sent = self.quorum.send(member, term, message, |_, _| None);
                        assert!(sent, "a launcher has no WAL to send");
                    }
                    Action::Disconnect { member, why } => self.quorum.disconnect(member, why.to_string()),
                    Action::Won { term, .. } => record.won = record.won.max(term),
                    Action::Committed(_) | Action::Connect { .. } | Action::Retire { .. } => {}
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
                let history = history.clone();
                return Ok(Won { term: record.won, start_lsn, history });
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
        let reached = (0..self.quorum.len()).map(flushed).fold(0, u64::saturating_add);
        if reached > self.reached {
            self.reached = reached;
            self.moved = Instant::now();
        }
    }

    /// Whether every safekeeper knows that `lsn` is committed, or cannot be reached.
    fn all_told(&self, lsn: Lsn) -> bool {
        self.quorum.proposer.all_connected_know(lsn) && self.quorum.all_tried()
    }

    /// Returns an error if somebody took over: a safekeeper knows a term that this supervisor never asked for, or has
    /// WAL of a term that it never won.
    fn check_unfenced(&self, member: usize, term: Term, greeting: &VoteReply, record: &Record) -> Result<()> {
        let written = ironpage_consensus::history::last_term(&greeting.history);
        let name = self.quorum.name(member);
        if term > record.asked || written > record.won {
            let seen = term.max(written);
            let message = format!(
                "another endpoint took over the branch: {name} knows term {seen}, and this endpoint ran with {}",
                record.won
            );
            return Err(Error::Fenced(message));
        }
        Ok(())
    }

    fn feed(&mut self, event: Event, actions: &mut Vec<Action>) -> Result<()> {
        match self.quorum.feed(event, actions) {
            // This election cannot go on with that safekeeper, but another attempt may.
            Err(error @ ironpage_client::Error::Consensus { .. }) => Err(Error::Endpoint(error.to_string())),
            fed => Ok(fed?),
        }
    }

    fn no_quorum(&self, branch: &str) -> Error {
        let silent = self.quorum.silent_in_words();
        let reasons = match silent.as_slice() {
            [] => "All are connected, but too few have recovered the WAL up to the end of the log".to_string(),
            some => some.join("; "),
        };
        Error::NoQuorum {
            branch: branch.to_string(),
            answered: self.quorum.answering(),
            members: self.quorum.len(),
            needed: self.quorum.needed(),
            reasons,
        }
    }
}
