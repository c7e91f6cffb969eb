//! Hosted endpoints: those that the agent runs for the control plane. Each has a user and a cgroup of its own.

use super::endpoint::Endpoint;
use super::service::Service;
use super::settings::{self, Machine};
use super::shutdown;
use crate::cgroups::Cgroup;
use ironpage_endpoint::commands::Stop;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::names::MAIN;
use ironpage_endpoint::state::State;
use ironpage_endpoint::{Error, Result, lease, progress, sys};

/// How many endpoints are stopped at once.
const STOPS_AT_ONCE: usize = 16;

/// Leaves out records that cannot be read. The agent logs those.
pub fn all(machine: &Machine) -> Vec<Endpoint> {
    let records = machine.records();
    records.ids().unwrap_or_default().iter().filter_map(|id| records.read(id).ok()?).map(Endpoint::hosted).collect()
}

/// The endpoints that the scheduler has assigned to other machines.
pub fn elsewhere(machine: &Machine) -> Vec<Endpoint> {
    all(machine).into_iter().filter(|it| it.hosted.as_ref().is_some_and(|record| record.elsewhere().is_some())).collect()
}

pub fn find(machine: &Machine, name: &str) -> Result<Option<Endpoint>> {
    let Some(id) = name.parse().ok().filter(|_| machine.control.is_some()) else { return Ok(None) };
    Ok(machine.records().read(&id)?.map(Endpoint::hosted))
}

/// Chooses that parent, unless an earlier agent has left one. `None` unless we are root.
pub(crate) fn choose_cgroups(machine: &Machine) -> Result<Option<Cgroup>> {
    if !sys::is_root() {
        return Ok(None);
    }
    // The file is not written again, so that an agent can restart on a full disk.
    if let Some(left) = settings::cgroups(machine).filter(Cgroup::exists) {
        return Ok(Some(left));
    }
    let name = format!("ironpage-{}-{:x}", machine.main_tenant, machine.control()?.first_user >> 16);
    let chosen = Cgroup::of_cluster(&name);
    files::write_json(&settings::cgroups_file(machine), &chosen, Lasting::ThisBoot)?;
    Ok(Some(chosen))
}

/// Refuses a change that the control plane would not hear of.
pub fn refuse_change(machine: &Machine, tenant: &str) -> Result<()> {
    if tenant == MAIN || !all(machine).iter().any(|endpoint| endpoint.tenant == tenant) {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "tenant '{tenant}' belongs to the control plane, which would not know of this change: give --project instead of --tenant, \
         or use `ironpage project`"
    )))
}

/// Whether a running supervisor would take the pageserver's port for its metrics while the pageserver restarts. A supervisor wants
/// that port if it is of an earlier release, or if it started before the pageserver's `listen` was changed.
pub fn may_take_pageserver_port(machine: &Machine) -> bool {
    let is_outdated = |endpoint: &Endpoint| {
        let state = State::read(&machine.paths(endpoint)).ok().flatten();
        state.is_some_and(|state| state.supervisor.is_alive() && state.metrics != Some(machine.endpoint_metrics(endpoint)))
    };
    machine.pageserver_takes_its_port_everywhere() && all(machine).iter().any(is_outdated)
}

/// Stops all that run. If the agent runs, it finds them stopped and cleans up after them.
pub fn stop_all(machine: &Machine, how: Stop) -> Result<()> {
    let (endpoints, has_agent) = (all(machine), Service::Agent.process(machine)?.is_some());
    let stop = |endpoint: &Endpoint| {
        if let Some(record) = endpoint.hosted.as_ref().filter(|_| machine.runs(endpoint)) {
            // Its superuser may have stopped Postgres with a signal.
            let stop_or_kill = || {
                shutdown::stop_in_time(machine, endpoint, how).or_else(|error| {
                    settings::cgroups(machine).ok_or(error)?.of(record.id()).remove()?;
                    shutdown::stop_in_time(machine, endpoint, Stop::Immediate)
                })
            };
            if how == Stop::Fast { shutdown::warn_if_unclean(machine, endpoint, stop_or_kill) } else { stop_or_kill() }?;
            if machine.member.is_none() {
                lease::keep(&machine.specification(endpoint));
            }
            progress::line(&format!("endpoint {} stopped", endpoint.name));
        }
        if has_agent { Ok(()) } else { crate::pgbouncer::stop(&machine.paths(endpoint)) }
    };
    let stopped: Vec<Result<()>> = std::thread::scope(|scope| {
        let shares = endpoints.chunks(endpoints.len().div_ceil(STOPS_AT_ONCE).max(1));
        let threads: Vec<_> = shares.map(|share| scope.spawn(|| share.iter().map(stop).collect::<Vec<_>>())).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    });
    stopped.into_iter().collect::<Result<()>>()?;
    settings::cgroups(machine).filter(|_| !has_agent).map_or(Ok(()), |groups| groups.remove_all())
}
