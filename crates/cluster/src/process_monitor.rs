//! Restarts processes that died: safekeepers, the pageserver, followers, the control plane's services, and endpoints whose
//! supervisor was killed. Also completes changes of the safekeepers and interrupted restarts of endpoints, and renews the tokens
//! of endpoints. Where there are units, systemd restarts the processes that died.
//!
//! One process keeps a cluster: `ironpage up` while it stays in the foreground, or a process that `ironpage up --detach` leaves
//! behind. `run/keeper.json` names this process, and means that the cluster should run. `ironpage down` removes the file before
//! it stops anything, so that nothing is restarted. The process monitor and `down` both work under the cluster's locks.

use crate::cluster::Cluster;
use crate::daemons::{self, Daemon, launch};
use crate::endpoint;
use crate::error::{Error, Result};
use crate::follow::follower;
use crate::safekeeper::finish;
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_agent::machine::launch::refuse_if_replaced;
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::units::Unit;
use ironpage_agent::machine::{access, pending_restart};
use ironpage_endpoint::process::{Process, spawn_with_pid_file};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::state::{Phase, State};
use ironpage_endpoint::sys::{Signals, Woken};
use ironpage_endpoint::{files, log};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// How often the process monitor looks for dead processes.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How often it checks that the tokens still fit, for example after a reset over HTTP.
const TOKENS_EVERY: Duration = Duration::from_secs(2);
/// Pause before the second restart in a row; doubled for each further one, up to the maximum.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// After a process has run for this long, its restarts are counted from one again.
const STEADY: Duration = Duration::from_secs(120);
/// How long a command waits for the exit of the process monitor that it has dismissed.
const EXIT_WAIT: Duration = Duration::from_secs(5);

fn file(cluster: &Cluster) -> PathBuf {
    cluster.run().join("keeper.json")
}

fn log_file(cluster: &Cluster) -> PathBuf {
    cluster.logs().join("keeper.log")
}

/// The process that keeps the cluster, if it lives.
pub(crate) fn running(cluster: &Cluster) -> Result<Option<Process>> {
    Ok(Process::read(&file(cluster))?.filter(Process::is_alive))
}

/// Whether the cluster should have a process monitor, and it is gone.
pub(crate) fn has_died(cluster: &Cluster) -> bool {
    Process::has_died(&file(cluster))
}

/// Dismisses the process monitor: from now on nothing is restarted. The caller holds the cluster's lock.
pub(crate) fn dismiss(cluster: &Cluster) -> Result<()> {
    if cluster.has_units() {
        Unit::process_monitor().stop()?;
    }
    files::remove_if_there(&file(cluster))?;
    // The process has its log open, so the disk could not be unmounted after `down`. Without the file, this finds only a process
    // that `spawn` has started, and not an `ironpage up` in the foreground. One that is late exits when it gets the lock.
    if let Some(monitor) = Process::running(&file(cluster))? {
        monitor.end(libc::SIGTERM, EXIT_WAIT);
    }
    Ok(())
}

/// Leaves a process behind that keeps the cluster, unless another one does already. The caller holds the cluster's lock.
pub(crate) fn spawn(cluster: &Cluster, programs: &Programs) -> Result<()> {
    if running(cluster)?.is_some() {
        return Ok(());
    }
    if cluster.has_units() {
        return Ok(Unit::process_monitor().enable_and_start()?.write(&file(cluster))?);
    }
    let mut command = Command::new(&programs.ironpage);
    command.arg("--dir").arg(&cluster.dir).arg("keep").arg(&programs.postgres_bindir);
    Ok(spawn_with_pid_file(command.current_dir("/"), &log_file(cluster), &file(cluster)).map(drop)?)
}

/// `ironpage keep`: keeps the cluster until another command dismisses this process.
pub fn run(dir: &Path, postgres_bindir: Option<&Path>) -> Result<()> {
    let signals = Signals::catch(&[libc::SIGTERM, libc::SIGINT])
        .map_err(|error| Error::Refused(format!("cannot catch signals: {error}")))?;
    let programs = Programs::with_postgres(postgres_bindir)?;
    let own = Process::of(std::process::id() as i32);
    let mut monitor = ProcessMonitor::default();
    if let Ok(cluster) = Cluster::open_or_spare(dir) {
        ironpage_telemetry::log::set_format(cluster.settings.telemetry.log_format.unwrap_or_default());
        if cluster.has_units() {
            // systemd has started this process, perhaps at boot.
            own.as_ref().map(|own| own.write(&file(&cluster))).transpose()?;
        }
    }
    loop {
        if let Woken::Signal(_) = signals.wait(None, LOOK_EVERY) {
            return Ok(());
        }
        if let Err(error) = Cluster::open_or_spare(dir) {
            log::write(log::Level::Error, &last_words(&error));
            return Ok(());
        }
        // The command that started this process writes `keeper.json`, and holds the lock until then. So read that file under the
        // lock, and also the settings, which the process monitor may write.
        let Some(_lock) = Cluster::try_lock(dir)? else {
            monitor.look_beside_command(dir, &programs);
            continue;
        };
        let Ok(mut cluster) = Cluster::open_or_spare(dir) else { return Ok(()) };
        if running(&cluster)? != own {
            return Ok(());
        }
        monitor.look(&mut cluster, &programs);
    }
}

