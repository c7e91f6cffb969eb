//! Connects leaders to nodes, and carries out the actions of their proposers.

use super::leader::{Leader, Link, Start};
use super::node::{FromNode, ToNode};
use super::reads::Clock;
use super::{Event, Place, Situation, World};
use ironpage_consensus::ConnId;
use ironpage_consensus::proposer::{Action, Message, Stage, Voters};

/// A connection that some node has accepted.
#[derive(Clone, Copy)]
pub struct Connection {
    pub leader: usize,
    member: usize,
    pub node: usize,
    /// The node's count of deleted copies at that time. A deletion closes all connections.
    deletions: u64,
}

impl World<'_> {
    pub(super) fn connection(&self, conn: ConnId) -> Option<Connection> {
        self.conns.get((conn.0 as usize).checked_sub(1)?).copied()
    }

    /// Starts a launcher. It may have read the record long ago.
    pub(super) fn new_leader(&mut self) {
        let is_stale = self.faults.is_some() && self.random.chance(200);
        let (record, addresses) = match is_stale {
            true => self.records[self.random.below(self.records.len())].clone(),
            false => (*self.record(), self.roster.addresses.clone()),
        };
        self.seen.count_if(Situation::LaunchWithStaleRecord, record.membership != self.record().membership);
        let start = if record.membership.is_set() {
            let addresses = record.membership.ids().filter_map(|id| addresses.get(&id).copied()).collect();
            Start { addresses, voters: Voters::Unknown }
        } else {
            Start { addresses: self.founders.ids().map(|id| self.records[0].1[&id]).collect(), voters: Voters::Given }
        };
        let clock = Clock::of(self.plan.seed, Place::Leader(self.leaders.len()));
        self.leaders.push(Leader::new(start, clock, &mut self.random));
        self.after(1, Event::Step { leader: self.leaders.len() - 1 });
    }

    /// One tick of a leader's clock.
    pub(super) fn step(&mut self, id: usize) {
        let leader = &mut self.leaders[id];
        if leader.dead {
            return;
        }
        if leader.launched() && (self.faults.is_none() || self.random.chance(300)) {
            leader.resume(&mut self.random, self.now);
        }
        leader.write(&mut self.random, self.now);
        leader.proposer.tick(self.now, &mut leader.actions);
        self.take_actions(id);
        for member in 0..self.leaders[id].links.len() {
            let Link { address, conn } = self.leaders[id].links[member];
            let waits = self.leaders[id].proposer.stage(member) == Stage::Absent;
            if address.is_some() && (conn.is_none() || (waits && self.random.chance(50))) {
                self.connect(id, member);
            }
        }
        self.leaders[id].let_wal_go(&mut self.random);
        self.after(7, Event::Step { leader: id });
    }

    fn connect(&mut self, leader: usize, member: usize) {
        self.close(leader, member);
        let link = &mut self.leaders[leader].links[member];
        // If nobody listens, the leader waits as for a hello that got lost.
        link.conn = Some(ConnId::NOBODY);
        if let Some(node) = self.nodes.iter().position(|node| Some(node.address) == link.address && !node.is_lost) {
            self.conns.push(Connection { leader, member, node, deletions: self.nodes[node].deletions });
            link.conn = Some(ConnId(self.conns.len() as u64));
            self.send_to_member(leader, member, ToNode::Hello);
        }
    }

    fn close(&mut self, leader: usize, member: usize) {
        self.send_to_member(leader, member, ToNode::Gone);
        self.leaders[leader].links[member].conn = None;
    }

    fn send_to_member(&mut self, leader: usize, member: usize, message: ToNode) {
        let Some(conn) = self.leaders[leader].links[member].conn else { return };
        if let Some(Connection { node, .. }) = self.connection(conn) {
            self.send(Place::Leader(leader), Place::Node(node), Event::ToNode { conn, message });
        }
    }

    pub(super) fn node_receives(&mut self, conn: ConnId, message: ToNode) {
        let Connection { node, deletions, .. } = self.connection(conn).expect("it was opened");
        if self.nodes[node].deletions == deletions {
            self.nodes[node].receive(conn, message);
        } else {
            self.nodes[node].replies.push((conn, FromNode::Deleted));
        }
        self.look_at(node);
    }

    pub(super) fn leader_receives(&mut self, conn: ConnId, message: FromNode) {
        let Connection { leader: id, member, node, .. } = self.connection(conn).expect("it was opened");
        let leader = &mut self.leaders[id];
        if leader.dead || leader.links.get(member).is_none_or(|link| link.conn != Some(conn)) {
            return;
        }
        leader.receive(member, self.nodes[node].id, message, self.now).unwrap_or_else(|error| panic!("a leader found: {error}"));
        self.take_actions(id);
    }

    pub(super) fn take_actions(&mut self, id: usize) {
        for action in std::mem::take(&mut self.leaders[id].actions) {
            let leader = &mut self.leaders[id];
            match action {
                Action::Send { member, term, message } => {
                    let message = match message {
                        Message::VoteRequest => {
                            self.stood.entry(term).or_default().insert(id);
                            ToNode::Vote(term)
                        }
                        Message::Configure(announcement) => ToNode::Configure(Box::new(announcement)),
                        Message::Elected(history) => ToNode::Elected(term, leader.stamp(self.now), history),
                        Message::Append { begin, length, commit } => {
                            ToNode::Append { term, stamp: leader.stamp(self.now), begin, commit, wal: leader.read(begin, length) }
                        }
                    };
                    self.send_to_member(id, member, message);
                }
                Action::Disconnect { member, .. } => leader.disconnect(member),
                Action::Connect { member, address, .. } => {
                    leader.links.resize(leader.links.len().max(member + 1), Link::default());
                    leader.links[member].address = Some(address);
                    self.connect(id, member);
                }
                Action::Retire { member } => {
                    leader.links[member].address = None;
                    self.seen.count(Situation::ConnectionRetired);
                    self.close(id, member);
                }
                Action::Won { term, start } => {
                    let membership = leader.proposer.announcement().membership;
                    self.seen.count_if(Situation::WonWhileJoint, membership.is_joint());
                    self.note(|_| {
                        format!("leader {id} wins term {term} from {start} on, under revision {}", membership.revision)
                    });
                    self.oracle.won(id, term, start, &membership);
                    self.begin_wait(id, term);
                }
                Action::Committed(commit) => {
                    self.oracle.committed(leader.term(), commit, leader.wal.as_ref(), &self.nodes);
                    self.seen.count_if(Situation::CommitWhileJoint, self.record().membership.is_joint());
                    self.committed_at = self.now;
                    self.check_disks();
                }
                Action::Lost { seen } | Action::Fenced { seen } => {
                    let is_lost = matches!(action, Action::Lost { .. });
                    let is_by_floor = !is_lost && seen == leader.proposer.announcement().membership.floor;
                    self.seen.count_if(Situation::ElectionLost, is_lost);
                    self.seen.count_if(Situation::FloorFencedLeader, is_by_floor);
                    leader.dead = true;
                    if self.wants_leader {
                        self.new_leader();
                    }
                }
            }
        }
    }
}
