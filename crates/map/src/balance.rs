//! Chooses pageservers for tenants, by free space and load.
//!
//! A tenant has a weight. A pageserver's cost is the weight of its tenants for each core, divided by the free share of its disk.

use ironpage_layout::{NodeId, TenantId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A tenant with a running endpoint weighs as much as so many that sleep.
const AWAKE_WEIGHT: u64 = 10;
/// A disk that would have less than this share free takes a tenant only if all others are as full.
const FREE_SHARE_MIN: f64 = 0.1;

/// A pageserver that answers and is not draining.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    pub cores: u64,
    pub free_bytes: u64,
    /// 0 if the disk does not say.
    pub total_bytes: u64,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct Demand {
    pub is_awake: bool,
    pub bytes: u64,
}

impl Demand {
    fn weight(self) -> u64 {
        if self.is_awake { AWAKE_WEIGHT } else { 1 }
    }
}

/// The pageservers that may get tenants, with the tenants that they have.
#[derive(Default)]
pub struct Plan {
    nodes: BTreeMap<NodeId, Node>,
}

struct Node {
    capacity: Capacity,
    weight: u64,
    /// The tenants that may move.
    tenants: Vec<(TenantId, Demand)>,
}

impl Node {
    fn free_share(&self, more_bytes: u64) -> f64 {
        match self.capacity {
            Capacity { total_bytes: 0, .. } => 1.0,
            Capacity { free_bytes, total_bytes, .. } => {
                (free_bytes.saturating_sub(more_bytes) as f64 / total_bytes as f64).max(0.001)
            }
        }
    }

    fn cost(&self, more_weight: u64, more_bytes: u64) -> f64 {
        (self.weight + more_weight) as f64 / self.capacity.cores.max(1) as f64 / self.free_share(more_bytes)
    }

    /// The order of the tenants during a rebalance. The small ones move first, and come last.
    fn turn((_, demand): &(TenantId, Demand)) -> Reverse<u64> {
        Reverse(demand.bytes)
    }

    fn take(&mut self, demand: Demand) {
        self.weight += demand.weight();
        self.capacity.free_bytes = self.capacity.free_bytes.saturating_sub(demand.bytes);
    }
}

impl Plan {
    pub fn add_pageserver(&mut self, id: NodeId, capacity: Capacity) {
        self.nodes.insert(id, Node { capacity, weight: 0, tenants: Vec::new() });
    }

    /// Counts a tenant that is on `pageserver`, or on its way there.
    pub fn add_tenant(&mut self, pageserver: NodeId, tenant: TenantId, demand: Demand) {
        if let Some(node) = self.nodes.get_mut(&pageserver) {
            node.weight += demand.weight();
            node.tenants.push((tenant, demand));
        }
    }

    /// Chooses a pageserver other than `except`, and counts the tenant there. `None` if there is none.
    pub fn place(&mut self, demand: Demand, except: Option<NodeId>) -> Option<NodeId> {
        let best = self.best(demand, except)?;
        self.nodes.get_mut(&best)?.take(demand);
        Some(best)
    }

    /// Like [`Plan::place`], but takes `preferred` unless it is full or costs a quarter more than the best.
    pub fn place_near(&mut self, demand: Demand, except: NodeId, preferred: Option<NodeId>) -> Option<NodeId> {
        let best = self.best(demand, Some(except))?;
        let cost = |id: &NodeId| self.nodes.get(id).map(|node| node.cost(demand.weight(), demand.bytes));
        let has_room = |id: &NodeId| self.nodes.get(id).is_some_and(|node| node.free_share(0) >= FREE_SHARE_MIN);
        let chosen = preferred.filter(|id| has_room(id) && cost(id) <= cost(&best).map(|cost| cost * 1.25)).unwrap_or(best);
        self.nodes.get_mut(&chosen)?.take(demand);
        Some(chosen)
    }

    /// The moves after which no other one lowers the highest cost by more than a tenth. Each tenant moves once at most.
    pub fn rebalance(mut self) -> Vec<(TenantId, NodeId)> {
        self.nodes.values_mut().for_each(|node| node.tenants.sort_by_key(Node::turn));
        let before = self.places();
        // A later step may take a tenant further, or back. Each lowers the highest cost, so the steps end.
        while self.relieve_busiest().is_some() {}
        self.places().into_iter().filter(|(tenant, to)| before.get(tenant) != Some(to)).collect()
    }

    fn places(&self) -> BTreeMap<TenantId, NodeId> {
        self.nodes.iter().flat_map(|(id, node)| node.tenants.iter().map(|(tenant, _)| (*tenant, *id))).collect()
    }

    fn relieve_busiest(&mut self) -> Option<()> {
        let (&from, node) = self.nodes.iter().max_by(|(_, a), (_, b)| a.cost(0, 0).total_cmp(&b.cost(0, 0)))?;
        let candidate = |is_awake: bool| {
            let index = node.tenants.iter().rposition(|(_, demand)| demand.is_awake == is_awake)?;
            let demand = node.tenants[index].1;
            let to = self.best(demand, Some(from))?;
            let there = self.nodes.get(&to).filter(|there| there.free_share(demand.bytes) >= FREE_SHARE_MIN)?;
            (there.cost(demand.weight(), demand.bytes) < node.cost(0, 0) * 0.9).then_some((index, to))
        };
        let (index, to) = candidate(true).or_else(|| candidate(false))?;
        let node = self.nodes.get_mut(&from)?;
        let (tenant, demand) = node.tenants.remove(index);
        (node.weight, node.capacity.free_bytes) = (node.weight - demand.weight(), node.capacity.free_bytes + demand.bytes);
        let there = self.nodes.get_mut(&to)?;
        there.take(demand);
        let index = there.tenants.partition_point(|other| Node::turn(other) <= Node::turn(&(tenant, demand)));
        there.tenants.insert(index, (tenant, demand));
        Some(())
    }

    fn best(&self, demand: Demand, except: Option<NodeId>) -> Option<NodeId> {
        let rank = |node: &Node| (node.free_share(demand.bytes) < FREE_SHARE_MIN, node.cost(demand.weight(), demand.bytes));
        let ranked = self.nodes.iter().filter(|(id, _)| Some(**id) != except).map(|(id, node)| (rank(node), *id));
        ranked.min_by(|(a, _), (b, _)| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1))).map(|(_, id)| id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::id;

    const ASLEEP: Demand = Demand { is_awake: false, bytes: 0 };
    const AWAKE: Demand = Demand { is_awake: true, bytes: 0 };

    /// Each pageserver has its cores, and so many of 1000 bytes free.
    fn plan(pageservers: &[(u64, u64)]) -> Plan {
        let mut plan = Plan::default();
        for (id, &(cores, free_bytes)) in (1..).zip(pageservers) {
            plan.add_pageserver(NodeId(id), Capacity { cores, free_bytes, total_bytes: 1000 });
        }
        plan
    }

    fn counts(chosen: impl Iterator<Item = NodeId>) -> [usize; 3] {
        let mut counts = [0; 3];
        chosen.for_each(|node| counts[node.0 as usize - 1] += 1);
        counts
    }

    #[test]
    fn new_tenants_go_by_cores_and_free_space_and_avoid_a_full_disk() {
        let spread = |pageservers| {
            let mut plan = plan(pageservers);
            counts((0..60).filter_map(|_| plan.place(ASLEEP, None)))
        };
        assert_eq!(spread(&[(4, 800), (4, 800), (4, 800)]), [20, 20, 20]);
        assert_eq!(spread(&[(8, 800), (4, 800), (64, 50)]), [40, 20, 0]);
        assert_eq!(spread(&[(4, 200), (4, 400), (4, 600)]), [10, 20, 30]);
        assert_eq!(spread(&[(4, 50)]), [60, 0, 0], "a full disk is better than none");
    }

    #[test]
    fn a_tenant_that_does_not_fit_goes_elsewhere() {
        let mut plan = plan(&[(64, 500), (1, 900)]);
        assert_eq!(plan.place(Demand { is_awake: true, bytes: 450 }, None), Some(NodeId(2)));
    }

    #[test]
    fn a_rebalance_evens_the_load_and_leaves_an_even_cluster_alone() {
        let moves = |tenants: &[(u64, Demand)]| {
            let mut plan = plan(&[(4, 800); 3]);
            tenants.iter().enumerate().for_each(|(number, (node, demand))| plan.add_tenant(NodeId(*node), id(number), *demand));
            counts(plan.rebalance().into_iter().map(|(_, to)| to))
        };
        assert_eq!(moves(&[(1, ASLEEP); 9]), [0, 3, 3]);
        assert_eq!(moves(&[(1, AWAKE), (1, AWAKE), (2, ASLEEP)]), [0, 0, 1]);
        assert_eq!(moves(&[(1, ASLEEP), (1, ASLEEP), (2, ASLEEP), (3, ASLEEP)]), [0; 3]);
        assert_eq!(moves(&[(1, AWAKE)]), [0; 3]);
    }

    #[test]
    fn a_second_rebalance_moves_nothing() {
        // The digits of the case are the sizes of five tenants, which all begin on the largest disk.
        for case in 0..6_u64.pow(5) {
            let demand = |number| {
                let digit = case / 6_u64.pow(number) % 6;
                Demand { is_awake: digit >= 3, bytes: [10, 60, 200][digit as usize % 3] }
            };
            let mut places: BTreeMap<_, _> = (0..5).map(|number| (id(number as usize), (NodeId(1), demand(number)))).collect();
            let mut rebalance = || {
                let mut plan = Plan::default();
                for (node, total_bytes) in [(NodeId(1), 4000), (NodeId(2), 400), (NodeId(3), 300)] {
                    let used: u64 = places.values().filter(|(on, _)| *on == node).map(|(_, demand)| demand.bytes).sum();
                    plan.add_pageserver(node, Capacity { cores: 2, free_bytes: total_bytes - used, total_bytes });
                }
                places.iter().for_each(|(tenant, (node, demand))| plan.add_tenant(*node, *tenant, *demand));
                let moves = plan.rebalance();
                moves.iter().for_each(|(tenant, to)| places.get_mut(tenant).unwrap().0 = *to);
                moves.len()
            };
            assert!(rebalance() > 0 && rebalance() == 0, "case {case}");
        }
    }
}
