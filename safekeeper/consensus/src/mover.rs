//! Decides the steps that move a timeline to other safekeepers. docs/decisions/0030 proves that they lose no commit.
//!
//! ```text
//! revision r       members                   the newcomers copy the log, and count for nothing
//! revision r + 1   members and next (joint)  the newcomers reach everything that r can have committed
//! revision r + 2   next                      the others delete their copies
//!               or members                   if the joint step does not get on; the newcomers delete their copies
//! ```
//!
//! The driver works in rounds. It announces the recorded membership to all safekeepers that [`asked`] names, and passes their
//! answers to [`Mover::decide`]. It must store each new [`Assignment`] durably before it announces it, and no two drivers may ever
//! announce different memberships under one revision. A [`Mover`] itself holds nothing that must survive a crash.

#[cfg(test)]
mod tests;

use crate::planted::planted;
use ironpage_layout::members::{Assignment, Members, Membership};
use ironpage_layout::wire::member::{LogEnd, Order, Report};
use ironpage_layout::{NodeId, Term};
use std::collections::BTreeMap;

/// What a safekeeper said in a round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// It is not in the cluster any more.
    Gone,
    /// It did not answer, or failed.
    Silent,
    /// It does not have the timeline.
    Missing,
    Has(Report),
}

/// What the driver does before the next round.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// The timeline is where it is wanted, and everybody knows it.
    Done,
    /// Store this in the metadata, unless the assignment there has changed since the round began.
    Record(Assignment),
    /// Send these, with the recorded membership.
    Send(Vec<(NodeId, Order)>),
    /// Pause.
    Wait(Obstacle),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// Too few of these answer with the timeline.
    NoMajority(Members),
    Silent(NodeId),
    /// This safekeeper knows a later membership than the metadata does.
    Outdated(NodeId),
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Most WAL that a newcomer may lack when the joint step begins. Commits may have to wait until it has copied that.
    pub lag_bytes: u64,
    /// The joint step is rolled back after this long without progress.
    pub patience_ms: u64,
}

pub struct Mover {
    limits: Limits,
    /// The membership to which the other fields belong.
    membership: Membership,
    /// How far the newcomers had to come in the round before.
    earlier_end: Option<LogEnd>,
    /// The newcomers of a joint step that was rolled back. Their copies may be the reason, so they begin again.
    failed: Members,
    /// In the joint step: no commit under the earlier membership lies beyond this end, and no election beyond this term.
    goal: Option<(LogEnd, Term)>,
    /// How far each of the next members has come towards the goal, and when one last came further.
    progress: BTreeMap<NodeId, LogEnd>,
    progressed_ms: u64,
}

/// The safekeepers to ask in a round.
pub fn asked(assignment: &Assignment, wanted: Members) -> Vec<NodeId> {
    let mut all: Vec<_> = assignment.membership.ids().chain(assignment.untold.ids()).chain(wanted.ids()).collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// The first assignment of a timeline that `members` were given.
pub fn first(members: Members) -> Assignment {
    Assignment { membership: Membership::first(members), untold: members }
}

/// Goes on with `survivor` alone, after a majority of the members was lost for good. This gives up commits that it lacks. `floor`
/// is the highest term that anybody is known to have used, and `others` are the other safekeepers that may have a copy.
pub fn forced(assignment: &Assignment, survivor: NodeId, others: Members, floor: Term) -> Assignment {
    let membership = assignment.membership.followed_by(Members::from_iter([survivor]), Members::default());
    let untold = others.ids().chain([survivor]).collect();
    Assignment { membership: Membership { floor: floor.max(membership.floor), ..membership }, untold }
}

/// The answers of one round.
struct Round<'a> {
    assignment: &'a Assignment,
    answers: &'a BTreeMap<NodeId, Answer>,
}

