//! One follower: its files and its process.

use super::status::FollowerStatus;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use ironpage_endpoint::error::log_tail;
use ironpage_endpoint::names::check_name;
use ironpage_endpoint::process::{Process, all_frozen, spawn_with_pid_file};
use ironpage_endpoint::sys::{Signals, Woken};
use ironpage_endpoint::{Error as EndpointError, files, progress};
use ironpage_import::conninfo;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// A shorter lag is normal under load.
const NOTABLE_LAG_SECONDS: u64 = 5;
/// A burst of WAL can hold many commits before it is that old.
const NOTABLE_LAG_BYTES: u64 = 16 << 20;
/// How long `follow` waits until the follower has begun. After that it returns, and the follower goes on.
const BEGIN_SECONDS_MAX: u64 = 60;
const STOP_SECONDS_MAX: u64 = 10;

/// The settings that a follower reads when it starts (`Settings` of the crate `follow`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    pub source: String,
    pub slot: String,
    pub slot_is_unique: bool,
    pub tenant: String,
    pub tenant_id: String,
    pub branch: String,
    /// The variables for libpq, from the environment of the `follow` command: a later `ironpage up` may run in another one.
    pub environment: BTreeMap<String, String>,
    /// Versions of this machine's ICU collations, which the follower compares with the source's before the first copy.
    #[serde(default)]
    pub icu_versions: BTreeSet<String>,
}

/// What a follower reports about itself (`Progress` of the crate `follow`).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub pid: i32,
    pub state: String,
    pub message: String,
    pub warnings: Vec<String>,
    pub source: String,
    pub slot: String,
    pub timeline: String,
    pub received_lsn: String,
    pub committed_lsn: String,
    pub source_lsn: String,
    pub lag_bytes: u64,
    pub lag_seconds: u64,
    pub backup_bytes: u64,
    pub updated_at: u64,
}

/// The files of one follower.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Follower {
    pub tenant: String,
    pub dir: PathBuf,
    pub log: PathBuf,
    pub pid_file: PathBuf,
}

impl Follower {
    pub fn of(cluster: &Cluster, tenant: &str) -> Follower {
        Follower {
            tenant: tenant.to_string(),
            dir: cluster.dir.join("follow").join(tenant),
            log: cluster.logs().join(format!("follow-{tenant}.log")),
            pid_file: cluster.run().join(format!("follow-{tenant}.pid")),
        }
    }

    pub fn settings(&self) -> Result<Option<Settings>> {
        Ok(files::read_json(&self.dir.join("settings.json"))?)
    }

    fn progress(&self) -> Progress {
        // The follower replaces this file many times a second. A failure to read it is never worth an error.
        files::read_json(&self.dir.join("progress.json")).ok().flatten().unwrap_or_default()
    }

    pub fn process(&self) -> Result<Option<Process>> {
        Ok(Process::running(&self.pid_file)?)
    }

    /// Whether the follower has ended for a reason that a restart does not solve. Somebody has to look at the source.
    pub(crate) fn is_refused(&self) -> bool {
        self.progress().state == "refused"
    }

    /// The command that runs the follower's program, without the arguments that say what to do.
    pub fn command(&self, cluster: &Cluster) -> Result<Command> {
        let program =
            std::env::current_exe().map_err(|source| EndpointError::Program { program: "/proc/self/exe".into(), source })?;
        let program = program.with_file_name("ironpage-follow");
        if !program.is_file() {
            let what = program.display().to_string();
            return Err(EndpointError::Missing {
                what,
                way_out: "`./dev build` makes it; it needs libpq (apt-get install libpq-dev)".into(),
            }
            .into());
        }
        // Only if an earlier release has started the daemons is the file missing. The roster cannot change then.
        if !cluster.roster_file().exists() {
            cluster.write_roster()?;
        }
        let mut command = Command::new(program);
        command.arg("--dir").arg(&self.dir).arg("--roster").arg(cluster.roster_file());
        command.arg("--pageserver").arg(cluster.pageserver().address.to_string());
        command.arg("--http").arg(cluster.pageserver_http().address.to_string());
        command.args(cluster.common_arguments());
        for (name, _) in conninfo::environment() {
            command.env_remove(name);
        }
        command.envs(self.settings()?.map(|settings| settings.environment).unwrap_or_default());
        Ok(command)
    }

    /// In a copied cluster, this file has the name of the original's slot.
    fn copied_file(&self) -> PathBuf {
        self.dir.join("copied")
    }

    pub(crate) fn leave_slot_to_original(&self) -> Result<()> {
        // A follower with damaged settings cannot use its slot anyway.
        let Ok(Some(settings)) = self.settings() else { return Ok(()) };
        Ok(files::replace(&self.copied_file(), settings.slot.as_bytes(), 0o644, files::Lasting::Durable)?)
    }

    /// Whether the slot belongs to the cluster that this one was copied from.
    pub(crate) fn has_slot_of_original(&self, settings: &Settings) -> bool {
        fs::read(self.copied_file()).is_ok_and(|slot| slot == settings.slot.as_bytes())
    }

    pub(crate) fn spawn(&self, cluster: &Cluster) -> Result<Process> {
        // Remove what the previous run reported: it says nothing about this one.
        files::remove_if_there(&self.dir.join("progress.json"))?;
        Ok(spawn_with_pid_file(self.command(cluster)?.current_dir("/"), &self.log, &self.pid_file)?)
    }

