//! The simulated world: safekeepers, leaders that come and go, an operator who changes the members, and a network and disks that
//! fail. Time and chance depend only on the seed.

mod connections;
mod driver;
mod endings;
mod leader;
mod mischief;
mod node;
mod operator;
mod oracle;
mod peers;
mod random;
mod reads;
mod seen;
mod shrink;
mod trimming;
mod wal;

use connections::Connection;
use driver::{Driver, Ticket};
#[cfg(feature = "planted")]
pub use endings::STUCK;
use ironpage_consensus::mover::{self, Answer};
use ironpage_consensus::{ConnId, Jump, Standing};
use ironpage_layout::members::{Addresses, Announcement, Assignment, Members};
use ironpage_layout::wire::append::TermHistory;
use ironpage_layout::wire::member::Order;
use ironpage_layout::{Lsn, NodeId, Term};
use leader::Leader;
use node::{FromNode, Node, ToNode};
use operator::Roster;
use oracle::Oracle;
use random::Random;
#[cfg(feature = "planted")]
pub use reads::STALE;
pub use seen::{Seen, Situation};
pub use shrink::{run, shrink};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use wal::START;

/// No event is scheduled further ahead than this.
const DELAY_MAX_MS: usize = 1280;

/// What happens to the members in a run.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Story {
    /// Three safekeepers without a membership.
    #[default]
    FixedMembers,
    Changes,
    /// Changes without any faults but lost disks.
    CalmChanges,
}

/// How often faults occur, in thousandths.
#[derive(Clone, Copy, Default)]
pub struct Faults {
    pub story: Story,
    pub loss: u64,
    pub duplicate: u64,
    pub reorder: u64,
    /// Chance that one piece of work of a disk takes long. This goes on after the last fault.
    pub slow_disk: u64,
    /// The next ones are chances per round of mischief, which happens every 20 ms.
    pub node_crash: u64,
    pub all_crash: u64,
    pub leader_death: u64,
    pub new_leader: u64,
    pub worker_restart: u64,
    pub partition: u64,
    pub heal: u64,
    pub change: u64,
    pub lost_disk: u64,
    pub driver_crash: u64,
    /// A leader is frozen for a while. As often, one stops cleanly, and a quarter as often, a node is frozen.
    pub pause: u64,
    /// Chance that a node trims, about every 50 ms. This goes on after the last fault.
    pub trim: u64,
    /// How long faults occur.
    pub duration_ms: u64,
}

/// Everything that a run depends on.
#[derive(Clone)]
pub struct Plan {
    pub seed: u64,
    pub faults: Faults,
    /// Numbers of the faults that are left out.
    pub without: BTreeSet<u64>,
}

#[derive(Clone)]
enum Event {
    ToNode {
        conn: ConnId,
        message: ToNode,
    },
    FromNode {
        conn: ConnId,
        message: FromNode,
    },
    WorkDone {
        node: usize,
        boot: u64,
    },
    Pull {
        node: usize,
        boot: u64,
    },
    Pulled {
        node: usize,
        boot: u64,
        term: Term,
        begin: Lsn,
        wal: Vec<u8>,
    },
    /// If a node does not know that its whole log is committed, it asks its peers for their standings.
    Ask {
        node: usize,
    },
    Asked {
        node: usize,
        by: usize,
        standing: Standing,
    },
    Told {
        node: usize,
        peer: usize,
        standing: Standing,
    },
    Jump {
        node: usize,
        jump: Jump,
        wal: Vec<u8>,
    },
    /// A peer passes on its leader's history.
    History {
        node: usize,
        history: TermHistory,
    },
    Restart {
        node: usize,
    },
    Step {
        leader: usize,
    },
    /// One step of a node that was ordered to follow the log of `source`.
    Follow {
        node: usize,
        boot: u64,
        source: NodeId,
        steps_left: u64,
    },
    Drive(Ticket),
    Order {
        node: usize,
        ticket: Ticket,
        order: Order,
        announcement: Box<Announcement>,
    },
    Answer {
        ticket: Ticket,
        node: NodeId,
        answer: Answer,
    },
    Mischief,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Place {
    Node(usize),
    Leader(usize),
    Driver,
}

/// What has happened in a run. Faults have a number.
type Diary = Vec<(Option<u64>, String)>;

pub struct World<'a> {
    plan: &'a Plan,
    /// The caller owns this, because it needs it after a failed run has panicked.
    mischief: &'a RefCell<Diary>,
    mischief_wanted: u64,
    random: Random,
    faults: Option<Faults>,
    now: u64,
    happened: u64,
    /// A ring with the events of each coming millisecond.
    events: Vec<VecDeque<Event>>,
    /// Lost nodes stay here, with their disks as they were last.
    nodes: Vec<Node>,
    leaders: Vec<Leader>,
    /// Whether a leader that loses or is fenced gets a successor at once.
    wants_leader: bool,
    conns: Vec<Connection>,
    cut: BTreeSet<(Place, Place)>,
    /// Until when processes take no message.
    frozen: BTreeMap<Place, u64>,
    /// The leaders that have won, and may still answer reads.
    winners: Vec<usize>,
    /// The newest commit that a client has heard of.
    acknowledged: (Term, Lsn),
    /// The safekeepers that were given the timeline at its creation.
    founders: Members,
    roster: Roster,
    /// Every version of the metadata's record, with the roster's addresses at that time.
    records: Vec<(Assignment, Addresses)>,
    drivers: Vec<Driver>,
    oracle: Oracle,
    committed_at: u64,
    is_pause_limited: bool,
    seen: Seen,
    /// The candidates that asked for votes in each term.
    stood: BTreeMap<Term, BTreeSet<usize>>,
}

