//! Which machine runs which storage daemon, and the changes of the safekeeper list and of etcd that follow from that. This does no I/O.

use crate::machine::ports::{ETCD_CLIENT_OFFSET, ETCD_PEER_OFFSET, PAGESERVER_OFFSET, SAFEKEEPER_OFFSET};
use ironpage_agent_wire::machines::{MachineId, Role, Secret};
use ironpage_layout::NodeId;
use ironpage_layout::members::{MEMBERS_MAX, Roster, Safekeeper, Zone};
use ironpage_storage_client::Peer;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Two members would both have to work, so etcd has one until there are this many machines.
const ETCD_MEMBERS: usize = 3;

pub type Zones = BTreeMap<MachineId, Zone>;

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The pageserver host comes first.
    pub sites: Vec<Site>,
    /// When that machine became the host, in seconds since 1970 UTC. Joined machines take no settings from an earlier one.
    pub host_since: u64,
    /// No id is given out twice.
    pub highest_safekeeper: u64,
    pub highest_pageserver: u64,
    /// The safekeepers of removed machines. Each stays in the list until another can take its place.
    pub lost: BTreeSet<u64>,
    /// The pageservers of earlier hosts. The next `ironpage up` gives their tenants to the others.
    pub lost_pageservers: BTreeSet<u64>,
    /// Whether the bucket has a lost cluster, so that `ironpage restore` must make the first start.
    pub awaits_restore: bool,
    /// Whether there has been a safekeeper list. A missing one is never made again.
    pub has_roster: bool,
    /// Whether the host's pageserver has made the cluster map. The others start only then.
    pub has_map: bool,
    /// `None` if the operator runs etcd, or the cluster has no map.
    pub etcd: Option<Etcd>,
}

/// A machine with storage daemons.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Site {
    pub machine: MachineId,
    /// The id in its certificate. Each host has a new one, so that its predecessor can be refused.
    pub certified_as: MachineId,
    /// Its address, with its port base.
    pub base: SocketAddr,
    pub public_key: Vec<u8>,
    pub certificate: String,
    pub safekeeper: Option<Duty>,
    pub pageserver: Option<Duty>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Duty {
    pub id: u64,
    pub address: SocketAddr,
    pub stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// It is not in the safekeeper list or the cluster map yet.
    Starting {
        replaces: Option<u64>,
    },
    Listed,
    Retired,
}

/// An etcd cluster. Its members never change: another cluster takes its place (docs/decisions/0057).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Etcd {
    pub name: String,
    pub members: BTreeSet<MachineId>,
    /// Its own CA, and the one certificate of its members and clients.
    pub authority: String,
    pub identity: Secret,
    /// Whether the cluster map has been written to it.
    pub is_filled: bool,
}

impl Duty {
    pub fn is_starting(&self) -> bool {
        matches!(self.stage, Stage::Starting { .. })
    }

    pub fn is_active(&self) -> bool {
        self.stage != Stage::Retired
    }
}

impl Site {
    pub fn new(machine: MachineId, base: SocketAddr, public_key: Vec<u8>) -> Site {
        Site { machine, certified_as: machine, base, public_key, certificate: String::new(), safekeeper: None, pageserver: None }
    }

    pub fn address(&self, offset: u16) -> SocketAddr {
        SocketAddr::new(self.base.ip(), self.base.port().saturating_add(offset))
    }

    /// For clients, and for the other members.
    pub fn etcd_addresses(&self) -> [SocketAddr; 2] {
        [ETCD_CLIENT_OFFSET, ETCD_PEER_OFFSET].map(|offset| self.address(offset))
    }

    pub fn duties(&self) -> impl Iterator<Item = (Role, Duty)> + use<> {
        [(Role::Safekeeper, self.safekeeper), (Role::Pageserver, self.pageserver)]
            .into_iter()
            .filter_map(|(role, duty)| Some((role, duty?)))
    }
}

impl Plan {
    pub fn site(&self, machine: MachineId) -> Option<&Site> {
        self.sites.iter().find(|site| site.machine == machine)
    }

    pub fn site_of(&self, role: Role, id: u64) -> Option<&Site> {
        self.sites.iter().find(|site| site.duties().any(|(has, duty)| (has, duty.id) == (role, id)))
    }

    /// The HTTP APIs of the joined machines' pageservers that the cluster map has.
    pub fn joined_pageservers(&self) -> Vec<Peer> {
        let all = self.sites.iter().filter(|site| site.machine != MachineId::HOST).filter_map(|site| site.pageserver);
        let api = |Duty { id, address, .. }| Peer {
            name: format!("pageserver-{id}"),
            address: SocketAddr::new(address.ip(), address.port().saturating_add(1)),
        };
        all.filter(|duty| duty.stage == Stage::Listed).map(api).collect()
    }

