//! Finds the safekeepers that run, but do not count for the majority of some branch. This does not list all branches.

use super::probe::{self, PATIENCE};
use super::settings::Machine;
use ironpage_endpoint::api::{Api, BranchState, Kind};
use ironpage_layout::members::Safekeeper;
use ironpage_layout::{NodeId, TenantId, TimelineId};
use ironpage_storage_client::{self as client, Peer};
use std::collections::{BTreeMap, BTreeSet};

/// A daemon's status has room for this many timelines.
pub const LISTED_TIMELINES_MAX: usize = 4096;
/// The pageserver is asked about this many branches with the fewest copies.
const SUSPECTS_MAX: usize = 16;

type Name = (TenantId, TimelineId);
/// For each safekeeper that answers: its timelines, and whether each takes WAL.
type Listings = BTreeMap<NodeId, BTreeMap<Name, bool>>;

#[derive(Clone, Default)]
pub struct Faults {
    /// The safekeepers with a copy that is stopped or lost.
    pub damaged: BTreeSet<NodeId>,
    /// The safekeepers that do not answer. A hanging one still accepts connections, so its own machine does not report it.
    pub silent: BTreeSet<NodeId>,
}

pub fn faulty_safekeepers(machine: &Machine, asked: &[Safekeeper]) -> Faults {
    let first = list(asked);
    let stopped = first.iter().flat_map(|(id, all)| all.iter().filter(|(_, works)| !**works).map(|(name, _)| (*id, *name)));
    let faults = Vec::from_iter(stopped.chain(lost(machine, &first)));
    // A branch that is being created, moved or deleted looks the same for a moment.
    let second = list(&Vec::from_iter(asked.iter().filter(|line| faults.iter().any(|(id, _)| *id == line.id)).cloned()));
    let lasts = |(id, name): &(NodeId, Name)| second.get(id).is_none_or(|all| all.get(name) == first[id].get(name));
    let silent = asked.iter().map(|line| line.id).filter(|id| !first.contains_key(id)).collect();
    Faults { damaged: faults.into_iter().filter(lasts).map(|(id, _)| id).collect(), silent }
}

fn list(asked: &[Safekeeper]) -> Listings {
    Listings::from_iter(probe::each(asked, |line| {
        let reply = client::status(&Peer::safekeeper(line.id, line.address), PATIENCE).ok()?;
        Some((line.id, reply.timelines.iter().map(|it| ((it.tenant, it.timeline), it.stopped.is_empty())).collect()))
    }))
}

fn lost(machine: &Machine, listings: &Listings) -> Vec<(NodeId, Name)> {
    let lacks =
        |id, name: &Name| listings.get(&id).is_some_and(|all| all.len() < LISTED_TIMELINES_MAX && !all.contains_key(name));
    let holders = |name: &Name| listings.keys().filter(|id| !lacks(**id, name)).count();
    let names = BTreeSet::from_iter(listings.values().flat_map(BTreeMap::keys).copied());
    let mut suspects = Vec::from_iter(names.into_iter().filter(|name| holders(name) < machine.roster.copies.min(listings.len())));
    suspects.sort_by_cached_key(holders);
    suspects.truncate(SUSPECTS_MAX);
    let found = probe::each(&suspects, |name @ (tenant, timeline)| {
        let branch = Api::with_patience(machine.pageserver_http.clone(), PATIENCE).ancestor(*tenant, *timeline).ok();
        let members = branch.filter(|it| it.state == BranchState::Active && it.kind != Kind::Archive)?.safekeepers;
        Some(Vec::from_iter(members.into_iter().map(NodeId).filter(|id| lacks(*id, name)).map(|id| (id, *name))))
    });
    found.concat()
}
