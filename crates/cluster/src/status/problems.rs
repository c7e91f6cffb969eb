//! Finds out what is wrong with a cluster, and what to do about it.

use crate::cluster::Cluster;
use crate::daemon_kind::Kind;
use crate::daemons::directory::Fault;
use crate::daemons::{self, Daemon, State as DaemonState};
use crate::follow::status::FollowerStatus;
use crate::managed;
use crate::safekeeper::disk::replace_command;
use crate::safekeeper::shortfall::{self, Shortfall};
use crate::safekeeper::survey::{Survey, damaged_copies};
use crate::settings::safekeepers;
use crate::{connstr, pageserver, process_monitor, processes, time};
use ironpage_agent::machine::deposed;
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_agent::machine::{access, pending_restart, probe, service_files};
use ironpage_agent_wire::METADATA;
use ironpage_auth::Denied;
use ironpage_auth::renewal::NOTICE;
use ironpage_auth::token;
use ironpage_endpoint::api::Member;
use ironpage_endpoint::names::branch_in_words;
use ironpage_endpoint::state::{State as EndpointState, committed_without_quorum};
use ironpage_endpoint::{commands, progress};
use ironpage_layout::wire::admin::{StatusReply, Trouble};
use ironpage_storage_api::bucket::Status;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

/// How long before its end a certificate counts as a problem.
const CERTIFICATE_NOTICE: Duration = Duration::from_secs(14 * 86_400);

/// From the pageserver's sentence about each safekeeper that lacks a tenant's register (crates/bucket/src/generation/round.rs).
const NO_REGISTER: &str = "has no generation record";

/// Something that needs attention. `status --check` fails if there is any.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Problem {
    /// The process or branch that has it: `safekeeper-1`, `endpoint main`, `branch 'dev'`.
    pub subject: String,
    pub what: String,
    /// RFC 3339, if it is known.
    pub since: Option<String>,
    pub way_out: String,
    /// The name of the project that it concerns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.what)?;
        if let Some(since) = &self.since {
            write!(f, " since {}", time::clock(since))?;
        }
        if let Some(project) = &self.project {
            write!(f, " (project '{project}')")?;
        }
        write!(f, ". {}", self.way_out)
    }
}

impl Problem {
    pub fn new(subject: impl Into<String>, what: impl Into<String>, way_out: impl Into<String>) -> Problem {
        Problem { subject: subject.into(), what: what.into(), since: None, way_out: way_out.into(), project: None }
    }
}

/// The process that restarts others may itself have died.
pub fn of_process_monitor(cluster: &Cluster) -> Option<Problem> {
    process_monitor::has_died(cluster).then(|| {
        Problem::new(
            "restarts",
            "nothing that dies is started again, because the process that does this has died",
            "`ironpage up` starts another",
        )
    })
}

/// This machine's certificate, or the token of a running endpoint, is about to expire.
pub fn of_credentials(cluster: &Cluster) -> Vec<Problem> {
    let ends_within = |time: Duration| move |end: &SystemTime| *end < SystemTime::now() + time;
    let expiry = ironpage_storage_client::transport::credentials().and_then(|credentials| credentials.expiry());
    let certificate = expiry.filter(ends_within(CERTIFICATE_NOTICE)).map(|end| {
        let way_out = "Run `ironpage certs renew`; in an installed cluster, copy the result to each machine";
        Problem::new("certificate", format!("is valid until {}", token::in_words(end)), way_out)
    });
    let endpoints = cluster.all_endpoints();
    let tokens = endpoints.iter().filter(|endpoint| cluster.machine().runs(endpoint)).filter_map(|endpoint| {
        let end = access::claims(&cluster.machine(), endpoint).map(|claims| claims.expires).filter(ends_within(NOTICE))?;
        let what = format!("its token is valid until {}, and nothing has renewed it", token::in_words(end));
        Some(Problem::new(format!("endpoint {}", endpoint.name), what, "Run `ironpage tokens renew`, which says what is missing"))
    });
    let of_proxy = service_files::certificate_expiry(&cluster.machine()).filter(ends_within(CERTIFICATE_NOTICE)).map(|end| {
        let way_out = "Give a new one with `ironpage up --tls-cert FILE --tls-key FILE`";
        Problem::new("the proxy's certificate", format!("is valid until {}", token::in_words(end)), way_out)
    });
    certificate.into_iter().chain(of_proxy).chain(tokens).collect()
}

