//! `ironpage status`: finds out what runs, and the position of each branch. Works when nothing runs.

pub mod bucket;
mod frozen;
mod idle_copies;
mod logins;
pub mod model;
pub mod outlook;
mod pageservers;
mod problems;
mod projects;
pub mod replicas;
mod services;

use crate::cluster::Cluster;
use crate::control::health::ControlClient;
use crate::daemons::{self, ANSWER_TIMEOUT, State as DaemonState};
use crate::endpoint::{self, orphan};
use crate::error::Result;
use crate::follow::follower::{self, Follower};
use crate::follow::status::StoppedIngest;
use crate::safekeeper::losses;
use crate::safekeeper::moves::{self, Progress};
use crate::safekeeper::shortfall::Shortfall;
use crate::safekeeper::survey::Survey;
use crate::{catalogue, connstr, daemon_kind, lost_keyring, managed, time};
use bucket::BucketStatus;
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_endpoint::api::{Api, Branch, Kind};
use ironpage_endpoint::names::{branch_in_words, branch_label};
use ironpage_endpoint::state::State as EndpointState;
use ironpage_endpoint::{Error as EndpointError, commands};
use ironpage_layout::Lsn;
use ironpage_layout::wire::admin::{StatusReply, TimelineStatus};
use model::{BranchStatus, ProcessStatus, Status, find};
pub use problems::Problem;
use std::collections::BTreeMap;

