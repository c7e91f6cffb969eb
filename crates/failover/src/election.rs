//! Gives at most one machine at a time a lease as the scheduler.
//!
//! A *tenure* is a stretch in which no other machine has had the lease, and has the name of its first term. It may have gaps: a majority
//! that still grants a term has voted in no later one.

use crate::hearing::Hearing;
use crate::{Beat, Group, MISSED_AFTER, MachineId, Reply, Term, Time};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A candidate waits this long for each better one that it hears.
const TURN: Duration = Duration::from_millis(1500);
/// The holder uses this share of a lease, because its clock may be slow, and the voter's fast.
const LEASE_PERCENT: u32 = 90;

/// A machine's last vote. It takes effect only once it is on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ballot {
    term: Term,
    machine: MachineId,
    /// Set if this machine has won the term.
    tenure: Option<Term>,
}

impl Default for Ballot {
    fn default() -> Ballot {
        Ballot { term: Term(0), machine: MachineId::HOST, tenure: Some(Term(0)) }
    }
}

impl Ballot {
    pub(crate) fn vote(self) -> (Term, MachineId) {
        (self.term, self.machine)
    }
}

/// The state of a machine that asks for the lease, or has it.
struct Claim {
    since: Time,
    tenure: Option<Term>,
    /// For each other voter, the last term that it has granted, and the end of that lease.
    grants: BTreeMap<MachineId, (Term, Time)>,
}

pub(crate) struct Election {
    own: MachineId,
    pub ballot: Ballot,
    pub saved: Ballot,
    /// The end of the lease that this voter has granted. `None` if its holder has given it up.
    promised_until: Option<Time>,
    claim: Option<Claim>,
    /// Since when a majority would vote for a new scheduler.
    vacant_since: Option<Time>,
}

impl Election {
    /// Only the host continues its tenure, because only its records outlast a restart. A voter may have granted a lease just before.
    pub fn new(own: MachineId, saved: Ballot, now: Time) -> Election {
        let tenure = saved.tenure.filter(|_| own == MachineId::HOST && saved.machine == own);
        let claim = tenure.map(|_| Claim { since: now, tenure, grants: BTreeMap::new() });
        let promised_until = (saved.machine != own).then_some(now + MISSED_AFTER);
        Election { own, ballot: saved, saved, promised_until, claim, vacant_since: None }
    }

    pub fn tenure(&self) -> Option<Term> {
        self.claim.as_ref()?.tenure
    }

    pub fn has_lease(&self, group: &Group, now: Time) -> bool {
        self.tenure().is_some() && self.is_granted(group, Term(0), now)
    }

    /// Whether a majority has granted leases of this term or a later one, which still run.
    fn is_granted(&self, group: &Group, term: Term, now: Time) -> bool {
        let Some(claim) = &self.claim else { return false };
        let grants = |id: &&MachineId| **id == self.own || claim.grants.get(id).is_some_and(|it| it.0 >= term && now < it.1);
        group.voters.iter().filter(grants).count() >= group.majority()
    }

    /// The term that this machine claims, and the one that it has given up.
    pub fn stand(&self) -> (Option<Term>, Option<Term>) {
        let (own, is_saved) = ((self.saved.machine == self.own).then_some(self.saved.term), self.saved == self.ballot);
        match &self.claim {
            Some(claim) => (own.filter(|_| is_saved || claim.tenure.is_some()), None),
            None => (None, own.filter(|_| is_saved)),
        }
    }

    pub fn is_free(&self, hearing: &Hearing, now: Time) -> bool {
        let is_awaited = self.ballot.machine == MachineId::HOST && hearing.is_excused(MachineId::HOST, now);
        self.claim.is_none() && self.promised_until.is_none_or(|end| now >= end && hearing.is_alert(now) && !is_awaited)
    }

