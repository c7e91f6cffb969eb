//! The answers of a joined machine's agent. It starts an endpoint only on the scheduler's order, and once for each assignment.

use super::{Reply, Role, Server};
use crate::endpoint::{Answer as Answered, Endpoint, refusal};
use crate::machine::member::Member;
use crate::machine::service::Service;
use crate::machine::service_files;
use crate::machine::settings::Machine;
use crate::machine::{always_on, deposed};
use crate::mutex::lock;
use crate::{outages, runs, wakeup};
use ironpage_agent_wire::link::{self, Link};
use ironpage_agent_wire::machines::{self, Awake, Call, ClusterSettings, Ending, MachineId, Message, Order, Progress, Survey};
use ironpage_agent_wire::{Answer, Code, EndpointId, Refusal, Request, State};
use ironpage_endpoint::log::{self, Level};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The answer to an order waits this long for the end of a start or a stop.
const CHANGE_PATIENCE: Duration = Duration::from_secs(1);
/// A new assignment waits this long for the end of an earlier one.
const STRAY_PATIENCE: Duration = Duration::from_secs(5);
/// Longer than the scheduler waits for a wake-up, or for the pageserver.
const FORWARD_PATIENCE: Duration = Duration::from_secs(40);
/// After this time without contact, the machine counts as cut off.
const SILENCE: Duration = Duration::from_secs(5);

/// When the scheduler has last asked, and when it has last answered.
#[derive(Default)]
pub(super) struct Contact {
    asked_at: Option<Instant>,
    answered_at: Option<Instant>,
}

fn is_recent(time: Option<Instant>) -> bool {
    time.is_some_and(|time| time.elapsed() < SILENCE)
}

impl Server {
    fn member(&self) -> Answered<Member> {
        self.machine()?
            .member
            .map(|member| *member)
            .ok_or_else(|| Refusal::new(Code::Failed, "this machine has not joined a cluster"))
    }

    /// Passes the proxy's requests on to the scheduler. Commands on this machine ask for its endpoints, and whether it is cut off.
    pub(super) fn answer_locally(&self, role: Role, request: Request) -> Answered<Answer> {
        let member = self.member()?;
        match (role, &request) {
            (Role::Control, Request::Machines(_)) => return self.check_contact(&member).map(|()| Answer::Machines(Vec::new())),
            (Role::Control, _) => return Ok(Answer::Reports(self.all().iter().map(|endpoint| endpoint.report()).collect())),
            _ => {}
        }
        let caller = member.as_proxy().map_err(|error| Refusal::new(Code::CutOff, error))?;
        let watch = &self.context.fleet.watch;
        let was_cut_off = !is_recent(lock(&self.contact).answered_at) && !watch.expects_scheduler();
        let relay = watch.scheduler().map_or_else(|| member.scheduler(), |id| member.relay_of(id));
        let has_changed = || {
            watch.scheduler().is_some_and(|id| id != relay.machine) || watch.is_silent(relay.machine) && watch.vacancy() > SILENCE
        };
        // The proxy's report of each second finds out when the scheduler is back.
        let called = match request {
            Request::Admit { .. } if was_cut_off => {
                Err(Refusal::new(Code::NoAgent, "it has been silent for some seconds").into())
            }
            request => {
                Link::open(&relay, Some(&caller), Message::Forward(request.into()), FORWARD_PATIENCE, &has_changed).map(|it| it.0)
            }
        };
        let why = match called {
            Err(link::Error::Silent { why, .. }) => why.to_string(),
            Err(link::Error::Refused(refusal)) if refusal.code == Code::NoAgent => refusal.message,
            Err(link::Error::Refused(refusal)) => return self.note_answer(Err(refusal)),
            Ok(answer) => return self.note_answer(Ok(answer)),
        };
        let code = if was_cut_off { Code::CutOff } else { Code::Unavailable };
        Err(Refusal::new(
            code,
            member.with_pause(format!("the proxy on machine {} does not reach {relay}: {why}", member.own.name)),
        ))
    }