pub fn of_roster(cluster: &Cluster) -> Option<Problem> {
    if let Err(error) = cluster.installed()?.read_roster() {
        return Some(Problem::new("roster", error.to_string(), "Correct the file; until then, the last good one counts"));
    }
    let source = cluster.map()?.safekeepers().filter(|_| pageserver::ignores_own_roster(cluster))?.source;
    let what =
        format!("the pageservers use the safekeeper list of pageserver {source}, and not {}", cluster.roster_file().display());
    Some(Problem::new("roster", what, "No endpoint starts here. If this machine is to be the pageserver host, run `ironpage up`"))
}

/// The problems of a safekeeper or the pageserver. A stopped cluster has none.
pub fn of_daemon(cluster: &Cluster, daemon: &Daemon, state: &DaemonState) -> Vec<Problem> {
    let log = daemon.log.display();
    let if_broken = if_broken(daemon) + &if_gone(cluster, daemon);
    match state {
        DaemonState::Dead if let Some(fault) = daemon.missing_data_dir().filter(|_| daemon.has_died()) => {
            let way_out = "Put the disk back and run `ironpage up`. Without the disk, `up` makes the directory anew, and the \
                           pageserver recovers its tenants from the bucket";
            vec![Problem::new(daemon.name(), fault.in_words(&daemon.dir), format!("{way_out}{if_broken}"))]
        }
        DaemonState::Dead if daemon.has_died() => {
            let is_watched = !cluster.has_units() && matches!(process_monitor::running(cluster), Ok(Some(_)));
            let starter = if is_watched { "The process monitor or `ironpage up`" } else { "`ironpage up`" };
            vec![Problem::new(daemon.name(), "died", format!("{starter} starts it again; {log} says why it ended{if_broken}"))]
        }
        DaemonState::Dead if matches!(processes::first_running(cluster), Ok(Some(_))) => {
            vec![Problem::new(daemon.name(), "is stopped, while other processes run", "`ironpage up` starts it")]
        }
        DaemonState::Dead => Vec::new(),
        DaemonState::Starting(process) => {
            let what = daemon.recovering().unwrap_or("does not answer".into());
            if let Some(way_out) = for_lost_registers(&what) {
                return vec![Problem::new(daemon.name(), what, way_out)];
            }
            let if_frozen = format!("If a signal has stopped it, run `kill -CONT {}`", process.pid);
            vec![Problem::new(daemon.name(), what, format!("It may still be starting; its log is {log}. {if_frozen}{if_broken}"))]
        }
        DaemonState::Running(_, reply) | DaemonState::Elsewhere(Ok(reply)) => {
            reply.troubles.iter().map(|trouble| of_reported(daemon, trouble)).collect()
        }
        DaemonState::Elsewhere(Err(why)) if cluster.machine().manages_storage() => {
            let way_out = match daemon.kind == Kind::Safekeeper
                && managed::lost_safekeepers(&cluster.machine()).any(|id| id == daemon.id)
            {
                true => managed::GET_SUCCESSOR.into(),
                false => format!("Check the network, and run `ironpage status --local` on its machine{if_broken}"),
            };
            vec![Problem::new(daemon.name(), format!("does not answer ({why})"), way_out)]
        }
        DaemonState::Elsewhere(Err(why)) => {
            let if_running = match daemon.kind {
                Kind::Pageserver => format!(". If it runs, check that {} is the right `advertise`", daemon.peer.address.ip()),
                Kind::Safekeeper => String::new(),
            };
            let way_out = format!(
                "Check the network, and `systemctl status ironpage-{}` on its machine{if_running}{if_broken}",
                daemon.kind.name()
            );
            vec![Problem::new(daemon.name(), format!("does not answer ({why})"), way_out)]
        }
    }
}

