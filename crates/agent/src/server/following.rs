//! Every agent's part in a failover: it leads its own processes away from failed machines, and to the present scheduler.

use super::{Reply, Role, Server};
use crate::endpoint::{Answer as Answered, refusal};
use crate::machine::member::Member;
use crate::machine::registry::Registry;
use crate::machine::service::Service;
use crate::machine::settings::Machine;
use crate::machine::{control, deputy, disk, probe, service_files};
use crate::mutex::lock;
use crate::provisioner::Provisioner;
use crate::watch::TICK;
use ironpage_agent_wire::machines::{self, MachineId, Question, Secret};
use ironpage_agent_wire::service::FAILED;
use ironpage_agent_wire::{Answer, Code, Refusal, Request};
use ironpage_endpoint::detour::Detour;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::{Error, Result};
use ironpage_storage_client::transport;
use std::sync::Arc;
use std::time::Duration;

const SETTINGS_EVERY: Duration = Duration::from_secs(1);

impl Server {
    pub(super) fn keep_watch(&self) {
        let watch = &self.context.fleet.watch;
        loop {
            if let Ok(machine) = self.machine() {
                watch.refresh(&machine);
                let candidates = watch.settings().group.candidates;
                watch.set_able(candidates.len() > 1 && candidates.contains(&watch.own) && is_able(&machine));
                watch.events.save();
            }
            std::thread::sleep(SETTINGS_EVERY);
        }
    }

    pub(super) fn keep_detours(&self) {
        let watch = &self.context.fleet.watch;
        let wanted = || {
            let contacts = watch.settings().contacts;
            let failed = Vec::from_iter(contacts.keys().copied().filter(|id| watch.has_failed(*id)));
            // A host that is back takes the scheduler only once its pageserver runs.
            let is_awaited = |id| id == MachineId::HOST && watch.scheduler().is_some_and(|scheduler| scheduler != id);
            let works = |id: &MachineId| !failed.contains(id) && !watch.is_silent(*id) && !is_awaited(*id);
            let pageserver = |id| contacts.get(&id)?.pageserver;
            let substitute = || [watch.own].into_iter().chain(contacts.keys().copied()).filter(works).find_map(pageserver);
            let ask = (self.context.is_member && !works(&MachineId::HOST)).then(substitute).flatten();
            (Detour { ask, failed: failed.iter().copied().filter_map(pageserver).collect() }, failed)
        };
        self.keep_applied("its endpoints do not hear of failed machines", wanted, |machine, (detour, failed)| {
            let (path, ids) = (Service::Relay.dir(machine).join(FAILED), serde_json::json!(failed).to_string());
            let closed = if failed.is_empty() {
                files::remove_if_there(&path)
            } else {
                files::replace(&path, ids.as_bytes(), 0o644, Lasting::ThisBoot)
            };
            detour.write(&machine.access_root()).and(closed)
        });
    }

    /// Only on a joined machine.
    pub(super) fn keep_route(&self) {
        let watch = &self.context.fleet.watch;
        self.keep_applied(
            "it does not follow the scheduler",
            || watch.scheduler(),
            |machine, scheduler| {
                let member = machine.member.as_ref().expect("only a joined machine runs this");
                if *scheduler == Some(watch.own) && self.deputy.get().is_none() {
                    let server = self.begin_as_deputy(member)?;
                    self.deputy.get_or_init(|| server);
                }
                // The tenure of an earlier agent has ended with it.
                let last = member.scheduler().machine;
                let next = scheduler.unwrap_or(if last == watch.own { MachineId::HOST } else { last });
                if next == last && !member.switching_file().exists() {
                    return Ok(());
                }
                let _one_at_a_time = lock(&self.configuring);
                if Service::Control.process(machine)?.is_some() {
                    files::replace(&member.switching_file(), b"", 0o600, Lasting::ThisBoot)?;
                }
                member.note_scheduler(next)?;
                // The next attempt must see the change again.
                service_files::refresh(machine).inspect_err(|_| drop(member.note_scheduler(last)))?;
                if member.switching_file().exists() {
                    self.restart(machine, Service::Control)?;
                }
                files::remove_if_there(&member.switching_file())
            },
        );
    }

