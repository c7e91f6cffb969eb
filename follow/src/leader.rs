//! Brings the log to a quorum of safekeepers: wins a term, then proposes what the stream receives.
//!
//! `ironpage_client::quorum` handles the conversations with the safekeepers. If a safekeeper lacks more than the log
//! still has, a new term helps: safekeepers get WAL from before the start of a term from each other.

use crate::error::{Error, Result};
use crate::log::{info, warn};
use ironpage_client::quorum::{EVENTS_MAX, Event, Quorum, Timing};
use ironpage_client::{Identity, Peer};
use ironpage_consensus::proposer::{Action, Config};
use ironpage_layout::{Lsn, Term};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

const TIMING: Timing = Timing {
    connect: Duration::from_secs(2),
    silence: Duration::from_secs(60),
    reconnect: Duration::from_millis(200),
    reconnect_refused: Duration::from_secs(10),
};
/// Longest turn of the loop.
const TURN: Duration = Duration::from_millis(20);
/// How long a term lasts at least before it is given up to help a laggard.
const TERM_MIN: Duration = Duration::from_secs(30);

/// The log that a leader brings to the safekeepers. It also hears what becomes of its WAL.
pub trait Log {
    /// A new round begins. From now on, the log tells `waker` when there is something new.
    fn connect(&mut self, waker: SyncSender<Event>);
    /// The term is won and everything before `start` is on a quorum; nothing before it will ever change.
    fn ready(&mut self, start: Lsn) -> Result<()>;
    /// End of the log; `None` as long as there is none.
    fn end(&self) -> Option<Lsn>;
    /// Bytes of the log; `None` if it does not have them any more.
    fn read(&self, begin: Lsn, length: usize) -> Option<Vec<u8>>;
    fn committed(&mut self, commit: Lsn);
    /// Called every turn; an error ends everything.
    fn turn(&mut self, quorum: &str) -> Result<()>;
}

/// Why a round ended without an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    /// Another term is needed.
    NewTerm,
}

/// Wins a term among `peers` and leads it.
pub fn lead(peers: &[Peer], identity: Identity, log: &mut dyn Log) -> Result<Ended> {
    let quorum = Quorum::connect(peers, identity, Config::new(peers.len(), identity.system_id), TIMING);
    // Each round has its own waker, so that no event of the last round's connections gets in.
    log.connect(quorum.waker());
    let said = quorum.reasons().map(String::from).collect();
    Leader { said, quorum, ready: false, laggard: false }.run(log)
}

struct Leader<'a> {
    quorum: Quorum<'a>,
    /// Why each safekeeper does not help, as last logged.
    said: Vec<String>,
    /// Whether the log was told where the term starts.
    ready: bool,
    /// Whether some safekeeper lacks more WAL than the log has.
    laggard: bool,
}

impl Leader<'_> {
    fn run(&mut self, log: &mut dyn Log) -> Result<Ended> {
        let mut actions = Vec::new();
        loop {
            let until_due = self.quorum.proposer.deadline_ms().saturating_sub(self.quorum.now_ms());
            let mut next = self.quorum.next(Duration::from_millis(until_due).min(TURN));
            let mut taken = 0;
            while let Some(event) = next.take() {
                self.feed(event, &mut actions)?;
                taken += 1;
                next = if taken < EVENTS_MAX { self.quorum.next_now() } else { None };
            }
            let now_ms = self.quorum.now_ms();
            if self.ready
                && let Some(end) = log.end()
            {
                self.quorum.proposer.wal_available(end, now_ms, &mut actions);
            }
            self.quorum.proposer.tick(now_ms, &mut actions);
            for action in std::mem::take(&mut actions) {
                if let Some(ended) = self.act(action, log)? {
                    return Ok(ended);
                }
            }
            let proposer = &self.quorum.proposer;
            if !self.ready
                && let Some((_, start)) = proposer.leading()
                && proposer.commit_lsn_known() >= start
            {
                log.ready(start)?;
                self.ready = true;
                log.committed(self.quorum.proposer.commit_lsn());
            }
            self.log_reasons();
            self.check_refusals()?;
            if self.laggard && self.quorum.age() > TERM_MIN {
                return Ok(Ended::NewTerm);
            }
            log.turn(&self.quorum_in_words())?;
        }
    }

    fn act(&mut self, action: Action, log: &mut dyn Log) -> Result<Option<Ended>> {
        match action {
            Action::Send { member, term, message } => {
                if !self.quorum.send(member, term, message, |begin, length| log.read(begin, length)) {
                    self.give_up_on(member, term);
                }
            }
            Action::Disconnect { member, why } => self.quorum.disconnect(member, why.to_string()),
            Action::Won { term, start } => info(&format!("term {term} is won, from {start} on")),
            Action::Committed(commit) if self.ready => log.committed(commit),
            Action::Committed(_) | Action::Connect { .. } | Action::Retire { .. } => {}
            Action::Lost { seen } => {
                info(&format!("the election is lost to term {seen}: another begins"));
                return Ok(Some(Ended::NewTerm));
            }
            Action::Fenced { seen } => {
                return Err(Error::Refused(format!(
                    "another process writes to this timeline, in term {seen}. Perhaps two followers run for it: `ironpage \
                     status` shows them"
                )));
            }
        }
        Ok(None)
    }

    fn give_up_on(&mut self, member: usize, term: Term) {
        self.laggard = true;
        let why = format!("it lacks WAL of term {term} that the follower does not keep any more, and waits for a new term");
        self.quorum.leave(member, why);
    }

    fn feed(&mut self, event: Event, actions: &mut Vec<Action>) -> Result<()> {
        match self.quorum.feed(event, actions) {
            // The safekeeper belongs to another cluster, or breaks an invariant. Nothing can go on with it.
            Err(error @ ironpage_client::Error::Consensus { .. }) => Err(Error::Refused(error.to_string())),
            fed => Ok(fed?),
        }
    }

    /// Logs each reason once, however often a connection is tried again.
    fn log_reasons(&mut self) {
        let names = (0..self.said.len()).map(|member| self.quorum.name(member));
        for ((said, reason), name) in self.said.iter_mut().zip(self.quorum.reasons()).zip(names) {
            if said != reason {
                *said = reason.to_string();
                if !reason.is_empty() {
                    warn(&format!("{name}: {reason}"));
                }
            }
        }
    }

    /// Returns an error if a quorum is impossible because safekeepers refuse for good. Then somebody has to repair them.
    fn check_refusals(&self) -> Result<()> {
        let Some(refusals) = self.quorum.refused_in_words() else { return Ok(()) };
        let (members, needed) = (self.quorum.len(), self.quorum.needed());
        Err(Error::Refused(format!(
            "the safekeepers refuse the WAL, and without {needed} of {members} nothing is committed: {refusals}. Following has \
             stopped; the source's slot keeps the WAL that is missing here. Repair what they name, then continue with `ironpage \
             follow`"
        )))
    }

    /// Says which safekeepers do not answer. Empty if a quorum does.
    fn quorum_in_words(&self) -> String {
        let (answering, members, needed) = (self.quorum.answering(), self.quorum.len(), self.quorum.needed());
        if answering >= needed {
            return String::new();
        }
        let silent = self.quorum.silent_in_words().join("; ");
        format!("{answering} of {members} safekeepers answer, {needed} are needed. {silent}")
    }
}
