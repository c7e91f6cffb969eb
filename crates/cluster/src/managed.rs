//! The storage daemons that `ironpage init` or `ironpage join` has set up. The agents configure them, and commands start and stop them.

use crate::cluster::Cluster;
use crate::control::health::ControlClient;
use crate::control::{self, agent};
use crate::error::{Error, Result};
use crate::processes;
use ironpage_agent::machine::registry::Registry;
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::settings::Machine;
use ironpage_agent::machine::storage::Kind;
use ironpage_agent::machine::storage::daemons::{self, Daemons};
use ironpage_agent::machine::storage::plan::Plan;
use ironpage_agent::machine::{deposed, failover, service_files};
use ironpage_endpoint::api::ApiCode;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::sys::{Signals, Woken};
use ironpage_endpoint::{Error as EndpointError, progress};
use ironpage_layout::members::COPIES_DEFAULT;
use std::time::{Duration, Instant};

/// How long the agents may take to carry out a change of the plan.
pub(crate) const PATIENCE: Duration = Duration::from_secs(45);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// `None` unless `ironpage init` has run on this machine.
pub(crate) fn plan(machine: &Machine) -> Result<Option<Plan>> {
    Ok(machine.manages_storage().then(|| Registry::read(machine)).transpose()?.and_then(|registry| registry.storage))
}

pub(crate) const GET_SUCCESSOR: &str = "Let another machine join with the role safekeeper, which then takes its place";

/// The safekeepers of removed machines that have no successor yet.
pub(crate) fn lost_safekeepers(machine: &Machine) -> impl Iterator<Item = u64> {
    let lost = plan(machine).ok().flatten().map(|plan| plan.lost).unwrap_or_default();
    machine.roster.safekeepers.iter().filter(move |line| !line.is_leaving && lost.contains(&line.id.0)).map(|line| line.id.0)
}

pub(crate) const OLD_ROSTER: &str = "is an old copy, and the pageservers use a later one";
pub(crate) const GET_ROSTER: &str = "`ironpage init` gets the list back from the other machines";

/// Whether an old backup has replaced the safekeeper list. A change reaches the file before the map, so this reads the map first.
pub(crate) fn has_old_roster(cluster: &Cluster) -> bool {
    let in_use = cluster.machine().manages_storage().then(|| Some(cluster.map()?.safekeepers()?.roster.serial)).flatten();
    in_use.is_some_and(|serial| cluster.installed().is_some_and(|it| it.read_roster().is_ok_and(|own| own.serial < serial)))
}

/// Returns whether `is_done` has held in time.
pub(crate) fn wait(signals: Option<&Signals>, mut is_done: impl FnMut() -> Result<bool>) -> Result<bool> {
    let began = Instant::now();
    while !is_done()? {
        match signals.map(|signals| signals.wait(None, LOOK_EVERY)) {
            _ if began.elapsed() > PATIENCE => return Ok(false),
            Some(Woken::Signal(_)) => return Err(EndpointError::Interrupted.into()),
            Some(_) => {}
            None => std::thread::sleep(LOOK_EVERY),
        }
    }
    Ok(true)
}

/// Waits for the agents. If they take too long, the error has `failure` and the machines' problems.
pub(crate) fn wait_for_plan(
    machine: &Machine,
    signals: Option<&Signals>,
    failure: &str,
    is_done: impl Fn(&Plan) -> bool,
) -> Result<()> {
    if wait(signals, || Ok(plan(machine)?.as_ref().is_none_or(&is_done)))? {
        return Ok(());
    }
    let all = agent::machines(machine)?;
    let problems = all.iter().flat_map(|it| it.problems.iter().map(|problem| format!("\n! machine {}: {problem}", it.name)));
    Err(Error::Refused(format!("{failure}, and the agents keep trying{}", String::from_iter(problems))))
}

pub(crate) fn wait_for_etcd(machine: &Machine, signals: Option<&Signals>) -> Result<()> {
    let is_filled = |plan: &Plan| !plan.has_map || plan.etcd.as_ref().is_none_or(|etcd| etcd.is_filled);
    wait_for_plan(machine, signals, "the cluster map is not in the new etcd yet", is_filled)
}

