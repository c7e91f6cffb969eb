//! The endpoints of a cluster: which ones exist, and their names. `ironpage_agent::machine` gives them tokens and supervisors.
//!
//! `start` has the steps of a start. `claim` finds or makes the endpoint that it is for, and `orphan` deals with endpoints whose
//! branch is gone. `remote` opens an endpoint to other machines.

pub mod claim;
pub mod orphan;
pub mod remote;
pub mod start;

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::lost_keyring;
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_agent::machine::launch::{self, Launcher};
use ironpage_agent::machine::{hosted, pending_restart};
use ironpage_endpoint::api::{Branch, Kind};
use ironpage_endpoint::commands::{self, Launch, phase_in_words};
use ironpage_endpoint::names::{MAIN, branch_in_words};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::state::{self, State};
use ironpage_endpoint::supervisor::{self, Begin};
use ironpage_endpoint::sys::Signals;
use ironpage_endpoint::{View, lease, progress};
use ironpage_layout::TimelineId;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a new supervisor may take to write its first state.
const BEGIN_PATIENCE: Duration = Duration::from_secs(5);

/// Starts an endpoint, or finds it running. Returns when it accepts connections.
pub fn start(cluster: &Cluster, endpoint: &Endpoint, programs: &Programs, signals: &Signals) -> Result<State> {
    start_without(cluster, endpoint, programs, &[], signals)
}

/// Like [`start`], but leaves the settings in `reset` out of the branch's configuration, because Postgres may not start with
/// them.
fn start_without(
    cluster: &Cluster,
    endpoint: &Endpoint,
    programs: &Programs,
    reset: &[String],
    signals: &Signals,
) -> Result<State> {
    let machine = cluster.machine();
    if let Some(setting) = reset.first().filter(|_| machine.runs(endpoint)) {
        let name = &endpoint.name;
        return Err(Error::Refused(format!(
            "endpoint '{name}' runs: `ALTER SYSTEM RESET {setting}` there, or `ironpage endpoint stop {name}` first"
        )));
    }
    if endpoint.at.is_none() && !machine.runs(endpoint) {
        launch::refuse_if_replaced(&machine)?;
    }
    let launcher = Launcher { machine: &machine, endpoint, programs, begin: Begin::Start { reset: reset.into() } };
    commands::start(&machine.specification(endpoint), &launcher, signals, lost_keyring::watch(cluster, &endpoint.tenant))
}

/// Starts an endpoint whose supervisor was killed or whose restart was interrupted, unless another endpoint has taken over its
/// branch meanwhile. Returns at once, with the pid of the new supervisor.
pub(crate) fn resume(cluster: &Cluster, endpoint: &Endpoint, programs: &Programs) -> Result<i32> {
    Ok(Launcher { machine: &cluster.machine(), endpoint, programs, begin: Begin::Resume }.spawn()?.pid)
}

/// Starts a stopped endpoint, and returns once its supervisor has begun.
pub(crate) fn spawn(cluster: &Cluster, endpoint: &Endpoint, programs: &Programs) -> Result<()> {
    let process =
        Launcher { machine: &cluster.machine(), endpoint, programs, begin: Begin::Start { reset: Vec::new() } }.spawn()?;
    let deadline = Instant::now() + BEGIN_PATIENCE;
    while process.is_alive() && !cluster.machine().runs(endpoint) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(5));
    }
    // The state would still say that the endpoint was stopped on purpose.
    if !process.is_alive() {
        state::check_room(&cluster.machine().paths(endpoint))?;
    }
    Ok(())
}

/// Waits until an endpoint accepts connections after [`spawn`]. Leaves it alone if it has been stopped or fenced since.
pub(crate) fn wait_started(cluster: &Cluster, endpoint: &Endpoint, programs: &Programs, signals: &Signals) -> Result<()> {
    match phase_in_words(State::read(&cluster.machine().paths(endpoint))?.as_ref()) {
        "stopping" | "stopped" | "fenced" => Ok(()),
        _ => start(cluster, endpoint, programs, signals).map(drop),
    }
}

/// Runs the endpoint until it is stopped, fenced, or cannot start.
pub fn supervise(dir: &Path, name: &str, postgres_bindir: Option<&Path>, begin: Begin) -> Result<()> {
    let (dir, name) = (dir.to_path_buf(), name.to_string());
    let specification = move || {
        let find = || {
            let cluster = Cluster::open_or_spare(&dir)?;
            let hosted = hosted::find(&cluster.machine(), &name)?;
            Ok(cluster.machine().specification(hosted.as_ref().map_or_else(|| cluster.endpoint(&name), Ok)?))
        };
        find().map_err(Error::into_endpoint)
    };
    Ok(supervisor::supervise(Arc::new(specification), postgres_bindir, begin)?)
}

/// Whether an endpoint runs and writes to the branch, whatever the branch is called by now: a rename over HTTP does not reach
/// endpoints.
pub(crate) fn writes_to(cluster: &Cluster, endpoint: &Endpoint, branch: &Branch) -> bool {
    commands::writes_to(&cluster.machine().paths(endpoint), branch)
}

