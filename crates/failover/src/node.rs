//! One machine's part in failover.

use crate::election::Election;
use crate::hearing::Hearing;
use crate::verdicts::Judge;
use crate::{Absence, Ballot, Beat, FRESH, Group, MISSED_AFTER, MachineId, Reply, Term, Time, Verdict};
use std::collections::BTreeMap;
use std::time::Duration;

/// A command stops the agent within this time of its announcement, or has failed.
const ANNOUNCEMENT_TIME: Duration = Duration::from_secs(30);
/// A deputy keeps the lease at least this long, so a host that cannot win does not stop the logins for good.
const TENURE_MIN: Duration = Duration::from_secs(5);
/// A deputy whose pageserver, API or disk has not worked for this long makes way for another.
const UNABLE_MAX: Duration = Duration::from_secs(15);

pub struct Node {
    own: MachineId,
    group: Group,
    hearing: Hearing,
    election: Election,
    judge: Judge,
    /// The last other machine that has said that it has the lease, with its term and the time.
    scheduler: Option<(MachineId, Term, Time)>,
    tenure_since: Option<Time>,
    able_at: Time,
    absence: Option<(Absence, Time)>,
    /// Whether this machine's pageserver and API run, and its disk takes a ballot.
    pub is_able: bool,
    /// Numbers the settings that the host has sent to this machine. A deputy with older ones than another voter does not take over,
    /// because it would undo a pause, a drain or a removal. Zero on the host.
    pub edition: u64,
}

impl Node {
    pub fn new(own: MachineId, group: Group, saved: Ballot, now: Time) -> Node {
        let (hearing, election, judge) = (Hearing::new(own, &group, now), Election::new(own, saved, now), Judge::default());
        Node {
            own,
            group,
            hearing,
            election,
            judge,
            scheduler: None,
            tenure_since: None,
            able_at: now,
            absence: None,
            is_able: false,
            edition: 0,
        }
    }

    pub fn group(&self) -> &Group {
        &self.group
    }

    pub fn regroup(&mut self, group: Group, now: Time) {
        self.hearing.regroup(&group, now);
        self.judge.findings.verdicts.retain(|id, _| group.machines.contains(id) && group.machines.len() > 1);
        self.scheduler.take_if(|(id, ..)| !group.candidates.contains(id));
        self.group = group;
        self.tick(now);
    }

    /// Call this several times a second.
    pub fn tick(&mut self, now: Time) {
        self.advance(now);
        self.tenure_since = self.tenure().map(|_| self.tenure_since.unwrap_or(now));
        if self.is_able {
            self.able_at = now;
        }
        if !self.has_lease(now) {
            return;
        }
        let (own, others) = (self.hearing.testimony(now), self.hearing.replies(&self.group, now));
        let witnesses = Vec::from_iter([(self.own, &own)].into_iter().chain(others.map(|(id, reply)| (id, &reply.testimony))));
        self.judge.decide(self.own, &self.group, &witnesses, now);
        self.scheduler = None;
        let is_host_back = self.hearing.is_able(MachineId::HOST, now) && !self.verdicts().contains_key(&MachineId::HOST);
        let is_unfit = self.own != MachineId::HOST && now >= self.able_at + UNABLE_MAX && !self.group.is_paused;
        let is_behind = |id| self.hearing.replies(&self.group, now).any(|(it, reply)| it == id && reply.edition < self.edition);
        let is_successor = |id| !self.verdicts().contains_key(&id) && !is_behind(id);
        let has_better = is_host_back || is_unfit && self.able_candidates(now).any(is_successor);
        if has_better && self.tenure_since.is_some_and(|since| now >= since + TENURE_MIN) {
            self.election.resign();
        }
    }

    fn advance(&mut self, now: Time) {
        self.hearing.look(&self.group, now);
        let is_current =
            self.own == MachineId::HOST || self.hearing.replies(&self.group, now).all(|(_, reply)| reply.edition <= self.edition);
        self.election.advance(&self.group, &self.hearing, self.is_able && is_current, now);
        // Its predecessor's last findings may still be against it.
        if self.has_lease(now) {
            self.judge.findings.verdicts.remove(&self.own);
        }
    }