/// Starts the daemons that are down. A failure is only a warning, because the other machines may do without them.
pub(crate) fn start(machine: &Machine, programs: &Programs, signals: &Signals) -> Result<()> {
    let warn = |error: EndpointError| progress::line(&format!("WARNING: {error}"));
    let Ok(Some(all)) = Daemons::of(machine).map_err(warn) else { return Ok(()) };
    // A running agent may have newer settings than this command.
    if Service::Agent.process(machine)?.is_none() {
        all.configure().unwrap_or_else(warn);
    }
    let start = |(kind, address)| Some((kind, address, all.start(kind, programs).map_err(warn).ok()?));
    for (kind, address, (process, is_new)) in Vec::from_iter(all.wanted().into_iter().filter_map(start)) {
        // The other two may have to wait for other machines.
        wait(Some(signals), || Ok(kind != Kind::Safekeeper || !process.is_alive() || all.check(kind, address).is_none()))?;
        if process.is_alive() {
            processes::report(kind.name(), if is_new { "started" } else { "runs" }, process.pid, &address.to_string());
        } else {
            progress::line(&format!(
                "WARNING: the {} does not start; its log is {}",
                kind.name(),
                daemons::runner(machine, kind).log.display()
            ));
        }
    }
    Ok(())
}

/// The cluster manager stops the pageserver of the host itself.
pub(crate) fn stop(machine: &Machine) -> Result<()> {
    let is_own = |kind: &Kind| {
        machine.member.as_ref().map_or(machine.manages_storage() && *kind != Kind::Pageserver, |it| it.cluster.storage.is_some())
    };
    for kind in Kind::ALL.into_iter().rev().filter(is_own) {
        if daemons::stop(machine, kind)? {
            progress::line(&format!("{} stopped", kind.name()));
        }
    }
    Ok(())
}

/// Starts what the host needs before its pageserver. In a new cluster, that includes the services through which machines join.
pub(crate) fn start_host(cluster: &Cluster, programs: &Programs, signals: &Signals, client: &dyn ControlClient) -> Result<()> {
    let machine = cluster.machine();
    deposed::check(&machine)?;
    cluster.make_directories()?;
    service_files::create_private_dirs(&machine)?;
    start(&machine, programs, signals)?;
    if machine.is_new { control::start_relay(&machine, programs, signals, client) } else { Ok(()) }
}

/// These tenants may be on a machine that has not come back. Their failover may need the vote of this machine's agent.
pub(crate) fn wait_for_failover(
    cluster: &Cluster,
    tenants: &[&str],
    programs: &Programs,
    signals: &Signals,
    client: &dyn ControlClient,
) -> Result<()> {
    let machine = cluster.machine();
    let is_away =
        |tenant: &&str| matches!(cluster.api().tenant(tenant), Err(EndpointError::Api { code: ApiCode::Unavailable, .. }));
    if failover::of(&machine).is_some_and(|it| it.group.voters.len() > 1 && !it.group.is_paused) && tenants.iter().any(is_away) {
        progress::line("waiting for tenants whose pageserver does not answer; they fail over if its machine is dead");
        if Service::Proxy.process(&machine)?.is_none() {
            control::start_relay(&machine, programs, signals, client)?;
        }
        // The next request reports a tenant that is still away.
        wait(Some(signals), || Ok(!tenants.iter().any(is_away)))?;
    }
    Ok(())
}

/// Refuses a new cluster that has too few machines for its first start.
pub(crate) fn check_machines(machine: &Machine) -> Result<()> {
    let Some(plan) = plan(machine).ok().flatten().filter(|plan| !plan.has_roster) else { return Ok(()) };
    match plan.sites.iter().filter(|site| site.safekeeper.is_some()).count() {
        COPIES_DEFAULT.. => Ok(()),
        count => Err(Error::Refused(format!(
            "the cluster needs {COPIES_DEFAULT} machines with a safekeeper before its first `ironpage up`, and has {count}: `ironpage machine invite` lets another one join"
        ))),
    }
}

/// Lets the other machines notice a start of the host, so that the next command finds them ready.
pub(crate) fn wait_for_machines(machine: &Machine, signals: &Signals) -> Result<()> {
    let is_ready = || Ok(agent::machines(machine)?.iter().all(|it| it.load.is_none() || it.problems.is_empty()));
    if !wait(Some(signals), is_ready)? {
        progress::line("WARNING: a machine has a problem: see `ironpage machine list`");
    }
    Ok(())
}
