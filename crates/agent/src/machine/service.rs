//! The processes of a control plane, and of a machine that has joined it.

use super::settings::Machine;
use super::units::Unit;
use ironpage_endpoint::process::{Process, spawn_with_pid_file};
use ironpage_endpoint::programs::{self, Programs};
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error, Result, files, sys};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// A service has nothing to save, so it is killed after this.
const STOP_PATIENCE: Duration = Duration::from_secs(10);
/// The control plane may need these to reach its provider of OpenID Connect.
const PROXY_VARIABLES: [&str; 4] = ["HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Service {
    Agent,
    Proxy,
    Control,
    Relay,
}

impl Service {
    /// In the order of their start. None if the cluster has no control plane.
    pub fn all(machine: &Machine) -> Vec<Service> {
        let listeners = [Service::Relay, Service::Proxy, Service::Control].into_iter().filter(|it| it.listen(machine).is_some());
        machine.control.iter().map(|_| Service::Agent).chain(listeners).collect()
    }

    pub fn name(self) -> &'static str {
        match self {
            Service::Agent => "agent",
            Service::Proxy => "proxy",
            Service::Control => "control",
            Service::Relay => "relay",
        }
    }

    pub fn listen(self, machine: &Machine) -> Option<SocketAddr> {
        let control = machine.control.as_ref()?;
        match self {
            Service::Agent => None,
            Service::Proxy => machine.member.as_ref().map_or(Some(control.proxy), |member| member.own.proxy),
            Service::Relay => control.relay,
            Service::Control => machine.member.is_none().then_some(control.api),
        }
    }

    /// The directory with its files.
    pub fn dir(self, machine: &Machine) -> PathBuf {
        if self == Service::Agent { machine.records().0 } else { dir(machine, self) }
    }

    /// The user of a service other than the agent.
    pub(super) fn user(self, machine: &Machine) -> Result<Owner> {
        let name = format!("ironpage-{}", self.name());
        match machine.has_units {
            true => {
                Owner::named(&name)?.ok_or_else(|| Error::Refused(format!("there is no user {name}: run `systemd-sysusers`")))
            }
            false if sys::is_root() => Ok(Owner::numbered(machine.control()?.first_user + self as u32)),
            false => Owner::of_postgres(),
        }
    }

    pub fn unit(self, machine: &Machine) -> Option<Unit> {
        machine.has_units.then(|| Unit::service(self.name()))
    }

    fn pid_file(self, machine: &Machine) -> PathBuf {
        machine.run.join(format!("{}.pid", self.name()))
    }

    pub fn log(self, machine: &Machine) -> PathBuf {
        self.unit(machine).map_or_else(|| machine.logs.join(format!("{}.log", self.name())), |unit| unit.journal())
    }

    /// Its process, if that is alive.
    pub fn process(self, machine: &Machine) -> Result<Option<Process>> {
        match self.unit(machine) {
            Some(unit) => unit.process(),
            None => Ok(Process::running(&self.pid_file(machine))?),
        }
    }

    /// It may not answer yet when this returns.
    pub fn spawn(self, machine: &Machine, programs: &Programs) -> Result<Process> {
        if let Some(unit) = self.unit(machine) {
            return unit.enable_and_start();
        }
        let mut command = Command::new(&programs.ironpage);
        if self == Service::Agent {
            command.arg("--dir").arg(&machine.dir).args(["control", "agent"]).arg(&programs.postgres_bindir);
        } else if self == Service::Relay {
            command.env_clear().arg("--dir").arg(self.dir(machine)).args(["control", "relay"]);
        } else {
            let name = format!("ironpage-{}", self.name());
            let program = programs.ironpage.with_file_name(&name);
            if !program.is_file() {
                return Err(programs::missing(&name, program.parent().unwrap_or(&program)));
            }
            command = Command::new(program);
            // Our environment may have the keys of the bucket.
            let network: &[&str] = if self == Service::Control { &PROXY_VARIABLES } else { &[] };
            let is_needed =
                |name: &std::ffi::OsStr| ["SSL_CERT_FILE", "SSL_CERT_DIR", "TZ"].iter().chain(network).any(|it| name == *it);
            command.env_clear().envs(std::env::vars_os().filter(|(name, _)| is_needed(name))).arg("--dir").arg(self.dir(machine));
        }
        spawn_with_pid_file(command.current_dir("/"), &self.log(machine), &self.pid_file(machine))
    }

    /// Succeeds if it is down already. The agent's endpoints run on.
    pub fn stop(self, machine: &Machine) -> Result<()> {
        if let Some(unit) = self.unit(machine) {
            return unit.stop();
        }
        if let Some(process) = self.process(machine)?
            && !process.end(libc::SIGTERM, STOP_PATIENCE)
            && !process.end(libc::SIGKILL, STOP_PATIENCE)
        {
            let (name, log) = (self.name().into(), self.log(machine));
            return Err(Error::DoesNotEnd { name, pid: process.pid, seconds: STOP_PATIENCE.as_secs(), log });
        }
        files::remove_if_there(&self.pid_file(machine))
    }
}

pub fn dir(machine: &Machine, service: Service) -> PathBuf {
    machine.compute_dir.join("services").join(service.name())
}