/// The results of a run, so that tests can check that it did something.
pub struct Outcome {
    pub terms: usize,
    pub committed_bytes: u64,
    pub seen: Seen,
}

impl<'a> World<'a> {
    /// Runs one seed. Faults occur first; then they stop, and a leader must commit.
    fn run(plan: &'a Plan, mischief: &'a RefCell<Diary>) -> Outcome {
        let mut world = World {
            plan,
            mischief,
            mischief_wanted: 0,
            random: Random(plan.seed),
            faults: Some(plan.faults),
            now: 0,
            happened: 0,
            events: vec![VecDeque::new(); DELAY_MAX_MS],
            nodes: Vec::new(),
            leaders: Vec::new(),
            wants_leader: false,
            conns: Vec::new(),
            cut: BTreeSet::new(),
            frozen: BTreeMap::new(),
            winners: Vec::new(),
            acknowledged: Default::default(),
            founders: Members::default(),
            roster: Roster::default(),
            records: Vec::new(),
            drivers: Vec::new(),
            oracle: Oracle::new(),
            committed_at: 0,
            is_pause_limited: false,
            seen: Seen::default(),
            stood: BTreeMap::new(),
        };
        world.create_timeline();
        match plan.faults.story {
            Story::FixedMembers => {
                world.suffer();
                world.end_with_fixed_members();
            }
            Story::Changes => {
                let delay = world.random.between(1, 200);
                world.new_driver(delay);
                world.suffer();
                world.end_with_changes();
            }
            Story::CalmChanges => world.change_calmly(),
        }
        world.oracle.check(&world.nodes);
        let mut seen = world.seen;
        for (term, candidates) in &world.stood {
            seen.count_if(Situation::VotesSplit, candidates.len() > 1 && !world.oracle.has_winner(*term));
        }
        world.nodes.iter().for_each(|node| seen.add(&node.seen));
        Outcome { terms: world.oracle.terms_won(), committed_bytes: world.oracle.committed.end().since(START), seen }
    }

    /// An earlier release gave a timeline to two or three safekeepers, without a membership. This release tells a majority the
    /// first membership.
    fn create_timeline(&mut self) {
        let is_fixed = self.plan.faults.story == Story::FixedMembers;
        self.roster.wanted = (0..3).map(|_| self.add_node(None)).collect();
        self.founders = self.roster.wanted.ids().take(if !is_fixed && self.random.chance(200) { 2 } else { 3 }).collect();
        let record = if !is_fixed && self.random.chance(500) { mover::first(self.founders) } else { Assignment::default() };
        for (index, node) in self.nodes.iter_mut().enumerate().take(self.founders.len()) {
            let is_told = index < self.founders.majority() || self.random.chance(500);
            node.found(if is_told { record.membership } else { Default::default() }, &self.roster.addresses);
        }
        self.records.push((record, self.roster.addresses.clone()));
    }

    fn suffer(&mut self) {
        self.new_leader();
        self.after(20, Event::Mischief);
        self.go_on_until(self.plan.faults.duration_ms, |_| false);
    }