impl Round<'_> {
    fn answer(&self, node: NodeId) -> Answer {
        self.answers.get(&node).copied().unwrap_or(Answer::Silent)
    }

    /// Only a report under the present revision shows that the safekeeper has stopped answering under earlier ones.
    fn report(&self, node: NodeId) -> Option<Report> {
        match self.answer(node) {
            Answer::Has(report) if report.revision == self.assignment.membership.revision => Some(report),
            _ => None,
        }
    }

    fn has_majority(&self, of: Members) -> bool {
        of.is_majority(|node| self.report(node).is_some())
    }

    /// The member with the greatest log. Of equal ones, the one that has accepted the latest leader, which more can follow.
    fn best(&self) -> Option<(NodeId, Report)> {
        let reports = self.assignment.membership.ids().filter_map(|node| Some((node, self.report(node)?)));
        reports.max_by_key(|(_, report)| (report.end, report.accepted))
    }

    /// The lowest value that no member of some majority exceeds.
    fn bound<V: Ord>(&self, value: impl Fn(Report) -> V) -> Option<V> {
        let reversed = self.assignment.membership.members.reached(|node| self.report(node).map(&value).map(std::cmp::Reverse));
        reversed.map(|reversed| reversed.0)
    }

    /// The assignment for the next revision. Everybody who has or may have a copy must be told.
    fn record(&self, membership: Membership) -> Decision {
        let all = self.assignment.membership.ids().chain(self.assignment.untold.ids()).chain(membership.ids());
        let untold = all.filter(|node| self.answer(*node) != Answer::Gone).collect();
        Decision::Record(Assignment { membership, untold })
    }
}

impl Mover {
    pub fn new(limits: Limits) -> Mover {
        let (membership, progress) = (Membership::default(), BTreeMap::new());
        Mover { limits, membership, earlier_end: None, failed: Members::default(), goal: None, progress, progressed_ms: 0 }
    }

    /// Decides what follows a round in which the membership of `assignment` was announced.
    pub fn decide(
        &mut self,
        assignment: &Assignment,
        wanted: Members,
        answers: &BTreeMap<NodeId, Answer>,
        now_ms: u64,
    ) -> Decision {
        let membership = assignment.membership;
        assert!(membership.is_set() && !wanted.is_empty());
        if membership != self.membership {
            let failed = self.membership.next.ids().filter(|node| !membership.has(*node)).collect();
            *self = Mover { membership, failed, progressed_ms: now_ms, ..Mover::new(self.limits) };
        }
        let is_later = |answer: &Answer| matches!(answer, Answer::Has(report) if report.revision > membership.revision);
        if let Some((node, _)) = answers.iter().find(|(_, answer)| is_later(answer)) {
            return Decision::Wait(Obstacle::Outdated(*node));
        }
        let round = Round { assignment, answers };
        if membership.is_joint() {
            return self.leave_joint(&round, now_ms);
        }
        if !round.has_majority(membership.members) {
            return Decision::Wait(Obstacle::NoMajority(membership.members));
        }
        let is_newcomer = |node| wanted.has(node) && !membership.has(node);
        self.failed = self.failed.ids().filter(|node| round.answer(*node) != Answer::Missing).collect();
        let is_leaving = |node| self.failed.has(node) || !(wanted.has(node) || membership.has(node));
        let leaving = assignment.untold.ids().filter(|node| is_leaving(*node) && round.report(*node).is_some());
        let orders: Vec<_> = leaving.map(|node| (node, Order::Leave)).collect();
        if !orders.is_empty() {
            return Decision::Send(orders);
        }
        // A newcomer is recorded before it gets a copy, so that the copy is deleted if the operator decides otherwise.
        let is_untold = |node: &NodeId| match round.answer(*node) {
            Answer::Gone => false,
            _ if is_newcomer(*node) => true,
            Answer::Missing => false,
            _ => round.report(*node).is_none(),
        };
        let untold: Members =
            assignment.untold.ids().chain(wanted.ids().filter(|node| is_newcomer(*node))).filter(is_untold).collect();
        match untold.first() {
            _ if untold != assignment.untold => Decision::Record(Assignment { membership, untold }),
            _ if wanted != membership.members => self.enter_joint(&round, wanted),
            Some(node) => Decision::Wait(Obstacle::Silent(*node)),
            None => Decision::Done,
        }
    }