/// A state in which the host has a wrong picture of the cluster, so that the advice of all other problems could do harm.
pub fn sole_cause(cluster: &Cluster, others: &[Problem]) -> Option<Problem> {
    let (machine, refusal) = (cluster.machine(), format!("says: {})", Denied::Removed));
    let is_refused = others.iter().any(|it| it.subject.starts_with(Kind::Safekeeper.name()) && it.what.ends_with(&refusal));
    if deposed::check(&machine).is_err() || machine.manages_storage() && is_refused {
        return Some(Problem::new("this machine", deposed::WHAT, deposed::WAY_OUT));
    }
    let file = cluster.roster_file().display().to_string();
    if managed::has_old_roster(cluster) {
        return Some(Problem::new(file, managed::OLD_ROSTER, managed::GET_ROSTER));
    }
    (machine.manages_storage() && matches!(processes::first_running(cluster), Ok(None))).then(|| {
        let way_out = "`ironpage up` starts it. `ironpage status` on another machine shows whether a deputy has taken over";
        Problem::new("this machine", "is stopped", way_out)
    })
}

/// The pageserver replaces one lost register by itself, but not two.
fn for_lost_registers(what: &str) -> Option<&'static str> {
    (what.matches(NO_REGISTER).count() >= 2).then_some(
        "That record is the file registers/TENANT of a safekeeper, whose log says if it is damaged. \
         docs/operations/troubleshooting.md says what to do",
    )
}

/// Further advice for a safekeeper.
fn if_broken(daemon: &Daemon) -> String {
    match daemon.kind {
        Kind::Safekeeper => format!(". If its disk is broken, run {}", replace_command(daemon)),
        Kind::Pageserver => String::new(),
    }
}

/// Further advice for a pageserver whose tenants the others could take.
fn if_gone(cluster: &Cluster, daemon: &Daemon) -> String {
    let has_tenants = || cluster.map().is_none_or(|map| map.tenants().any(|it| it.placement().owner.0 == daemon.id));
    match daemon.kind == Kind::Pageserver && daemon.id != daemons::pageserver(cluster).id && has_tenants() {
        true => format!(". If it stays away, `ironpage pageserver drain {} --force` gives its tenants to the others", daemon.id),
        false => String::new(),
    }
}

/// A safekeeper whose directory is lost, or that refuses it.
pub fn of_fault(cluster: &Cluster, daemon: &Daemon, fault: &Fault, shortfall: Option<&Shortfall>) -> Problem {
    Problem::new(daemon.name(), fault.in_words(&daemon.dir), shortfall::way_out(cluster, daemon, fault, shortfall))
}

/// A safekeeper that runs, but lacks WAL that it once promised to keep. Earlier releases started one on an emptied directory.
pub fn of_lost_wal(daemon: &Daemon, survey: &Survey) -> Option<Problem> {
    Some(Problem::new(
        daemon.name(),
        format!("has lost the WAL of {}", shortfall::some_branches(survey.missing_at(daemon.id))?),
        for_bad_copies(daemon, survey),
    ))
}

/// A safekeeper that cannot use its copy of some branches.
pub fn of_stopped_copies(daemon: &Daemon, reply: &StatusReply, survey: &Survey) -> Option<Problem> {
    let reasons: BTreeMap<_, _> = damaged_copies(reply).map(|timeline| (timeline.timeline, &timeline.stopped)).collect();
    let affected = || survey.branches.iter().filter(|it| it.safekeepers.contains(&daemon.id) && reasons.contains_key(&it.id));
    Some(Problem::new(
        daemon.name(),
        format!("cannot keep {}: {}", shortfall::some_branches(affected())?, reasons.get(&affected().next()?.id)?),
        for_bad_copies(daemon, survey),
    ))
}

fn for_bad_copies(daemon: &Daemon, survey: &Survey) -> String {
    match shortfall::damaged_majority(survey, daemon.id) {
        Some(why) => format!("It cannot be replaced now: {why}"),
        None => format!("{} puts a new safekeeper in its place, which gets all copies again", replace_command(daemon)),
    }
}

/// A safekeeper that answers us, but not the endpoint.
pub fn of_idle_copy(cluster: &Cluster, id: Member, endpoint: &Endpoint) -> Problem {
    let log = cluster.machine().paths(endpoint).log;
    Problem::new(
        format!("safekeeper-{id}"),
        format!("gets no WAL from endpoint {}", endpoint.name),
        format!("{} says why. If it refuses the token, copy its current credentials to its machine", log.display()),
    )
}