    /// Waits until the follower copies, streams or waits for something, but not forever. An error if it has ended.
    pub(crate) fn wait_begun(&self, process: &Process, signals: &Signals) -> Result<Progress> {
        let deadline = Instant::now() + Duration::from_secs(BEGIN_SECONDS_MAX);
        loop {
            let progress = self.progress();
            let begun = match progress.state.as_str() {
                "streaming" | "waiting" => true,
                "backup" => progress.backup_bytes > 0,
                _ => false,
            };
            let alive = process.hold();
            if begun && alive.is_some() {
                return Ok(progress);
            }
            let Some(held) = alive else {
                let progress = self.progress();
                return Err(match progress.state.as_str() {
                    "refused" => Error::Refused(format!("cannot follow into tenant '{}': {}", self.tenant, progress.message)),
                    _ => Error::Endpoint(EndpointError::DiedAtStart {
                        name: format!("follower of tenant '{}'", self.tenant),
                        status: "see its log".into(),
                        log: self.log.clone(),
                        tail: log_tail(&self.log),
                    }),
                });
            };
            if Instant::now() > deadline {
                return Ok(progress);
            }
            if let Woken::Signal(_) = signals.wait(Some(&held), Duration::from_millis(20)) {
                return Err(EndpointError::Interrupted.into());
            }
        }
    }

    pub fn stop(&self) -> Result<()> {
        self.pause()?;
        Ok(files::remove_if_there(&self.pid_file)?)
    }

    /// Ends the follower, but keeps its pid file, so that `up` starts it again.
    pub(crate) fn pause(&self) -> Result<()> {
        if let Some(process) = self.process()?
            && !process.end(libc::SIGTERM, Duration::from_secs(STOP_SECONDS_MAX))
        {
            return Err(EndpointError::DoesNotEnd {
                name: format!("follower of tenant '{}'", self.tenant),
                pid: process.pid,
                seconds: STOP_SECONDS_MAX,
                log: self.log.clone(),
            }
            .into());
        }
        Ok(())
    }

    /// Why the followed branch may lack recent commits of the source, as far as that is known.
    pub fn why_behind(&self) -> Option<String> {
        let status = self.status();
        if all_frozen().iter().any(|it| Some(it.pid) == status.pid) {
            return Some("a signal has stopped the follower".into());
        }
        match status.state.as_str() {
            "streaming" if status.lag_seconds >= NOTABLE_LAG_SECONDS => {
                Some(format!("the follower lags by up to {} s", status.lag_seconds))
            }
            "streaming" if status.lag_bytes >= NOTABLE_LAG_BYTES => {
                Some(format!("the follower lags by {} MB of WAL", status.lag_bytes >> 20))
            }
            "streaming" => None,
            "refused" | "waiting" => Some(status.message),
            "stopped" => Some("the follower is stopped".into()),
            _ => Some("the follower is still starting".into()),
        }
    }

    pub fn status(&self) -> FollowerStatus {
        let pid = self.process().ok().flatten().map(|process| process.pid);
        let progress = self.progress();
        let state = match (pid, progress.state.as_str()) {
            (None, "refused") => "refused",
            (None, _) => "stopped",
            (Some(_), "") => "starting",
            (Some(_), state) => state,
        };
        // A follower that is stopped, hangs or has a full disk reports nothing, while its source goes on.
        let unreported = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().saturating_sub(progress.updated_at);
        let is_outdated = !progress.committed_lsn.is_empty() && unreported >= NOTABLE_LAG_SECONDS;
        FollowerStatus {
            tenant: self.tenant.clone(),
            project: None,
            pid,
            state: state.to_string(),
            message: progress.message,
            source: progress.source,
            slot: progress.slot,
            received_lsn: progress.received_lsn,
            committed_lsn: progress.committed_lsn,
            source_lsn: progress.source_lsn,
            lag_bytes: progress.lag_bytes,
            lag_seconds: progress.lag_seconds.saturating_add(if is_outdated { unreported } else { 0 }),
            backup_bytes: progress.backup_bytes,
            log: self.log.clone(),
        }
    }
}

/// All followers of the cluster, running or not, by name.
pub fn all(cluster: &Cluster) -> Vec<Follower> {
    let Ok(entries) = fs::read_dir(cluster.dir.join("follow")) else { return Vec::new() };
    let mut names: Vec<String> = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.retain(|name| check_name(name).is_ok() && cluster.dir.join("follow").join(name).join("settings.json").is_file());
    names.sort();
    names.iter().map(|name| Follower::of(cluster, name)).collect()
}

impl Follower {
    /// Whether the follower is meant to run: if a user stops it, its pid file is removed.
    pub(crate) fn should_run(&self) -> bool {
        self.pid_file.is_file()
    }

    /// The follower writes this file before it asks the source for a slot (`State` of the crate `follow`).
    pub(crate) fn has_asked_for_slot(&self) -> bool {
        self.dir.join("state.json").is_file()
    }

    /// Tells the user about the slot at the former address, after the follower was given another one.
    pub(crate) fn tell_of_former_slot(&self, former: &Settings) {
        progress::line(&format!(
            "if {} is another server and still runs, slot {slot} keeps WAL there: SELECT pg_drop_replication_slot('{slot}') drops it",
            conninfo::without_secrets(&former.source),
            slot = former.slot,
        ));
    }

    /// Tells the user that the slot stays at the source when its tenant goes: the source's disk fills, and soon nobody knows why.
    pub(crate) fn tell_of_slot(&self, settings: &Settings) {
        if self.has_asked_for_slot() {
            let condition = match self.has_slot_of_original(settings) {
                true => ". It belongs to the cluster that this one was copied from. Only if that is gone",
                false => "",
            };
            progress::line(&format!(
                "slot {slot} stays at {} and keeps WAL there{condition}: SELECT pg_drop_replication_slot('{slot}') drops it",
                conninfo::without_secrets(&settings.source),
                slot = settings.slot,
            ));
        }
    }
}