    /// Gives a site the daemon with the id `found`, if the cluster has that at its address, and otherwise a new one. `listed` are the
    /// cluster's daemons of that role.
    pub fn assign(
        &mut self,
        machine: MachineId,
        role: Role,
        found: Option<u64>,
        listed: &BTreeMap<u64, SocketAddr>,
    ) -> Result<&mut Duty, String> {
        let (is_taken, name) = (found.and_then(|id| self.site_of(role, id)).is_some_and(|it| it.machine != machine), role.name());
        let site = self.sites.iter_mut().find(|site| site.machine == machine).expect("the caller has added the site");
        let (usual, highest, duty) = match role {
            Role::Safekeeper => (site.address(SAFEKEEPER_OFFSET), &mut self.highest_safekeeper, &mut site.safekeeper),
            _ => (site.address(PAGESERVER_OFFSET), &mut self.highest_pageserver, &mut site.pageserver),
        };
        *highest = listed.keys().copied().chain(found).fold(*highest, u64::max);
        if let Some((&id, &address)) = found.and_then(|id| listed.get_key_value(&id)) {
            if is_taken || address.ip() != usual.ip() {
                return Err(format!(
                    "its {name}.toml has the id {id}, and the cluster has that {name} at {address}. If that is this machine, add --listen {}. Otherwise remove the file",
                    address.ip()
                ));
            }
            self.lost.retain(|lost| role != Role::Safekeeper || *lost != id);
            return Ok(duty.insert(Duty { id, address, stage: Stage::Listed }));
        }
        let address = duty.map_or(usual, |duty| duty.address);
        match (role, listed.iter().find(|(_, there)| **there == address)) {
            // A pageserver with an empty disk recovers its tenants.
            (Role::Pageserver, Some((&id, _))) => Ok(duty.insert(Duty { id, address, stage: Stage::Listed })),
            (Role::Safekeeper, None) if listed.len() >= MEMBERS_MAX => {
                Err(format!("a cluster has {MEMBERS_MAX} safekeepers at most"))
            }
            _ => {
                *highest = highest.checked_add(1).filter(|id| u32::try_from(*id).is_ok()).ok_or("the ids are too large")?;
                Ok(duty.insert(Duty { id: *highest, address, stage: Stage::Starting { replaces: None } }))
            }
        }
    }

    pub fn retire(&mut self, role: Role, id: u64) {
        let duties = self
            .sites
            .iter_mut()
            .flat_map(|site| if role == Role::Safekeeper { &mut site.safekeeper } else { &mut site.pageserver });
        duties.filter(|duty| duty.id == id).for_each(|duty| duty.stage = Stage::Retired);
    }

    pub fn remove_site(&mut self, machine: MachineId) -> Option<Site> {
        let site = self.sites.extract_if(.., |site| site.machine == machine).next()?;
        self.lost.extend(site.safekeeper.map(|duty| duty.id));
        Some(site)
    }

    /// Lets the safekeeper of a dead machine leave, if all others are `fine` and no other change is under way. Returns its id, and the
    /// machine that gets a new one unless the list has enough without it.
    pub fn replace_absent(
        &mut self,
        dead: MachineId,
        roster: &Roster,
        fine: &BTreeSet<MachineId>,
        zones: &Zones,
    ) -> Option<(u64, Option<MachineId>)> {
        let old = roster.get(NodeId(self.site(dead)?.safekeeper?.id))?.id.0;
        let is_fine = |id| id == old || self.site_of(Role::Safekeeper, id).is_some_and(|site| fine.contains(&site.machine));
        let is_changing =
            !self.lost.is_empty() || self.sites.iter().filter_map(|site| site.safekeeper).any(|duty| duty.is_starting());
        if is_changing || !roster.safekeepers.iter().all(|line| !line.is_leaving && is_fine(line.id.0)) {
            return None;
        }
        if roster.safekeepers.len() > roster.copies {
            self.lost.insert(old);
            return Some((old, None));
        }
        let neighbours = |id| {
            roster
                .safekeepers
                .iter()
                .filter(|it| it.id.0 != old && it.zone.is_some() && it.zone.as_ref() == zones.get(&id))
                .count()
        };
        let spares =
            self.sites.iter().filter(|site| fine.contains(&site.machine) && site.safekeeper.is_none_or(|duty| !duty.is_active()));
        let spare = spares.map(|site| site.machine).min_by_key(|id| neighbours(*id))?;
        self.assign(spare, Role::Safekeeper, None, &addresses(Some(roster))).ok()?.stage =
            Stage::Starting { replaces: Some(old) };
        Some((old, Some(spare)))
    }