pub fn collect(cluster: &Cluster, client: &dyn ControlClient) -> Result<Status> {
    managed::check_machines(&cluster.machine())?;
    let daemons = daemons::all(cluster);
    let endpoints = cluster.all_endpoints();
    let ((catalogue::Listing { branches: known, failure }, unreported), remark) =
        match replicas::list_branches(cluster, &endpoints) {
            Ok(listed) => (listed, String::new()),
            // Show the processes even if the branches are not known.
            Err(error) => (Default::default(), error.to_string()),
        };
    let states = daemons::states(&daemons, ANSWER_TIMEOUT)?;
    let faults: Vec<_> = daemons.iter().map(daemons::Daemon::fault).collect();
    let working =
        daemons.iter().zip(&faults).map(|(daemon, fault)| daemon.kind == daemon_kind::Kind::Safekeeper && fault.is_none());
    let replies: Vec<_> = states.iter().zip(working).filter_map(|(state, is_it)| state.reply().filter(|_| is_it)).collect();
    let mut survey = Survey::new(cluster, &known, replies.iter().copied());
    let shortfall = Shortfall::find(cluster, &known);
    let (mut processes, mut problems) = (Vec::new(), Vec::new());
    for copy in idle_copies::find(cluster, &known, &replies) {
        survey.discount(copy.member, copy.timeline);
        problems.push(problems::of_idle_copy(cluster, copy.member, &copy.endpoint));
    }
    for endpoint in &endpoints {
        let state = match EndpointState::read(&cluster.machine().paths(endpoint)) {
            Err(error @ EndpointError::Damaged { .. }) => {
                problems.push(Problem::new(format!("endpoint {}", endpoint.name), error.to_string(), "Remove the file"));
                None
            }
            read => read?,
        };
        let process = postgres(cluster, endpoint, state.clone(), remark.is_empty().then_some(known.as_slice()));
        problems.extend(problems::of_endpoint(cluster, endpoint, state.as_ref(), process.orphaned));
        processes.push(process);
    }
    problems.extend(logins::problems(cluster));
    let (mut safekeepers, mut pageservers, mut of_daemons) = (Vec::new(), Vec::new(), Vec::new());
    for ((daemon, state), fault) in daemons.iter().zip(states).zip(faults).rev() {
        match &fault {
            Some(fault) => problems.push(problems::of_fault(cluster, daemon, fault, shortfall.as_ref())),
            None => problems.extend(problems::of_daemon(cluster, daemon, &state)),
        }
        let (pid, state, reply) = match state {
            DaemonState::Dead => (None, "dead", None),
            DaemonState::Starting(process) => (Some(process.pid), "starting", None),
            DaemonState::Running(process, reply) => (Some(process.pid), "running", Some(reply)),
            DaemonState::Elsewhere(reply) => (None, if reply.is_ok() { "running" } else { "dead" }, reply.ok()),
        };
        let counters = reply.as_ref().map(|reply| counters(&known, reply)).unwrap_or_default();
        // Daemons of earlier releases do not have this counter.
        let cores = reply.is_some().then(|| counters.get("cores").copied().unwrap_or(1));
        let metrics = daemon.metrics(reply.as_ref()).map(|address| cluster.metrics_url(address));
        let phase = match state {
            "dead" if daemon.is_elsewhere() => "unreachable",
            "dead" if !daemon.has_died() => "stopped",
            other => other,
        };
        match daemon.kind {
            daemon_kind::Kind::Safekeeper => {
                problems.extend(problems::of_lost_wal(daemon, &survey));
                problems.extend(reply.as_ref().and_then(|reply| problems::of_stopped_copies(daemon, reply, &survey)));
                safekeepers.extend(reply);
            }
            daemon_kind::Kind::Pageserver => pageservers.extend(reply.map(|reply| (daemon, reply))),
        }
        of_daemons.push(ProcessStatus {
            kind: daemon.kind.name(),
            name: daemon.name().to_string(),
            pid,
            state,
            phase: fault.map_or(phase, |fault| fault.word()),
            cores,
            listen: vec![daemon.peer.address.to_string()],
            metrics,
            data_dir: daemon.dir.clone(),
            log: daemon.log.clone(),
            read_only_at: None,
            orphaned: false,
            project: None,
            counters,
            remark: String::new(),
        });
    }
    // The order is: endpoints, pageservers by number, safekeepers by number.
    of_daemons.reverse();
    of_daemons.sort_by_key(|process| process.kind);
    processes.extend(of_daemons);
    pageservers.reverse();
    let pageserver = pageservers::merged(&pageservers);
    let shown = known.iter().filter(|branch| branch.kind != Kind::Archive);
    let survey = (!daemons::are_stopped(cluster)).then_some(&survey);
    if let Some(problem) = survey.and_then(|survey| problems::of_quorum(survey, shortfall.as_ref())) {
        problems.insert(0, problem);
    }
    let branches: Vec<_> =
        shown.map(|branch| branch_status(cluster, &endpoints, branch, &safekeepers, pageserver.as_ref(), survey)).collect();
    let mut followers: Vec<_> = follower::all(cluster).iter().map(Follower::status).collect();
    for branch in &known {
        let timeline = pageserver.as_ref().and_then(|reply| find(reply, branch.id));
        if let Some(timeline) = timeline.filter(|timeline| !timeline.stopped.is_empty()) {
            // The frame has only the beginning of a long reason.
            let why = branch.stopped.as_ref().unwrap_or(&timeline.stopped);
            problems.push(problems::of_branch(&branch.tenant, &branch.name, why));
            let followed = followers.iter_mut().find(|follower| follower.tenant == branch.tenant && branch.kind == Kind::Follow);
            if let Some(follower) = followed {
                follower.note(&stopped_ingest(cluster, branch, timeline), time::now());
            }
        }
    }
    problems.extend(replicas::problems(&known, &unreported));
    problems.extend(followers.iter().filter_map(problems::of_follower));
    problems.extend(problems::of_process_monitor(cluster));
    problems.extend(frozen::problems(cluster, &endpoints, &followers));
    problems.extend(problems::of_credentials(cluster));
    problems.extend(problems::of_roster(cluster));
    let api =
        pageservers.first().and_then(|(daemon, _)| daemon.http.clone()).map(|http| Api::with_patience(http, ANSWER_TIMEOUT));
    let mut report = pageservers::report(&pageservers);
    report.notices.extend(pageservers.iter().filter_map(|(_, reply)| lost_objects_notice(reply)));
    if let Some(listing) = api.as_ref().and_then(|api| api.pageservers().ok()?) {
        problems.extend(pageservers::problems(&listing));
        problems.extend(pageservers::mismatches(&listing, &daemons, &pageservers));
        report.notices.extend(pageservers::notice(&listing).into_iter().chain(pageservers::stalled_drains(&listing)));
    }
    report.notices.extend(catalogue::gaps(cluster, &known));
    report.notices.extend(known.iter().flat_map(lost_slot_notices));
    let set = &cluster.settings.safekeepers;
    let moves = api.as_ref().and_then(|_| moves::ask(cluster).ok()?);
    report.notices.extend(moves.and_then(|moves| match moves.serial == Some(set.serial) {
        true => Progress::of_change(set, &moves).map(|progress| progress.note(set)),
        // Its branches are only where an earlier list wants them.
        false => Some(format!("a pageserver does not use safekeeper list {} yet, so remove no safekeeper", set.serial)),
    }));
    let mut machines = Vec::new();
    report.notices.extend(services::collect(cluster, client, &mut processes, &mut problems, &mut machines)?);
    let losses = api.as_ref().and(shortfall.as_ref()).and_then(|shortfall| losses::ask(cluster, &shortfall.lost).ok());
    let bucket = api.and_then(|api| api.bucket().ok()?).map(|status| BucketStatus::new(cluster, status, &known));
    problems.extend(problems::of_bucket(cluster, bucket.as_ref().map(|bucket| &bucket.status)));
    // Objects without their keyring only seem damaged, so the advice of other problems could do harm.
    problems.sort_by_key(|problem| !problem.what.contains(lost_keyring::NO_KEYRING));
    // This comes last, because the text goes on with the losses.
    problems.extend(shortfall.map(|shortfall| problems::of_shortfall(cluster, &shortfall)));
    // Any other problem explains these better.
    if problems.is_empty() && !pageservers.is_empty() {
        problems.extend(failure.map(|why| problems::of_listing(&why)));
        problems.extend(endpoints.iter().filter_map(|endpoint| problems::of_stalled_primary(cluster, endpoint)));
    }
    if let Some(cause) = problems::sole_cause(cluster, &problems) {
        problems = vec![cause];
    }
    let mut status =
        Status { processes, branches, followers, problems, machines, losses: losses.unwrap_or_default(), bucket, report, remark };
    projects::add_names(cluster, client, &mut status);
    Ok(status)
}

