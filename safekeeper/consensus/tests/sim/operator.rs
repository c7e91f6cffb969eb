//! The operator, who adds, removes and replaces safekeepers, and does not wait for one change before the next.

use super::node::Node;
use super::reads::Clock;
use super::{Event, Place, Situation, World};
use ironpage_consensus::planted::planted;
use ironpage_layout::NodeId;
use ironpage_layout::members::{Addresses, Members};
use std::net::SocketAddr;

/// The operator adds nodes only while there are fewer, except to replace lost ones.
const NODES_MAX: usize = 8;

#[derive(Clone, Default, Debug)]
pub struct Roster {
    /// The safekeepers that the driver may ask.
    pub addresses: Addresses,
    pub wanted: Members,
    wanted_before: Members,
}

impl World<'_> {
    /// Starts a node with a new id and an empty disk, and puts it on the roster.
    pub(super) fn add_node(&mut self, address: Option<SocketAddr>) -> NodeId {
        let id = NodeId(self.nodes.len() as u64 + 1);
        self.start_node(id, address.unwrap_or(SocketAddr::from(([127, 0, 0, 1], id.0 as u16))));
        id
    }

    fn start_node(&mut self, id: NodeId, address: SocketAddr) {
        let node = self.nodes.len();
        self.roster.addresses.insert(id, address);
        self.nodes.push(Node::new(id, address, Clock::of(self.plan.seed, Place::Node(node))));
        self.nodes[node].start(&self.roster.addresses);
        self.after(node as u64, Event::Ask { node });
    }

    /// The node with this id, unless its disk is lost.
    pub(super) fn find(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id && !node.is_lost)
    }

    fn is_usable(&self, id: NodeId) -> bool {
        self.roster.addresses.contains_key(&id) && self.find(id).is_some()
    }

    /// Whether each set of the recorded membership keeps a majority without this node.
    fn can_spare(&self, spared: NodeId) -> bool {
        let membership = self.record().membership;
        let stays = |id| id != spared && self.is_usable(id);
        if membership.is_set() { membership.is_quorum(stays) } else { self.founders.is_majority(stays) }
    }

    pub(super) fn pick(&mut self, ids: &[NodeId]) -> Option<NodeId> {
        (!ids.is_empty()).then(|| ids[self.random.below(ids.len())])
    }

    /// A new node, or one that is not wanted. That one may have been removed from the roster, and may still have a copy.
    fn newcomer(&mut self, wanted: &[NodeId]) -> NodeId {
        let spare = self.nodes.iter().filter(|node| !node.is_lost && !wanted.contains(&node.id));
        let spare: Vec<_> = spare.map(|node| node.id).collect();
        let is_new = self.nodes.len() < NODES_MAX && self.random.chance(400);
        let Some(id) = self.pick(&spare).filter(|_| !is_new) else { return self.add_node(None) };
        self.roster.addresses.insert(id, self.nodes[self.find(id).expect("it is not lost")].address);
        id
    }

    /// Wants other members: one or several in place of others, five instead of three and back, or the earlier ones again.
    pub(super) fn change_wanted(&mut self) {
        let mut wanted = self.roster.wanted.to_vec();
        let (removed, added) = match self.random.below(8) {
            0 | 1 if self.roster.wanted_before.ids().all(|id| self.is_usable(id)) && !self.roster.wanted_before.is_empty() => {
                wanted = self.roster.wanted_before.to_vec();
                (0, 0)
            }
            2 | 3 if wanted.len() == 3 => (0, 2),
            2..=4 if wanted.len() == 5 => (2, 0),
            5 => [(2, 2), (3, 3)][self.random.below(2)],
            _ => (1, 1),
        };
        let kept = wanted.len();
        for _ in 0..added {
            let id = self.newcomer(&wanted);
            wanted.push(id);
        }
        for gone in 0..removed {
            wanted.remove(self.random.below(kept - gone));
        }
        self.roster.wanted_before = std::mem::replace(&mut self.roster.wanted, wanted.into_iter().collect());
    }

    /// Takes an unwanted node off the roster without waiting for the change. It goes on running.
    pub(super) fn remove_early(&mut self) {
        let unwanted = self.roster.addresses.keys().copied().filter(|id| !self.roster.wanted.has(*id) && self.can_spare(*id));
        let Some(id) = self.pick(&unwanted.collect::<Vec<_>>()) else { return };
        if let Some(node) = self.find(id).filter(|_| self.goes_wrong(|| format!("safekeeper {id} is removed, and runs on"))) {
            self.roster.addresses.remove(&id);
            self.seen.count_if(Situation::RemovedNodeRuns, self.nodes[node].has_copy);
            self.nodes[node].is_recorded = false;
        }
    }

    pub(super) fn lose_disk(&mut self, id: NodeId) {
        let Some(node) = self.find(id).filter(|_| self.can_spare(id)) else { return };
        if !self.goes_wrong(|| format!("safekeeper {id} loses its disk")) {
            return;
        }
        self.nodes[node].crash(&mut self.random);
        self.nodes[node].is_lost = true;
        self.seen.count(Situation::DiskLost);
        self.seen.count_if(Situation::DiskLostWhileJoint, self.record().membership.is_joint());
        if planted("refilled-member-votes") {
            self.start_node(id, self.nodes[node].address);
        }
    }

    /// Takes the lost nodes off the roster, and wants new ones in their place.
    pub(super) fn replace_lost(&mut self) {
        for (lost, address) in self.roster.addresses.clone() {
            if self.find(lost).is_some() {
                continue;
            }
            self.roster.addresses.remove(&lost);
            if self.roster.wanted.has(lost) {
                let address = self.random.chance(500).then_some(address);
                self.seen.count_if(Situation::AddressReused, address.is_some());
                let new = self.add_node(address);
                self.roster.wanted = self.roster.wanted.ids().map(|id| if id == lost { new } else { id }).collect();
                self.note(|it| format!("safekeeper {new} at {address:?} replaces {lost}: {:?}", it.roster.wanted));
            }
        }
    }
}