    fn go_on_until(&mut self, deadline: u64, done: impl Fn(&World<'a>) -> bool) {
        while self.now < deadline && !done(self) {
            let Some(event) = self.events[self.now as usize % DELAY_MAX_MS].pop_front() else {
                self.read();
                self.now += 1;
                self.nodes.iter_mut().for_each(|node| node.uptime_ms += 1);
                self.check_pause();
                continue;
            };
            match self.frozen_until(&event) {
                Some(until) => self.after(until - self.now, event),
                None => self.happen(event),
            }
            self.happened += 1;
            if self.happened.is_multiple_of(64) {
                self.oracle.check(&self.nodes);
                self.check_disks();
            }
        }
    }

    fn check_disks(&self) {
        let membership = &self.record().membership;
        self.oracle.check_disks(&self.nodes, if membership.is_set() { &membership.members } else { &self.founders });
    }

    fn after(&mut self, delay: u64, event: Event) {
        assert!(delay < DELAY_MAX_MS as u64);
        self.events[(self.now + delay) as usize % DELAY_MAX_MS].push_back(event);
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::ToNode { conn, message } => self.node_receives(conn, message),
            Event::FromNode { conn, message } => self.leader_receives(conn, message),
            Event::WorkDone { node, boot } if self.nodes[node].boot == boot => {
                self.nodes[node].work_done();
                self.look_at(node);
            }
            Event::Pull { node, boot } if self.nodes[node].boot == boot => self.pull(node),
            Event::Pulled { node, boot, term, begin, wal } if self.nodes[node].boot == boot => {
                self.nodes[node].recovered(term, begin, &wal);
                self.look_at(node);
            }
            Event::Follow { node, boot, source, steps_left } if self.nodes[node].boot == boot => {
                self.follow(node, source, steps_left)
            }
            Event::WorkDone { .. } | Event::Pull { .. } | Event::Pulled { .. } | Event::Follow { .. } => {}
            Event::Jump { node, jump, wal } => {
                self.nodes[node].jump(jump, &wal);
                self.look_at(node);
            }
            Event::History { node, history } => {
                self.nodes[node].adopt(&history);
                self.look_at(node);
            }
            Event::Ask { node } => self.ask(node),
            Event::Asked { node, by, standing } => self.asked(node, by, standing),
            Event::Told { node, peer, standing } => self.told(node, peer, standing),
            Event::Restart { node } => {
                if !self.nodes[node].is_up && !self.nodes[node].is_lost {
                    self.nodes[node].start(&self.roster.addresses);
                    self.look_at(node);
                }
            }
            Event::Step { leader } => self.step(leader),
            Event::Drive(ticket) => self.drive(ticket),
            Event::Order { node, ticket, order, announcement } => {
                self.nodes[node].receive(ConnId::NOBODY, ToNode::Order(ticket, order, announcement));
                self.look_at(node);
            }
            Event::Answer { ticket, node, answer } => self.answered(ticket, node, answer),
            Event::Mischief => self.mischief(),
        }
    }

    /// Sends the node's replies, and schedules the completion of its disk's work.
    fn look_at(&mut self, id: usize) {
        let (node, boot) = (self.nodes[id].id, self.nodes[id].boot);
        for (conn, message) in std::mem::take(&mut self.nodes[id].replies) {
            if let Some(connection) = self.connection(conn) {
                self.send(Place::Node(id), Place::Leader(connection.leader), Event::FromNode { conn, message });
            }
        }
        for (ticket, answer) in std::mem::take(&mut self.nodes[id].answers) {
            self.send(Place::Node(id), Place::Driver, Event::Answer { ticket, node, answer });
        }
        if std::mem::take(&mut self.nodes[id].work_began) {
            let slow = self.random.chance(self.plan.faults.slow_disk);
            let delay = self.random.between(0, if slow { 150 } else { 6 });
            self.after(delay, Event::WorkDone { node: id, boot });
        }
        if std::mem::take(&mut self.nodes[id].wants_wal) && !std::mem::replace(&mut self.nodes[id].is_pulling, true) {
            self.after(1, Event::Pull { node: id, boot });
        }
        if let Some(source) = self.nodes[id].source.take() {
            self.after(1, Event::Follow { node: id, boot, source, steps_left: 4 });
        }
    }

    fn send(&mut self, from: Place, to: Place, event: Event) {
        if self.cut.contains(&(from, to)) {
            return;
        }
        let Some(Faults { loss, duplicate, reorder, .. }) = self.faults else {
            return self.after(1, event);
        };
        if self.random.chance(loss) {
            return;
        }
        let copy = self.random.chance(duplicate).then(|| event.clone());
        for event in [event].into_iter().chain(copy) {
            let delay = if self.random.chance(reorder) { self.random.between(2, 400) } else { 2 };
            self.after(delay, event);
        }
    }
}
