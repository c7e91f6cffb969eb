//! Runs an endpoint on another machine: repeats its order there, and shows that machine's answers as the endpoint's state.
//!
//! An assignment ends only when its machine says so, or after the safekeepers have fenced it. So a suspension, and with it a reset, never
//! succeeds while an old primary could answer.

use crate::endpoint::Endpoint;
use crate::machine::registry::Drain;
use crate::mutex::lock;
use crate::quota;
use crate::record::Record;
use crate::scaling::Share;
use crate::worker::{self, RENEW_EVERY};
use ironpage_agent_wire::machines::{self, Ending, MachineId, Message, Progress, Secret};
use ironpage_agent_wire::{Answer, State, link};
use ironpage_endpoint::Result;
use ironpage_endpoint::log::{self, Level};
use std::time::{Duration, Instant};

const ASK_EVERY: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Whether the machine may know of the assignment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    New,
    Sent,
}

struct Delegate<'a> {
    endpoint: &'a Endpoint,
    machine: MachineId,
    name: String,
    renewed_at: Option<Instant>,
    /// When the wake-up began, until Postgres is up.
    waking: Option<Instant>,
}

/// Returns `None` if the endpoint needs another machine.
pub fn run(endpoint: &Endpoint, machine: MachineId, order: Order) -> Option<Ending> {
    let name = endpoint.context.fleet.name(machine);
    let mut delegate = Delegate { endpoint, machine, name, renewed_at: None, waking: (order == Order::New).then(Instant::now) };
    if order == Order::New
        && let Err(error) = delegate.prepare()
    {
        return Some(worker::failed(error));
    }
    delegate.say(Level::Info, &format!("{} on machine {}", if order == Order::New { "wakes" } else { "runs" }, delegate.name));
    let ending = delegate.follow(order);
    endpoint.change(|life| life.state = State::Suspending);
    endpoint.specification().iter().for_each(|specification| endpoint.keep_snapshot(specification));
    ending
}