/// The branches without a working majority, apart from those that [`of_shortfall`] reports.
pub fn of_quorum(survey: &Survey, shortfall: Option<&Shortfall>) -> Option<Problem> {
    let is_lost = |id| shortfall.is_some_and(|shortfall| shortfall.branches.iter().any(|branch| branch.id == id));
    let stalled = survey.branches.iter().filter(|it| matches!(survey.failures_survived(it), Some(..0)) && !is_lost(it.id));
    Some(Problem::new(
        "quorum",
        format!("commits have stopped on {}, because too few safekeepers take the WAL", shortfall::some_branches(stalled)?),
        "They continue once a majority does; the other problems say what to repair",
    ))
}

pub fn of_shortfall(cluster: &Cluster, shortfall: &Shortfall) -> Problem {
    Problem::new(safekeepers::names(&shortfall.lost), shortfall.what(), shortfall.way_out(cluster))
}

fn of_reported(daemon: &Daemon, trouble: &Trouble) -> Problem {
    let (dir, log) = (daemon.dir.display(), daemon.log.display());
    let way_out = match trouble.what.as_str() {
        "disk full" => format!("Free space on the disk of {dir}; it then continues by itself"),
        "disk quota exhausted" => format!("Raise the quota for {dir}; it then continues by itself"),
        Trouble::LOW_DISK => format!(
            "The oldest history of all tenants is being deleted early; branches and current data stay. Free space on the disk of \
             {dir}. Unless it is completely full, you can also delete branches, or keep less with \
             `ironpage tenant set NAME --history DURATION`"
        ),
        Trouble::NOTHING_TO_EVICT => format!(
            "Layers leave the disk only once the bucket has confirmed them, and all history stays. If uploads fail, repair that. \
             Otherwise free space on the disk of {dir}"
        ),
        Trouble::WRITES_LIMITED => "The note below names the disk. Free up space on it, or repair the uploads if they fail; \
             writers then speed up by themselves"
            .into(),
        Trouble::LOST_LAYER => format!(
            "Reads and compactions that need the layer fail. {log} names the object, and `ironpage scrub` also the tables. Put it \
             back from a copy. Without one, find the branches that need it with `pg_dumpall`, and delete only those on which that fails, after saving what can be read"
        ),
        Trouble::WAITS_FOR_BUCKET => format!("It continues by itself once the store answers; the log is {log}"),
        Trouble::DAMAGED_LAYER => format!(
            "Reads use the bucket's copy, which replaces the file within seconds if it is intact. Otherwise they fail, and \
             `ironpage scrub --status` names the file and the tables. Do not just remove the file. In any case, check the disk of {dir}"
        ),
        Trouble::UNREPAIRED => "`ironpage scrub --status` names the files, and says what to do".into(),
        what if what.starts_with("disk fails") => format!("Check the disk of {dir}; the log is {log}{}", if_broken(daemon)),
        _ => format!("Its log is {log}"),
    };
    let since = i64::try_from(trouble.since).ok().map(|seconds| time::utc(seconds.saturating_mul(1_000_000)));
    Problem { since, ..Problem::new(daemon.name(), &trouble.what, way_out) }
}

/// What is wrong with an endpoint. One that a user stopped, or that another endpoint of this machine replaced, has no problem.
pub fn of_endpoint(cluster: &Cluster, endpoint: &Endpoint, state: Option<&EndpointState>, is_orphaned: bool) -> Option<Problem> {
    let (subject, log) = (format!("endpoint {}", endpoint.name), cluster.machine().paths(endpoint).log);
    let start = format!("`ironpage endpoint start {}` starts it again", endpoint.name);
    let state = state?;
    match commands::phase_in_words(Some(state)) {
        "failed" => {
            let way_out = match is_orphaned {
                true => format!("Its branch is gone: `ironpage endpoint delete {}` removes it", endpoint.name),
                false => format!("Its log is {}", log.display()),
            };
            Some(Problem::new(subject, format!("does not start: {}", state.message), way_out))
        }
        "dead" => Some(Problem::new(subject, "died", format!("{start}; {} says why it ended", log.display()))),
        "stopping" | "stopped" if pending_restart::is_interrupted(&cluster.machine(), endpoint) => {
            Some(Problem::new(subject, "was stopped for a restart by a command that did not finish", start))
        }
        "fenced" if cluster.installed().is_some() && connstr::serving(cluster, &endpoint.tenant, &endpoint.branch).is_none() => {
            let way_out = format!("If this machine is the pageserver host, {start}. Run `ironpage down` on any earlier one");
            Some(Problem::new(subject, "was ended by an endpoint that does not run on this machine", way_out))
        }
        "running" => {
            let warning = state.warning.as_ref()?;
            Some(Problem::new(subject, warning, "Its sessions are not affected"))
        }
        "starting" if endpoint.hosted.is_some() && probe::has_just_woken(state) => None,
        "starting" if !state.message.is_empty() => Some(Problem::new(subject, &state.message, "It keeps trying")),
        _ => None,
    }
}