/// Deletes those snapshots of a branch that belong to dead endpoints, because a supervisor that was killed could not do it. An
/// endpoint that is just starting, or that is only half stopped, keeps its snapshot.
pub(crate) fn release_leases_of_dead(cluster: &Cluster, tenant: &str, branch: TimelineId) -> Result<()> {
    let machine = cluster.machine();
    for snapshot in cluster.api().branches(tenant)? {
        let name = snapshot.name.strip_prefix(lease::PREFIX).filter(|_| snapshot.kind == Kind::Snapshot);
        let Some(endpoint) = name.filter(|_| snapshot.ancestor_id == Some(branch)).and_then(|name| cluster.endpoint(name).ok())
        else {
            continue;
        };
        if endpoint.tenant != tenant || endpoint.point().is_none() || machine.runs(endpoint) {
            continue;
        }
        // No supervisor can begin while this is held.
        let Some(_held) = state::hold(&machine.paths(endpoint))? else { continue };
        lease::release(&machine.specification(endpoint))?;
        progress::line(&format!(
            "endpoint {}: it does not run any more, so its snapshot '{}' is deleted",
            endpoint.name, snapshot.name
        ));
    }
    Ok(())
}

/// Refuses an endpoint of another tenant, because the user means a different one.
pub fn check_tenant(cluster: &Cluster, name: &str, tenant: &str) -> Result<()> {
    match cluster.endpoint(name) {
        Ok(endpoint) if endpoint.tenant != tenant => Err(Error::Refused(format!(
            "endpoint '{name}' belongs to tenant '{}', not to '{tenant}'. Each name is used once in the whole cluster: `ironpage \
             endpoint list` shows them",
            endpoint.tenant
        ))),
        _ => Ok(()),
    }
}

/// `endpoint delete`: removes a stopped endpoint and its files, none of which is the only copy of anything.
pub fn delete(cluster: &mut Cluster, name: &str) -> Result<()> {
    let endpoint = cluster.endpoint(name)?.clone();
    if name == MAIN {
        return Err(Error::Refused(
            "endpoint main cannot be deleted: it is the cluster's own, and `ironpage up` starts it".into(),
        ));
    }
    // No supervisor can begin while this is held.
    let held = state::hold(&cluster.machine().paths(&endpoint))?;
    if held.is_none() || cluster.machine().runs(&endpoint) {
        let on = branch_in_words(&endpoint.tenant, &endpoint.branch);
        return Err(Error::EndpointRuns { endpoint: endpoint.name, on });
    }
    lease::release_of_stopped(&cluster.machine().specification(&endpoint));
    cluster.forget_endpoints(|known| known.name == name)
}

/// Puts a stopped endpoint on another branch of its tenant. Its next start then does what it does after a reset of its branch.
pub fn move_to(cluster: &mut Cluster, name: &str, branch: &str) -> Result<Endpoint> {
    let mut endpoint = cluster.endpoint(name)?.clone();
    if endpoint.at.is_some() || endpoint.hosted.is_some() {
        return Err(Error::Refused(format!(
            "endpoint '{name}' is read-only or belongs to a project, and cannot move: start another"
        )));
    }
    // No supervisor can begin while this is held.
    let held = state::hold(&cluster.machine().paths(&endpoint))?;
    if held.is_none() || cluster.machine().runs(&endpoint) {
        let on = branch_in_words(&endpoint.tenant, &endpoint.branch);
        return Err(Error::EndpointRuns { endpoint: endpoint.name, on });
    }
    let branch = cluster.api().branch(&endpoint.tenant, branch)?;
    // The next start would fence that endpoint without asking.
    if let Some(other) = cluster.settings.endpoints.iter().find(|other| writes_to(cluster, other, &branch)) {
        return Err(Error::EndpointRuns { endpoint: other.name.clone(), on: branch_in_words(&branch.tenant, &branch.name) });
    }
    pending_restart::cancel(&cluster.machine(), &endpoint)?;
    endpoint.branch = branch.name;
    cluster.update_endpoint(&endpoint);
    cluster.save()?;
    Ok(endpoint)
}

/// Which moment of its branch an endpoint shows.
pub fn shows(endpoint: &Endpoint) -> String {
    match endpoint.at {
        None => "head".into(),
        Some(View::Head) => "replica".into(),
        Some(View::At(point)) => format!("read-only at {}", point.lsn),
    }
}

/// Like [`supervise`], in a unit of systemd.
pub fn supervise_in_unit(dir: &Path, name: &str, postgres_bindir: Option<&Path>) -> Result<()> {
    ironpage_telemetry::notice::begin();
    let cluster = Cluster::open(dir)?;
    supervise(dir, name, postgres_bindir, launch::begin_in_unit(&cluster.machine(), cluster.endpoint(name)?)?)
}
