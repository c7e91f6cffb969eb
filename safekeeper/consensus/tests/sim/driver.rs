//! The pageserver's part: drivers of a [`Mover`], which crash and are deposed, and the durable record that they share.

use super::{Event, Place, Situation, World};
use ironpage_consensus::mover::{self, Answer, Decision, Limits, Mover};
use ironpage_consensus::planted::planted;
use ironpage_layout::NodeId;
use ironpage_layout::members::{Announcement, Assignment, Members};
use ironpage_layout::wire::member::Order;
use std::collections::BTreeMap;

/// A safekeeper that has not answered after this long is silent.
const ANSWER_MS: u64 = 40;

/// Says which step of which driver a message or a timer belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    pub driver: usize,
    step: u64,
}

#[derive(PartialEq, Debug)]
enum Stage {
    Pausing,
    Asking,
    Recording(Box<Assignment>),
    Dead,
}

pub struct Driver {
    mover: Mover,
    limits: Limits,
    /// What the record and the roster said when the round began.
    assignment: Assignment,
    wanted: Members,
    /// It can neither read nor write the record any more.
    is_deposed: bool,
    step: u64,
    stage: Stage,
    answers: BTreeMap<NodeId, Answer>,
    pub last_decision: Option<Decision>,
    /// The wanted members, if the last round found that nothing is left to do.
    moved_to: Option<Members>,
}

impl Driver {
    pub fn is_alive(&self) -> bool {
        self.stage != Stage::Dead
    }
}