    /// Returns the length of the lease that the sender gets. It ends when this voter would miss the sender.
    pub fn vote(&mut self, group: &Group, from: MachineId, beat: &Beat, heard_at: Option<Time>, now: Time) -> Duration {
        if beat.released.is_some_and(|term| self.ballot.vote() == (term, from)) {
            self.promised_until = None;
        }
        let end = heard_at.map(|at| at + MISSED_AFTER).filter(|end| now < *end && group.candidates.contains(&from));
        let Some((term, end)) = beat.claim.zip(end) else { return Duration::ZERO };
        let is_bound = self.has_lease(group, now) || self.ballot.machine != from && self.promised_until > Some(now);
        if term > self.ballot.term && !is_bound {
            (self.ballot, self.claim) = (Ballot { term, machine: from, tenure: None }, None);
        }
        if self.ballot.vote() != (term, from) {
            return Duration::ZERO;
        }
        self.promised_until = self.promised_until.max(Some(end));
        if self.saved.vote() == self.ballot.vote() { end - now } else { Duration::ZERO }
    }

    /// The lease counts from the sending of the beat. Call [`Election::advance`] before and after this.
    pub fn note_reply(&mut self, from: MachineId, reply: &Reply, sent_at: Time) {
        if let Some(claim) = self.claim.as_mut().filter(|claim| reply.lease_ms > 0 && sent_at >= claim.since) {
            let end = sent_at + Duration::from_millis(reply.lease_ms).min(MISSED_AFTER) * LEASE_PERCENT / 100;
            let grant = claim.grants.entry(from).or_default();
            *grant = (reply.vote.0, end).max(*grant);
        }
    }

    pub fn resign(&mut self) {
        (self.claim, self.ballot.tenure) = (None, None);
    }

    pub fn advance(&mut self, group: &Group, hearing: &Hearing, is_able: bool, now: Time) {
        let votes = hearing.replies(group, now).map(|(_, reply)| reply.vote);
        let rival = votes.filter(|vote| vote.0 >= self.ballot.term && *vote != self.ballot.vote()).max();
        let next = Ballot {
            term: Term(rival.map_or(self.ballot.term, |vote| vote.0).0.saturating_add(1)),
            machine: self.own,
            tenure: None,
        };
        let Some(&Claim { since, tenure, .. }) = self.claim.as_ref() else {
            if self.has_turn(group, hearing, is_able, now) {
                (self.ballot, self.promised_until, self.vacant_since) = (next, None, None);
                self.claim = Some(Claim { since: now, tenure: None, grants: BTreeMap::new() });
            }
            return;
        };
        let is_behind = rival.is_some_and(|vote| vote.0 > self.ballot.term);
        let (has_won, has_lease) = (self.ballot.tenure.is_some(), self.has_lease(group, now));
        match tenure {
            _ if !group.candidates.contains(&self.own) => self.resign(),
            // After a gap, a term that is won only later would not show whether a rival has had the lease.
            // A voter with a rival's ballot grants nothing, even if the term is the same.
            Some(_) if !has_lease && (rival.is_some() || !has_won) => self.resign(),
            _ if !has_won && self.saved == self.ballot && self.is_granted(group, self.ballot.term, now) => {
                self.ballot.tenure = tenure.or(Some(self.ballot.term));
                self.claim.iter_mut().for_each(|claim| claim.tenure = self.ballot.tenure);
            }
            // A voter that has voted for a loser grants only a later term.
            Some(_) if has_lease && rival.is_some() => self.ballot = next,
            None if is_behind || now >= since + 2 * MISSED_AFTER => self.resign(),
            None if rival.is_some_and(|vote| group.rank(self.own) < group.rank(vote.1)) => self.ballot = next,
            _ => {}
        }
    }

    /// A candidate begins a term only if it can win, so a machine that was cut off disturbs nobody when it is back.
    fn has_turn(&mut self, group: &Group, hearing: &Hearing, is_able: bool, now: Time) -> bool {
        let is_host = self.own == MachineId::HOST;
        let may_run = group.candidates.contains(&self.own) && (is_host || is_able && !group.is_paused);
        let is_vacant = || 1 + hearing.replies(group, now).filter(|(_, reply)| reply.is_free).count() >= group.majority();
        self.vacant_since = (may_run && self.is_free(hearing, now) && is_vacant()).then(|| self.vacant_since.unwrap_or(now));
        let better = group.candidates.iter().take_while(|id| !is_able || **id != self.own);
        // An agent that has just started may not have heard them yet.
        let turns = better.filter(|id| hearing.is_able(**id, now) || **id != self.own && !hearing.is_alert(now)).count();
        self.vacant_since.is_some_and(|since| now >= since + TURN * turns as u32)
    }
}
