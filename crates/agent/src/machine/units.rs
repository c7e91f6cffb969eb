//! Controls the units of the folder systemd/, with `systemctl`.

use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::process::Process;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error, Result};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Each endpoint's unit has a directory for its log here.
pub const LOGS: &str = "/var/log/ironpage";
/// An endpoint's user has this prefix. A user's name has at most 31 characters (systemd's user-util.c).
const USER_PREFIX: &str = "ironpg-";
const NAME_LENGTH_MAX: usize = 31 - USER_PREFIX.len();
/// How long systemd may take to start a unit's process.
const SPAWN_PATIENCE: Duration = Duration::from_secs(30);

/// Whether systemd manages this machine (sd_booted(3)).
pub fn is_running() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

pub fn check_name(endpoint: &str) -> Result<()> {
    if endpoint.len() <= NAME_LENGTH_MAX {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "endpoint '{endpoint}' would get a user of its name, and that allows {NAME_LENGTH_MAX} characters: choose a shorter name, \
         and give the branch with --branch"
    )))
}

pub fn user_name(endpoint: &str) -> String {
    format!("{USER_PREFIX}{endpoint}")
}

/// Frees the id of a deleted endpoint's user, because a machine has fewer than a thousand. Its logs go to root, so that the next
/// user with that id cannot read them.
pub(crate) fn remove_user(endpoint: &str, logs: &Path) -> Result<()> {
    if logs.exists() {
        std::os::unix::fs::lchown(logs, Some(0), Some(0)).at("change the owner of", logs)?;
    }
    let name = user_name(endpoint);
    Owner::named(&name)?.map_or(Ok(()), |_| run("userdel", &[&name]).map(drop))
}

/// The endpoint's own user, who is created if necessary.
pub(crate) fn user_of(endpoint: &str) -> Result<Owner> {
    let name = user_name(endpoint);
    if Owner::named(&name)?.is_none() {
        run("systemd-sysusers", &["--inline", &format!("u {name} - \"Ironpage endpoint {endpoint}\"")])?;
    }
    Owner::named(&name)?.ok_or_else(|| Error::Refused(format!("systemd-sysusers has not added {name} to /etc/passwd")))
}

/// Returns the program's output.
fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|source| Error::Program { program: program.into(), source })?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(Error::Refused(format!("`{program} {}` failed: {}", arguments.join(" "), said.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().into())
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unit(String);

impl Unit {
    pub fn pageserver() -> Unit {
        Unit("ironpage-pageserver.service".into())
    }

    pub fn process_monitor() -> Unit {
        Unit("ironpage-keeper.service".into())
    }

    /// A service of the control plane, or a storage daemon.
    pub fn service(name: &str) -> Unit {
        Unit(format!("ironpage-{name}.service"))
    }

    /// Names of endpoints need no escapes.
    pub fn endpoint(name: &str) -> Unit {
        Unit(format!("ironpage-postgres@{name}.service"))
    }

    pub(crate) fn systemctl(&self, arguments: &[&str]) -> Result<String> {
        run("systemctl", &[&["--no-ask-password"], arguments, &[&self.0]].concat())
    }

    /// Keeps systemd from starting it at the next boot.
    pub fn disable(&self) -> Result<()> {
        self.systemctl(&["disable"]).map(drop)
    }

    fn property(&self, name: &str) -> Result<String> {
        self.systemctl(&["show", "--value", "--property", name])
    }

    pub fn process(&self) -> Result<Option<Process>> {
        Ok(self.property("MainPID")?.parse().ok().and_then(Process::of))
    }

    /// Whether the unit has failed, or waits for its restart.
    pub fn has_died(&self) -> bool {
        self.property("SubState").is_ok_and(|state| state == "failed" || state == "auto-restart")
    }

    pub(crate) fn is_down(&self) -> Result<bool> {
        Ok(matches!(self.property("ActiveState")?.as_str(), "inactive" | "failed"))
    }

    pub fn is_enabled(&self) -> bool {
        self.property("UnitFileState").is_ok_and(|state| state == "enabled")
    }

    /// Starts the unit now and at every boot. Returns its process, which may not be ready yet.
    pub fn enable_and_start(&self) -> Result<Process> {
        if !self.is_enabled() {
            self.systemctl(&["enable"])?;
        }
        // This ends the pause before a restart, and resets the limit of starts. It fails if the unit is not loaded.
        if self.process()?.is_none() {
            self.stop()?;
            let _ = self.systemctl(&["reset-failed"]);
        }
        self.systemctl(&["start", "--no-block"])?;
        let began = Instant::now();
        while began.elapsed() < SPAWN_PATIENCE && !self.has_died() {
            if let Some(process) = self.process()? {
                return Ok(process);
            }
        }
        let (name, status) = (self.0.clone(), self.property("StatusText")?);
        let status = if status.is_empty() { self.property("Result")? } else { status };
        Err(Error::DiedAtStart { name, status, log: self.journal(), tail: self.journal_tail() })
    }

    /// Waits until the unit is down.
    pub fn stop(&self) -> Result<()> {
        self.systemctl(&["stop"]).map(drop)
    }

    /// Stands in messages where the path of a log would.
    pub fn journal(&self) -> PathBuf {
        format!("`journalctl -u {}`", self.0.trim_end_matches(".service")).into()
    }

    pub fn journal_tail(&self) -> String {
        let lines = run("journalctl", &["--unit", &self.0, "--lines", "12", "--output", "cat"]).unwrap_or_default();
        lines.lines().map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n")
    }
}
