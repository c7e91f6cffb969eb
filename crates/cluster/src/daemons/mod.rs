//! The safekeepers and the pageservers of a cluster: how each is started, found and stopped.

pub(crate) mod directory;
pub(crate) mod earlier;
pub(crate) mod launch;

use crate::cluster::Cluster;
use crate::daemon_kind::Kind;
use crate::error::{Error, Result};
use crate::settings::pageservers;
use crate::settings::safekeepers::{self, Entry};
use directory::Fault;
use ironpage_agent::machine::settings::Machine;
use ironpage_agent::machine::units::Unit;
use ironpage_bucket::marker_files::{RECOVERING_FILE, RECOVERY_FILE};
use ironpage_endpoint::api::{Api, Member};
use ironpage_endpoint::error::log_tail;
use ironpage_endpoint::process::Process;
use ironpage_endpoint::sys::{Signals, Woken};
use ironpage_endpoint::{Error as EndpointError, files, progress};
use ironpage_layout::wire::admin::{HTTP_PORT, StatusReply};
use ironpage_storage_api::bucket::Recovery;
use ironpage_storage_client as client;
use ironpage_storage_client::Peer;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long a daemon may take to answer after its start; a pageserver reads its manifests first.
const READY_SECONDS_MAX: u64 = 60;
/// How long a daemon may take to end.
const STOP_SECONDS_MAX: u64 = 30;
const KILL_SECONDS_MAX: u64 = 5;
/// How long a daemon may take to answer before it counts as starting.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Each start of a daemon creates this file in its directory.
const LOCK_FILE: &str = "lock";

/// One daemon of the cluster, running or not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Daemon {
    pub kind: Kind,
    pub peer: Peer,
    pub id: Member,
    /// Where a pageserver's API listens.
    pub http: Option<Peer>,
    /// Whether this is a safekeeper that has been ready, so that its directory must have data.
    has_known_disk: bool,
    /// Whether this is a pageserver that was given a `--data-dir`.
    has_data_dir: bool,
    /// Whether `ironpage init` has set up its cluster.
    pub is_managed: bool,
    pub dir: PathBuf,
    pub log: PathBuf,
    runner: Runner,
}

/// What starts and stops a daemon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Runner {
    Us {
        pid_file: PathBuf,
    },
    Systemd(Unit),
    /// A daemon on another machine of an installed cluster. We can only ask it.
    Elsewhere,
}

/// What a daemon is doing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum State {
    Dead,
    Starting(Process),
    Running(Process, StatusReply),
    /// The answer of a daemon on another machine, or why there is none.
    Elsewhere(std::result::Result<StatusReply, String>),
}

impl State {
    pub(crate) fn reply(&self) -> Option<&StatusReply> {
        if let State::Running(_, reply) | State::Elsewhere(Ok(reply)) = self { Some(reply) } else { None }
    }
}

/// Whether a user stopped all daemons. Those that have died may come back by themselves, unless their directory is lost.
pub fn are_stopped(cluster: &Cluster) -> bool {
    all(cluster).iter().all(|daemon| matches!(daemon.process(), Ok(None)) && (!daemon.has_died() || daemon.fault().is_some()))
}

/// Whether any daemon runs. If none does, another cluster may answer on the same ports.
pub(crate) fn any_runs(cluster: &Cluster) -> bool {
    all(cluster).iter().any(|daemon| matches!(daemon.process(), Ok(Some(_))))
}

/// The daemons that should run, in the order they start.
pub(crate) fn all(cluster: &Cluster) -> Vec<Daemon> {
    safekeepers(cluster).into_iter().chain(pageservers(cluster)).collect()
}

/// Also the safekeepers outside the roster, whose processes may still run.
pub(crate) fn with_retired(cluster: &Cluster) -> Vec<Daemon> {
    let safekeepers = cluster.settings.safekeepers.list.iter().map(|entry| Daemon::safekeeper(cluster, entry));
    safekeepers.chain(pageservers(cluster)).collect()
}