    fn check_contact(&self, member: &Member) -> Answered<()> {
        let (contact, host) = (lock(&self.contact), member.cluster.scheduler);
        let why = match (is_recent(contact.asked_at), is_recent(contact.answered_at) || member.own.proxy.is_none()) {
            (false, _) => format!("the pageserver host has not called at {} lately", member.own.relay),
            (_, false) => format!("its proxy does not reach the pageserver host at {host}"),
            (true, true) => return Ok(()),
        };
        Err(Refusal::new(Code::CutOff, member.with_pause(why)))
    }

    fn note_answer(&self, answer: Answered<Answer>) -> Answered<Answer> {
        lock(&self.contact).answered_at = Some(Instant::now());
        answer
    }

    /// Answers a call that this machine's relay has passed on.
    pub(super) fn answer_scheduler(&self, Call { caller, message }: Call) -> Answered<Reply> {
        let (runs, done) = (self.context.records.runs(), |()| Answer::Done);
        let asleep = || Refusal::new(Code::Unavailable, "the endpoint does not answer");
        let answer = match message {
            Message::Attach(ticket) => return self.attach(&ticket, &self.member()?.cluster.machines),
            Message::Forward(_) | Message::Api { .. } | Message::Report | Message::Deputy { .. } if caller.is_some() => {
                return self.deputy()?.answer_machine(Call { caller, message });
            }
            Message::Join(_)
            | Message::Forward(_)
            | Message::Api { .. }
            | Message::Administer { .. }
            | Message::Report
            | Message::Deputy { .. }
            | Message::Heartbeats { .. } => {
                return Err(Refusal::new(Code::Denied, "this is not the pageserver host"));
            }
            _ if !caller.is_some_and(|caller| self.may_order(caller, &message)) => {
                return Err(Refusal::new(Code::Denied, "only the scheduler may ask this"));
            }
            // `ironpage down` on the host follows its records, and has no lease.
            Message::Stop { .. } if caller.is_some_and(|(from, _)| self.context.fleet.watch.has_scheduler_besides(from)) => {
                return Err(Refusal::new(Code::Unavailable, "another machine is the scheduler at present"));
            }
            Message::Survey => Answer::Survey(self.survey()?.into()),
            Message::Configure(settings) => self.configure(*settings).map(done)?,
            Message::Settings => Answer::Joined(self.member()?.cluster.into()),
            Message::Awake => Answer::Awake(
                self.all().iter().filter_map(|endpoint| awake(endpoint)).collect(),
                always_on::read(&self.machine()?),
            ),
            Message::AlwaysOn(list) => always_on::write(&self.machine()?, &list).map(done).map_err(refusal)?,
            Message::Run(order) if let Some(ended) = self.overtaken(&order.definition.id, order.assignment.serial)? => ended,
            Message::Stop { id, serial } if let Some(ended) = self.overtaken(&id, serial)? => ended,
            Message::Run(order) => Answer::Progress(Some(progress(&*self.run(*order)?)?.into())),
            Message::Stop { id, serial } => {
                let endpoint = self.find(Role::Control, &id).ok().filter(|endpoint| {
                    let _no_order = lock(&endpoint.ordering);
                    begin_stop(endpoint, serial)
                });
                Answer::Progress(endpoint.map(|endpoint| progress(&endpoint).map(Box::new)).transpose()?)
            }
            Message::Keep(ids) => self.keep(&ids).map(done)?,
            Message::Role { id, name } => Answer::Role(self.find(Role::Control, &id)?.live_role(&name).ok_or_else(asleep)?),
            Message::Catalog { id } => Answer::Catalog(self.find(Role::Control, &id)?.live_catalog().ok_or_else(asleep)?),
            Message::Transactions { id, age_ms } => Answer::Transactions(
                self.find(Role::Control, &id)?.transactions(Duration::from_millis(age_ms)).ok_or_else(asleep)?,
            ),
            Message::Outages { tenants } => {
                let (machine, endpoints) = (self.machine()?, self.of_tenants(&tenants));
                let has_problem = self.context.fleet.gauge.survey(&machine).problem.is_some();
                let awake = endpoints.iter().filter(|endpoint| has_problem && endpoint.life().has_worker());
                let stalled = awake.map(|it| {
                    format!("endpoint {}: its machine is full, stopping, or cut off from the storage", it.record().id())
                });
                Answer::Outages(stalled.chain(outages::of_postgres(&machine, &endpoints)).collect())
            }
            Message::Events(theirs) => {
                let events = &self.context.fleet.watch.events;
                events.merge(theirs);
                Answer::Events(events.all())
            }
            Message::Log { id } => Answer::Log(self.own_log(&id)?),
            Message::Runs => Answer::Runs(runs::list(&runs).map_err(refusal)?),
            Message::ForgetRuns { ids } => runs::forget(&runs, &ids).map(done).map_err(refusal)?,
        };
        Ok((answer, None))
    }