    /// Takes all steps that are due, and returns the list after them. `ready` are new safekeepers that answer, and `unneeded` those that
    /// no branch depends on. Store the list first: after a crash, the plan follows it.
    pub fn advance(&mut self, present: Option<&Roster>, ready: &[u64], unneeded: &[u64], zones: &Zones) -> Option<Roster> {
        let mut roster = present.cloned().or_else(|| (!self.has_roster).then(|| Roster::founding([])))?;
        roster.abandoned = roster.abandoned.ids().filter(|id| !unneeded.contains(&id.0)).collect();
        let gone = Vec::from_iter(roster.safekeepers.extract_if(.., |line| line.is_leaving && unneeded.contains(&line.id.0)));
        for (machine, duty) in self.sites.iter().filter_map(|site| Some((site.machine, site.safekeeper?))) {
            if let (Stage::Starting { replaces }, None) = (duty.stage, roster.get(NodeId(duty.id)))
                && ready.contains(&duty.id)
            {
                self.enlist(&mut roster, duty, replaces);
            }
            roster
                .safekeepers
                .iter_mut()
                .filter(|line| line.id.0 == duty.id)
                .for_each(|line| line.zone = zones.get(&machine).copied());
        }
        let spare = roster.safekeepers.iter().filter(|line| !line.is_leaving).count().saturating_sub(roster.copies);
        let lost = roster.safekeepers.iter_mut().filter(|line| !line.is_leaving && self.lost.contains(&line.id.0));
        lost.take(spare).for_each(|line| line.is_leaving = true);
        roster.check().ok()?;
        gone.iter().for_each(|line| self.retire(Role::Safekeeper, line.id.0));
        let listed =
            self.sites.iter_mut().flat_map(|site| &mut site.safekeeper).filter(|duty| roster.get(NodeId(duty.id)).is_some());
        listed.filter(|duty| duty.is_starting()).for_each(|duty| duty.stage = Stage::Listed);
        self.lost.retain(|id| roster.get(NodeId(*id)).is_some());
        let ids = roster.safekeepers.iter().chain(&gone).map(|line| line.id).chain(roster.abandoned.ids());
        (self.has_roster, self.highest_safekeeper) = (true, ids.map(|id| id.0).fold(self.highest_safekeeper, u64::max));
        Some(Roster { serial: roster.serial + u64::from(present != Some(&roster)), ..roster })
    }

    /// A new safekeeper takes the seat of the one that it replaces, of the one that had its address, or of a lost one.
    fn enlist(&self, roster: &mut Roster, duty: Duty, replaces: Option<u64>) {
        let at_address =
            roster.safekeepers.extract_if(.., |line| line.address == duty.address).next().filter(|line| !line.is_leaving);
        let is_replaced = |id| replaces.map_or(at_address.is_none() && self.lost.contains(&id), |replaced| replaced == id);
        let replaced = roster.safekeepers.iter_mut().find(|line| !line.is_leaving && is_replaced(line.id.0)).map(|line| {
            line.is_leaving = true;
            *line
        });
        let new = Safekeeper::new(NodeId(duty.id), duty.address);
        roster.safekeepers.push(Safekeeper { seat: replaced.or(at_address).unwrap_or(new).seat, ..new });
    }

    /// The machines that should run etcd: in different zones if possible, and otherwise those that run it now.
    pub fn etcd_members(&self, zones: &Zones) -> BTreeSet<MachineId> {
        let (mut chosen, runs) = (BTreeSet::new(), |id| self.etcd.as_ref().is_some_and(|etcd| etcd.members.contains(&id)));
        for _ in 0..if self.sites.len() < ETCD_MEMBERS { 1 } else { ETCD_MEMBERS } {
            let neighbours =
                |id| chosen.iter().filter(|other| zones.get(&id).is_some_and(|zone| zones.get(other) == Some(zone))).count();
            let others = self.sites.iter().map(|site| site.machine).filter(|id| !chosen.contains(id));
            let next = others.min_by_key(|id| (*id != MachineId::HOST, neighbours(*id), !runs(*id)));
            chosen.extend(next);
        }
        chosen
    }
}