    fn enter_joint(&mut self, round: &Round<'_>, wanted: Members) -> Decision {
        let members = self.membership.members;
        // Nothing beyond `end` is committed, and the best log may go further than the others can ever follow.
        let Some(((source, best), end)) = round.best().zip(round.bound(|report| report.end)) else {
            return Decision::Wait(Obstacle::NoMajority(members));
        };
        // The log may grow all the time. A copy that has come as far as the log was a round ago keeps up with it.
        let enough = self.earlier_end.replace(end).unwrap_or(end).min(end);
        let keeps_up = |it: Report| it.end >= enough && end.lsn.since(it.end.lsn) <= self.limits.lag_bytes;
        // The log of a later term may be shorter.
        let is_near = |node| round.report(node).is_some_and(|it| it.end >= end || keeps_up(it));
        if wanted.ids().all(|node| members.has(node) || is_near(node)) && wanted.is_majority(is_near) {
            let (members, next) = if planted("joint-step-skipped") { (wanted, Members::default()) } else { (members, wanted) };
            return round.record(self.membership.followed_by(members, next));
        }
        let mut orders = Vec::new();
        for node in wanted.ids().filter(|node| !is_near(*node)) {
            match (round.answer(node), members.has(node)) {
                // It follows a leader whose log nobody has any more, and cannot go back. So it begins again.
                (Answer::Has(report), false) if report.term > best.accepted => orders.push((node, Order::Leave)),
                (Answer::Has(report), true) if report.term > best.accepted => {}
                (Answer::Has(_), _) | (Answer::Missing, false) => orders.push((node, Order::Copy { source })),
                (Answer::Silent | Answer::Gone, false) => return Decision::Wait(Obstacle::Silent(node)),
                (_, true) => {}
            }
        }
        if !orders.is_empty() {
            return Decision::Send(orders);
        }
        // Members that lag and have voted for a candidate take no WAL until the next election, which may never come. So the
        // timeline first moves to those that have the log. The others then return as newcomers.
        if wanted.is_majority(|node| round.report(node).is_some()) {
            let next = members.ids().chain(wanted.ids()).filter(|node| is_near(*node)).collect();
            return round.record(self.membership.followed_by(members, next));
        }
        Decision::Wait(Obstacle::NoMajority(wanted))
    }

    fn leave_joint(&mut self, round: &Round<'_>, now_ms: u64) -> Decision {
        let Membership { members, next, floor, .. } = self.membership;
        if let Some((end, term)) = round.bound(|report| report.end).zip(round.bound(|report| report.term)) {
            // The bounds of every round are valid, so the lowest ones count.
            self.goal = Some(self.goal.map_or((end, term), |goal| (goal.0.min(end), goal.1.min(term))));
        }
        let mut orders = Vec::new();
        if let Some((end, term)) = self.goal {
            let is_there = |node| round.report(node).is_some_and(|report| report.end >= end);
            if next.is_majority(is_there) && next.ids().all(|node| members.has(node) || is_there(node)) {
                let floor = if planted("floor-forgotten") { floor } else { floor.max(term) };
                return round.record(Membership { floor, ..self.membership.followed_by(next, Members::default()) });
            }
            for (node, report) in next.ids().filter_map(|node| Some((node, round.report(node)?))) {
                let known = self.progress.entry(node).or_insert(report.end);
                if report.end.min(end) > *known {
                    (*known, self.progressed_ms) = (report.end, now_ms);
                }
                let source = round.best().filter(|(_, best)| report.end < end.min(best.end) && report.term <= best.accepted);
                orders.extend(source.map(|(source, _)| (node, Order::Copy { source })));
            }
        }
        let is_lost = |node| !members.has(node) && matches!(round.answer(node), Answer::Gone | Answer::Missing);
        if next.ids().any(is_lost) || now_ms.saturating_sub(self.progressed_ms) > self.limits.patience_ms {
            return round.record(self.membership.followed_by(members, Members::default()));
        }
        match next.ids().find(|node| !members.has(*node) && round.report(*node).is_none()) {
            _ if !orders.is_empty() => Decision::Send(orders),
            Some(node) => Decision::Wait(Obstacle::Silent(node)),
            None => Decision::Wait(Obstacle::NoMajority(if self.goal.is_some() { next } else { members })),
        }
    }
}