impl Delegate<'_> {
    fn prepare(&mut self) -> Result<()> {
        self.endpoint.save(|record| record.access = quota::access(&record.definition))?;
        self.endpoint.context.provisioner.refuse_if_replaced()?;
        self.token(&self.endpoint.record()).map(drop)
    }

    /// Reads the file each time, because `ironpage tokens renew` writes it too.
    fn token(&mut self, record: &Record) -> Result<Secret> {
        let provisioner = &self.endpoint.context.provisioner;
        if self.renewed_at.is_none_or(|at| at.elapsed() >= RENEW_EVERY) {
            provisioner.prepare_token(record)?;
            self.renewed_at = Some(Instant::now());
        }
        provisioner.token(record).inspect_err(|_| self.renewed_at = None)
    }

    fn follow(&mut self, mut order: Order) -> Option<Ending> {
        let fleet = &self.endpoint.context.fleet;
        loop {
            if self.endpoint.context.office.enter().is_err() {
                std::thread::sleep(RETRY_AFTER);
                continue;
            }
            if fleet.watch.has_failed(self.machine) {
                self.endpoint.life().evicted.get_or_insert_with(|| (self.name.clone(), Instant::now()));
                self.wait_for(format!("machine {} has failed", self.name));
                match self.take_away() {
                    Ok(()) => return None,
                    Err(error) => self.wait_for(format!("machine {} has failed, and {error}", self.name)),
                }
                std::thread::sleep(RETRY_AFTER);
                continue;
            }
            let record = self.endpoint.record();
            let why = match self.message(&record).map(|message| fleet.call(self.machine, message)) {
                // The order may still be on its way there.
                Ok(Ok(Answer::Progress(None))) => {
                    order = Order::New;
                    format!("machine {} has not got its order", self.name)
                }
                Ok(Ok(Answer::Progress(Some(progress)))) => {
                    order = Order::Sent;
                    if matches!(progress.report.state, State::Suspended | State::Failed) {
                        let located = |text: Option<String>| text.map(|text| format!("on machine {}, {text}", self.name));
                        let ending = Ending {
                            was_never_ready: self.waking.is_some() && progress.ending.failure.is_some(),
                            ..progress.ending
                        };
                        return Some(Ending { failure: located(ending.failure), warning: located(ending.warning), ..ending });
                    }
                    self.show(*progress);
                    // Without its storage, a clean stop would only run out of time.
                    let has_problem = fleet.view().survey(self.machine).is_some_and(|survey| survey.problem.is_some());
                    if has_problem && self.is_given_up() && self.take_away().is_ok() {
                        return None;
                    }
                    // In the other states, the machine waits for a change before it answers.
                    drop(self.endpoint.wait_while(self.endpoint.life(), ASK_EVERY, |life| {
                        life.state == State::Running && !life.must_suspend && life.record.definition == record.definition
                    }));
                    continue;
                }
                Ok(Ok(_)) => format!("machine {} gives a wrong answer", self.name),
                Ok(Err(link::Error::Refused(refusal))) => {
                    fleet.view().surveys.insert(self.machine, Err(format!("says: {refusal}")));
                    format!("machine {} says: {refusal}", self.name)
                }
                Ok(Err(silent)) => silent.to_string(),
                Err(error) => error.to_string(),
            };
            self.wait_for(why);
            // No client has used a new assignment, so nothing is gained by waiting for its machine.
            if (order == Order::New || self.is_given_up())
                && self.take_away().map_err(|error| self.wait_for(error.to_string())).is_ok()
            {
                return None;
            }
            if !fleet.watch.has_failed(self.machine) {
                std::thread::sleep(RETRY_AFTER);
            }
        }
    }

    fn message(&mut self, record: &Record) -> Result<Message> {
        let assignment = record.assignment.clone().expect("the assignment ends after its delegate");
        if self.endpoint.life().must_suspend {
            return Ok(Message::Stop { id: record.id().clone(), serial: assignment.serial });
        }
        let token = self.token(record)?;
        let life = self.endpoint.life();
        let idle = life.last_used.filter(|_| life.waiting == 0).map(|at| at.elapsed()).unwrap_or_default();
        Ok(Message::Run(Box::new(machines::Order {
            definition: record.definition.clone(),
            assignment,
            placement: record.placement,
            token,
            stays_awake: record.stays_awake,
            is_unvisited: life.is_unvisited,
            idle_ms: idle.as_millis() as u64,
        })))
    }

    fn show(&mut self, Progress { report, idle_ms, stays_awake, .. }: Progress) {
        if let Some(began) = self.waking.take_if(|_| report.state == State::Running) {
            self.endpoint.note_wake(began, self.machine);
        }
        self.endpoint.change(|life| {
            let of_quotas = quota::warnings(&report.definition);
            life.warnings = report.warnings.into_iter().filter(|warning| !of_quotas.contains(warning)).collect();
            (life.state, life.message) = (report.state, report.message);
            life.share = report.millicpus.zip(report.memory_mib).map(|(millicpus, memory_mib)| Share { millicpus, memory_mib });
            // This does not go back into the order, where each round would add its delay.
            life.last_used_elsewhere = idle_ms.and_then(|idle| Instant::now().checked_sub(Duration::from_millis(idle)));
        });
        if let Err(error) = self.endpoint.note_lasting_work(Some(stays_awake)).and(self.endpoint.forget_kept_files()) {
            self.endpoint.life().warnings.push(error.to_string());
        }
    }

    /// New clients wait, and hear the reason in the end.
    fn wait_for(&self, why: String) {
        if self.endpoint.life().message.is_none() {
            self.say(Level::Warn, &why);
        }
        self.endpoint.change(|life| (life.state, life.message) = (State::Starting, Some(why)));
    }

    fn is_given_up(&self) -> bool {
        let policy = self.endpoint.context.fleet.view().registry.as_ref().map(|registry| registry.policy(self.machine));
        match policy {
            Some(policy) => policy.is_none_or(|policy| policy.drain == Some(Drain::Forced)),
            // A copy of a cluster has none of the original's machines.
            None => (self.endpoint.context.provisioner.source)().is_ok_and(|machine| machine.relay().is_none()),
        }
    }

    fn take_away(&self) -> Result<()> {
        if self.endpoint.record().definition.at.is_none() {
            let _one_at_a_time = lock(&self.endpoint.ordering);
            self.endpoint.fence()?;
            if self.waking.is_none() && self.machine != MachineId::UNKNOWN {
                self.endpoint.life().stop_warning = Some(format!("its unlogged tables were lost with machine {}", self.name));
            }
        } else {
            self.endpoint.save(|record| record.placement = record.placement.saturating_add(1))?;
        }
        self.say(Level::Warn, &format!("it is taken away from machine {}", self.name));
        Ok(())
    }

    fn say(&self, level: Level, message: &str) {
        log::write(level, &format!("endpoint {}: {message}", self.endpoint.record().id()));
    }
}