    /// Calls `apply` whenever `wanted` changes, and again after a failure.
    fn keep_applied<T: PartialEq>(&self, harm: &str, wanted: impl Fn() -> T, apply: impl Fn(&Machine, &T) -> Result<()>) {
        let (mut applied, mut complaint) = (None, None);
        loop {
            if let Some(now) = Some(wanted()).filter(|now| applied.as_ref() != Some(now)) {
                let failure =
                    (self.context.provisioner.source)().and_then(|it| apply(&it, &now)).err().map(|error| error.to_string());
                failure
                    .iter()
                    .filter(|_| failure != complaint)
                    .for_each(|why| log::write(Level::Error, &format!("this machine has a problem, so {harm}: {why}")));
                (applied, complaint) = (failure.is_none().then_some(now), failure);
            }
            std::thread::sleep(if complaint.is_some() { SETTINGS_EVERY } else { TICK });
        }
    }

    fn begin_as_deputy(&self, member: &Member) -> Result<Arc<Server>> {
        let (machine, Provisioner { source, programs, .. }) = (member.as_scheduler()?, &self.context.provisioner);
        deputy::make_directories(&machine)?;
        transport::use_credentials(Some(&member.machine().places().credentials()))?;
        let source = source.clone();
        let provisioner = Provisioner {
            source: Arc::new(move || source()?.member.expect("a joined machine stays one").as_scheduler()),
            followers: Box::new(|_| Err(Error::Refused("followers run on the pageserver host, which is away".into()))),
            programs: programs.clone(),
        };
        super::begin(provisioner, &machine, None, self.context.fleet.watch.clone())
    }

    /// This machine's scheduler. Without one, the caller tries again, and has heard of the next by then.
    pub(super) fn deputy(&self) -> Answered<&Arc<Server>> {
        self.deputy.get().ok_or_else(|| Refusal::new(Code::NoAgent, "that machine is not the scheduler at present"))
    }

    /// Answers the command line of a joined machine in the host's place.
    pub(super) fn answer_as_deputy(
        &self,
        (from, role): (MachineId, machines::Role),
        question: Question,
        token: Option<Secret>,
    ) -> Answered<Reply> {
        let machine = self.machine()?;
        super::access::check_administrator(&machine, role, token)?;
        let entry = self.context.fleet.view().registry.as_ref().and_then(|registry| registry.entry(from).cloned());
        match (question, machine.deputy.zip(entry)) {
            (Question::Machines, _) => self.answer(Role::Control, from, Request::Machines(machines::Freshness::Now)),
            (Question::Login, Some((member, entry))) => {
                let login =
                    member.as_control_plane().and_then(|it| service_files::login_for(&it, Some(&entry))).map_err(refusal)?;
                Ok((Answer::Login(serde_json::json!(login)), None))
            }
            (Question::Login, None) => Err(Refusal::new(Code::Denied, "this machine is no deputy")),
        }
    }
}

/// Whether the machine could serve as the scheduler.
fn is_able(machine: &Machine) -> bool {
    let pageserver = match &machine.member {
        Some(member) => member.as_control_plane().ok().filter(|_| member.can_sign()).map(|it| it.pageserver_http.address),
        // Without its registry, the host cannot start its storage daemons.
        None => Registry::read(machine).ok().map(|_| machine.pageserver_http.address),
    };
    let listens = |address: Option<_>| address.is_some_and(|it| probe::tcp(control::reachable(it), probe::PATIENCE).is_ok());
    listens(pageserver) && listens(Service::Control.listen(machine)) && disk::problem(machine).is_none()
}