impl World<'_> {
    pub(super) fn record(&self) -> &Assignment {
        &self.records.last().expect("a timeline begins with a record").0
    }

    /// Starts a driver, which deposes all earlier ones.
    pub(super) fn new_driver(&mut self, delay: u64) {
        self.drivers.iter_mut().for_each(|driver| driver.is_deposed = true);
        let limits = Limits { lag_bytes: self.random.between(300, 3000), patience_ms: self.random.between(100, 500) };
        self.drivers.push(Driver {
            mover: Mover::new(limits),
            limits,
            assignment: *self.record(),
            wanted: self.roster.wanted,
            is_deposed: false,
            step: 0,
            stage: Stage::Pausing,
            answers: BTreeMap::new(),
            last_decision: None,
            moved_to: None,
        });
        self.enter(self.drivers.len() - 1, Stage::Pausing, delay);
    }

    /// A record that was being written may or may not be durable.
    pub(super) fn crash_driver(&mut self, id: usize) {
        let stage = std::mem::replace(&mut self.drivers[id].stage, Stage::Dead);
        if self.drivers[id].is_deposed {
            return;
        }
        let Assignment { membership, untold } = *self.record();
        let is_copying =
            matches!(self.drivers[id].last_decision, Some(Decision::Send(_))) && self.roster.wanted != membership.members;
        match stage {
            Stage::Recording(assignment) => {
                self.seen.count(Situation::DriverCrashWhileRecording);
                if self.random.chance(500) {
                    self.store_record(*assignment);
                }
            }
            _ if membership.is_joint() => self.seen.count(Situation::DriverCrashWhileJoint),
            _ if untold.ids().any(|node| !membership.has(node) && !self.roster.wanted.has(node)) => {
                self.seen.count(Situation::DriverCrashBeforeLeaves)
            }
            _ => self.seen.count_if(Situation::DriverCrashWhileCopying, is_copying),
        }
        let down = self.random.between(1, 150);
        self.new_driver(down);
    }

    pub(super) fn stop_deposed_drivers(&mut self) {
        self.drivers.iter_mut().filter(|driver| driver.is_deposed).for_each(|driver| driver.stage = Stage::Dead);
    }

    /// Whether the driver has found that the timeline is where the operator wants it now.
    pub(super) fn is_moved(&self) -> bool {
        self.drivers.last().is_some_and(|it| it.moved_to == Some(self.roster.wanted))
    }

    fn enter(&mut self, id: usize, stage: Stage, duration: u64) {
        let driver = &mut self.drivers[id];
        (driver.stage, driver.step) = (stage, driver.step + 1);
        let ticket = Ticket { driver: id, step: driver.step };
        self.after(duration, Event::Drive(ticket));
    }

    /// The time of a driver's stage is over.
    pub(super) fn drive(&mut self, Ticket { driver: id, step }: Ticket) {
        let driver = &self.drivers[id];
        match &driver.stage {
            _ if driver.step != step => {}
            Stage::Dead => {}
            Stage::Pausing => self.begin_round(id),
            Stage::Asking => self.decide(id),
            Stage::Recording(assignment) => {
                if !driver.is_deposed {
                    self.store_record(**assignment);
                }
                self.begin_round(id);
            }
        }
    }

    fn begin_round(&mut self, id: usize) {
        let (record, driver) = (*self.record(), &mut self.drivers[id]);
        if !driver.is_deposed {
            (driver.assignment, driver.wanted) = (record, self.roster.wanted);
            for node in self.nodes.iter_mut().filter(|node| record.untold.has(node.id) || record.membership.has(node.id)) {
                node.is_recorded = node.has_copy && self.roster.addresses.contains_key(&node.id);
            }
        }
        let (assignment, wanted) = (driver.assignment, driver.wanted);
        if !assignment.membership.is_set() {
            let first = Decision::Record(mover::first(self.founders));
            return self.carry_out(id, if wanted == self.founders { Decision::Done } else { first });
        }
        self.drivers[id].answers.clear();
        self.enter(id, Stage::Asking, ANSWER_MS);
        for node in mover::asked(&assignment, wanted) {
            if self.roster.addresses.contains_key(&node) {
                self.order(id, node, Order::Configure);
            } else {
                self.drivers[id].answers.insert(node, Answer::Gone);
            }
        }
    }

    fn order(&mut self, id: usize, to: NodeId, order: Order) {
        let (Some(node), driver) = (self.find(to), &self.drivers[id]) else { return };
        let ticket = Ticket { driver: id, step: driver.step };
        let announcement = Box::new(Announcement::new(driver.assignment.membership, &self.roster.addresses));
        self.seen.count_if(Situation::OrderOfDeposedDriver, driver.is_deposed && order != Order::Configure);
        let is_recorded = driver.assignment.untold.has(to) || driver.assignment.membership.has(to);
        assert!(is_recorded || order == Order::Configure, "the record does not know that safekeeper {to} may have a copy");
        let event = Event::Order { node, ticket, order, announcement };
        // An order may wait in a stopped process for longer than whole changes take.
        if self.faults.is_some() && self.random.chance(if order == Order::Configure { 10 } else { 150 }) {
            let delay = self.random.between(50, 1200);
            self.after(delay, event.clone());
        }
        self.send(Place::Driver, Place::Node(node), event);
    }

    pub(super) fn answered(&mut self, ticket: Ticket, node: NodeId, answer: Answer) {
        let driver = &mut self.drivers[ticket.driver];
        if driver.step == ticket.step && driver.stage == Stage::Asking {
            driver.answers.insert(node, answer);
            if driver.answers.len() == mover::asked(&driver.assignment, driver.wanted).len() {
                self.decide(ticket.driver);
            }
        }
    }

    fn decide(&mut self, id: usize) {
        let driver = &mut self.drivers[id];
        let decision = driver.mover.decide(&driver.assignment, driver.wanted, &driver.answers, self.now);
        if planted("refilled-member-votes") {
            let (membership, answers) = (driver.assignment.membership, driver.answers.clone());
            let source = membership.ids().find(|node| matches!(answers.get(node), Some(Answer::Has(_))));
            for node in membership.members.ids().filter(|node| answers.get(node) == Some(&Answer::Missing)) {
                source.into_iter().for_each(|source| self.order(id, node, Order::Copy { source }));
            }
        }
        self.carry_out(id, decision);
    }

    fn carry_out(&mut self, id: usize, decision: Decision) {
        let pause = self.random.between(3, 25);
        match &decision {
            Decision::Done => self.enter(id, Stage::Pausing, 3 * pause),
            Decision::Wait(_) => self.enter(id, Stage::Pausing, pause),
            Decision::Record(assignment) => self.enter(id, Stage::Recording(Box::new(*assignment)), pause / 2),
            Decision::Send(orders) => {
                self.enter(id, Stage::Pausing, pause);
                orders.iter().for_each(|(node, order)| self.order(id, *node, *order));
            }
        }
        let driver = &mut self.drivers[id];
        // The pageserver ends an attempt at the first obstacle, unless the membership is joint.
        if matches!(decision, Decision::Wait(_)) && !driver.assignment.membership.is_joint() {
            driver.mover = Mover::new(driver.limits);
        }
        driver.moved_to = (decision == Decision::Done).then_some(driver.wanted);
        driver.last_decision = Some(decision);
    }

    fn store_record(&mut self, assignment: Assignment) {
        let (before, membership) = (self.record().membership, assignment.membership);
        assert!(membership == before || membership.revision == before.revision.next(), "{membership} follows {before}");
        self.records.push((assignment, self.roster.addresses.clone()));
        self.note(|_| format!("recorded: {membership}, floor {}, untold {:?}", membership.floor, assignment.untold));
        if membership == before {
            return;
        }
        let is_led = self.leaders.iter().any(|leader| !leader.dead && leader.wal.is_some());
        let is_completed = before.is_joint() && membership.members != before.members;
        let sizes = (before.members.len(), membership.members.len());
        self.seen.count_if(Situation::FirstMembershipUnderLeader, !before.is_set() && is_led);
        self.seen.count_if(Situation::ChangeCompleted, is_completed);
        self.seen.count_if(Situation::ChangeRolledBack, before.is_joint() && !is_completed);
        self.seen.count_if(Situation::ChangeOvertaken, is_completed && membership.members != self.roster.wanted);
        self.seen.count_if(Situation::GrownToFive, sizes == (3, 5));
        self.seen.count_if(Situation::ShrunkToThree, sizes == (5, 3));
        if is_completed {
            self.oracle.completed(membership);
        }
        self.check_disks();
    }
}