/// The safekeepers of a list, for [`Plan::assign`].
pub fn addresses(roster: Option<&Roster>) -> BTreeMap<u64, SocketAddr> {
    roster.iter().flat_map(|roster| &roster.safekeepers).map(|line| (line.id.0, line.address)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct World {
        plan: Plan,
        roster: Option<Roster>,
    }

    impl World {
        fn of_three() -> World {
            let mut world = World::default();
            assert_eq!([0, 2, 3].map(|machine| world.join(machine, None)), [Ok(1), Ok(2), Ok(3)]);
            assert_eq!(world.step(&[1, 2], &[]), "");
            assert_eq!(world.step(&[1, 2, 3], &[]), "1 2 3");
            world
        }

        fn join(&mut self, machine: u8, found: Option<u64>) -> Result<u64, String> {
            let (mut plan, id) = (self.plan.clone(), MachineId(machine.into()));
            plan.sites.push(Site::new(id, ([10, 0, 0, machine], 1).into(), Vec::new()));
            let new = plan.assign(id, Role::Safekeeper, found, &addresses(self.roster.as_ref()))?.id;
            self.plan = plan;
            Ok(new)
        }

        /// Returns the list in short. Each step is also repeated as after a crash between the two writes.
        fn step(&mut self, ready: &[u64], unneeded: &[u64]) -> String {
            let mut before = self.plan.clone();
            self.roster = self.plan.advance(self.roster.as_ref(), ready, unneeded, &Zones::new());
            assert_eq!(before.advance(self.roster.as_ref(), ready, &[], &Zones::new()), self.roster);
            let text = self.roster.as_ref().map(Roster::to_string).unwrap_or_default();
            Vec::from_iter(text.split_whitespace().skip(4).filter(|word| *word != "safekeeper" && !word.contains(':'))).join(" ")
        }
    }

    #[test]
    fn a_new_machine_takes_the_seat_of_a_lost_one_once_its_safekeeper_answers() {
        let mut world = World::of_three();
        world.plan.remove_site(MachineId(2));
        assert_eq!((world.join(4, None), world.step(&[], &[2])), (Ok(4), "1 2 3".into()));
        assert_eq!(world.step(&[4], &[]), "1 2 leaving 3 4 seat 2");
        assert_eq!(world.step(&[], &[2]), "1 3 4 seat 2");
        world.plan.remove_site(MachineId(4));
        assert_eq!((world.join(4, None), world.step(&[5], &[])), (Ok(5), "1 3 5 seat 2".into()));
    }

    #[test]
    fn a_machine_keeps_its_safekeeper_only_while_the_list_has_that_at_its_address() {
        let mut world = World::of_three();
        world.plan.remove_site(MachineId(2));
        assert!(world.join(4, Some(2)).unwrap_err().contains("--listen 10.0.0.2"));
        assert_eq!((world.join(2, Some(2)), world.join(4, Some(7))), (Ok(2), Ok(8)));
        assert_eq!(world.step(&[8], &[]), "1 2 3 8");
    }

    #[test]
    fn an_absent_safekeeper_is_replaced_once_and_only_with_a_spare_while_the_others_work() {
        let replace = |world: &mut World, dead, fine: &[u64]| {
            let fine = fine.iter().copied().map(MachineId).collect();
            world.plan.replace_absent(MachineId(dead), world.roster.as_ref().unwrap(), &fine, &Zones::new())
        };
        let mut world = World::of_three();
        assert_eq!(replace(&mut world, 2, &[0, 3]), None);
        world.plan.sites.push(Site::new(MachineId(4), ([10, 0, 0, 4], 1).into(), Vec::new()));
        assert_eq!(replace(&mut world, 2, &[0, 4]), None);
        assert_eq!([(); 2].map(|()| replace(&mut world, 2, &[0, 3, 4])), [Some((2, Some(MachineId(4)))), None]);
        assert_eq!(world.step(&[4], &[]), "1 2 leaving 3 4 seat 2");
        assert_eq!((world.join(5, None), world.step(&[5], &[2])), (Ok(5), "1 3 4 seat 2 5".into()));
        assert_eq!([(); 2].map(|()| replace(&mut world, 3, &[0, 4, 5])), [Some((3, None)), None]);
        assert_eq!(world.step(&[], &[]), "1 3 leaving 4 seat 2 5");
    }

    #[test]
    fn a_lost_list_is_not_made_again() {
        let mut world = World { roster: None, ..World::of_three() };
        let ids = [4, 5, 6].map(|machine| world.join(machine, None).unwrap());
        assert_eq!(world.step(&ids, &[]), "");
    }

    #[test]
    fn etcd_has_one_or_three_members_in_different_zones() {
        let mut world = World::of_three();
        let zones =
            Zones::from([(0, "a"), (2, "a"), (3, "b"), (4, "c")].map(|(id, zone)| (MachineId(id), zone.parse().unwrap())));
        let members = |world: &World| Vec::from_iter(world.plan.etcd_members(&zones).iter().map(|id| id.0));
        assert_eq!(members(&world), [0, 2, 3]);
        world.join(4, None).unwrap();
        assert_eq!(members(&world), [0, 3, 4]);
        world.plan.sites.truncate(2);
        assert_eq!(members(&world), [0]);
    }
}