/// A lost slot is its subscriber's problem, so it does not make the cluster unhealthy.
fn lost_slot_notices(branch: &Branch) -> impl Iterator<Item = String> {
    branch.slots.iter().filter(|slot| slot.is_lost).map(|slot| {
        let of = branch_in_words(&branch.tenant, &branch.name);
        format!("slot {} of {of} is lost, so its subscriber gets no more changes", slot.name)
    })
}

/// The pageserver repairs the objects that it finds damaged, but only the scrub reads confirmed objects again.
fn lost_objects_notice(pageserver: &StatusReply) -> Option<String> {
    let (_, count) = pageserver.counters.iter().find(|(name, count)| name == "bucket_lost_objects" && *count > 0)?;
    Some(format!(
        "the store has lost or damaged {count} of the bucket's objects since the pageserver started. The pageserver uploads those \
         again that it still has, but older objects may be damaged too: check the store, and run `ironpage scrub`"
    ))
}

/// A daemon's own counters, and the position and term of each timeline as `flush_lsn:BRANCH` and `term:BRANCH` (TENANT/BRANCH if
/// the tenant is not main).
fn counters(known: &[Branch], reply: &StatusReply) -> BTreeMap<String, u64> {
    let mut counters: BTreeMap<_, _> = reply.counters.iter().cloned().collect();
    for branch in known {
        if let Some(timeline) = find(reply, branch.id) {
            let label = branch_label(&branch.tenant, &branch.name);
            counters.insert(format!("flush_lsn:{label}"), timeline.flush_lsn.0);
            counters.insert(format!("term:{label}"), timeline.term.0);
        }
    }
    counters
}