/// The safekeepers of the roster.
pub(crate) fn safekeepers(cluster: &Cluster) -> Vec<Daemon> {
    cluster.settings.safekeepers.in_roster().map(|entry| Daemon::safekeeper(cluster, entry)).collect()
}

/// All pageservers, beginning with the first. Only the map knows those on other machines.
pub(crate) fn pageservers(cluster: &Cluster) -> Vec<Daemon> {
    let (first, map) = (pageserver(cluster), cluster.installed().and_then(|_| cluster.map()).unwrap_or_default());
    let added = cluster.added_pageservers().iter().map(|entry| Daemon::added_pageserver(cluster, entry));
    let others = map.pageservers().filter(|row| row.id.0 != first.id);
    let elsewhere = others.map(|row| Daemon::pageserver_at(cluster, row.id.0, [row.address, row.http]).elsewhere());
    [first.clone()].into_iter().chain(added).chain(elsewhere).collect()
}

/// The pageservers on this machine.
pub(crate) fn local_pageservers(cluster: &Cluster) -> Vec<Daemon> {
    let added = cluster.added_pageservers().iter().map(|entry| Daemon::added_pageserver(cluster, entry));
    [pageserver(cluster)].into_iter().chain(added).collect()
}

/// The first pageserver, or in an installed cluster the one on this machine.
pub(crate) fn pageserver(cluster: &Cluster) -> Daemon {
    // Its log and its pid file keep their names if its id changes, so that a running process is still found.
    let first = Peer { name: pageservers::name(pageservers::FIRST), ..cluster.pageserver() };
    let (dir, peer, http) = (cluster.pageserver_dir(), cluster.pageserver(), Some(cluster.pageserver_http()));
    let mut daemon = Daemon { dir, peer, http, ..Daemon::new(cluster, Kind::Pageserver, cluster.pageserver_id(), first) };
    if cluster.has_units() {
        (daemon.log, daemon.runner) = (Unit::pageserver().journal(), Runner::Systemd(Unit::pageserver()));
    }
    Daemon { log: cluster.installed().and_then(|installation| installation.log.clone()).unwrap_or(daemon.log), ..daemon }
}

/// Asks all these daemons at once, so that the timeouts of several do not add up.
pub(crate) fn states(daemons: &[Daemon], timeout: Duration) -> Result<Vec<State>> {
    std::thread::scope(|scope| {
        let asked: Vec<_> = daemons.iter().map(|daemon| scope.spawn(move || daemon.state(timeout))).collect();
        asked.into_iter().map(|thread| thread.join().unwrap_or(Ok(State::Dead))).collect()
    })
}

/// Whether the process was started with this option.
pub(crate) fn has_option(process: &Process, option: &str) -> bool {
    let line = std::fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
    line.split(|byte| *byte == 0).any(|word| word == option.as_bytes())
}

/// How the pageserver's directory was filled from the bucket, if it was.
pub(crate) fn last_recovery(cluster: &Cluster) -> Option<Recovery> {
    files::read_json(&cluster.pageserver_dir().join(RECOVERY_FILE)).ok().flatten()
}

impl Daemon {
    fn new(cluster: &Cluster, kind: Kind, id: Member, peer: Peer) -> Daemon {
        Daemon {
            kind,
            id,
            http: None,
            has_known_disk: false,
            has_data_dir: false,
            is_managed: cluster.settings.control.as_ref().is_some_and(|control| control.manages_storage),
            dir: cluster.dir.join(&peer.name),
            log: cluster.logs().join(format!("{}.log", peer.name)),
            runner: Runner::Us { pid_file: cluster.run().join(format!("{}.pid", peer.name)) },
            peer,
        }
    }

    pub fn safekeeper(cluster: &Cluster, entry: &Entry) -> Daemon {
        let address = entry.address.unwrap_or_else(|| cluster.address(entry.port_offset));
        let daemon = Daemon::new(cluster, Kind::Safekeeper, entry.id, Peer { name: safekeepers::name(entry.id), address });
        if entry.address.is_none() {
            return Daemon { has_known_disk: entry.was_ready, ..daemon };
        }
        daemon.elsewhere()
    }

