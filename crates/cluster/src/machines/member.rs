//! `up`, `down`, `restart`, `status` and `destroy` on a machine that has joined a cluster.

use crate::cluster::{Cluster, LOCK_FILE};
use crate::control::agent;
use crate::control::health::{self, ControlClient};
use crate::error::{Error, Result};
use crate::processes;
use ironpage_agent::daemon;
use ironpage_agent::machine::member::{Member, OWN_FILE};
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::settings::Machine;
use ironpage_agent::machine::{disk, gauge, hosted, probe, service_files};
use ironpage_agent_wire::machines::Role;
use ironpage_agent_wire::service::SOCKET;
use ironpage_endpoint::commands::Stop;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::supervisor::{self, Begin};
use ironpage_endpoint::{interrupts, process, progress};
use serde::Serialize;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// All that a joined machine makes in its directory. The settings come last, so that an interrupted `destroy` can be repeated.
const FILES: [&str; 9] = ["endpoints", "access", "servers", "services", "logs", "run", "control", OWN_FILE, LOCK_FILE];
const CONTACT_PATIENCE: Duration = Duration::from_secs(15);
/// The scheduler asks for each endpoint once a second.
const NOTICE_TIME: Duration = Duration::from_secs(3);

/// The output of `status --json` on a joined machine. Scripts rely on it.
#[derive(Serialize)]
pub struct Status {
    pub machine: String,
    pub roles: BTreeSet<Role>,
    pub scheduler: std::net::SocketAddr,
    pub processes: Vec<ProcessStatus>,
    pub problems: Vec<Problem>,
}

/// These two have the fields of a cluster's status that apply here.
#[derive(Serialize)]
pub struct ProcessStatus {
    pub kind: &'static str,
    pub name: String,
    pub pid: Option<i32>,
    pub state: &'static str,
    pub listen: Vec<String>,
    pub metrics: Option<String>,
    pub log: PathBuf,
}

#[derive(Serialize)]
pub struct Problem {
    pub subject: String,
    pub what: String,
    pub way_out: String,
}

pub fn up(member: &Member, client: &dyn ControlClient) -> Result<()> {
    let _lock = Cluster::lock(&member.dir)?;
    start(member, client)?;
    // Machines may start in any order.
    wait_for_contact(member).unwrap_or_else(|error| progress::line(&format!("warning: {error}")));
    Ok(())
}

pub fn down(member: &Member) -> Result<()> {
    let _lock = Cluster::lock(&member.dir)?;
    stop(member, Stop::Fast)
}

pub fn destroy(member: &Member) -> Result<()> {
    let (_lock, machine) = (Cluster::lock(&member.dir)?, member.machine());
    if agent::machines(&machine).is_ok() && hosted::all(&machine).iter().any(|endpoint| machine.runs(endpoint)) {
        let name = &member.own.name;
        return Err(Error::Refused(format!(
            "this machine runs endpoints: run `ironpage machine remove {name}` on the pageserver host first"
        )));
    }
    clear(member)?;
    if machine.compute_dir != machine.dir {
        files::remove_if_there(&machine.compute_dir)?;
    }
    FILES.iter().try_for_each(|name| files::remove_if_there(&machine.dir.join(name)))?;
    // It may be a mount point, or have files of the user's.
    let _ = fs::remove_dir(&machine.dir);
    progress::line(&format!(
        "this machine's key and caches are gone. If `ironpage machine list` still has {}, remove it",
        member.own.name
    ));
    Ok(())
}

/// Stops everything for good, and removes the endpoints' files. The services of all roles stop, because the roles may have changed.
pub(super) fn clear(member: &Member) -> Result<()> {
    let machine = member.machine();
    for service in [Service::Proxy, Service::Relay, Service::Agent] {
        service.stop(&machine)?;
        service.unit(&machine).iter().try_for_each(|unit| unit.disable())?;
    }
    hosted::stop_all(&machine, Stop::Immediate)?;
    Ok(files::remove_all_untrusted(&[
        machine.compute_dir.join("endpoints"),
        machine.compute_dir.join("access"),
        machine.records().0,
    ])?)
}

