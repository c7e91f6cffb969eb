//! Runs the agent with the settings of `cluster.json`, and sends it requests.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::follow::follower::Follower;
use ironpage_agent::daemon;
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::settings::Machine;
use ironpage_agent_wire::failover::Absence;
use ironpage_agent_wire::machines::{Freshness, MachineReport};
use ironpage_agent_wire::{Agent, Following, Report, State};
use ironpage_endpoint::names::check_name;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the agent may take to say what it has.
const REPORT_PATIENCE: Duration = Duration::from_secs(2);
/// An agent restarts in place within this time when its machine is no longer the scheduler.
const RESTART_TIME: Duration = Duration::from_secs(4);

/// Asks the agent as the control plane does. The request is repeated if the agent restarts.
pub(crate) fn ask<T>(
    machine: &Machine,
    request: impl AsyncFnOnce(&Agent) -> std::result::Result<T, ironpage_agent_wire::Error> + Clone,
) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Error::Refused(format!("cannot ask the agent: {error}")))?;
    let (agent, mut silent_since) = (Agent::new(&daemon::dir_for_commands(machine)), None);
    let may_restart =
        || (machine.member.is_some() || machine.manages_storage()) && matches!(Service::Agent.process(machine), Ok(Some(_)));
    let answer = loop {
        match runtime.block_on(request.clone()(&agent)) {
            Err(ironpage_agent_wire::Error::Unreachable(why))
                if why.kind() != std::io::ErrorKind::TimedOut
                    && silent_since.get_or_insert_with(Instant::now).elapsed() < RESTART_TIME
                    && may_restart() =>
            {
                std::thread::sleep(Duration::from_millis(25));
            }
            answer => break answer,
        }
    };
    answer.map_err(|error| match error {
        // The usual advice is to run `ironpage status`, which may be the caller.
        ironpage_agent_wire::Error::Unreachable(why) => Error::Refused(format!("the agent does not answer ({why})")),
        error => Error::Refused(error.to_string()),
    })
}

/// What the agent says about its endpoints.
pub(crate) fn reports(machine: &Machine) -> Result<Vec<Report>> {
    ask(machine, async |agent| {
        let answered = tokio::time::timeout(REPORT_PATIENCE, agent.report(None)).await;
        answered.map_err(|_| std::io::Error::from(std::io::ErrorKind::TimedOut))?
    })
}

/// The agent asks each machine, and waits some seconds for a silent one.
pub(crate) fn machines(machine: &Machine) -> Result<Vec<MachineReport>> {
    ask(machine, async |agent| {
        tokio::time::timeout(10 * REPORT_PATIENCE, agent.machines(Freshness::Now)).await.map_err(std::io::Error::from)?
    })
}

/// Fails unless the agent is the scheduler, because only that one knows where the endpoints run.
pub(crate) fn check_scheduler(machine: &Machine) -> Result<()> {
    ask(machine, async |agent| tokio::time::timeout(5 * REPORT_PATIENCE, agent.number()).await.map_err(std::io::Error::from)?)
        .map(drop)
}

/// Keeps the other machines from taking the coming silence for a failure. An agent that does not answer has failed anyway.
pub(crate) fn announce(machine: &Machine, absence: Absence) {
    if machine.member.is_some() || machine.manages_storage() {
        let _ = ask(machine, async |agent| {
            tokio::time::timeout(2 * REPORT_PATIENCE, agent.announce(absence)).await.map_err(std::io::Error::from)?
        });
    }
}

/// The lines for `ironpage status` about endpoints that need no attention.
pub(crate) fn notes(reports: &[Report]) -> Vec<String> {
    let warnings =
        reports.iter().flat_map(|it| it.warnings.iter().map(|warning| format!("endpoint {}: {warning}", it.definition.id)));
    let sleeping = reports.iter().filter(|report| report.state == State::Suspended).count();
    warnings.chain((sleeping > 0).then(|| format!("suspended endpoints of the control plane: {sleeping}"))).collect()
}

/// The agent gets the settings anew for each request, so it sees changes of the safekeepers.
pub fn run_agent(cluster: &Cluster, postgres_bindir: Option<&Path>) -> Result<()> {
    let dir = cluster.dir.clone();
    let source = Arc::new(move || Cluster::open_or_spare(&dir).map(|cluster| cluster.machine()).map_err(Error::into_endpoint));
    let dir = cluster.dir.clone();
    let followers = Box::new(move |tenant: &str| following(&dir, tenant).map_err(Error::into_endpoint));
    Ok(daemon::run(source, followers, postgres_bindir, || cluster.make_directories().map_err(Error::into_endpoint))?)
}

fn following(dir: &Path, tenant: &str) -> Result<Option<Following>> {
    check_name(tenant)?;
    let follower = Follower::of(&Cluster::open_or_spare(dir)?, tenant);
    Ok(follower.settings()?.map(|settings| Following { branch: settings.branch, why_behind: follower.why_behind() }))
}