    pub fn added_pageserver(cluster: &Cluster, entry: &pageservers::Entry) -> Daemon {
        let daemon =
            Daemon::pageserver_at(cluster, entry.id, [entry.port_offset, entry.http_offset].map(|it| cluster.address(it)));
        Daemon { dir: entry.outside.clone().unwrap_or(daemon.dir), has_data_dir: entry.outside.is_some(), ..daemon }
    }

    fn pageserver_at(cluster: &Cluster, id: Member, addresses: [SocketAddr; 2]) -> Daemon {
        let [peer, http] = addresses.map(|address| Peer { name: pageservers::name(id), address });
        Daemon { http: Some(http), ..Daemon::new(cluster, Kind::Pageserver, id, peer) }
    }

    fn elsewhere(self) -> Daemon {
        // These two only appear in messages.
        let ip = self.peer.address.ip();
        let (dir, log) = (format!("its directory on {ip}"), format!("the journal or log file on {ip}"));
        Daemon { dir: dir.into(), log: log.into(), runner: Runner::Elsewhere, ..self }
    }

    pub fn is_elsewhere(&self) -> bool {
        self.runner == Runner::Elsewhere
    }

    /// Where it serves `/metrics`. `None` if only the daemon knows, and `reply` does not tell.
    pub fn metrics(&self, reply: Option<&StatusReply>) -> Option<SocketAddr> {
        if let Some(http) = &self.http {
            return Some(http.address);
        }
        if !self.is_elsewhere() {
            return Some(Machine::metrics_beside(self.peer.address));
        }
        let (_, port) = reply?.counters.iter().find(|(name, _)| name == HTTP_PORT)?;
        Some(SocketAddr::new(self.peer.address.ip(), u16::try_from(*port).ok()?))
    }

    /// Why a safekeeper must not be started. The pageserver has no such reason, because it recovers from the bucket.
    pub fn fault(&self) -> Option<Fault> {
        match self.kind {
            _ if self.is_elsewhere() => None,
            Kind::Safekeeper if self.has_known_disk => Fault::of(&self.dir, self.id),
            Kind::Safekeeper => Fault::refusal(&self.dir, self.id),
            Kind::Pageserver => None,
        }
    }

    /// Set if a pageserver's `--data-dir` is missing. Only a command starts it then, because its disk may only be unmounted, and
    /// its tenants would fill the one below.
    pub fn missing_data_dir(&self) -> Option<Fault> {
        // Before it exits, a pageserver whose disk has vanished may make some of its directories again, but not its lock file.
        let is_gone = self.has_data_dir && matches!(self.dir.join(LOCK_FILE).try_exists(), Ok(false));
        is_gone.then(|| if self.dir.exists() { Fault::Emptied } else { Fault::Missing })
    }

    pub fn name(&self) -> &str {
        &self.peer.name
    }

    /// All ports that the daemon needs on 127.0.0.1.
    pub fn ports(&self, cluster: &Cluster) -> Vec<u16> {
        let http = self.http.as_ref().map(|http| http.address.port());
        [self.peer.address.port()].into_iter().chain(http).filter(|_| cluster.installed().is_none()).collect()
    }

    /// A daemon opens its port last, so this holds during its start, but not while it is frozen or busy.
    pub fn refuses_connections(&self) -> bool {
        TcpStream::connect_timeout(&self.peer.address, Duration::from_secs(1))
            .is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
    }

    /// The daemon's process, if it is alive.
    pub fn process(&self) -> Result<Option<Process>> {
        match &self.runner {
            Runner::Us { pid_file } => Ok(Process::running(pid_file)?),
            Runner::Systemd(unit) => Ok(unit.process()?),
            Runner::Elsewhere => Ok(None),
        }
    }

    /// Whether the daemon ended without being stopped: a stop removes the pid file.
    pub fn has_died(&self) -> bool {
        match &self.runner {
            Runner::Us { pid_file } => Process::has_died(pid_file),
            Runner::Systemd(unit) => unit.has_died(),
            Runner::Elsewhere => false,
        }
    }

