//! The scheduler's answers that involve other machines, and its periodic work for them.

use super::{Reply, Role, Server};
use crate::endpoint::{Answer as Answered, Endpoint, refusal};
use crate::fleet::joining;
use crate::machine::registry::Registry;
use crate::machine::settings::Machine;
use crate::mutex::lock;
use crate::{drain, outages, runs, ticket, wakeup};
use ironpage_agent_wire::failover::AlwaysOn;
use ironpage_agent_wire::machines::{self, Assignment, Call, MachineId, Message, Resources, Ticket};
use ironpage_agent_wire::{Answer, Code, EndpointId, Gate, Refusal, Runs, Target};
use ironpage_endpoint::log::{self, Level};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A supervisor gives its snapshot five minutes.
const SNAPSHOTS_EVERY: Duration = Duration::from_secs(60);

impl Server {
    /// Answers a call that the scheduler's relay has passed on.
    pub(super) fn answer_machine(&self, Call { caller, message }: Call) -> Answered<Reply> {
        let fleet = &self.context.fleet;
        match (caller, message) {
            (_, Message::Join(application)) => {
                let machine = self.machine()?;
                let settings = joining::admit(&machine, &application).map_err(refusal)?;
                fleet.reload(&machine);
                Ok((Answer::Joined(settings.into()), None))
            }
            (_, Message::Attach(ticket)) => {
                let holders = BTreeSet::from_iter(fleet.view().ids());
                self.attach(&ticket, &holders)
            }
            (Some((from, _)), _) if from == MachineId::HOST || !fleet.view().ids().contains(&from) => {
                let why = if fleet.view().registry.is_some() {
                    machines::REMOVED
                } else {
                    "the pageserver host cannot read its list of machines"
                };
                Err(Refusal::new(Code::CutOff, why))
            }
            (Some((from, machines::Role::Proxy)), Message::Forward(request)) => {
                // The caller knows better whether another scheduler is to be expected.
                self.context.office.enter().map_err(|refusal| Refusal { code: Code::NoAgent, ..refusal })?;
                self.answer(Role::Proxy, from, *request)
            }
            (Some(caller), Message::Deputy { question, token }) => self.answer_as_deputy(caller, question, token),
            (Some((_, machines::Role::Api)), Message::Api { client }) => self.acceptor.connect(client),
            (Some(caller), Message::Administer { token }) => self.administer(caller, token),
            (Some((from, _)), Message::Report) => {
                let name = fleet.view().name(from).map(String::from);
                let own = fleet.reports(&self.machine()?).into_iter().filter(|report| Some(&report.name) == name.as_ref());
                Ok((Answer::Machines(own.collect()), None))
            }
            _ => Err(Refusal::new(Code::Denied, "the pageserver host does not take this call")),
        }
    }

    /// Connects a service of machine `from` to an endpoint, or says where it can connect.
    pub(super) fn connect(&self, endpoint: &Arc<Endpoint>, from: MachineId, target: Target) -> Answered<Reply> {
        let record = endpoint.record();
        if from == MachineId::HOST && record.elsewhere().is_none() {
            return Ok((Answer::Connected, Some(wakeup::connect(endpoint)?)));
        }
        // It has no assignment if it woke before the first invitation.
        let assignment = endpoint.assignment_if_running().map_err(refusal)?;
        let assignment =
            assignment.ok_or_else(|| Refusal::new(Code::Unavailable, format!("endpoint {} does not run", record.id())))?;
        let relay = self.context.fleet.relay(&self.machine()?, from, assignment.machine);
        let ticket = Ticket { is_use: target == Target::Postgres, ..ticket::sign(record.id(), &assignment, from) };
        Ok((Answer::Elsewhere(relay.map_err(|error| Refusal::new(Code::Unavailable, error))?, ticket), None))
    }

    pub(super) fn runs_of_all(&self) -> Answered<Runs> {
        let mut all = runs::list(&self.context.records.runs()).map_err(refusal)?;
        if self.context.fleet.watch.own != MachineId::HOST {
            all.failure = Some("the pageserver host is away".into());
        }
        for (name, answer) in self.context.fleet.call_all(&Message::Runs) {
            let Some(Answer::Runs(Runs { runs, has_more, failure })) = answer else {
                all.failure = Some(format!("machine {name} does not answer"));
                continue;
            };
            all.runs.extend(runs);
            (all.has_more, all.failure) = (all.has_more || has_more, all.failure.or(failure));
        }
        Ok(all)
    }

