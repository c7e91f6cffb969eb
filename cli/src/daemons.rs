//! The safekeepers and the pageserver of a cluster: how each is started, found and stopped.

use crate::cluster::Cluster;
use crate::error::{AtPath, Error, HostError, Result, log_tail};
use crate::port;
use crate::process::{Process, spawn_detached};
use crate::programs::Programs;
use crate::progress;
use crate::sys::{Signals, Woken};
use ironpage_bucket::status::{RECOVERING_FILE, RECOVERY_FILE, Recovery};
use ironpage_client::{self as client, Peer};
use ironpage_layout::wire::admin::StatusReply;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

/// How long a daemon may take to answer after its start; a pageserver reads its manifests first.
const READY_SECONDS_MAX: u64 = 60;
/// How long a daemon may take to end.
const STOP_SECONDS_MAX: u64 = 30;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Safekeeper,
    Pageserver,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Safekeeper => "safekeeper",
            Kind::Pageserver => "pageserver",
        }
    }
}

/// One daemon of the cluster, running or not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Daemon {
    pub kind: Kind,
    pub peer: Peer,
    id: usize,
    pub dir: PathBuf,
    pub log: PathBuf,
    pid_file: PathBuf,
}

/// What a daemon is doing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum State {
    Dead,
    Starting(Process),
    Running(Process, StatusReply),
}

/// Whether a user stopped all daemons. Those that have died may come back by themselves.
pub fn are_stopped(cluster: &Cluster) -> bool {
    all(cluster).iter().all(|daemon| matches!(daemon.process(), Ok(None)) && !daemon.has_died())
}

/// All daemons of a cluster in the order they start.
pub fn all(cluster: &Cluster) -> Vec<Daemon> {
    let daemon = |kind: Kind, id, peer: Peer| Daemon {
        kind,
        id,
        dir: cluster.dir.join(&peer.name),
        log: cluster.logs().join(format!("{}.log", peer.name)),
        pid_file: cluster.run().join(format!("{}.pid", peer.name)),
        peer,
    };
    let safekeepers = cluster.safekeepers().into_iter().enumerate().map(|(i, peer)| daemon(Kind::Safekeeper, i + 1, peer));
    safekeepers.chain([daemon(Kind::Pageserver, 1, cluster.pageserver())]).collect()
}

/// How the pageserver's directory was filled from the bucket, if it was.
pub fn last_recovery(cluster: &Cluster) -> Option<Recovery> {
    crate::files::read_json(&cluster.pageserver_dir().join(RECOVERY_FILE)).ok().flatten()
}

fn address_list<'a>(peers: impl Iterator<Item = &'a Peer>) -> String {
    peers.map(|peer| peer.address.to_string()).collect::<Vec<_>>().join(",")
}

impl Daemon {
    pub fn name(&self) -> &str {
        &self.peer.name
    }

    /// All ports that the daemon listens on.
    pub fn ports(&self, cluster: &Cluster) -> Vec<u16> {
        let http = (self.kind == Kind::Pageserver).then(|| cluster.pageserver_http().address.port());
        [self.peer.address.port()].into_iter().chain(http).collect()
    }

    /// The daemon's process, if it is alive.
    pub fn process(&self) -> Result<Option<Process>> {
        Ok(Process::read(&self.pid_file)?.filter(Process::is_alive))
    }

    /// Whether the daemon ended without being stopped: a stop removes the pid file.
    pub fn has_died(&self) -> bool {
        matches!(Process::read(&self.pid_file), Ok(Some(process)) if !process.is_alive())
    }

    pub fn state(&self, timeout: Duration) -> Result<State> {
        let Some(process) = self.process()? else { return Ok(State::Dead) };
        match client::status(&self.peer, timeout) {
            Ok(reply) => Ok(State::Running(process, reply)),
            Err(_) => Ok(State::Starting(process)),
        }
    }

    /// Starts the daemon. It may not answer yet when this returns.
    pub fn spawn(&self, cluster: &Cluster, programs: &Programs) -> Result<Process> {
        self.ports(cluster).into_iter().try_for_each(|port| port::check_free(port, self.name()))?;
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir).at("create directory", &self.dir)?;
        let mut command = Command::new(match self.kind {
            Kind::Safekeeper => &programs.safekeeper,
            Kind::Pageserver => &programs.pageserver,
        });
        let mut option = |name: &str, value: OsString| {
            command.arg(name).arg(value);
        };
        let safekeepers = cluster.safekeepers();
        option("--id", self.id.to_string().into());
        option("--listen", self.peer.address.to_string().into());
        option("--dir", self.dir.clone().into());
        option("--log", self.log.clone().into());
        let device_model = cluster.device_model();
        if device_model.exists() {
            option("--device-model", device_model.into());
        }
        match self.kind {
            Kind::Safekeeper => {
                option("--peers", address_list(safekeepers.iter().filter(|peer| **peer != self.peer)).into());
            }
            Kind::Pageserver => {
                option("--http-listen", cluster.pageserver_http().address.to_string().into());
                option("--safekeepers", address_list(safekeepers.iter()).into());
                option("--postgres-bindir", programs.postgres_bindir.clone().into());
                option("--redo-library", programs.redo_library.clone().into());
                command.args(cluster.settings.bucket.iter().flat_map(|bucket| bucket.pageserver_arguments(cluster)));
            }
        }
        command.args(cluster.settings.cores.arguments(self.kind));
        let process = spawn_detached(command.current_dir("/"), &self.log)?;
        process.write(&self.pid_file)?;
        Ok(process)
    }

    /// What the daemon is doing, if it is filling its directory from the bucket.
    pub fn recovering(&self) -> Option<String> {
        std::fs::read_to_string(self.dir.join(RECOVERING_FILE)).ok().map(|text| text.trim().into())
    }

    /// Waits until the daemon answers. An error if it ends or takes too long. A recovery may take any time.
    pub fn wait_ready(&self, cluster: &Cluster, process: &Process, signals: &Signals) -> Result<()> {
        let (mut since, mut said) = (Instant::now(), String::new());
        let log = || (self.log.clone(), log_tail(&self.log));
        loop {
            let status = client::status(&self.peer, Duration::from_secs(5)).map_err(Error::from);
            let answer = status.and_then(|_| match self.kind {
                Kind::Safekeeper => Ok(()),
                Kind::Pageserver => Ok(cluster.api().ping()?),
            });
            let failure = match answer {
                Ok(()) => return Ok(()),
                Err(failure) => failure,
            };
            let Some(held) = process.hold() else {
                let (log, tail) = log();
                return Err(HostError::DiedAtStart { name: self.name().into(), status: failure.to_string(), log, tail }.into());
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
                return Err(HostError::Interrupted.into());
            }
        }
    }

    /// Asks the daemon to end, and waits for it. Succeeds if it is down already.
    pub fn stop(&self) -> Result<()> {
        let Some(process) = self.process()? else { return Ok(()) };
        if !process.end(libc::SIGTERM, Duration::from_secs(STOP_SECONDS_MAX)) {
            let (name, log) = (self.name().into(), self.log.clone());
            return Err(HostError::DoesNotEnd { name, pid: process.pid, seconds: STOP_SECONDS_MAX, log }.into());
        }
        Ok(crate::files::remove_if_there(&self.pid_file)?)
    }
}
