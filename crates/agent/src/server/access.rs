//! Lets joined machines reach the command line and the control plane of the pageserver host.

use super::{Reply, Server};
use crate::endpoint::{Answer as Answered, refusal};
use crate::machine::settings::Machine;
use crate::mutex::lock;
use ironpage_agent_wire::machines::{MachineId, Role, Secret};
use ironpage_agent_wire::{Answer, Code, Refusal};
use ironpage_auth::Keyring;
use ironpage_endpoint::process::Process;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

/// The control plane asks again after this time without a client.
const ACCEPT_TIME: Duration = Duration::from_secs(120);
const HANDOVER_PATIENCE: Duration = Duration::from_secs(2);

/// The control plane's latest request for a client. An earlier one may be that of a process that has ended.
#[derive(Default)]
pub(super) struct Acceptor {
    waiting: Mutex<Option<SyncSender<Reply>>>,
    has_come: Condvar,
}

fn unavailable(why: impl ToString) -> Refusal {
    Refusal::new(Code::Unavailable, why)
}

impl Acceptor {
    pub fn accept(&self) -> Reply {
        let (sender, receiver) = sync_channel(0);
        *lock(&self.waiting) = Some(sender);
        self.has_come.notify_all();
        receiver.recv_timeout(ACCEPT_TIME).unwrap_or((Answer::Done, None))
    }

    pub fn connect(&self, client: IpAddr) -> Answered<Reply> {
        loop {
            let (ours, theirs) = UnixStream::pair().map_err(unavailable)?;
            let waited = self.has_come.wait_timeout_while(lock(&self.waiting), HANDOVER_PATIENCE, |it| it.is_none());
            let sender = waited.unwrap_or_else(PoisonError::into_inner).0.take();
            if sender.ok_or_else(|| unavailable("it is down or busy"))?.send((Answer::Client(client), Some(theirs))).is_ok() {
                return Ok((Answer::Connected, Some(ours)));
            }
        }
    }
}

impl Server {
    /// Starts the command line with a socket as its input.
    pub(super) fn administer(&self, (from, role): (MachineId, Role), token: Option<Secret>) -> Answered<Reply> {
        let machine = self.machine()?;
        check_administrator(&machine, role, token)?;
        let (ours, theirs) = UnixStream::pair().map_err(unavailable)?;
        let mut command = Command::new(&self.context.provisioner.programs.ironpage);
        command.arg("--dir").arg(&machine.dir).args(["control", "serve", &from.0.to_string()]);
        ironpage_telemetry::notice::VARIABLES.iter().for_each(|name| _ = command.env_remove(name));
        let pid = command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).spawn().map_err(unavailable)?.id();
        Process::of(pid.cast_signed()).iter().for_each(|child| self.context.adopt(child));
        Ok((Answer::Connected, Some(ours)))
    }
}

/// The certificate of a storage daemon has all rights anyway.
pub(super) fn check_administrator(machine: &Machine, role: Role, token: Option<Secret>) -> Answered<()> {
    if role.is_storage() {
        return Ok(());
    }
    let dir = machine.deputy.as_ref().map(|member| member.machine().places().credentials()).or(machine.credentials.clone());
    let keyring = Keyring::open(&dir.unwrap_or_default()).map_err(|error| refusal(error.into()))?;
    let rights = keyring.current().rights_of(token.map(|it| it.0).unwrap_or_default().trim().as_bytes(), SystemTime::now());
    rights.and_then(|rights| rights.check("administration", |_| false)).map_err(|why| Refusal::new(Code::Denied, why))
}
