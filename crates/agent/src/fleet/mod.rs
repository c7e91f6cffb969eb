//! The scheduler's side of a cluster with several machines (docs/internals/machines-design.md).
//!
//! [`Fleet`] asks each machine for its state, and sends it its `settings`. The `view` has the answers, and makes the `choice` of a machine.
//! `joining` admits new machines, `storage` takes their daemons in, and `proxies` adds up the connections of all proxies. `outlook` says
//! which losses the cluster would survive, and `repair` replaces the safekeepers of dead machines.

mod choice;
pub mod joining;
pub mod outlook;
mod proxies;
mod repair;
mod settings;
mod storage;
mod survey;
mod view;

use crate::machine::gauge::Gauge;
use crate::machine::registry::{Drain, Entry, Registry};
use crate::machine::scheduler::{PATIENCE, Scheduler};
use crate::machine::settings::Machine;
use crate::machine::{always_on, deposed, host, member, probe, service_files};
use crate::mutex::lock;
use crate::watch::{TICK, Watch};
use ironpage_agent_wire::failover::{AlwaysOn, Contact};
use ironpage_agent_wire::link;
use ironpage_agent_wire::machines::{Awake, MachineId, MachineReport, Message, Relay, Role, Survey};
use ironpage_agent_wire::{Answer, Connections, EndpointId, Proxies};
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::{Error, Result};
pub use repair::Absences;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use view::View;
pub use view::Wishes;

const SURVEY_PATIENCE: Duration = Duration::from_secs(3);
/// The scheduler's own certificate is made anew after this time.
const CERTIFICATE_AGE: Duration = Duration::from_secs(3600);

pub struct Fleet {
    pub watch: Arc<Watch>,
    /// The list for the voters. Until the control plane has confirmed all records, it is that of the last scheduler.
    pub always_on: Mutex<Option<AlwaysOn>>,
    view: Mutex<View>,
    scheduler: Mutex<Option<Arc<Scheduler>>>,
    /// Why the registry or the CA cannot be used.
    failure: Mutex<Option<String>>,
    /// Why the plan of the storage daemons does not go on.
    storage_failure: Mutex<Option<String>>,
    /// Why the drain of a machine does not go on.
    pub holdups: Mutex<BTreeMap<MachineId, String>>,
    proxies: Mutex<proxies::Proxies>,
    pub gauge: Gauge,
}

impl Fleet {
    pub fn new(watch: Arc<Watch>) -> Fleet {
        let view = Mutex::new(View { deputy: Some(watch.own).filter(|own| *own != MachineId::HOST), ..View::default() });
        let (always_on, scheduler, failure, storage_failure, holdups, proxies, gauge) = Default::default();
        Fleet { watch, always_on, view, scheduler, failure, storage_failure, holdups, proxies, gauge }
    }