pub fn of_bucket(cluster: &Cluster, status: Option<&Status>) -> Vec<Problem> {
    let mut way_out = "If uploads fail, new data stays on the cluster's disks, and fills them".to_string();
    let branches = status.iter().flat_map(|status| &status.tenants).flat_map(|tenant| &tenant.branches);
    if let evicted_bytes @ 1.. = branches.map(|branch| branch.evicted_bytes).sum() {
        let evicted = progress::bytes(evicted_bytes);
        way_out +=
            &format!(". While the store fails, queries and new connections that need the {evicted} of evicted layers wait");
    }
    let uploads = status.iter().flat_map(|status| &status.problems).map(|what| {
        let way_out = match status.iter().flat_map(|status| &status.unrecovered).find(|tenant| tenant.to_string() == *what) {
            Some(tenant) if tenant.name == METADATA && cluster.settings.control.is_some() => {
                "The control plane and all its projects wait for this tenant"
            }
            Some(_) => "Other tenants are not affected",
            None => for_lost_registers(what).unwrap_or(&way_out),
        };
        Problem::new("bucket", what, way_out)
    });
    let unfinished = |_| Problem::new("restore", "has not finished", "If it was interrupted, run the same command again");
    uploads.chain(cluster.settings.restore.iter().map(unfinished)).collect()
}

pub fn of_branch(tenant: &str, branch: &str, ingest_stopped: &str) -> Problem {
    let way_out = "Reads show the data up to that record. If the bucket or a disk fails, repair that, and nothing is lost. If the \
         record is damaged, run `ironpage scrub`; if it is unknown, a newer release may know it. `ironpage branch restore` \
         goes back to before it, and gives up the later commits, so first run pg_dump on an endpoint that still runs. \
         For a followed branch, use `ironpage branch create --at LSN`, or follow its server anew";
    Problem::new(branch_in_words(tenant, branch), format!("the pageserver takes no more of its WAL: {ingest_stopped}"), way_out)
}

pub fn of_listing(why: &str) -> Problem {
    let what = format!("cannot be listed, so their replicas and slots are not checked: {why}");
    Problem::new("branches", what, "Run the command again, and check the network to the pageserver")
}

/// The safekeepers may answer this command, but not the endpoint.
pub fn of_stalled_primary(cluster: &Cluster, endpoint: &Endpoint) -> Option<Problem> {
    let paths = cluster.machine().paths(endpoint);
    committed_without_quorum(&EndpointState::read(&paths).ok()?.filter(EndpointState::is_up)?)?;
    let way_out = format!("Check the network between them. Its log is {}", paths.log.display());
    Some(Problem::new(
        format!("endpoint {}", endpoint.name),
        "reaches no quorum of its safekeepers, so it cannot commit",
        way_out,
    ))
}

pub fn of_follower(follower: &FollowerStatus) -> Option<Problem> {
    let subject = format!("follower of tenant {}", follower.tenant);
    match follower.state.as_str() {
        "refused" | "waiting" => Some(Problem::new(subject, &follower.message, format!("Its log is {}", follower.log.display()))),
        // The follower streams, but reports another problem.
        "streaming" if !follower.message.is_empty() => {
            Some(Problem::new(subject, &follower.message, format!("Its log is {}", follower.log.display())))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_shows_its_cause_start_time_and_remedy() {
        let mut problem = Problem::new("safekeeper-1", "disk full", "Free space");
        assert_eq!(problem.to_string(), "safekeeper-1: disk full. Free space");
        problem.since = Some("2020-02-03T12:00:00Z".into());
        let text = problem.to_string();
        assert!(text.starts_with("safekeeper-1: disk full since 2020-02-0") && text.ends_with(". Free space"), "{text}");
    }
}
