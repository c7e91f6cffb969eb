//! `ironpage machine` on the pageserver host. Its commands change the registry of machines, and the agent does the rest.
//!
//! `join` and `member` have the commands for the other machines.

pub mod join;
pub mod member;

use crate::cluster::Cluster;
use crate::control::agent;
use crate::control::health::{self, ControlClient};
use crate::error::{Error, Result};
use ironpage_agent::machine::ca_dir::{self, CaDir};
use ironpage_agent::machine::control::RELAY_OFFSET;
use ironpage_agent::machine::invitation::Invitation;
use ironpage_agent::machine::registry::{Drain, Policy, Registry};
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::settings::Machine;
use ironpage_agent::machine::{host, service_files};
pub use ironpage_agent_wire::machines::{MachineLoad, MachineReport, Resources, Role};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::{files, interrupts, progress};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The control plane counts runs every ten seconds.
const USAGE_PATIENCE: Duration = Duration::from_secs(30);

pub struct Invite<'a> {
    pub life: Duration,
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
    check_ca(&machine)?;
    Registry::create(&machine)?;
    if has_changed {
        // The agent opens the relay's socket at its start. Its endpoints run on.
        [Service::Relay, Service::Agent].iter().try_for_each(|service| service.stop(&machine))?;
        cluster.save()?;
    }
    service_files::refresh(&machine)?;
    let (programs, signals) = (Programs::find()?, interrupts::catch()?);
    for service in [Service::Agent, Service::Relay] {
        let process = service.process(&machine)?.map_or_else(|| service.spawn(&machine, &programs), Ok)?;
        health::wait_ready(service, &machine, &process, &signals, client)?;
    }
    // New machines must reach the safekeepers too, so the address towards those is the best guess.
    let address = machine.roster.safekeepers.last().and_then(|it| host::seen_from(it.address, relay).ok()).unwrap_or(relay);
    Ok((Invitation::issue(&machine, request.life)?.token(), address))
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
    let begun = change_policy(cluster, name, |policy| policy.drain = Some(how))?;
    if begun.load.is_none() && report.movable() > 0 {
        progress::line(&format!("warning: the endpoints that were awake on machine {name} lose their unlogged tables"));
    }
    Ok(begun)
}

pub fn wait_for_drain(cluster: &Cluster, name: &str) -> Result<MachineReport> {
    let (mut said, mut seen) = (Vec::new(), std::collections::BTreeSet::new());
    loop {
        let report = find(cluster, name).inspect_err(|_| progress::line("the drain goes on without this command"))?;
        if !report.is_draining {
            return Err(Error::Refused(format!("another command has cancelled the drain of machine {name}")));
        }
        seen.extend(report.endpoints.iter().cloned());
        let reports = agent::reports(&cluster.machine()).unwrap_or_default();
        let count @ 1.. = report.movable() else {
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
        for line in lines.into_iter().filter(|line| !said.contains(line)).collect::<Vec<_>>() {
            progress::line(&printable(&line));
            said.push(line);
        }
        std::thread::sleep(LOOK_EVERY);
    }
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
    begin_drain(cluster, name, how)?;
    let (mut report, began) = (wait_for_drain(cluster, name)?, Instant::now());
    while how == Drain::Planned && report.load.is_none_or(|load| load.uncounted_runs > 0) {
        if began.elapsed() > USAGE_PATIENCE {
            let why = "the control plane has not counted its compute time yet. See `ironpage status`, or add --force";
            return Err(Error::Refused(format!("machine {name} is drained, but stays, because {why}")));
        }
        std::thread::sleep(LOOK_EVERY);
        report = wait_for_drain(cluster, name)?;
    }
    Registry::change(&cluster.machine(), |registry| Ok(registry.machines.extract_if(.., |entry| entry.name == name).count()))?;
    // The agent and the other machines refuse it after this.
    list(cluster)?;
    Ok(files::remove_if_there(&service_files::private(&cluster.machine(), &format!("issued-{name}.pem")))?)
}