fn postgres(cluster: &Cluster, endpoint: &Endpoint, state: Option<EndpointState>, branches: Option<&[Branch]>) -> ProcessStatus {
    let machine = cluster.machine();
    let paths = machine.paths(endpoint);
    let words = commands::phase_in_words(state.as_ref());
    let postmaster = state.as_ref().and_then(|state| state.postmaster.as_ref()).filter(|postmaster| postmaster.is_alive());
    let orphaned = orphan::is_left(cluster, endpoint, branches);
    ProcessStatus {
        kind: "postgres",
        name: endpoint.name.clone(),
        pid: postmaster.map(|postmaster| postmaster.pid),
        state: match words {
            "running" | "stopping" => "running",
            "starting" => "starting",
            _ => "dead",
        },
        phase: words,
        cores: None,
        listen: machine.endpoint_addresses(endpoint),
        metrics: Some(cluster.metrics_url(machine.endpoint_metrics(endpoint))),
        data_dir: state.as_ref().and_then(|state| state.data_dir.clone()).unwrap_or(paths.dir),
        log: paths.log,
        read_only_at: endpoint.point().map(|point| point.lsn.to_string()),
        orphaned,
        project: None,
        counters: BTreeMap::new(),
        remark: match words {
            _ if orphaned => orphan::in_words(endpoint),
            "running" if endpoint.at.is_some() => {
                format!("{} of {}", endpoint::shows(endpoint), branch_in_words(&endpoint.tenant, &endpoint.branch))
            }
            "fenced" => format!("fenced: {}", state.map(|state| state.message).unwrap_or_default()),
            // Whatever else is worth a word is among the problems.
            _ => String::new(),
        },
    }
}

fn branch_status(
    cluster: &Cluster,
    endpoints: &[Endpoint],
    branch: &Branch,
    safekeepers: &[StatusReply],
    pageserver: Option<&StatusReply>,
    survey: Option<&Survey>,
) -> BranchStatus {
    let pages = pageserver.and_then(|reply| find(reply, branch.id)).cloned().unwrap_or_default();
    let kept = safekeepers.iter().filter_map(|reply| find(reply, branch.id));
    // A branch that no safekeeper has yet ends where it began.
    let committed = kept.map(|timeline| timeline.commit_lsn).max();
    let commit_lsn = committed.unwrap_or(if branch.safekeepers.is_empty() { branch.start_lsn } else { Lsn::INVALID });
    BranchStatus {
        name: branch.name.clone(),
        tenant: branch.tenant.clone(),
        id: branch.id.to_string(),
        parent: branch.parent.clone(),
        parent_lsn: branch.branched_at().map(|lsn| lsn.to_string()),
        last_record_lsn: pages.last_record_lsn.max(branch.last_record_lsn).to_string(),
        commit_lsn: commit_lsn.to_string(),
        disk_consistent_lsn: pages.disk_consistent_lsn.max(branch.disk_consistent_lsn).to_string(),
        logical_size: if pages.logical_size > 0 { pages.logical_size } else { branch.logical_size },
        disk_size: branch.disk_size,
        endpoint: endpoints
            .iter()
            .find(|it| it.at.is_none() && it.is_on(branch) && connstr::is_up(cluster, it))
            .map(|it| it.name.clone()),
        ingest_stopped: Some(pages.stopped).filter(|stopped| !stopped.is_empty()),
        safekeepers: branch.safekeepers.clone(),
        next_safekeepers: branch.next_safekeepers.clone(),
        survives_failures: survey.and_then(|survey| survey.failures_survived(branch)),
        project: None,
        slots: branch.slots.clone(),
        replicas: branch.replicas.clone(),
    }
}

fn stopped_ingest(cluster: &Cluster, branch: &Branch, timeline: &TimelineStatus) -> StoppedIngest {
    let ingested = timeline.last_record_lsn;
    let api = Api::with_patience(cluster.pageserver_http(), ANSWER_TIMEOUT);
    let last_commit_us = api.time_of_lsn(&branch.tenant, &branch.name, ingested).ok().map(|found| found.timestamp_us);
    StoppedIngest { why: timeline.stopped.clone(), ingested, last_commit_us }
}
