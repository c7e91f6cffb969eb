//! Calls the joined machines as their scheduler. The agent of the pageserver host does so, and commands there that stop endpoints.

use super::ca_dir::{self, CaDir};
use super::registry::{Entry, Registry};
use super::settings::Machine;
use super::storage::daemons;
use super::{hosted, probe};
use crate::record::Record;
use ironpage_agent_wire::link::{self, Caller, Link};
use ironpage_agent_wire::machines::{ClusterSettings, MachineId, Message, Relay, Role};
use ironpage_agent_wire::{Answer, Code, State};
use ironpage_endpoint::{Error, Result, lease, progress};
use std::path::Path;
use std::time::{Duration, Instant};

/// Agents answer most calls at once. They wait up to a second for a start or a stop.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
/// An agent ends an endpoint by force before this.
const STOP_PATIENCE: Duration = Duration::from_secs(150);

pub(crate) struct Scheduler {
    /// On the host, its key is only in memory.
    pub caller: Caller,
    pub authority: String,
    pub made_at: Instant,
}

/// Fails if a key is damaged with which this machine calls others. Running processes have it in memory, but new ones could not work.
pub fn check_keys(machine: &Machine) -> Result<()> {
    machine.member.iter().try_for_each(|member| member.identity().map(drop))?;
    daemons::check_key(machine)?;
    let has_peers = machine.member.is_some()
        || machine.manages_storage()
        || Registry::read(machine).is_ok_and(|registry| !registry.machines.is_empty());
    if has_peers { Scheduler::of(machine).map(drop) } else { Ok(()) }
}

impl Scheduler {
    pub fn new(ca_dir: &Path) -> Result<Scheduler> {
        let identity = CaDir::open(ca_dir)?.identity_of_host(&[Role::Scheduler].into())?.into_bytes();
        let caller = Caller { machine: MachineId::HOST, role: Role::Scheduler, identity };
        Ok(Scheduler { caller, authority: ca_dir::authority(ca_dir)?, made_at: Instant::now() })
    }

    /// A joined machine calls with its own certificate.
    pub fn of(machine: &Machine) -> Result<Scheduler> {
        let Some(member) = machine.member.as_ref().or(machine.deputy.as_ref()) else { return Scheduler::new(&machine.ca_dir) };
        Ok(Scheduler { caller: member.as_caller()?, authority: member.cluster.authority.clone(), made_at: Instant::now() })
    }

    pub fn relay(&self, entry: &Entry) -> Relay {
        Relay { machine: entry.id, name: entry.name.clone(), address: entry.relay, authority: self.authority.clone() }
    }

    pub fn call(&self, entry: &Entry, message: Message, patience: Duration) -> std::result::Result<Answer, link::Error> {
        self.call_unless(entry, message, patience, &|| false)
    }

    pub fn call_unless(
        &self,
        entry: &Entry,
        message: Message,
        patience: Duration,
        is_futile: &dyn Fn() -> bool,
    ) -> std::result::Result<Answer, link::Error> {
        let relay = self.relay(entry);
        Link::open(&relay, Some(&self.caller), message, patience, is_futile).map(|(answer, _)| answer).map_err(
            |error| match error {
                link::Error::Refused(refusal) if refusal.code == Code::NoAgent => link::Error::Silent {
                    relay: relay.to_string(),
                    why: std::io::Error::other("its relay runs, but its agent does not"),
                },
                other => other,
            },
        )
    }
}

/// The settings of those machines of a registry that answer.
pub fn settings_of_all(ca_dir: &Path, registry: &Registry) -> Result<Vec<ClusterSettings>> {
    let scheduler = Scheduler::new(ca_dir)?;
    Ok(probe::each(&registry.machines, |entry| match scheduler.call(entry, Message::Settings, PATIENCE) {
        Ok(Answer::Joined(settings)) => Some(*settings),
        _ => None,
    }))
}

/// Stops the endpoints that run on other machines. One on a machine that does not answer gets a warning, and stays assigned there.
pub fn stop_all(machine: &Machine) -> Result<()> {
    let endpoints = hosted::elsewhere(machine);
    if endpoints.is_empty() || machine.member.is_some() || machine.relay().is_none() {
        return Ok(());
    }
    let (registry, scheduler) = (Registry::read(machine)?, Scheduler::new(&machine.ca_dir)?);
    let has_agent = super::service::Service::Agent.process(machine)?.is_some();
    let stopped = probe::each(&endpoints, |endpoint| {
        let record = endpoint.hosted.as_ref()?;
        let entry = registry.entry(record.elsewhere()?.machine)?;
        let warn = |error| progress::line(&format!("warning: endpoint {} may still run: {error}", endpoint.name));
        let has_only_copy = stop(&scheduler, entry, record).map_err(warn).ok()?;
        lease::keep(&machine.specification(endpoint));
        progress::line(&format!("endpoint {} stopped on machine {}", endpoint.name, entry.name));
        // The next agent would otherwise need that machine to learn of the stop.
        let mut record = record.clone();
        record.end_assignment(has_only_copy);
        (!has_agent).then(|| machine.records().write(&record))
    });
    stopped.into_iter().collect()
}

/// Returns whether only that machine has the unlogged tables.
fn stop(scheduler: &Scheduler, entry: &Entry, record: &Record) -> Result<bool> {
    let (began, id, serial) = (Instant::now(), record.id(), record.assignment.as_ref().map_or(0, |it| it.serial));
    while began.elapsed() < STOP_PATIENCE {
        let answer = scheduler.call(entry, Message::Stop { id: id.clone(), serial }, PATIENCE);
        let Answer::Progress(Some(progress)) = answer.map_err(|error| Error::Refused(error.to_string()))? else {
            return Err(Error::Refused(format!("its order has not reached machine {} yet", entry.name)));
        };
        if matches!(progress.report.state, State::Suspended | State::Failed) {
            progress.ending.warning.iter().for_each(|warning| progress::line(&format!("warning: endpoint {id}: {warning}")));
            return Ok(progress.ending.has_only_copy);
        }
    }
    Err(Error::Refused(format!("it does not stop on machine {}", entry.name)))
}
