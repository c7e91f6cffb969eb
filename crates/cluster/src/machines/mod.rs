//! `ironpage machine` on the pageserver host. Its commands change the registry of machines, and the agent does the rest.
//!
//! `init` sets up the host. `join` and `member` have the commands for the other machines, and a `session` brings their other commands here.

mod checks;
pub mod failover;
pub mod init;
pub mod join;
pub mod member;
pub mod session;
mod storage;
mod succession;

use crate::cluster::Cluster;
use crate::control::agent;
use crate::control::health::ControlClient;
use crate::error::{Error, Result};
use crate::pageserver::moves::Wait;
use ironpage_agent::machine::ca_dir::{self, CaDir};
use ironpage_agent::machine::control::RELAY_OFFSET;
use ironpage_agent::machine::invitation::Invitation;
use ironpage_agent::machine::registry::{Drain, Policy, Registry};
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::settings::Machine;
use ironpage_agent::machine::storage::orders;
use ironpage_agent::machine::{deposed, host, hosted, service_files};
use ironpage_agent_wire::EndpointId;
use ironpage_agent_wire::failover::Absence;
pub use ironpage_agent_wire::machines::{MachineLoad, MachineReport, Resources, Role};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::{files, interrupts, progress};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The control plane counts runs every ten seconds.
const USAGE_PATIENCE: Duration = Duration::from_secs(30);

pub struct Invite<'a> {
    pub life: Duration,
    /// The roles that the token allows.
    pub roles: BTreeSet<Role>,
    pub listen: Option<(IpAddr, Option<u16>)>,
    pub authority: Option<&'a Path>,
}

/// Returns the token, and the address for `ironpage join`. The first invitation starts the relay.
pub fn invite(dir: &Path, request: &Invite<'_>, client: &dyn ControlClient) -> Result<(String, SocketAddr)> {
    let (mut cluster, _lock) = Cluster::locked_with_daemons(dir)?;
    let before = cluster.machine().control()?.clone();
    if Service::Agent.process(&cluster.machine())?.is_none() {
        return Err(Error::Refused("the agent is down: run `ironpage up` first".into()));
    }
    let (mut control, relay) = (before.clone(), relay_address(&cluster, request.listen)?);
    control.relay = Some(relay);
    control.ca_dir = request.authority.map(|dir| dir.canonicalize().at("find", dir)).transpose()?.or(control.ca_dir);
    let has_changed = *cluster.settings.control.insert(control) != before;
    let machine = cluster.machine();
    deposed::check(&machine)?;
    check_ca(&machine)?;
    if !machine.manages_storage() {
        Registry::create(&machine)?;
    }
    if has_changed {
        agent::announce(&machine, Absence::Restart);
        // The agent opens the relay's socket at its start. Its endpoints run on.
        [Service::Relay, Service::Agent].iter().try_for_each(|service| service.stop(&machine))?;
        cluster.save()?;
    }
    crate::control::start_relay(&machine, &Programs::find()?, &interrupts::catch()?, client)?;
    // New machines must reach the safekeepers too, so the address towards those is the best guess.
    let address = machine.roster.safekeepers.last().and_then(|it| host::seen_from(it.address, relay).ok()).unwrap_or(relay);
    Ok((Invitation::issue(&machine, request.life, &request.roles)?.token(), address))
}

fn relay_address(cluster: &Cluster, given: Option<(IpAddr, Option<u16>)>) -> Result<SocketAddr> {
    let present = cluster.machine().relay();
    let ip = cluster.installed().map_or(Ipv4Addr::LOCALHOST.into(), |installation| installation.listen.ip());
    let default = present.unwrap_or(SocketAddr::new(ip, cluster.address(RELAY_OFFSET).port()));
    let address = given.map_or(default, |(ip, port)| SocketAddr::new(ip, port.unwrap_or(default.port())));
    let is_own = present.is_some_and(|present| present.port() == address.port());
    let refusal = |why: String| Error::Refused(format!("the relay cannot listen at {address}: {why}; give --listen IP:PORT"));
    if !is_own && cluster.taken_offsets().iter().any(|offset| cluster.address(*offset).port() == address.port()) {
        return Err(refusal("the port belongs to another process of the cluster".into()));
    }
    TcpListener::bind((address.ip(), if is_own { 0 } else { address.port() })).map_err(|error| refusal(error.to_string()))?;
    Ok(address)
}

fn check_ca(machine: &Machine) -> Result<()> {
    let trusted = ca_dir::authority(&machine.credentials.clone().unwrap_or_default())?;
    if !ca_dir::authority(&machine.ca_dir).is_ok_and(|own| trusted.contains(own.trim())) {
        return Err(Error::Refused(format!(
            "machines get their certificates from the cluster's CA, which is not in {}: copy its directory there, or give --authority DIR",
            machine.ca_dir.display()
        )));
    }
    Ok(CaDir::open(&machine.ca_dir).map(drop)?)
}