fn make_directories(machine: &Machine) -> ironpage_endpoint::Result<()> {
    for (dir, mode) in [(&machine.logs, 0o700), (&machine.run, 0o755), (&machine.compute_dir, 0o755)] {
        DirBuilder::new().recursive(true).mode(mode).create(dir).at("create directory", dir)?;
    }
    service_files::create_private_dirs(machine)
}

pub(super) fn start(member: &Member, client: &dyn ControlClient) -> Result<()> {
    let (machine, programs, signals) = (member.machine(), Programs::find()?, interrupts::catch()?);
    make_directories(&machine)?;
    files::remove_if_there(&member.closing_file())?;
    service_files::refresh(&machine)?;
    for service in Service::all(&machine) {
        let (process, what) = match service.process(&machine)? {
            Some(process) => (process, "runs"),
            None => (service.spawn(&machine, &programs)?, "started"),
        };
        health::wait_ready(service, &machine, &process, &signals, client)?;
        processes::report(
            service.name(),
            what,
            process.pid,
            &service.listen(&machine).map(|it| it.to_string()).unwrap_or_default(),
        );
    }
    Ok(())
}

/// Endpoints stop while the agent still answers, so that the scheduler can wake them elsewhere.
fn stop(member: &Member, how: Stop) -> Result<()> {
    let machine = member.machine();
    // A full disk keeps new endpoints away too.
    let _ = files::replace(&member.closing_file(), &[], 0o644, Lasting::ThisBoot);
    if hosted::all(&machine).iter().any(|endpoint| machine.runs(endpoint)) {
        hosted::stop_all(&machine, how)?;
        std::thread::sleep(NOTICE_TIME);
    }
    for service in Service::all(&machine).into_iter().rev() {
        service.stop(&machine)?;
        progress::line(&format!("{} stopped", service.name()));
    }
    hosted::stop_all(&machine, how)?;
    Ok(files::remove_if_there(&member.closing_file())?)
}

