//! Derives the settings of failover from the host's registry: who watches, who votes, and who can be the scheduler.

use super::registry::Registry;
use super::service::Service;
use super::settings::Machine;
use super::storage::plan::{Site, Stage};
use super::{host, service_files};
use ironpage_agent_wire::EndpointId;
use ironpage_agent_wire::failover::{Baseline, Contact, DeputySettings, FailoverSettings};
use ironpage_agent_wire::machines::{MachineId, Secret};
use ironpage_agent_wire::service::{CLIENT_AUTHORITY, KEY_HASH, LINK_HASH, SECRET_KEYS};
use ironpage_failover::Group;
use std::net::SocketAddr;

/// An even number of voters would survive no more failures than one less.
const VOTERS: [usize; 2] = [5, 3];
/// A deputy's control plane gets these files of the host's, and its secret keys.
pub(super) const CONTROL_FILES: [&str; 3] = [KEY_HASH, LINK_HASH, CLIENT_AUTHORITY];

/// This machine's own settings. `None` on a host that cannot read its registry.
pub fn of(machine: &Machine) -> Option<FailoverSettings> {
    if !machine.manages_storage() {
        return Some(machine.member.as_ref().and_then(|member| member.cluster.failover.clone()).unwrap_or_default());
    }
    let registry = Registry::read(machine).ok().or_else(|| Registry::spare(machine))?;
    Some(common(machine, &registry).unwrap_or_default())
}

/// `None` if the joined machine `id` takes no part.
pub(crate) fn for_machine(
    host: &Machine,
    registry: &Registry,
    id: MachineId,
    baseline: Option<Baseline>,
) -> Option<FailoverSettings> {
    let settings = common(host, registry).filter(|settings| settings.group.machines.contains(&id))?;
    let read = |name: &str| Some((name.into(), Secret(std::fs::read_to_string(Service::Control.dir(host).join(name)).ok()?)));
    let deputy = || {
        Some(DeputySettings {
            metadata: host.records().read(&EndpointId::of_metadata()).ok()??.definition,
            domain: host.control.as_ref()?.domain.clone(),
            files: CONTROL_FILES.into_iter().chain([SECRET_KEYS]).filter_map(read).collect(),
            baseline,
        })
    };
    Some(FailoverSettings { deputy: settings.group.candidates.contains(&id).then(deputy).flatten(), ..settings })
}

fn common(host: &Machine, registry: &Registry) -> Option<FailoverSettings> {
    let (plan, control) = registry.storage.as_ref().zip(host.control.as_ref()).filter(|_| !host.is_new)?;
    let pageserver = |id| plan.site(id)?.pageserver.filter(|duty| duty.stage == Stage::Listed).map(|duty| duty.address);
    let ip = plan.site(MachineId::HOST)?.base.ip();
    let public = |address: SocketAddr| if address.ip().is_unspecified() { SocketAddr::new(ip, address.port()) } else { address };
    let own = Contact {
        name: host::host_name(),
        relay: public(control.relay?),
        proxy: Some(public(control.proxy)),
        pageserver: pageserver(MachineId::HOST),
    };
    let ready = registry.machines.iter().filter(|entry| entry.readiness.is_some());
    let joined = ready
        .map(|it| (it.id, Contact { name: it.name.clone(), relay: it.relay, proxy: it.proxy, pageserver: pageserver(it.id) }));
    let mut all = Vec::from_iter([(MachineId::HOST, own)].into_iter().chain(joined));
    // The members of etcd are in different zones.
    let spread = plan.etcd_members(&registry.zones());
    all.sort_by_key(|(id, _)| (!spread.contains(id), plan.site(*id).is_none()));
    let machines = Vec::from_iter(all.iter().map(|(id, _)| *id));
    let sites = plan.sites.iter().filter(|Site { machine, .. }| machines.contains(machine)).count();
    let voters = machines[..VOTERS.into_iter().find(|count| *count <= sites)?].to_vec();
    // A dead control plane would keep its lock in a database outside of the cluster.
    let has_own_tables = !service_files::has_outside_database(host);
    let has_key = |id| registry.entry(id).and_then(|entry| entry.readiness.as_ref()?.token_key.as_ref()).is_some();
    let is_candidate = |id: &MachineId| *id == MachineId::HOST || has_own_tables && has_key(*id) && pageserver(*id).is_some();
    let candidates = voters.iter().copied().filter(is_candidate).collect();
    let group = Group { machines, voters, candidates, is_paused: registry.failover.is_paused };
    Some(FailoverSettings { group, host_since: plan.host_since, contacts: all.into_iter().collect(), deputy: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Record;
    use ironpage_agent_wire::failover::{AlwaysOn, Event};
    use ironpage_failover::{Ballot, Term};

    /// The files of a deputy just after the death of the host, without their secrets.
    #[derive(serde::Deserialize)]
    struct Files {
        ballot: Ballot,
        always_on: AlwaysOn,
        events: Vec<Event>,
        settings: FailoverSettings,
        registry: Registry,
        record: Record,
    }

    #[test]
    fn reads_the_first_files_of_failover() {
        let files: Files = serde_json::from_str(include_str!("../../../../tests/released/failover-2027-01-02.json")).unwrap();
        assert!(files.always_on.ids.contains(files.record.id()));
        assert_ne!(files.ballot, Ballot::default());
        assert_eq!((&*files.events[0].kind, files.record.fenced_in), ("machine_dead", Term(1)));
        assert!(files.settings.deputy.is_some() && files.registry.machines.iter().all(|entry| entry.readiness.is_some()));
    }
}
