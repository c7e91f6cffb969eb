//! Starts an endpoint's supervisor: as a process of its own, or as a unit of systemd.
//!
//! A unit has a fixed command line, and systemd also starts it after a crash and at boot. Such a start must not take the branch
//! back from another endpoint. So a command leaves an [`Order`], and only a supervisor that finds a new one takes over.

use super::access::{self, Access};
use super::deposed;
use super::endpoint::Endpoint;
use super::settings::Machine;
use super::signal::signal;
use super::units::Unit;
use ironpage_endpoint::api::Api;
use ironpage_endpoint::commands::Launch;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::process::{Process, spawn_detached};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::random::random;
use ironpage_endpoint::state::{self, State};
use ironpage_endpoint::supervisor::Begin;
use ironpage_endpoint::{Error, Result};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, lchown};
use std::process::Command;
use std::time::Duration;

/// How long the pageserver may take to say whether it was replaced.
const STATUS_PATIENCE: Duration = Duration::from_secs(2);

/// In the endpoint's access directory; the supervisor keeps a copy of the last one that it has seen.
const ORDER_FILE: &str = "order.json";

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Order {
    id: u64,
    reset: Vec<String>,
}

pub struct Launcher<'a> {
    pub machine: &'a Machine,
    pub endpoint: &'a Endpoint,
    pub programs: &'a Programs,
    pub begin: Begin,
}

impl Launcher<'_> {
    fn spawn_process(&self) -> Result<Process> {
        let mut command = Command::new(&self.programs.ironpage);
        command.arg("--dir").arg(&self.machine.dir).args(["endpoint", "supervise", &self.endpoint.name]);
        command.arg(&self.programs.postgres_bindir);
        match &self.begin {
            Begin::Start { reset } => reset.iter().for_each(|setting| _ = command.arg("--reset-setting").arg(setting)),
            Begin::Resume => _ = command.arg("--resume"),
        }
        spawn_detached(command.current_dir("/"), &self.machine.paths(self.endpoint).log)
    }

    fn start_unit(&self) -> Result<Process> {
        let access = Access::open(self.machine, self.endpoint)?;
        if let Begin::Start { reset } = &self.begin {
            let mut id = [0; 8];
            random(&mut id)?;
            let order = serde_json::json!(Order { id: u64::from_le_bytes(id), reset: reset.clone() });
            access.put(ORDER_FILE, order.to_string().as_bytes())?;
        }
        // The unit's user cannot create the lock file.
        let (paths, user) = (self.machine.paths(self.endpoint), self.machine.owner_of(self.endpoint)?.ids().map(|ids| ids.0));
        drop(state::hold(&paths)?);
        lchown(&paths.lock, user, None).at("change the owner of", &paths.lock)?;
        fs::set_permissions(&paths.lock, Permissions::from_mode(0o600)).at("change the mode of", &paths.lock)?;
        Unit::endpoint(&self.endpoint.name).enable_and_start()
    }
}

impl Launch for Launcher<'_> {
    fn spawn(&self) -> Result<Process> {
        let spawn = |()| if self.machine.unit_of(self.endpoint).is_some() { self.start_unit() } else { self.spawn_process() };
        access::prepare(self.machine, self.endpoint).and_then(spawn)
    }

    fn interrupt(&self, supervisor: &Process) {
        let _ = signal(self.machine, self.endpoint, supervisor, libc::SIGINT);
    }
}

/// The first step of a supervisor in a unit: opens its log, and finds out why it was started.
pub fn begin_in_unit(machine: &Machine, endpoint: &Endpoint) -> Result<Begin> {
    let paths = machine.paths(endpoint);
    let log = File::options().append(true).create(true).open(&paths.log);
    log.and_then(|log| ironpage_io::process::send_output_to(&log)).at("open", &paths.log)?;
    let (order, seen) = (files::read_json::<Order>(&machine.access_dir(endpoint).join(ORDER_FILE))?, paths.dir.join(ORDER_FILE));
    match order.filter(|order| !files::read_json(&seen).is_ok_and(|seen| seen.as_ref() == Some(order))) {
        Some(order) => Ok(files::write_json(&seen, &order, Lasting::Durable).map(|()| Begin::Start { reset: order.reset })?),
        None if State::read(&paths)?.is_some() => Ok(Begin::Resume),
        None => Err(Error::Refused(format!("start it once with `ironpage endpoint start {}`", endpoint.name))),
    }
}

/// A pageserver host that another one has replaced must not take the branches back from it.
pub fn refuse_if_replaced(machine: &Machine) -> Result<()> {
    deposed::check(machine)?;
    let status =
        machine.installation.and_then(|_| Api::with_patience(machine.pageserver_http.clone(), STATUS_PATIENCE).bucket().ok()?);
    match status.is_some_and(|status| status.is_replaced) {
        true => Err(Error::Refused(
            "this machine is no longer the pageserver host: its pageserver was replaced, or its directory is out of date. \
             An endpoint here would end the one on the new host. See `ironpage status`, and \"Move the pageserver host\" \
             in docs/operations/servers.md"
                .into(),
        )),
        false => Ok(()),
    }
}
