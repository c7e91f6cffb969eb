//! Continues from a backup of the pageserver host. The backup may be old, because each storage machine has the present registry and
//! safekeeper list.

use crate::error::{Error, Result};
use ironpage_agent::machine::control::RELAY_OFFSET;
use ironpage_agent::machine::member::Member;
use ironpage_agent::machine::registry::Registry;
use ironpage_agent::machine::storage::orders;
use ironpage_agent::machine::storage::plan::Site;
use ironpage_agent::machine::{probe, scheduler};
use ironpage_agent_wire::machines::{ClusterSettings, MachineId};
use ironpage_agent_wire::storage::StorageApplication;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_layout::members::Roster;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

const HOST_PATIENCE: Duration = Duration::from_secs(3);

/// The machine on which `init` runs.
#[derive(Clone, Copy)]
pub enum Standing<'m> {
    Host,
    Joined(&'m Member),
    Empty,
}

/// Brings the registry and the safekeeper list up to date. Refuses if another machine is the host.
pub fn catch_up(ca_dir: &Path, roster_file: &Path, base: SocketAddr, standing: Standing<'_>) -> Result<()> {
    let mut known = if let Standing::Joined(member) = standing { vec![member.cluster.clone()] } else { Vec::new() };
    let copies = |all: &[ClusterSettings]| {
        Vec::from_iter(all.iter().filter_map(|it| serde_json::from_value::<Registry>(it.registry.clone()?).ok()))
    };
    let saved = files::read_json::<Registry>(&Registry::path_in(ca_dir)).ok().flatten();
    let newest = |all: &[ClusterSettings]| copies(all).into_iter().chain(saved.clone()).max_by_key(Registry::edition);
    // The second round asks the machines that have joined since the backup.
    for _ in 0..2 {
        let Some(registry) = newest(&known).filter(|registry| registry.storage.is_some()) else { return Ok(()) };
        known.extend(scheduler::settings_of_all(ca_dir, &registry)?);
    }
    let Some((plan, registry)) = newest(&known).and_then(|registry| Some((registry.storage.clone()?, registry))) else {
        return Ok(());
    };
    let Some((host, relay)) = plan.site(MachineId::HOST).map(|site| (site.base, site.address(RELAY_OFFSET))) else {
        return Ok(());
    };
    let objection = match standing {
        Standing::Host => {
            (host != base).then(|| format!("the machine at {relay} has taken this one's place as the pageserver host"))
        }
        _ if probe::tcp(relay, HOST_PATIENCE).is_ok() => {
            Some(format!("the cluster's pageserver host answers at {relay}. To move it here, run `ironpage down` there first"))
        }
        Standing::Joined(member) => plan
            .site(member.cluster.id)
            .is_none()
            .then(|| "this machine has none of the cluster's storage: run `ironpage destroy` first".into()),
        Standing::Empty => (plan.sites.len() > 1 && copies(&known).is_empty())
            .then(|| "no storage machine of the backup answers, so it may be out of date: run `ironpage up` on one".into()),
    };
    objection.map_or(Ok(()), |why| Err(Error::Refused(why)))?;
    let own = orders::read(roster_file).ok().and_then(|text| text.0.parse::<Roster>().ok());
    let theirs = known.iter().map(|settings| &settings.roster).max_by_key(|roster| roster.serial).filter(|_| plan.has_roster);
    if let Some(roster) = theirs.filter(|theirs| own.is_none_or(|own| own.serial < theirs.serial)) {
        files::replace(roster_file, roster.to_string().as_bytes(), 0o644, Lasting::Durable)?;
    }
    Ok(registry.put_back(ca_dir)?)
}

/// Takes an earlier host out of a registry from a backup, and returns its site. A joined machine keeps its own.
pub fn succeed(registry: &mut Registry, found: &StorageApplication, base: SocketAddr) -> Option<Site> {
    let plan = registry.storage.as_mut()?;
    plan.site(MachineId::HOST).filter(|site| site.public_key != found.public_key || site.base != base)?;
    let earlier = plan.remove_site(MachineId::HOST)?;
    plan.lost_pageservers.extend(earlier.pageserver.filter(|_| earlier.base != base).map(|duty| duty.id));
    registry.removed.insert(earlier.certified_as);
    let own = plan.sites.extract_if(.., |site| site.base == base).next();
    registry.host = own
        .as_ref()
        .and_then(|own| registry.machines.extract_if(.., |it| it.id == own.machine).next())
        .map(|it| it.policy)
        .unwrap_or_default();
    plan.sites.splice(..0, own.map(|own| Site { machine: MachineId::HOST, ..own }));
    Some(earlier)
}
