//! `ironpage restart`: restarts the processes of a running cluster one after the other, with the programs that are installed now.

use crate::cluster::Cluster;
use crate::control::health::ControlClient;
use crate::control::options::ControlOptions;
use crate::daemons::{self, ANSWER_TIMEOUT, Daemon, State, launch};
use crate::error::{Error, Result};
use crate::follow::{self, follower};
use crate::pageserver::share_roster_or_warn;
use crate::settings::bucket::BucketSettings;
use crate::{bucket, control, encryption, endpoint, installed, managed, process_monitor, up};
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::settings::Machine;
use ironpage_agent::machine::storage::daemons::Daemons;
use ironpage_agent::machine::{copies, hosted, scheduler, shutdown};
use ironpage_agent_wire::failover::Absence;
use ironpage_endpoint::commands::Stop;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::state::State as EndpointState;
use ironpage_endpoint::sys::{Signals, Woken};
use ironpage_endpoint::{Error as EndpointError, progress};
use ironpage_layout::bucket::Epoch;
use ironpage_layout::wire::admin::TimelineStatus;
use ironpage_layout::{Major, NodeId, TimelineId};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a restarted safekeeper may take to get the WAL that it has missed.
const CATCH_UP: Duration = Duration::from_secs(120);

pub fn restart(dir: &Path, client: &dyn ControlClient) -> Result<()> {
    Cluster::open(dir)?;
    let (signals, programs, _lock) = up::begin(dir)?;
    let mut cluster = Cluster::open(dir)?;
    match cluster.installed().map(|installation| installation.config.clone()) {
        Some(file) => installed::read_installation(&mut cluster, &file).and_then(|()| cluster.save())?,
        None => programs.check_daemons()?,
    }
    if daemons::are_stopped(&cluster) {
        return Err(Error::Refused("the cluster is stopped: run `ironpage up`".into()));
    }
    for daemon in daemons::safekeepers(&cluster) {
        let why = match daemon.state(ANSWER_TIMEOUT)? {
            State::Running(..) | State::Elsewhere(Ok(_)) => continue,
            State::Elsewhere(Err(why)) => format!(" ({why})"),
            State::Dead | State::Starting(_) => String::new(),
        };
        return Err(Error::Refused(format!(
            "{} does not answer{why}, so a restart could stop all commits: repair that first; `ironpage status` says how",
            daemon.name()
        )));
    }
    for daemon in daemons::local_pageservers(&cluster) {
        if let Some(fault) = daemon.missing_data_dir() {
            let (name, fault) = (daemon.name(), fault.in_words(&daemon.dir));
            return Err(Error::Refused(format!("{name} {fault}. Repair that first; `ironpage status` says how")));
        }
    }
    check_versions(&cluster)?;
    check_keys(&cluster.machine())?;
    encryption::check_before_restart(&cluster)?;
    if let Some(own) = managed::plan(&cluster.machine()).ok().flatten().and_then(|plan| plan.sites.first()?.safekeeper) {
        check_copies(&cluster.machine(), NodeId(own.id))?;
    }
    Daemons::of(&cluster.machine())?;
    bucket::refuse_if_left(&cluster)?;
    // The process monitor may be of an earlier release, and would start its own programs.
    let had_monitor = process_monitor::running(&cluster)?.is_some() || process_monitor::has_died(&cluster);
    process_monitor::dismiss(&cluster)?;
    // The new one waits for this command's locks. If the command is killed, it starts a stopped endpoint again, and
    // without systemd the daemons too.
    if had_monitor {
        process_monitor::spawn(&cluster, &programs)?;
    }
    restart_all(&mut cluster, &programs, &signals, client)
}

/// Refuses to stop processes that would not work again.
pub(crate) fn check_keys(machine: &Machine) -> Result<()> {
    scheduler::check_keys(machine).map_err(|error| Error::Refused(format!("nothing was restarted: {error}")))
}

/// Refuses to stop safekeeper `own` while another lacks a branch. A restart may be what a faulty one needs, so that is allowed.
pub(crate) fn check_copies(machine: &Machine, own: NodeId) -> Result<()> {
    let faulty = copies::faulty_safekeepers(machine, &machine.roster.safekeepers).damaged;
    match faulty.first().filter(|_| !faulty.contains(&own) && machine.roster.get(own).is_some()) {
        Some(id) => Err(Error::Refused(format!(
            "safekeeper-{id} takes no WAL of some branch, so a restart could stop its commits: repair that first; `ironpage status` says how"
        ))),
        None => Ok(()),
    }
}

/// Refuses to stop endpoints whose version of Postgres could not be found for their start. A pageserver that does not answer is no
/// reason to refuse, because the restart may be what it needs.
fn check_versions(cluster: &Cluster) -> Result<()> {
    let (api, served) = (cluster.api(), served_timelines(cluster));
    let branches =
        api.tenants().unwrap_or_default().into_iter().flat_map(|tenant| api.branches(&tenant.name).unwrap_or_default());
    let majors = branches.filter(|branch| served.contains(&branch.id)).filter_map(|branch| Major::of(branch.postgres_version));
    for major in BTreeSet::from_iter(majors) {
        Programs::of(major).map_err(|error| Error::Refused(format!("nothing was restarted, because {error}")))?;
    }
    Ok(())
}