/// The pageserver host comes first.
pub fn list(cluster: &Cluster) -> Result<Vec<MachineReport>> {
    cluster.machine().control()?;
    agent::machines(&cluster.machine())
}

fn unknown(name: &str) -> ironpage_endpoint::Error {
    ironpage_endpoint::Error::Refused(format!("there is no machine '{}': `ironpage machine list` shows all", printable(name)))
}

fn find(cluster: &Cluster, name: &str) -> Result<MachineReport> {
    Ok(list(cluster)?.into_iter().find(|report| report.name == name).ok_or_else(|| unknown(name))?)
}

/// Returns once the agent uses the change.
pub fn change_policy(cluster: &Cluster, name: &str, change: impl FnOnce(&mut Policy)) -> Result<MachineReport> {
    let machine = cluster.machine();
    if machine.control()?.relay.is_none() {
        return Err(Error::Refused("this cluster has one machine: `ironpage machine invite` lets another one join".into()));
    }
    Registry::change(&machine, |registry| {
        let joined = registry.machines.iter_mut().find(|entry| entry.name == name).map(|entry| &mut entry.policy);
        joined.or((name == host::host_name()).then_some(&mut registry.host)).map(change).ok_or_else(|| unknown(name))
    })?;
    find(cluster, name)
}

pub fn begin_drain(cluster: &Cluster, name: &str, how: Drain) -> Result<MachineReport> {
    let all = list(cluster)?;
    let report = all.iter().find(|report| report.name == name).ok_or_else(|| unknown(name))?;
    if how == Drain::Planned && report.load.is_none() && report.movable() > 0 {
        return Err(Error::Refused(format!("machine {name} {}", report.problems.join("; "))));
    }
    let takes_endpoints = |it: &MachineReport| it.roles.contains(&Role::Compute) && !it.is_draining;
    if takes_endpoints(report) && all.iter().filter(|it| takes_endpoints(it)).count() == 1 {
        return Err(Error::Refused(format!(
            "no endpoint could wake without machine {name}. Let another compute machine join, or cancel the drain of one"
        )));
    }
    let site = storage::site(cluster, name)?;
    site.iter().try_for_each(|site| storage::drain(cluster, site, how, Wait::No))?;
    let begun = change_policy(cluster, name, |policy| policy.drain = Some(how)).inspect_err(|_| {
        if site.is_some_and(|site| site.pageserver.is_some()) {
            progress::line(&format!(
                "its pageserver may be drained all the same; `ironpage machine drain {name} --cancel` ends that"
            ));
        }
    })?;
    if how == Drain::Forced && begun.load.is_none() && report.movable() > 0 {
        progress::line(&format!("warning: the endpoints that were awake on machine {name} lose their unlogged tables"));
    }
    Ok(begun)
}

pub fn cancel_drain(cluster: &Cluster, name: &str) -> Result<MachineReport> {
    let report = change_policy(cluster, name, |policy| policy.drain = None)?;
    storage::site(cluster, name)?.iter().try_for_each(|site| storage::cancel_drain(cluster, site)).map(|()| report)
}