    pub(super) fn outages_of_all(&self, tenants: BTreeSet<String>) -> Answered<Vec<String>> {
        let (endpoints, machine) = (self.of_tenants(&tenants), self.machine()?);
        let (mut all, answers) = std::thread::scope(|scope| {
            let elsewhere = scope.spawn(|| self.context.fleet.call_all(&Message::Outages { tenants }));
            (outages::find(&machine, &endpoints), elsewhere.join().unwrap_or_default())
        });
        for (name, answer) in answers {
            let there =
                endpoints.iter().map(|endpoint| endpoint.report()).filter(|report| report.machine.as_ref() == Some(&name));
            match answer {
                Some(Answer::Outages(outages)) => all.extend(outages),
                _ => all.extend(there.map(|report| format!("endpoint {}: its machine does not answer", report.definition.id))),
            }
        }
        Ok(all)
    }

    /// Surveys the machines, which gives the voters the present list of always-on endpoints.
    pub(super) fn share_always_on(&self, machine: &Machine) {
        let fleet = &self.context.fleet;
        let office = &self.context.office;
        if office.is_held() && office.is_confirmed() {
            let id =
                |it: &Arc<Endpoint>| Some(it.life()).filter(|life| life.record.stays_awake).map(|life| life.record.id().clone());
            *lock(&fleet.always_on) = Some(AlwaysOn { tenure: office.tenure(), ids: self.all().iter().filter_map(id).collect() });
        }
        fleet.survey(machine);
    }

    /// One round of the scheduler. `kept` has the endpoints of the last round, and is `None` for a sweep.
    pub(super) fn tend_machines(&self, machine: &Machine, kept: &mut Option<BTreeSet<EndpointId>>) {
        let (fleet, office) = (&self.context.fleet, &self.context.office);
        self.share_always_on(machine);
        if !office.is_held() || !office.is_confirmed() {
            return;
        }
        let (endpoints, mut ids) = (self.all(), BTreeSet::new());
        for endpoint in &endpoints {
            let life = endpoint.life();
            let (id, need) = (life.record.id().clone(), Resources::minimum_of(life.record.definition.size));
            drop(life);
            fleet.view().resize(&id, need);
            ids.insert(id);
        }
        drain::step(&self.context, machine, &endpoints);
        self.stop_strays();
        // A damaged record is no deletion.
        if kept.as_ref().is_none_or(|kept| !kept.is_subset(&ids))
            && let Ok(stored) = self.context.records.ids()
        {
            fleet.call_all(&Message::Keep(ids.iter().cloned().chain(stored).collect()));
        }
        *kept = Some(ids);
    }

    /// An open endpoint without a record has existed before, and may still run on a machine that nobody knows any more.
    pub(super) fn fence_if_lost(&self, endpoint: &Arc<Endpoint>) -> Answered<()> {
        let (definition, machine) = (endpoint.record().definition, self.machine()?);
        let may_run = if machine.relay().is_some() {
            self.context.fleet.view().may_run(&definition.id)
        } else {
            Registry::path(&machine).exists()
        };
        let office = &self.context.office;
        let is_fenced_later = !office.is_confirmed() || office.must_fence(&endpoint.record());
        if may_run && !is_fenced_later && definition.gate == Gate::Open && definition.id != EndpointId::of_metadata() {
            endpoint.assign(MachineId::UNKNOWN).map_err(refusal)?;
            let mut life = endpoint.life();
            wakeup::begin(endpoint, &mut life)?;
            life.must_suspend = true;
        }
        Ok(())
    }

    /// A read-only endpoint that was taken away may run on, and give its snapshot an expiry again.
    pub(super) fn keep_snapshots(&self) {
        loop {
            std::thread::sleep(SNAPSHOTS_EVERY);
            for endpoint in self.all() {
                let life = endpoint.life();
                let is_due =
                    life.record.definition.at.is_some() && life.record.placement > 0 && !life.has_worker() && !life.is_removed;
                drop(life);
                if is_due
                    && self.context.office.is_held()
                    && let Ok(specification) = endpoint.specification()
                {
                    endpoint.keep_snapshot(&specification);
                }
            }
        }
    }

    /// A machine that comes back may still run endpoints that were taken away from it.
    fn stop_strays(&self) {
        let view = self.context.fleet.view();
        let awake: Vec<_> =
            view.ids().into_iter().filter_map(|machine| Some((machine, view.survey(machine)?.awake.clone()))).collect();
        drop(view);
        for (machine, (id, serial)) in
            awake.into_iter().flat_map(|(machine, awake)| awake.into_iter().map(move |it| (machine, it)))
        {
            if !self.is_assigned(&id, serial) && self.context.provisioner.refuse_if_replaced().is_ok() {
                log::write(Level::Debug, &format!("endpoint {id}: stopping an earlier assignment"));
                // The next round tries again.
                let _ = self.context.fleet.call(machine, Message::Stop { id, serial });
            }
        }
    }

    pub(super) fn is_assigned(&self, id: &EndpointId, serial: u64) -> bool {
        let found = self.find(Role::Control, id);
        let lasts = |it: &Assignment| it.serial == serial && !self.context.fleet.watch.has_failed(it.machine);
        found.is_ok_and(|endpoint| endpoint.life().record.assignment.as_ref().is_some_and(lasts))
    }
}