/// The timelines of the endpoints that are up.
fn served_timelines(cluster: &Cluster) -> Vec<TimelineId> {
    let states = cluster
        .all_endpoints()
        .into_iter()
        .filter_map(|endpoint| EndpointState::read(&cluster.machine().paths(&endpoint)).ok()?);
    states.filter(EndpointState::is_up).filter_map(|state| state.timeline).collect()
}

fn restart_all(cluster: &mut Cluster, programs: &Programs, signals: &Signals, client: &dyn ControlClient) -> Result<()> {
    cluster.prepare_for_daemons()?;
    for daemon in daemons::safekeepers(cluster).iter().filter(|daemon| !daemon.is_elsewhere()) {
        launch::restart(cluster, daemon, programs, signals)?;
        wait_until_caught_up(cluster, daemon, signals)?;
    }
    let machine = cluster.machine();
    managed::stop(&machine).and_then(|()| managed::start(&machine, programs, signals))?;
    let own = managed::plan(&machine).ok().flatten().and_then(|plan| plan.sites.first()?.safekeeper);
    for daemon in daemons::safekeepers(cluster).iter().filter(|daemon| own.is_some_and(|own| own.id == daemon.id)) {
        wait_until_caught_up(cluster, daemon, signals)?;
    }
    let pageserver = daemons::pageserver(cluster);
    let is_control_first = hosted::may_take_pageserver_port(&cluster.machine());
    let restart_pageserver =
        || daemons::local_pageservers(cluster).iter().try_for_each(|daemon| launch::restart(cluster, daemon, programs, signals));
    if is_control_first {
        restart_control(cluster, programs, signals, client, restart_pageserver)?;
    } else {
        restart_pageserver()?;
    }
    share_roster_or_warn(cluster);
    for follower in follower::all(cluster) {
        if follower.process()?.is_some() {
            follower.pause()?;
        }
    }
    follow::start_all(cluster)?;
    for endpoint in cluster.settings.endpoints.iter().filter(|endpoint| cluster.machine().runs(endpoint)) {
        // A stop gives up the moment, which may be older than the history by now.
        if endpoint.point().is_some() {
            progress::line(&format!(
                "note: endpoint {} is read-only and keeps running: stop and start it yourself",
                endpoint.name
            ));
            continue;
        }
        shutdown::stop_for_restart(&cluster.machine(), endpoint)?;
        endpoint::start(cluster, endpoint, programs, signals)?;
        progress::line(&format!("endpoint {} restarted", endpoint.name));
    }
    if !is_control_first {
        restart_control(cluster, programs, signals, client, || Ok(()))?;
    }
    // The pageserver could not get a roster or a bucket beside the processes of an earlier release.
    let lacks_bucket = cluster.settings.bucket.is_none() && cluster.installed().is_none();
    if lacks_bucket {
        cluster.save_bucket(BucketSettings::new(Epoch(1))?)?;
        cluster.make_directories()?;
    }
    if lacks_bucket || pageserver.process()?.is_some_and(|process| daemons::has_option(&process, "--safekeepers")) {
        launch::restart(cluster, &pageserver, programs, signals)?;
    }
    Ok(())
}

/// Restarts the services of the control plane. They come back even if `meanwhile` fails.
fn restart_control(
    cluster: &Cluster,
    programs: &Programs,
    signals: &Signals,
    client: &dyn ControlClient,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let machine = cluster.machine();
    control::agent::announce(&machine, Absence::Restart);
    for service in Service::all(&machine).into_iter().rev() {
        service.stop(&machine)?;
    }
    // Each starts again at its next connection.
    let stopped = hosted::stop_all(&machine, Stop::Fast);
    meanwhile()
        .and(control::start(cluster, &ControlOptions::default(), programs, signals, client))
        .and(stopped.map_err(Error::from))
}

/// Waits until the safekeeper has all that running endpoints have committed so far. Commits need it when the next one stops.
fn wait_until_caught_up(cluster: &Cluster, daemon: &Daemon, signals: &Signals) -> Result<()> {
    let mut written = served_timelines(cluster);
    written.extend(
        hosted::elsewhere(&cluster.machine()).iter().filter_map(|it| Some(cluster.api().branch(&it.tenant, &it.branch).ok()?.id)),
    );
    let states = daemons::states(&daemons::safekeepers(cluster), ANSWER_TIMEOUT)?;
    let all = states.iter().filter_map(State::reply).flat_map(|reply| &reply.timelines);
    let goals: Vec<_> = all.filter(|timeline| written.contains(&timeline.timeline)).collect();
    let lags = |own: &TimelineStatus| goals.iter().any(|goal| goal.timeline == own.timeline && own.flush_lsn < goal.commit_lsn);
    let began = Instant::now();
    while daemon.state(ANSWER_TIMEOUT)?.reply().is_none_or(|reply| reply.timelines.iter().any(lags)) {
        if began.elapsed() > CATCH_UP {
            let (name, log) = (daemon.name(), daemon.log.display());
            return Err(Error::Refused(format!("{name} does not catch up, so nothing more is restarted; its log is {log}")));
        }
        if let Woken::Signal(_) = signals.wait(None, Duration::from_millis(20)) {
            return Err(EndpointError::Interrupted.into());
        }
    }
    Ok(())
}