    /// The same beat goes to all peers.
    pub fn beat(&self, now: Time) -> Beat {
        let (claim, released) = self.election.stand();
        Beat {
            claim,
            released,
            absence: self.absence.filter(|(_, at)| now < *at + ANNOUNCEMENT_TIME).map(|(absence, _)| absence),
            is_able: self.is_able,
            findings: self.has_lease(now).then(|| self.judge.findings.clone()),
        }
    }

    pub fn answer(&mut self, from: MachineId, beat: Beat, now: Time) -> Reply {
        self.hearing.look(&self.group, now);
        self.hearing.note_beat(from, &beat, now);
        let lease = self.election.vote(&self.group, from, &beat, self.hearing.heard_at(from), now);
        if let Some((term, findings)) = beat.claim.zip(beat.findings)
            && self.group.candidates.contains(&from)
            && !self.has_lease(now)
            && self.scheduler.is_none_or(|(_, known, at)| term >= known || now >= at + MISSED_AFTER)
        {
            (self.scheduler, self.judge) = (Some((from, term, now)), Judge::following(findings));
        }
        Reply {
            vote: self.election.ballot.vote(),
            lease_ms: lease.as_millis() as u64,
            is_free: self.election.is_free(&self.hearing, now),
            testimony: self.hearing.testimony(now),
            is_caller_out: self.scheduler(now).is_some() && self.verdicts().get(&from).is_some_and(|it| it.is_enforced),
            edition: self.edition,
        }
    }

    /// `sent_at` is the time for which the beat was made.
    pub fn note_reply(&mut self, from: MachineId, reply: Reply, sent_at: Time, now: Time) {
        self.advance(now);
        self.election.note_reply(from, &reply, sent_at);
        self.hearing.note_reply(from, reply, now);
        self.advance(now);
    }

    /// The caller writes this to the disk, and then calls [`Node::note_saved`].
    pub fn unsaved(&self) -> Option<Ballot> {
        Some(self.election.ballot).filter(|ballot| *ballot != self.election.saved)
    }

    pub fn note_saved(&mut self, ballot: Ballot) {
        self.election.saved = ballot;
    }

    pub fn announce(&mut self, absence: Absence, now: Time) {
        self.absence = Some((absence, now));
    }

    /// As long as this stays the same, no other machine has been the scheduler between two of our leases.
    pub fn tenure(&self) -> Option<Term> {
        self.election.tenure()
    }

    pub fn has_lease(&self, now: Time) -> bool {
        self.election.has_lease(&self.group, now)
    }

    /// The holder of the lease, if this machine hears from it.
    pub fn scheduler(&self, now: Time) -> Option<MachineId> {
        let other = self.scheduler.filter(|(.., at)| now < *at + FRESH).map(|(id, ..)| id);
        self.has_lease(now).then_some(self.own).or(other)
    }

    /// Whether a scheduler that this machine does not reach has taken it out of service.
    pub fn is_out_of_service(&self, now: Time) -> bool {
        self.scheduler(now).is_none_or(|id| self.is_silent(id, now))
            && self.hearing.replies(&self.group, now).any(|(_, reply)| reply.is_caller_out)
    }

    /// False for a machine that is no peer.
    pub fn is_silent(&self, machine: MachineId, now: Time) -> bool {
        !self.hearing.hears(machine, now) && self.group.peers_of(self.own).any(|peer| peer == machine)
    }

    /// The other machines that could be the scheduler now.
    pub fn able_candidates(&self, now: Time) -> impl Iterator<Item = MachineId> {
        self.group.candidates.iter().copied().filter(move |id| self.hearing.is_able(*id, now))
    }

    pub fn verdicts(&self) -> &BTreeMap<MachineId, Verdict> {
        &self.judge.findings.verdicts
    }
}