    /// A deputy may do all that the host does, except with the settings.
    fn may_order(&self, (from, role): (MachineId, machines::Role), message: &Message) -> bool {
        let is_deputy = || role.is_storage() && self.context.fleet.watch.settings().group.candidates.contains(&from);
        role == machines::Role::Scheduler || is_deputy() && !matches!(message, Message::Configure(_) | Message::Settings)
    }

    fn survey(&self) -> Answered<Survey> {
        let assigned = |endpoint: &Arc<Endpoint>| {
            let life = endpoint.life();
            Some((
                life.record.id().clone(),
                life.record.assignment.as_ref().filter(|_| life.has_worker() && !life.must_suspend)?.serial,
            ))
        };
        let survey = self.context.fleet.gauge.survey(&self.machine()?);
        lock(&self.contact).asked_at = Some(Instant::now());
        Ok(Survey {
            awake: self.all().iter().filter_map(assigned).collect(),
            events: Some(self.context.fleet.watch.events.hash()),
            ..survey
        })
    }

    /// The answer about an assignment after which this machine has had another. It counts as ended once that one has.
    fn overtaken(&self, id: &EndpointId, serial: u64) -> Answered<Option<Answer>> {
        let Ok(endpoint) = self.find(Role::Control, id) else { return Ok(None) };
        let Some(later) = endpoint.record().assignment.filter(|it| it.serial > serial) else { return Ok(None) };
        let runs = endpoint.wait_while(endpoint.life(), CHANGE_PATIENCE, |life| life.has_worker()).has_worker();
        let mut progress = progress(&endpoint)?;
        progress.report.state = if runs { State::Suspending } else { State::Suspended };
        progress.ending =
            Ending { later_serial: Some(later.serial), has_only_copy: progress.ending.has_only_copy, ..Ending::default() };
        Ok(Some(Answer::Progress(Some(progress.into()))))
    }

    fn configure(&self, mut cluster: ClusterSettings) -> Answered<()> {
        let (_one_at_a_time, present) = (lock(&self.configuring), self.member()?.cluster);
        if cluster.edition < present.edition {
            return Err(Refusal::new(
                Code::Denied,
                match cluster.scheduler == present.scheduler {
                    true => "the pageserver host has an old list of machines. `ironpage init` there gets the present one".into(),
                    false => format!("a later pageserver host, at {}, {}", present.scheduler, deposed::ANSWER),
                },
            ));
        }
        // The host may have lost its file.
        if cluster.edition.is_some() && cluster.roster.serial < present.roster.serial {
            cluster.roster = present.roster;
        }
        let machine = Member { cluster, ..self.member()? }.machine();
        let outdated = service_files::replace_settings(&machine).map_err(refusal)?;
        self.context.fleet.watch.refresh(&machine);
        // A service that is down stays so.
        let restart = |service: Service| service.process(&machine)?.map_or(Ok(()), |_| self.restart(&machine, service));
        outdated.into_iter().try_for_each(restart).map_err(refusal)
    }

    pub(super) fn restart(&self, machine: &Machine, service: Service) -> ironpage_endpoint::Result<()> {
        if service.listen(machine).is_some() {
            log::write(Level::Info, &format!("the {} restarts, because its settings have changed", service.name()));
            service.stop(machine)?;
            self.context.adopt(&service.spawn(machine, &self.context.provisioner.programs)?);
        }
        Ok(())
    }

