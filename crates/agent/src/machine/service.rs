//! The processes of a control plane, and of a machine that has joined it.

use super::runner::Runner;
use super::settings::Machine;
use super::units::Unit;
use ironpage_endpoint::process::Process;
use ironpage_endpoint::programs::{self, Programs};
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error, Result, sys};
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
            Service::Control => machine.member.as_ref().map_or(Some(control.api), |member| member.own.api),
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

    fn runner(self, machine: &Machine) -> Runner {
        Runner::new(machine, self.name())
    }

    pub fn unit(self, machine: &Machine) -> Option<Unit> {
        self.runner(machine).unit
    }

    pub fn log(self, machine: &Machine) -> PathBuf {
        self.runner(machine).log
    }

    /// Its process, if that is alive.
    pub fn process(self, machine: &Machine) -> Result<Option<Process>> {
        self.runner(machine).process()
    }

    /// It may not answer yet when this returns.
    pub fn spawn(self, machine: &Machine, programs: &Programs) -> Result<Process> {
        self.runner(machine).spawn(|| self.command(machine, programs))
    }

    fn command(self, machine: &Machine, programs: &Programs) -> Result<Command> {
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
        if self == Service::Control {
            // It runs the pg_dump of each branch's version, which may be outside the usual directories.
            command.env("PATH", programs.postgres_path());
        }
        Ok(command)
    }

    /// Succeeds if it is down already. The agent's endpoints run on.
    pub fn stop(self, machine: &Machine) -> Result<()> {
        self.runner(machine).stop(STOP_PATIENCE)
    }
}

pub fn dir(machine: &Machine, service: Service) -> PathBuf {
    machine.compute_dir.join("services").join(service.name())
}