    pub fn state(&self, timeout: Duration) -> Result<State> {
        if self.is_elsewhere() {
            return Ok(State::Elsewhere(match client::status(&self.peer, timeout) {
                Ok(reply) if reply.node.0 != self.id => {
                    Err(format!("{} {} answers at its address", self.kind.name(), reply.node))
                }
                answer => answer.map_err(|error| error.to_string()),
            }));
        }
        let Some(process) = self.process()? else { return Ok(State::Dead) };
        match client::status(&self.peer, timeout) {
            Ok(reply) => Ok(State::Running(process, reply)),
            Err(_) => Ok(State::Starting(process)),
        }
    }

    pub fn answers(&self) -> bool {
        self.state(ANSWER_TIMEOUT).is_ok_and(|state| state.reply().is_some())
    }

    /// What the daemon is doing, if it is filling its directory from the bucket.
    pub fn recovering(&self) -> Option<String> {
        std::fs::read_to_string(self.dir.join(RECOVERING_FILE)).ok().map(|text| text.trim().into())
    }

    /// Waits until the daemon answers. An error if it ends or takes too long. A recovery may take any time.
    pub fn wait_ready(&self, process: &Process, signals: &Signals) -> Result<()> {
        let (mut since, mut said) = (Instant::now(), String::new());
        let log = || match &self.runner {
            Runner::Systemd(unit) if self.log == unit.journal() => (self.log.clone(), unit.journal_tail()),
            _ => (self.log.clone(), log_tail(&self.log)),
        };
        loop {
            let status = client::status(&self.peer, Duration::from_secs(5)).map_err(Error::from);
            let answer = status.and_then(|_| self.http.clone().map_or(Ok(()), |http| Ok(Api::new(http).ping()?)));
            let failure = match answer {
                Ok(()) => return Ok(()),
                Err(failure) => failure,
            };
            let Some(held) = process.hold() else {
                let (log, tail) = log();
                return Err(
                    EndpointError::DiedAtStart { name: self.name().into(), status: failure.to_string(), log, tail }.into()
                );
            };
            if let Some(text) = self.recovering() {
                if text != said {
                    progress::line(&format!("{}: {text}", self.name()));
                }
                (since, said) = (Instant::now(), text);
            }
            if since.elapsed() > Duration::from_secs(READY_SECONDS_MAX) {
                let (log, tail) = log();
                return Err(Error::NotReady { name: self.name().into(), seconds: READY_SECONDS_MAX, log, tail });
            }
            if let Woken::Signal(_) = signals.wait(Some(&held), Duration::from_millis(10)) {
                return Err(EndpointError::Interrupted.into());
            }
        }
    }

    /// Asks the daemon to end, and waits for it. Succeeds if it is down already.
    pub fn stop(&self) -> Result<()> {
        match &self.runner {
            Runner::Systemd(unit) => Ok(unit.stop()?),
            _ if self.process()?.is_none() => Ok(()),
            _ => self.end(libc::SIGTERM, STOP_SECONDS_MAX),
        }
    }

    /// Ends a daemon that has nothing to save, and removes its pid file.
    pub fn kill(&self) -> Result<()> {
        self.end(libc::SIGKILL, KILL_SECONDS_MAX)
    }

    /// Removes the log and its older parts, as far as that works.
    pub fn remove_logs(&self) {
        let (entries, log) = (self.log.parent().and_then(|logs| logs.read_dir().ok()), format!("{}.log", self.name()));
        for entry in entries.into_iter().flatten().flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with(&log))
        {
            let _ = std::fs::remove_file(entry.path());
        }
    }

    fn end(&self, signal: i32, seconds: u64) -> Result<()> {
        let Runner::Us { pid_file } = &self.runner else { return Ok(()) };
        if let Some(process) = self.process()?
            && !process.end(signal, Duration::from_secs(seconds))
        {
            let (name, log) = (self.name().into(), self.log.clone());
            return Err(EndpointError::DoesNotEnd { name, pid: process.pid, seconds, log }.into());
        }
        Ok(files::remove_if_there(pid_file)?)
    }
}
