//! Says how far branches and registers agree with the roster.

use super::Branches;
use crate::metadata::{BranchRecord, BranchState};
use ironpage_layout::NodeId;
use ironpage_layout::members::Members;
use ironpage_storage_api::moves::{Load, Moves, MovingBranch, MovingGenerationRecord};
use std::collections::BTreeMap;

/// Whether the branch is on `wanted`, and a majority of these knows it. Only safekeepers that are away may still have to be told.
fn has_arrived(branch: &BranchRecord, wanted: Members) -> bool {
    let is_known = |it: &ironpage_layout::members::Assignment| it.membership.is_quorum(|node| !it.untold.has(node));
    *branch.safekeepers == *wanted && branch.assignment.as_deref().is_none_or(|it| !it.membership.is_joint() && is_known(it))
}

impl Branches {
    pub fn moves(&self) -> Moves {
        let (state, roster) = (self.state(), self.pool().roster());
        let tenant_name = |id| state.tenant(id).map_or_else(|| id.to_string(), |tenant| tenant.name.clone());
        let numbers = |ids: &[NodeId]| ids.iter().map(|id| id.0).collect();
        let (mut moves, mut loads) = (Moves { serial: roster.as_ref().map(|it| it.serial), ..Moves::default() }, BTreeMap::new());
        let mut count = |node: NodeId, branches, registers| {
            let load = loads.entry(node).or_insert(Load { id: node.0, branches: 0, registers: 0 });
            (load.branches, load.registers) = (load.branches + branches, load.registers + registers);
        };
        for branch in state.branches().filter(|branch| branch.state == BranchState::Active && !branch.safekeepers.is_empty()) {
            moves.written_branches += 1;
            let next = branch.assignment.iter().flat_map(|assignment| assignment.membership.next.ids());
            let newcomers = next.filter(|node| !branch.safekeepers.contains(node));
            branch.safekeepers.iter().copied().chain(newcomers).for_each(|node| count(node, 1, 0));
            if let Some(wanted) = roster.as_ref().map(|it| it.wanted(branch.timeline)).filter(|it| !has_arrived(branch, *it)) {
                moves.branches.push(MovingBranch {
                    tenant: tenant_name(branch.tenant),
                    name: branch.name.clone(),
                    id: branch.timeline,
                    members: numbers(&branch.safekeepers),
                    wanted: numbers(&wanted),
                    obstacle: self.shared.moves.moving.borrow().get(&(branch.tenant, branch.timeline)).cloned().flatten(),
                });
            }
        }
        if let Some(roster) = roster {
            roster.safekeepers.iter().for_each(|safekeeper| count(safekeeper.id, 0, 0));
            for place in self.mirrors().registers() {
                place.membership.iter().flat_map(|membership| membership.ids()).for_each(|node| count(node, 0, 1));
                if !place.membership.is_some_and(|it| !it.is_joint() && it.members == roster.staying()) {
                    moves.registers.push(MovingGenerationRecord { tenant: tenant_name(place.tenant), obstacle: place.obstacle });
                }
            }
            // Nobody reports on a tenant that is between two pageservers.
            for tenant in self.placements().map(|placements| placements.map()).iter().flat_map(|map| map.tenants()) {
                if self.is_arriving(tenant.id) {
                    moves.registers.push(MovingGenerationRecord { tenant: tenant.name.clone(), obstacle: None });
                }
            }
            // Nothing of an unrecovered tenant moves. A safekeeper that leaves may have its WAL, and once an `abandon` is complete,
            // the tenant could not go on without its lost majority.
            let is_changing = roster.safekeepers.len() > roster.staying().len() || !roster.abandoned.is_empty();
            for tenant in self.unrecovered().into_iter().filter(|_| is_changing) {
                moves.registers.push(MovingGenerationRecord { obstacle: Some(tenant.to_string()), tenant: tenant.name });
            }
        }
        Moves { safekeepers: loads.into_values().collect(), ..moves }
    }
}