/// Returns the process monitor's last message, if it cannot open its cluster. The operator must learn that restarts have ended.
pub(crate) fn last_words(error: &Error) -> String {
    let why = if let Error::NoCluster(_) = error { "cluster.json and its spare are gone".into() } else { error.to_string() };
    format!("processes that die are no longer restarted: {why}")
}

/// Which processes were restarted, and how often.
#[derive(Default)]
pub(crate) struct ProcessMonitor {
    restarts: BTreeMap<String, Restarts>,
    /// The lasting problems that have been logged, by subject.
    complaints: BTreeMap<String, String>,
    tokens_checked: Option<Instant>,
}

struct Restarts {
    in_a_row: u32,
    last: Instant,
}

impl Restarts {
    fn pause(&self) -> Duration {
        PAUSE_MIN.saturating_mul(1 << self.in_a_row.saturating_sub(1).min(10)).min(PAUSE_MAX)
    }
}

impl ProcessMonitor {
    /// Makes this process the one that keeps the cluster, unless another does. The caller holds the cluster's lock.
    pub fn begin(cluster: &Cluster) -> Result<ProcessMonitor> {
        if running(cluster)?.is_none()
            && let Some(own) = Process::of(std::process::id() as i32)
        {
            own.write(&file(cluster))?;
        }
        Ok(ProcessMonitor::default())
    }

    /// Whether this process is the one that keeps the cluster.
    pub fn is_ours(cluster: &Cluster) -> bool {
        running(cluster).is_ok_and(|monitor| monitor.is_some_and(|monitor| monitor.pid == std::process::id() as i32))
    }

    /// Restarts dead processes that should run. Logs failures, and tries again after a pause. The caller holds the cluster's
    /// lock.
    pub fn look(&mut self, cluster: &mut Cluster, programs: &Programs) {
        let has_units = cluster.has_units();
        self.restart_daemons(cluster, programs);
        let failure = finish::look(cluster, programs).err();
        self.complain("the change of the safekeepers", failure.map(|error| format!("cannot be completed: {error}")));
        let cluster = &*cluster;
        self.renew_tokens(cluster);
        for follower in follower::all(cluster) {
            if follower.should_run() && !follower.is_refused() && matches!(follower.process(), Ok(None)) {
                let name = format!("follower of tenant {}", follower.tenant);
                self.restart(&name, &follower.log, || follower.spawn(cluster).map(|process| process.pid));
            }
        }
        for endpoint in cluster.settings.endpoints.iter().filter(|endpoint| !has_units && was_killed(cluster, endpoint)) {
            let name = format!("endpoint {}", endpoint.name);
            self.restart(&name, &cluster.machine().paths(endpoint).log, || endpoint::resume(cluster, endpoint, programs));
        }
        self.complete_restarts(cluster, programs);
        self.restart_services(cluster, programs);
        // Daemons and the supervisors of endpoints keep their own logs short.
        for log in follower::all(cluster).into_iter().map(|follower| follower.log).chain([log_file(cluster)]) {
            // Fails if there is no log yet. On a full disk, the log stays as it is.
            let _ = log::keep_short(&log);
        }
    }

    /// Restarts daemons and services while a command holds the cluster's lock, unless that command starts or stops them itself.
    pub fn look_beside_command(&mut self, dir: &Path, programs: &Programs) {
        // Taking the lock creates its file, and `destroy` could then not remove the directory.
        if !Cluster::open_or_spare(dir).is_ok_and(|cluster| ProcessMonitor::is_ours(&cluster)) {
            return;
        }
        // The first start of a daemon in the cluster of an earlier release writes `cluster.json`, which needs the cluster's lock.
        if let Some(_lock) = Cluster::try_lock_restarts(dir)
            && let Ok(mut cluster) = Cluster::open_or_spare(dir)
            && ProcessMonitor::is_ours(&cluster)
            && !cluster.is_of_earlier_release()
        {
            self.restart_daemons(&mut cluster, programs);
            self.restart_services(&cluster, programs);
        }
    }

    fn restart_daemons(&mut self, cluster: &mut Cluster, programs: &Programs) {
        let has_units = cluster.has_units();
        let is_ours = |daemon: &&Daemon| !has_units && !daemon.is_elsewhere();
        for daemon in daemons::all(cluster).iter().filter(is_ours).filter(|daemon| matches!(daemon.process(), Ok(None))) {
            self.restart_daemon(cluster, daemon, programs);
        }
    }

