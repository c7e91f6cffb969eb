//! Starts, finds and stops one program of this machine: as a unit of systemd, or else as a plain process with a pid file.

use super::settings::Machine;
use super::units::Unit;
use ironpage_endpoint::process::{Process, spawn_with_pid_file};
use ironpage_endpoint::{Error, Result, files};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

pub struct Runner {
    pub name: &'static str,
    pub unit: Option<Unit>,
    pub log: PathBuf,
    pid_file: PathBuf,
}

impl Runner {
    pub(super) fn new(machine: &Machine, name: &'static str) -> Runner {
        let unit = machine.has_units.then(|| Unit::service(name));
        let log = unit.as_ref().map_or_else(|| machine.logs.join(format!("{name}.log")), Unit::journal);
        Runner { name, unit, log, pid_file: machine.run.join(format!("{name}.pid")) }
    }

    /// Its process, if that is alive.
    pub fn process(&self) -> Result<Option<Process>> {
        self.unit.as_ref().map_or_else(|| Process::running(&self.pid_file), Unit::process)
    }

    /// A unit has its own command.
    pub(super) fn spawn(&self, command: impl FnOnce() -> Result<Command>) -> Result<Process> {
        match &self.unit {
            Some(unit) => unit.enable_and_start(),
            None => spawn_with_pid_file(command()?.current_dir("/"), &self.log, &self.pid_file),
        }
    }

    /// Succeeds if it is down already. A plain process is killed after `patience`.
    pub(super) fn stop(&self, patience: Duration) -> Result<()> {
        if let Some(unit) = &self.unit {
            return unit.stop();
        }
        if let Some(process) = self.process()?
            && !process.end(libc::SIGTERM, patience)
            && !process.end(libc::SIGKILL, patience)
        {
            let (name, log) = (self.name.into(), self.log.clone());
            return Err(Error::DoesNotEnd { name, pid: process.pid, seconds: patience.as_secs(), log });
        }
        files::remove_if_there(&self.pid_file)
    }
}
