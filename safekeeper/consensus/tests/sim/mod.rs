//! The simulated world: three safekeepers, leaders that come and go, and a network and disks that fail. Time and chance depend
//! only on the seed.

mod leader;
mod node;
mod oracle;
mod peers;
mod random;
mod shrink;
mod trimming;
mod wal;

use ironpage_consensus::proposer::{Action, Message, Stage};
use ironpage_consensus::{ConnId, Jump, Standing};
use ironpage_layout::wire::append::TermHistory;
use ironpage_layout::{Lsn, NodeId, Term};
use leader::Leader;
use node::{FromNode, Node, ToNode};
use oracle::Oracle;
use random::Random;
pub use shrink::{run, shrink};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use wal::START;

const NODES: usize = 3;

/// How often faults occur, in thousandths.
#[derive(Clone, Copy)]
pub struct Faults {
    pub loss: u64,
    pub duplicate: u64,
    pub reorder: u64,
    /// The next ones are chances per round of mischief, which happens every 20 ms.
    pub node_crash: u64,
    pub all_crash: u64,
    pub leader_death: u64,
    pub new_leader: u64,
    pub worker_restart: u64,
    pub partition: u64,
    pub heal: u64,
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

enum Event {
    ToNode {
        node: usize,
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
    Mischief,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Place {
    Node(usize),
    Leader(usize),
}

pub struct World<'a> {
    plan: &'a Plan,
    /// The faults that have happened, with their numbers. The caller owns the list, because it needs it after a failed run has
    /// panicked.
    mischief: &'a RefCell<Vec<(u64, String)>>,
    mischief_wanted: u64,
    random: Random,
    faults: Option<Faults>,
    now: u64,
    sequence: u64,
    events: BTreeMap<(u64, u64), Event>,
    nodes: Vec<Node>,
    leaders: Vec<Leader>,
    conns: BTreeMap<ConnId, (usize, usize)>,
    cut: BTreeSet<(Place, Place)>,
    oracle: Oracle,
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

/// How often the situations came up that the protocol exists for.
#[derive(Clone, Copy, Default, Debug)]
pub struct Seen {
    /// Candidates that lost to another one.
    pub lost: u64,
    /// Terms that nobody won although two or more candidates asked for votes.
    pub split: u64,
    /// Logs that had to be truncated.
    pub cuts: u64,
    /// Power losses during such a truncation.
    pub crashes_in_cut: u64,
    /// Pieces of WAL fetched from peers.
    pub pulled: u64,
    /// Pieces among them that the leader once had and has deleted.
    pub refilled: u64,
    /// Power losses while WAL was being fetched from peers and some of it had arrived.
    pub crashes_in_recovery: u64,
    /// Commits that a node learned from its peers before any leader told it.
    pub found: u64,
    /// Commits among them that no leader had noticed yet.
    pub found_first: u64,
    /// Pieces of WAL from after the start of the term that were fetched from peers.
    pub levelled: u64,
    /// Runs at whose end the nodes agreed on one log by themselves.
    pub settled: u64,
    /// Jumps over WAL that a peer has trimmed.
    pub jumps: u64,
    /// Power losses during a jump.
    pub crashes_in_jump: u64,
    /// Histories that a peer passed on.
    pub histories: u64,
}

impl Seen {
    pub fn all(&self) -> [(&'static str, u64); 14] {
        [
            ("elections lost", self.lost),
            ("votes split", self.split),
            ("logs cut", self.cuts),
            ("crashes in a cut", self.crashes_in_cut),
            ("pieces pulled from peers", self.pulled),
            ("pieces that a leader let go pulled", self.refilled),
            ("crashes in a recovery", self.crashes_in_recovery),
            ("commits found among nodes", self.found),
            ("commits found first by nodes", self.found_first),
            ("pieces of a dead leader's log pulled", self.levelled),
            ("logs settled without a leader", self.settled),
            ("jumps", self.jumps),
            ("crashes in a jump", self.crashes_in_jump),
            ("histories passed on", self.histories),
        ]
    }
}

impl<'a> World<'a> {
    /// Runs one seed. Faults occur first; then they stop, and a new leader must commit.
    pub fn run(plan: &'a Plan, mischief: &'a RefCell<Vec<(u64, String)>>) -> Outcome {
        let faults = plan.faults;
        let mut world = World {
            plan,
            mischief,
            mischief_wanted: 0,
            random: Random(plan.seed),
            faults: Some(faults),
            now: 0,
            sequence: 0,
            events: BTreeMap::new(),
            nodes: (1..=NODES as u64).map(|id| Node::new(NodeId(id))).collect(),
            leaders: Vec::new(),
            conns: BTreeMap::new(),
            cut: BTreeSet::new(),
            oracle: Oracle::new(),
            seen: Seen::default(),
            stood: BTreeMap::new(),
        };
        world.new_leader();
        world.after(20, Event::Mischief);
        (0..NODES).for_each(|node| world.after(node as u64, Event::Ask { node }));
        world.go_on_until(faults.duration_ms, |_| false);
        world.peace();
        let split = world.stood.iter().filter(|(term, who)| who.len() > 1 && !world.oracle.has_winner(**term)).count();
        let nodes = world.nodes.iter().map(|node| node.seen).fold(world.seen, |sum, node| Seen {
            cuts: sum.cuts + node.cuts,
            crashes_in_cut: sum.crashes_in_cut + node.crashes_in_cut,
            pulled: sum.pulled + node.pulled,
            refilled: sum.refilled + node.refilled,
            crashes_in_recovery: sum.crashes_in_recovery + node.crashes_in_recovery,
            levelled: sum.levelled + node.levelled,
            jumps: sum.jumps + node.jumps,
            crashes_in_jump: sum.crashes_in_jump + node.crashes_in_jump,
            ..sum
        });
        Outcome {
            terms: world.oracle.terms_won(),
            committed_bytes: world.oracle.committed.end().since(START),
            seen: Seen { split: split as u64, ..nodes },
        }
    }

    /// After the last fault, a new leader must win and commit, and all nodes must end up with its log.
    fn peace(&mut self) {
        self.faults = None;
        self.cut.clear();
        for leader in &mut self.leaders {
            leader.dead = true;
        }
        for node in 0..NODES {
            if self.nodes[node].acceptor.is_none() {
                self.after(1, Event::Restart { node });
            }
        }
        // Let the messages that are on their way arrive. There is no leader to answer them.
        self.go_on_until(self.now + 1000, |_| false);
        self.settle();
        let deadline = self.now + 20_000;
        self.new_leader();
        self.go_on_until(deadline, |world| world.leaders.last().is_some_and(|leader| leader.wal.is_some()));
        let before = self.oracle.committed.end();
        self.go_on_until(deadline, |world| world.oracle.committed.end().since(before) > 2000);
        let id = self.leaders.len() - 1;
        self.refill(id, deadline);
        self.leaders[id].stop_writing(self.now);
        self.take_actions(id);
        let end = self.leaders[id].flushed;
        self.go_on_until(deadline, |world| {
            world.nodes.iter().all(|node| node.acceptor.as_ref().is_some_and(|acceptor| acceptor.commit_lsn() == end))
        });
        assert!(self.now < deadline, "no leader committed after the faults stopped: {}", self.describe());
        let committed = self.oracle.committed.range(START, end).to_vec();
        assert!(self.nodes.iter().all(|node| node.wal.bytes == committed), "a node's log differs at the end");
    }

    /// Takes a node down until its leader has deleted WAL that the node lacks. Then takes another node down and restarts the
    /// leader's worker. The first node must get that WAL from a peer, so that commits continue.
    fn refill(&mut self, leader: usize, deadline: u64) {
        let away = self.random.below(NODES);
        let gone = (away + 1) % NODES;
        self.nodes[away].crash(&mut self.random);
        self.go_on_until(deadline, |world| world.leaders[leader].begin > world.nodes[away].wal.end());
        self.nodes[gone].crash(&mut self.random);
        self.leaders[leader].resume(&mut self.random, self.now);
        self.take_actions(leader);
        self.after(1, Event::Restart { node: away });
        let before = self.oracle.committed.end();
        self.go_on_until(deadline, |world| world.oracle.committed.end() > before);
        self.after(1, Event::Restart { node: gone });
    }

    fn describe(&self) -> String {
        let node = |node: &Node| match &node.acceptor {
            None => "down".to_string(),
            Some(it) => format!("term {} flush {} commit {} busy {}", it.term(), it.flush_lsn(), it.commit_lsn(), it.busy()),
        };
        let leaders = self.leaders.iter().filter(|leader| !leader.dead);
        let leaders: Vec<_> = leaders.map(|it| format!("{:?} flushed {}", it.proposer, it.flushed)).collect();
        format!("{:?} {leaders:?}", self.nodes.iter().map(node).collect::<Vec<_>>())
    }

    fn go_on_until(&mut self, deadline: u64, done: impl Fn(&World<'a>) -> bool) {
        while self.now < deadline && !done(self) {
            let Some(((at, _), event)) = self.events.pop_first() else {
                return;
            };
            self.now = at;
            self.happen(event);
            if self.sequence.is_multiple_of(16) {
                self.oracle.check(&self.nodes);
            }
        }
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.sequence += 1;
        self.events.insert((self.now + delay, self.sequence), event);
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::ToNode { node, conn, message } => {
                self.nodes[node].receive(conn, message);
                self.look_at(node);
            }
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
            Event::WorkDone { .. } | Event::Pull { .. } | Event::Pulled { .. } => {}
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
                if self.nodes[node].acceptor.is_none() {
                    self.nodes[node].start();
                    let boot = self.nodes[node].boot;
                    self.after(1, Event::Pull { node, boot });
                }
            }
            Event::Step { leader } => self.step(leader),
            Event::Mischief => self.mischief(),
        }
    }

    /// Sends the node's replies, and schedules the completion of its disk's work.
    fn look_at(&mut self, id: usize) {
        let node = &mut self.nodes[id];
        let boot = node.boot;
        for (conn, message) in std::mem::take(&mut node.replies) {
            let Some((leader, _)) = self.conns.get(&conn).copied() else {
                continue;
            };
            self.send(Place::Node(id), Place::Leader(leader), move || Event::FromNode { conn, message: message.clone() });
        }
        if std::mem::take(&mut self.nodes[id].work_began) {
            let slow = self.random.chance(50);
            let delay = self.random.between(0, if slow { 150 } else { 6 });
            self.after(delay, Event::WorkDone { node: id, boot });
        }
        if self.nodes[id].wants.take().is_some() {
            self.after(1, Event::Pull { node: id, boot });
        }
    }

    /// A node that lags asks a random peer, and tries again until it has what it needs.
    fn pull(&mut self, id: usize) {
        let boot = self.nodes[id].boot;
        let Some(recovery) = self.nodes[id].acceptor.as_ref().and_then(|acceptor| acceptor.recovery()) else {
            return;
        };
        let peer = self.random.below(NODES);
        if peer != id {
            self.pull_from(id, peer, recovery);
        }
        self.after(10, Event::Pull { node: id, boot });
    }

    fn send(&mut self, from: Place, to: Place, event: impl Fn() -> Event) {
        if self.cut.contains(&(from, to)) {
            return;
        }
        let Some(faults) = self.faults else {
            self.after(1, event());
            return;
        };
        if self.random.chance(faults.loss) {
            return;
        }
        let copies = if self.random.chance(faults.duplicate) { 2 } else { 1 };
        for _ in 0..copies {
            let late = self.random.chance(faults.reorder);
            let delay = if late { self.random.between(2, 400) } else { 2 };
            self.after(delay, event());
        }
    }

    fn new_leader(&mut self) {
        let leader = Leader::new(NODES, &mut self.random);
        self.leaders.push(leader);
        let leader = self.leaders.len() - 1;
        self.after(1, Event::Step { leader });
    }

    /// One tick of a leader's clock.
    fn step(&mut self, id: usize) {
        let leader = &mut self.leaders[id];
        if leader.dead {
            return;
        }
        if leader.launched() && (self.faults.is_none() || self.random.chance(300)) {
            leader.resume(&mut self.random, self.now);
        }
        leader.write(&mut self.random, self.now);
        leader.proposer.tick(self.now, &mut leader.actions);
        for member in 0..NODES {
            let waits = self.leaders[id].proposer.stage(member) == Stage::Absent;
            if self.leaders[id].conns[member].is_none() || (waits && self.random.chance(50)) {
                self.connect(id, member);
            }
        }
        self.take_actions(id);
        self.leaders[id].let_wal_go(&mut self.random);
        self.after(7, Event::Step { leader: id });
    }

    fn connect(&mut self, leader: usize, member: usize) {
        let conn = ConnId(self.conns.len() as u64 + 1);
        self.conns.insert(conn, (leader, member));
        if let Some(old) = self.leaders[leader].conns[member].replace(conn) {
            let gone = move || Event::ToNode { node: member, conn: old, message: ToNode::Gone };
            self.send(Place::Leader(leader), Place::Node(member), gone);
        }
        let hello = move || Event::ToNode { node: member, conn, message: ToNode::Hello };
        self.send(Place::Leader(leader), Place::Node(member), hello);
    }

    fn leader_receives(&mut self, conn: ConnId, message: FromNode) {
        let Some((id, member)) = self.conns.get(&conn).copied() else {
            return;
        };
        let leader = &mut self.leaders[id];
        if leader.dead || leader.conns[member] != Some(conn) {
            return;
        }
        leader.receive(member, message, self.now).unwrap_or_else(|error| panic!("a leader found: {error}"));
        self.take_actions(id);
    }

    fn take_actions(&mut self, id: usize) {
        for action in std::mem::take(&mut self.leaders[id].actions) {
            let leader = &mut self.leaders[id];
            match action {
                Action::Send { member, term, message } => {
                    let Some(conn) = leader.conns[member] else {
                        continue;
                    };
                    let message = match message {
                        Message::VoteRequest => {
                            self.stood.entry(term).or_default().insert(id);
                            ToNode::Vote(term)
                        }
                        Message::Configure(_) => unreachable!("the members never change"),
                        Message::Elected(history) => ToNode::Elected(term, history),
                        Message::Append { begin, length, commit } => {
                            ToNode::Append { term, begin, commit, wal: leader.read(begin, length) }
                        }
                    };
                    let event = move || Event::ToNode { node: member, conn, message: message.clone() };
                    self.send(Place::Leader(id), Place::Node(member), event);
                }
                Action::Disconnect { member, .. } => {
                    leader.conns[member] = None;
                    leader.proposer.disconnected(member);
                }
                Action::Connect { .. } | Action::Retire { .. } => unreachable!("the members never change"),
                Action::Won { term, start } => self.oracle.won(id, term, start),
                Action::Committed(commit) => {
                    let term = leader.term();
                    self.oracle.committed(term, commit, leader.wal.as_ref(), &self.nodes);
                }
                Action::Lost { .. } | Action::Fenced { .. } => {
                    self.seen.lost += u64::from(matches!(action, Action::Lost { .. }));
                    leader.dead = true;
                    if self.faults.is_none() {
                        self.new_leader();
                    }
                }
            }
        }
    }

    /// Whether this fault happens now. Records it for the code that shrinks failures.
    fn goes_wrong(&mut self, what: String) -> bool {
        let number = self.mischief_wanted;
        self.mischief_wanted += 1;
        let is_wanted = !self.plan.without.contains(&number);
        if is_wanted {
            self.mischief.borrow_mut().push((number, format!("{:>6} ms  {what}", self.now)));
        }
        is_wanted
    }

    fn mischief(&mut self) {
        let Some(faults) = self.faults else {
            return;
        };
        let all = self.random.chance(faults.all_crash);
        for node in 0..NODES {
            if (all || self.random.chance(faults.node_crash))
                && self.nodes[node].acceptor.is_some()
                && self.goes_wrong(format!("node {node} loses power"))
            {
                self.nodes[node].crash(&mut self.random);
                let down = self.random.between(1, 300);
                self.after(down, Event::Restart { node });
            }
            self.nodes[node].persist_commit();
            self.look_at(node);
        }
        let alive: Vec<usize> = (0..self.leaders.len()).filter(|id| !self.leaders[*id].dead).collect();
        for id in &alive {
            if self.random.chance(faults.leader_death) && self.goes_wrong(format!("leader {id} dies")) {
                self.leaders[*id].dead = true;
            } else if self.leaders[*id].wal.is_some()
                && self.random.chance(faults.worker_restart)
                && self.goes_wrong(format!("the worker of leader {id} starts again"))
            {
                self.leaders[*id].resume(&mut self.random, self.now);
                self.take_actions(*id);
            }
        }
        let another = alive.is_empty() || (alive.len() < 4 && self.random.chance(faults.new_leader));
        if another && self.goes_wrong(format!("leader {} comes up", self.leaders.len())) {
            self.new_leader();
        }
        if self.random.chance(faults.heal) && !self.cut.is_empty() && self.goes_wrong("links are whole again".into()) {
            self.cut.clear();
        }
        if self.random.chance(faults.partition) {
            self.partition(&alive);
        }
        self.after(20, Event::Mischief);
    }

    /// Cuts a node off from some other nodes and leaders, in one direction or both.
    fn partition(&mut self, alive: &[usize]) {
        let node = Place::Node(self.random.below(NODES));
        let mut others: Vec<Place> = (0..NODES).map(Place::Node).collect();
        others.extend(alive.iter().map(|id| Place::Leader(*id)));
        let mut cuts = Vec::new();
        for other in others {
            if self.random.chance(400) {
                cuts.push((node, other));
            }
            if self.random.chance(400) {
                cuts.push((other, node));
            }
        }
        if self.goes_wrong(format!("nothing gets through: {cuts:?}")) {
            self.cut.extend(cuts);
        }
    }
}