    /// Starts the endpoints that a killed command has left stopped. systemd does not, because their units have not failed.
    fn complete_restarts(&mut self, cluster: &Cluster, programs: &Programs) {
        let machine = cluster.machine();
        let is_due = |endpoint: &&Endpoint| pending_restart::is_interrupted(&machine, endpoint) && !machine.runs(endpoint);
        for endpoint in cluster.settings.endpoints.iter().filter(is_due) {
            let name = format!("endpoint {}", endpoint.name);
            self.restart(&name, &machine.paths(endpoint).log, || {
                log::write(log::Level::Warn, &format!("{name} was stopped by a command that ended before it started it again"));
                refuse_if_replaced(&machine)?;
                endpoint::resume(cluster, endpoint, programs)
            });
        }
    }

    fn restart_services(&mut self, cluster: &Cluster, programs: &Programs) {
        for service in Service::all(&cluster.machine())
            .into_iter()
            .filter(|it| !cluster.has_units() && matches!(it.process(&cluster.machine()), Ok(None)))
        {
            self.restart(service.name(), &service.log(&cluster.machine()), || {
                Ok(service.spawn(&cluster.machine(), programs)?.pid)
            });
        }
    }

    fn renew_tokens(&mut self, cluster: &Cluster) {
        if cluster.credentials().is_none() || self.tokens_checked.is_some_and(|at| at.elapsed() < TOKENS_EVERY) {
            return;
        }
        // A pageserver that hangs must not cost a time limit for each endpoint.
        let is_answered = access::is_answered(&cluster.machine());
        for endpoint in &cluster.settings.endpoints {
            let renew = if is_answered && cluster.machine().runs(endpoint) { access::Renew::IfDue } else { access::Renew::IfOld };
            let failure =
                access::refresh(&cluster.machine(), endpoint, renew).err().map(|error| format!("is not renewed: {error}"));
            self.complain(&format!("the token of endpoint {}", endpoint.name), failure);
        }
        self.tokens_checked = Some(Instant::now());
    }

    fn restart_daemon(&mut self, cluster: &mut Cluster, daemon: &Daemon, programs: &Programs) {
        let fault = daemon.fault().or_else(|| daemon.missing_data_dir()).map(|fault| fault.in_words(&daemon.dir));
        if fault.is_none() {
            self.restart(daemon.name(), &daemon.log, || {
                cluster.prepare_for_daemons()?;
                Ok(launch::spawn(daemon, cluster, programs)?.pid)
            });
        }
        self.complain(daemon.name(), fault.map(|fault| format!("{fault}. It stays down; `ironpage status` says what to do")));
    }

    /// Logs a problem once for as long as it lasts.
    fn complain(&mut self, subject: &str, problem: Option<String>) {
        let Some(problem) = problem else { return drop(self.complaints.remove(subject)) };
        if self.complaints.get(subject) != Some(&problem) {
            log::write(log::Level::Error, &format!("{subject} {problem}"));
            self.complaints.insert(subject.into(), problem);
        }
    }

    fn restart(&mut self, name: &str, its_log: &Path, start: impl FnOnce() -> Result<i32>) {
        let now = Instant::now();
        let restarts = self.restarts.entry(name.to_string()).or_insert(Restarts { in_a_row: 0, last: now });
        if restarts.in_a_row > 0 && now - restarts.last < restarts.pause() {
            return;
        }
        restarts.in_a_row = if now - restarts.last > STEADY { 1 } else { restarts.in_a_row + 1 };
        restarts.last = now;
        match start() {
            Ok(pid) => log::write(
                log::Level::Warn,
                &format!("{name} had died and was started again, pid {pid}; its log is {}", its_log.display()),
            ),
            Err(error) => log::write(log::Level::Error, &format!("{name} died and does not start: {error}")),
        }
    }
}

/// Whether the endpoint would still run if nobody had killed its supervisor. An endpoint that a user stopped, or that another
/// endpoint fenced, stays down. So does one that had not won its branch yet: the command that started it reports what happened.
fn was_killed(cluster: &Cluster, endpoint: &Endpoint) -> bool {
    let Ok(Some(state)) = State::read(&cluster.machine().paths(endpoint)) else { return false };
    let had_begun = state.term > 0 || endpoint.at.is_some();
    matches!(state.phase, Phase::Starting | Phase::Pausing | Phase::Running)
        && had_begun
        && state.supervisor.is_of_this_boot()
        && !state.supervisor.is_alive()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_back_off_exponentially() {
        let pauses: Vec<_> = (1..12).map(|in_a_row| Restarts { in_a_row, last: Instant::now() }.pause()).collect();
        assert_eq!(pauses[..3], [1, 2, 4].map(Duration::from_secs));
        assert!(pauses.is_sorted() && pauses.last() == Some(&PAUSE_MAX), "{pauses:?}");
    }

    #[test]
    fn the_first_restart_comes_at_once_and_the_second_waits() {
        let (mut monitor, mut started) = (ProcessMonitor::default(), 0);
        for _ in 0..3 {
            monitor.restart("safekeeper-1", Path::new("/log"), || {
                started += 1;
                Ok(1)
            });
        }
        assert_eq!(started, 1);
    }
}