pub(super) fn wait_for_contact(member: &Member) -> Result<()> {
    let began = Instant::now();
    while let Some(Problem { subject, what, way_out }) = problems_of_contact(member).into_iter().next() {
        if began.elapsed() > CONTACT_PATIENCE {
            return Err(Error::Refused(format!("{subject} {what}. {way_out}")));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn problems_of_contact(member: &Member) -> Vec<Problem> {
    // The scheduler may have sent other addresses meanwhile.
    let machine = Member::open(&member.dir).as_ref().unwrap_or(member).machine();
    let way_out = "Check the firewall, and that `ironpage machine list` on the pageserver host has this machine";
    let mut sockets = Service::all(&machine).into_iter().skip(1).map(|service| service.dir(&machine).join(SOCKET));
    let of_scheduler = match sockets.find(|socket| !socket.exists()) {
        Some(socket) => Some(format!("has lost {}. `ironpage restart` makes the socket again", socket.display())),
        None => agent::machines(&machine).err().map(|error| format!("is cut off: {error}. {way_out}")),
    };
    let of_storage = member.own.roles.contains(&Role::Compute).then(|| gauge::storage_problem(&machine)).flatten();
    let problem = |text: String| {
        let (what, way_out) = text.split_once(". ").unwrap_or((&text, ""));
        Problem { subject: format!("machine {}", member.own.name), what: what.into(), way_out: way_out.into() }
    };
    of_scheduler.into_iter().chain(of_storage).map(problem).collect()
}

pub fn status(member: &Member, client: &dyn ControlClient) -> Result<Status> {
    let (machine, mut processes, mut problems) = (member.machine(), Vec::new(), Vec::new());
    for service in Service::all(&machine) {
        let (kind, pid, log) = (service.name(), service.process(&machine)?.map(|process| process.pid), service.log(&machine));
        let (state, problem) = match pid.map(|_| health::check(service, &machine, client)) {
            Some(Ok(())) => ("running", None),
            Some(Err(why)) => ("starting", Some((format!("is not ready: {why}"), "`ironpage restart` starts it again"))),
            None => ("dead", Some(("is down".into(), "`ironpage up` starts it"))),
        };
        problems.extend(problem.map(|(what, fix)| Problem {
            subject: kind.into(),
            what,
            way_out: format!("{fix}; its log is {}", log.display()),
        }));
        let listen = service.listen(&machine).iter().map(ToString::to_string).collect();
        processes.push(ProcessStatus { kind, name: kind.into(), pid, state, listen, metrics: None, log });
    }
    if problems.is_empty() {
        problems = problems_of_contact(member);
    }
    let frozen = process::all_frozen();
    for endpoint in hosted::all(&machine).into_iter().filter(|endpoint| machine.runs(endpoint)) {
        let (paths, metrics) =
            (machine.paths(&endpoint), Some(format!("https://{}/metrics", machine.endpoint_metrics(&endpoint))));
        let found = ironpage_endpoint::state::State::read(&paths)?;
        let state = if found.as_ref().is_some_and(|state| state.is_up()) { "running" } else { "starting" };
        let supervisor = found.as_ref().map(|state| state.supervisor.pid);
        let pid = found.and_then(|state| state.postmaster).map(|postmaster| postmaster.pid);
        let stopped = frozen.iter().find(|it| [supervisor, pid].contains(&Some(it.pid)) || Some(it.parent) == pid);
        let problem = match stopped {
            Some(process) => {
                Some(("a signal has stopped one of its processes".into(), format!("Run `kill -CONT {}`", process.pid)))
            }
            None => probe::silent_postgres(&machine, &endpoint).map(|(_, why)| {
                (format!("its Postgres accepts no connections ({why})"), format!("Its log is {}", paths.log.display()))
            }),
        };
        problems.extend(problem.map(|(what, way_out)| Problem { subject: format!("endpoint {}", endpoint.name), what, way_out }));
        processes.push(ProcessStatus {
            kind: "postgres",
            name: endpoint.name,
            pid,
            state,
            listen: Vec::new(),
            metrics,
            log: paths.log,
        });
    }
    let full = disk::find_full(&machine, &[]).map(|dir| format!("the disk of {}", dir.display()));
    problems.extend(full.map(|subject| Problem { subject, what: disk::FULL.into(), way_out: "Free some space".into() }));
    Ok(Status {
        machine: member.own.name.clone(),
        roles: member.own.roles.clone(),
        scheduler: member.cluster.scheduler,
        processes,
        problems,
    })
}

pub fn run_agent(member: &Member, postgres_bindir: Option<&Path>) -> Result<()> {
    let last = Mutex::new(member.clone());
    // Supervisors and commands read these files too, so damaged ones are written again. That fails once the key is gone.
    let source = Arc::new(move || {
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        match Member::open(&last.dir) {
            Ok(member) => *last = member,
            Err(_) => _ = service_files::replace_settings(&last.machine())?,
        }
        Ok(last.machine())
    });
    make_directories(&member.machine())?;
    let ended = daemon::run(source, Box::new(|_| Ok(None)), postgres_bindir, || Ok(()));
    // No command could stop them any more, and they would keep their ports from the next join.
    if !Member::has_key_in(&member.dir) {
        [Service::Proxy, Service::Relay].iter().try_for_each(|service| service.stop(&member.machine()))?;
    }
    Ok(ended?)
}

pub fn supervise(member: &Member, name: &str, postgres_bindir: Option<&Path>, begin: Begin) -> Result<()> {
    let (dir, name) = (member.dir.clone(), name.to_string());
    let specification = move || {
        let machine = Member::open(&dir)?.machine();
        let unknown = || ironpage_endpoint::Error::Refused(format!("this machine has no endpoint {name}"));
        Ok(machine.specification(&hosted::find(&machine, &name)?.ok_or_else(unknown)?))
    };
    Ok(supervisor::supervise(Arc::new(specification), postgres_bindir, begin)?)
}