    pub fn view(&self) -> MutexGuard<'_, View> {
        let mut view = lock(&self.view);
        view.verdicts = self.watch.verdicts();
        view.returning = view.verdicts.keys().copied().filter(|id| !self.watch.is_silent(*id)).collect();
        view
    }

    pub fn name(&self, id: MachineId) -> String {
        self.view().name(id).unwrap_or("(unknown)").into()
    }

    /// Reads the registry. After a failure, the last one stays, and an agent that has just started takes the spare copy.
    pub fn reload(&self, machine: &Machine) {
        // This lock also keeps an older registry from replacing a newer one.
        let (mut failure, is_host) = (lock(&self.failure), machine.deputy.is_none());
        self.view().host_name = self.host().map_or_else(host::host_name, |host| host.name);
        self.view().is_deposed = deposed::check(machine).is_err();
        self.view().baseline = machine.deputy.as_ref().and_then(|member| member.deputy()?.baseline.clone());
        let load = || {
            let mut renewed = if is_host { settings::renew_certificates(machine) } else { Ok(()) };
            let registry = Registry::read(machine).or_else(|error| {
                let last = self.view().registry.clone();
                let Some(last) = last.or_else(|| Registry::spare(machine)) else { return Err(error) };
                renewed = Err(error);
                Ok(last)
            })?;
            if is_host {
                renewed = renewed.and(service_files::put_removed(machine, &registry.removed_in_lines()));
                self.watch.refresh(machine);
            }
            self.view().registry = Some(registry);
            if lock(&self.scheduler).as_ref().is_none_or(|it| it.made_at.elapsed() >= CERTIFICATE_AGE) {
                let new = Scheduler::of(machine)?;
                *lock(&self.scheduler) = Some(new.into());
            }
            renewed
        };
        let now = machine.relay().and_then(|_| load().err()).map(|error| error.to_string());
        now.iter().filter(|_| now != *failure).for_each(|why| log::write(Level::Error, why));
        *failure = now;
    }

    /// The pageserver host, if that is another machine.
    fn host(&self) -> Option<Contact> {
        self.watch.settings().contacts.remove(&MachineId::HOST).filter(|_| self.watch.own != MachineId::HOST)
    }

    /// Asks all machines for their state. Each answer counts as soon as it is there.
    pub fn survey(&self, machine: &Machine) {
        let absent = "has not taken the scheduler back. That needs its pageserver, its control plane and its disk: run `ironpage status` there";
        let of_host = if machine.deputy.is_none() { Ok(self.gauge.survey(machine)) } else { Err(absent.into()) };
        self.view().surveys.insert(MachineId::HOST, of_host);
        self.reload(machine);
        let (Some(registry), Some(scheduler)) = ({ self.view().registry.clone() }, self.scheduler()) else { return };
        probe::each(&registry.machines, |entry| {
            self.note(entry, self.survey_of(machine, &registry, &scheduler, entry));
            None::<()>
        });
    }

    /// The assignments that run on the joined machines that answer, and their latest list of always-on endpoints.
    pub fn awake(&self) -> (Vec<Awake>, Option<AlwaysOn>) {
        let (Some(registry), Some(scheduler)) = ({ self.view().registry.clone() }, self.scheduler()) else {
            return Default::default();
        };
        let (began, watched) = (Instant::now(), self.watch.settings().group.machines);
        let ask = |entry: &Entry| loop {
            let is_gone = || self.watch.is_gone(entry.id);
            match scheduler.call_unless(entry, Message::Awake, SURVEY_PATIENCE, &is_gone) {
                Ok(Answer::Awake(all, list)) => {
                    break Some((Vec::from_iter(all.into_iter().filter(|it| it.assignment.machine == entry.id)), list));
                }
                // The agent of the last scheduler restarts at this moment.
                _ if watched.contains(&entry.id) && !is_gone() && began.elapsed() < SURVEY_PATIENCE => std::thread::sleep(TICK),
                _ => break None,
            }
        };
        let (awake, lists): (Vec<_>, Vec<_>) = probe::each(&registry.machines, ask).into_iter().unzip();
        (awake.concat(), always_on::latest(lists.into_iter().flatten().collect()))
    }

    pub fn tend_storage(&self, machine: &Machine, absences: &mut Absences) {
        let view = self.view();
        let prepared = Vec::from_iter(view.ids().into_iter().filter_map(|id| view.survey(id)?.storage.as_ref()?.safekeeper));
        drop(view);
        let failure = self
            .replace_safekeepers(machine, absences)
            .and(storage::step(machine, &prepared))
            .err()
            .map(|error| error.to_string());
        *lock(&self.storage_failure) = failure;
    }

    fn scheduler(&self) -> Option<Arc<Scheduler>> {
        lock(&self.scheduler).clone()
    }

    fn note(&self, entry: &Entry, survey: std::result::Result<Survey, String>) {
        let problem = survey.as_ref().err().cloned();
        let before = self.view().surveys.insert(entry.id, survey);
        match (before, problem) {
            (None | Some(Ok(_)), Some(why)) => log::write(Level::Warn, &format!("machine {} {why}", entry.name)),
            (Some(Err(_)), None) => log::write(Level::Info, &format!("machine {} answers", entry.name)),
            _ => {}
        }
    }

    fn find(&self, id: MachineId) -> std::result::Result<(Arc<Scheduler>, Entry), link::Error> {
        let entry = self.view().registry.as_ref().and_then(|registry| registry.entry(id).cloned());
        let why = || std::io::Error::other("the scheduler does not know it; see `ironpage status` on the server");
        self.scheduler().zip(entry).ok_or_else(|| link::Error::Silent { relay: "its machine".into(), why: why() })
    }

    /// A machine that does not answer gets no endpoint until the next survey.
    pub fn call(&self, id: MachineId, message: Message) -> std::result::Result<Answer, link::Error> {
        let (scheduler, entry) = self.find(id)?;
        scheduler.call_unless(&entry, message, PATIENCE, &|| self.watch.is_gone(id)).inspect_err(|error| {
            if matches!(error, link::Error::Silent { .. }) {
                self.note(&entry, Err(problem(&entry, error)));
            }
        })
    }

    /// Calls all joined compute machines, without waiting for those that are known to be silent.
    pub fn call_all(&self, message: &Message) -> Vec<(String, Option<Answer>)> {
        let view = self.view();
        let others = view.ids().into_iter().filter(|id| *id != MachineId::HOST && view.computes(*id));
        let others: Vec<_> =
            others.map(|id| (id, view.name(id).unwrap_or_default().to_string(), view.survey(id).is_some())).collect();
        drop(view);
        probe::each(&others, |(id, name, answers)| {
            Some((name.clone(), answers.then(|| self.call(*id, message.clone()).ok()).flatten()))
        })
    }

    /// The relay of machine `to`, as machine `from` reaches it.
    pub fn relay(&self, machine: &Machine, from: MachineId, to: MachineId) -> Result<Relay> {
        let unknown = |error: link::Error| Error::Refused(error.to_string());
        let (scheduler, entry) = self.find(if to == MachineId::HOST { from } else { to }).map_err(unknown)?;
        match machine.relay().filter(|_| to == MachineId::HOST) {
            Some(own) => Ok(member::scheduler_at(host::seen_from(entry.relay, own)?, &scheduler.authority)),
            None => Ok(scheduler.relay(&entry)),
        }
    }

    /// Notes the connections of one proxy, and tells it about the others.
    pub fn other_proxies(&self, machine: &Machine, from: MachineId, own: BTreeMap<EndpointId, Connections>) -> Proxies {
        let (view, mut proxies) = (self.view(), lock(&self.proxies));
        let joined = view.registry.iter().flat_map(|registry| &registry.machines);
        let of_host = joined.clone().find(|it| it.id == from && view.deputy.is_none()).and_then(|it| {
            let address = host::seen_from(it.relay, machine.control.as_ref()?.proxy).ok()?;
            (!address.ip().is_loopback() || it.relay.ip().is_loopback()).then_some(address)
        });
        let addresses: Vec<SocketAddr> =
            joined.filter(|it| it.id != from && proxies.is_heard(it.id)).filter_map(|it| it.proxy).chain(of_host).collect();
        // A load balancer needs one proxy, so only a better one takes this one's clients.
        let handicap = |id| (view.broken_link(id).is_some(), view.is_draining(id));
        let is_draining = view.ids().into_iter().any(|id| proxies.is_heard(id) && handicap(id) < handicap(from));
        Proxies { addresses, connections: proxies.note(from, own), is_draining }
    }

    pub fn reports(&self, machine: &Machine) -> Vec<MachineReport> {
        let (failure, holdups) = (lock(&self.failure).clone(), lock(&self.holdups).clone());
        let (view, proxies) = (self.view(), lock(&self.proxies));
        // Proxies report only to the scheduler.
        let has_proxy = |id: &MachineId| match self.watch.has_scheduler_besides(self.watch.own) {
            true => view.report(*id).roles.contains(&Role::Proxy),
            false => proxies.is_heard(*id),
        };
        let situation = outlook::Situation {
            view: &view,
            group: &self.watch.settings().group,
            roster: &machine.roster,
            scheduler: self.watch.lease().map(|_| self.watch.own).or(self.watch.scheduler().filter(|id| *id != self.watch.own)),
            able: self.watch.able_candidates(),
            proxies: view.ids().into_iter().filter(has_proxy).collect(),
        };
        let report = |id| {
            let mut report = MachineReport { failover: situation.outlook(id), ..view.report(id) };
            let is_served = situation.scheduler == Some(self.watch.own) && report.failover.verdict.is_none();
            report.problems.extend(view.storage_problems(id, machine));
            if id == MachineId::HOST
                && let Some(host) = self.host()
            {
                (report.relay, report.proxy) = (Some(host.relay), host.proxy);
            } else if id == MachineId::HOST {
                (report.relay, report.proxy) = (machine.relay(), machine.control.as_ref().map(|control| control.proxy));
                report.api = machine.control.as_ref().map(|control| control.api);
                report.problems.extend(failure.clone().or(lock(&self.storage_failure).clone()));
            } else if is_served && report.proxy.is_some() && report.load.is_some() && !proxies.is_heard(id) {
                let port = machine.relay().map_or(0, |relay| relay.port());
                report.problems.push(format!(
                    "has a proxy that is down, or does not reach port {port} of the pageserver host. Run `ironpage status --local` there"
                ));
            }
            report.problems.extend(holdups.get(&id).filter(|_| report.is_draining).cloned());
            report
        };
        view.ids().into_iter().map(report).collect()
    }
}

fn problem(Entry { name, relay, policy, .. }: &Entry, error: &link::Error) -> String {
    match error {
        link::Error::Silent { why, .. } if policy.drain == Some(Drain::Forced) => format!(
            "does not answer at {relay}: {why}. Run `ironpage up` there. If it is gone for good, run `ironpage machine remove {name} --force`"
        ),
        link::Error::Silent { why, .. } => format!(
            "does not answer at {relay}: {why}. Run `ironpage up` there, or `ironpage restart` if it hangs. If it is gone, `ironpage machine drain {name} --force` starts its \
             endpoints elsewhere"
        ),
        link::Error::Refused(refusal) => format!("says: {refusal}"),
    }
}