pub fn wait_for_drain(cluster: &Cluster, name: &str, how: Drain) -> Result<MachineReport> {
    storage::site(cluster, name)?.iter().try_for_each(|site| storage::drain(cluster, site, how, Wait::UntilDone))?;
    let (mut said, mut seen, mut woken) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut say_once = |line: String| {
        if said.insert(line.clone()) {
            progress::line(&printable(&line));
        }
    };
    loop {
        let doubt = (how == Drain::Planned).then(|| agent::check_scheduler(&cluster.machine()).err()).flatten();
        let report = find(cluster, name).inspect_err(|_| progress::line("the drain goes on without this command"))?;
        if !report.is_draining {
            return Err(Error::Refused(format!("another command has cancelled the drain of machine {name}")));
        }
        if let Some(why) = doubt {
            say_once(format!("waiting for the pageserver host, which says: {why}"));
            std::thread::sleep(LOOK_EVERY);
            continue;
        }
        seen.extend(report.endpoints.iter().cloned());
        let reports = agent::reports(&cluster.machine()).unwrap_or_default();
        let count @ 1.. = report.movable() else {
            if how == Drain::Planned && wake_only_copy(&cluster.machine(), &report, &mut woken)? {
                continue;
            }
            for moved in
                reports.iter().filter(|it| seen.contains(&it.definition.id) && !report.endpoints.contains(&it.definition.id))
            {
                moved
                    .warnings
                    .iter()
                    .for_each(|text| progress::line(&format!("warning: endpoint {}: {}", moved.definition.id, printable(text))));
            }
            return Ok(report);
        };
        let mut lines = vec![format!("endpoints that are still awake on machine {name}: {count}")];
        lines.extend(report.problems.iter().filter(|_| report.load.is_some()).map(|why| format!("machine {name} {why}")));
        let mut there = reports.iter().filter(|it| it.machine.as_deref() == Some(name));
        lines.extend(there.find_map(|it| Some(format!("endpoint {}: {}", it.definition.id, it.message.as_ref()?))));
        lines.into_iter().for_each(&mut say_once);
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Wakes one endpoint whose unlogged tables only this machine has, so that the drain moves them. Returns whether there was one.
fn wake_only_copy(machine: &Machine, report: &MachineReport, woken: &mut BTreeSet<EndpointId>) -> Result<bool> {
    let (name, holder) = (&report.name, Registry::read(machine)?.id_of(&report.name));
    let kept =
        hosted::all(machine).into_iter().filter_map(|it| it.hosted).filter(|it| it.kept_on.is_some() && it.kept_on == holder);
    let mut needs = kept.map(|record| (record.id().clone(), Resources::minimum_of(record.definition.size)));
    let Some((id, need)) = needs.find(|(id, _)| *id != EndpointId::of_metadata()) else { return Ok(false) };
    let what = format!("machine {name} has the only copy of the unlogged tables of endpoint {id}");
    let refusal =
        |why: &str| Error::Refused(format!("{what}, and {why}. Repeat the command later, or give them up with --force"));
    // The scheduler would wake the endpoint on another machine.
    if report.load.as_ref().is_none_or(|load| !report.promised.plus(need).fits(load.capacity)) || !report.problems.is_empty() {
        return Err(refusal("it has a problem, or no room: see `ironpage machine list`"));
    }
    if !woken.insert(id.clone()) {
        return Err(refusal("the pageserver has not taken them"));
    }
    progress::line(&format!("{what}, so that wakes up and moves"));
    agent::ask(machine, async |agent| agent.wake(&id).await).map(|()| true).map_err(|error| refusal(&error.to_string()))
}

/// Drains the machine first.
pub fn remove(cluster: &Cluster, name: &str, how: Drain) -> Result<()> {
    let report = find(cluster, name)?;
    if report.roles.contains(&Role::Scheduler) {
        return Err(Error::Refused(format!(
            "machine {name} is the pageserver host: `ironpage machine drain {name}` frees it of endpoints"
        )));
    }
    if report.load.is_none() && how == Drain::Planned {
        return Err(Error::Refused(format!(
            "machine {name} does not answer. Run `ironpage up` there, or if it is gone, add --force"
        )));
    }
    let site = storage::site(cluster, name)?;
    if how == Drain::Planned && site.as_ref().is_some_and(|site| storage::is_needed(cluster, site)) {
        return Err(Error::Refused(format!(
            "the cluster has too few safekeepers without machine {name}: first let another one join with the role safekeeper"
        )));
    }
    match (how, &site) {
        (Drain::Planned, _) => {
            site.iter().try_for_each(|site| storage::check_successors(cluster, site))?;
            begin_drain(cluster, name, how)?;
            wait_until_counted(cluster, name)?;
            site.iter().try_for_each(|site| storage::vacate(cluster, site)).inspect_err(|_| {
                progress::line(&format!(
                    "machine {name} stays drained, and its daemons may have left the cluster. Repeat the command later"
                ));
            })?;
        }
        (Drain::Forced, None) => begin_drain(cluster, name, how).and_then(|_| wait_for_drain(cluster, name, how)).map(drop)?,
        // Its endpoints may wait for its pageserver. The scheduler takes them away from a machine that has left.
        (Drain::Forced, Some(site)) => storage::check_majority(cluster, site)?,
    }
    Registry::change(&cluster.machine(), |registry| {
        let Some(entry) = registry.machines.extract_if(.., |entry| entry.name == name).next() else { return Ok(()) };
        registry.removed.insert(entry.id);
        // The machine may have the key of the present etcd.
        let has_key = registry.storage.as_mut().is_some_and(|plan| plan.remove_site(entry.id).is_some() && plan.etcd.is_some());
        if has_key { orders::new_etcd(registry) } else { Ok(()) }
    })?;
    // The agent and the other machines refuse it after this.
    list(cluster)?;
    files::remove_if_there(&service_files::private(&cluster.machine(), &format!("issued-{name}.pem")))?;
    site.map_or(Ok(()), |site| storage::after_removal(&Cluster::open(&cluster.dir)?, &site))
}

fn wait_until_counted(cluster: &Cluster, name: &str) -> Result<()> {
    let (mut report, began) = (wait_for_drain(cluster, name, Drain::Planned)?, Instant::now());
    while report.load.is_none_or(|load| load.uncounted_runs > 0) {
        if began.elapsed() > USAGE_PATIENCE {
            let why = "the control plane has not counted its compute time yet. See `ironpage status`, or add --force";
            return Err(Error::Refused(format!("machine {name} is drained, but stays, because {why}")));
        }
        std::thread::sleep(LOOK_EVERY);
        report = wait_for_drain(cluster, name, Drain::Planned)?;
    }
    Ok(())
}