    fn run(&self, order: Order) -> Answered<Arc<Endpoint>> {
        let Order { definition, assignment, placement, token, stays_awake, is_unvisited, idle_ms } = order;
        let id = definition.id.clone();
        let endpoint = self
            .find(Role::Control, &id)
            .or_else(|_| self.define(definition.clone()).and_then(|()| self.find(Role::Control, &id)))?;
        let one_at_a_time = lock(&endpoint.ordering);
        if endpoint.life().is_removed {
            return Err(Refusal::new(Code::Unavailable, format!("it is removing the files of endpoint {id}")));
        }
        let present = endpoint.record().assignment;
        if present.as_ref().is_some_and(|present| present.serial > assignment.serial) {
            return Err(Refusal::new(Code::Unavailable, format!("it has a later order for endpoint {id}")));
        }
        let is_new = present.as_ref() != Some(&assignment);
        if is_new {
            present.iter().for_each(|stray| _ = begin_stop(&endpoint, stray.serial));
            if endpoint.wait_while(endpoint.life(), STRAY_PATIENCE, |life| life.has_worker()).has_worker()
                || self.member()?.closing_file().exists()
            {
                return Err(Refusal::new(Code::Unavailable, "it is stopping endpoints"));
            }
        }
        let updated = self
            .define(definition)
            .and_then(|()| self.context.provisioner.put_token(&endpoint.record(), &token).map_err(refusal));
        match updated {
            Err(refusal) if is_new => return Err(refusal),
            // A full disk must not hide an endpoint that runs.
            Err(refusal) => log::write(Level::Warn, &format!("endpoint {id}: {refusal}")),
            Ok(()) => {}
        }
        if is_new {
            let saved =
                endpoint.save(|it| (it.assignment, it.placement, it.stays_awake) = (Some(assignment), placement, stays_awake));
            saved.map_err(refusal).and_then(|()| wakeup::begin(&endpoint, &mut endpoint.life()))?;
        }
        endpoint.change(|life| {
            life.is_unvisited = is_unvisited;
            life.note_use(Duration::from_millis(idle_ms));
        });
        drop(one_at_a_time);
        Ok(endpoint)
    }

    fn keep(&self, ids: &BTreeSet<EndpointId>) -> Answered<()> {
        let mut is_done = true;
        for endpoint in self.all() {
            let (_no_order, id) = (lock(&endpoint.ordering), endpoint.record().id().clone());
            let has_worker = endpoint.life().has_worker();
            match ids.contains(&id) {
                false if has_worker => is_done = false,
                false => self.remove(&id)?,
                true => {}
            }
        }
        is_done.then_some(()).ok_or(Refusal::new(Code::Unavailable, "other endpoints still run"))
    }
}

fn awake(endpoint: &Endpoint) -> Option<Awake> {
    let life = Some(endpoint.life()).filter(|life| life.has_worker())?;
    Some(Awake {
        definition: life.record.definition.clone(),
        assignment: life.record.assignment.clone()?,
        placement: life.record.placement,
    })
}

/// Returns whether the endpoint has this assignment.
fn begin_stop(endpoint: &Endpoint, serial: u64) -> bool {
    endpoint.change(|life| {
        let is_meant = life.record.assignment.as_ref().is_some_and(|it| it.serial == serial);
        life.must_suspend |= is_meant && life.has_worker();
        is_meant
    })
}

fn progress(endpoint: &Endpoint) -> Answered<Progress> {
    let paths = endpoint.specification()?.paths;
    drop(endpoint.wait_while(endpoint.life(), CHANGE_PATIENCE, |life| {
        life.has_worker() && (life.must_suspend || life.state != State::Running)
    }));
    let (report, life) = (endpoint.report(), endpoint.life());
    let ending = Ending { has_only_copy: !life.has_worker() && ironpage_endpoint::has_only_copy(&paths), ..life.ending.clone() };
    Ok(Progress {
        report,
        idle_ms: life.last_used.map(|at| at.elapsed().as_millis() as u64),
        stays_awake: life.record.stays_awake,
        ending,
    })
}
