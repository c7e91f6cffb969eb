//! The thread of an endpoint that is awake. It chooses a machine, and then is the endpoint's `worker` or its `delegate`.

use crate::delegate::{self, Order};
use crate::endpoint::{Endpoint, note_serial};
use crate::fleet::Wishes;
use crate::mutex::lock;
use crate::worker::{self, Worker};
use ironpage_agent_wire::machines::{Ending, MachineId, Resources};
use ironpage_agent_wire::{EndpointId, Gate, State};
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::{Error, Result};
use std::time::{Duration, Instant};

/// How many machines or placement numbers one wake-up tries.
const ATTEMPTS_MAX: usize = 5;
/// How long a wake-up waits for a machine that is out of service, if no other one has room or its unlogged tables.
const ROOM_PATIENCE: Duration = Duration::from_secs(60);
const ROOM_PAUSE: Duration = Duration::from_millis(100);

pub fn run(endpoint: &Endpoint) {
    let (id, context) = (endpoint.record().id().clone(), &endpoint.context);
    let ending = if context.is_member { Worker::run(endpoint) } else { place_and_run(endpoint).unwrap_or_else(worker::failed) };
    let was_elsewhere = context.fleet.view().promises.remove(&id).is_some_and(|(machine, _)| machine != MachineId::HOST);
    lock(&context.counts).failures += u64::from(ending.failure.is_some());
    match &ending.failure {
        Some(why) => log::write(Level::Error, &format!("endpoint {id}: {why}")),
        None => log::write(Level::Info, &format!("endpoint {id} is suspended")),
    }
    let evicted = endpoint.life().evicted.take();
    if let Some(((from, _), why)) = evicted.zip(ending.failure.as_ref()) {
        context.fleet.watch.events.record(
            "endpoint_failed",
            &from,
            format!("endpoint {id} of machine {from} does not start elsewhere: {why}"),
        );
    }
    endpoint.change(|life| {
        life.state = if ending.failure.is_some() { State::Failed } else { State::Suspended };
        (life.message, life.warnings, life.share, life.ends) = (ending.failure.clone(), Vec::new(), None, life.ends + 1);
        if ending.failure.is_none() && !context.is_member {
            life.stop_warning = ending.warning.as_ref().map(|warning| format!("at its last suspension, {warning}"));
        }
        // If its machine has stopped it, an always-on endpoint need not pause as after a failure.
        let must_pause = !was_elsewhere || life.must_suspend || ending.failure.is_some();
        (life.ended_at, life.ending) = (must_pause.then(Instant::now), ending);
    });
}

fn place_and_run(endpoint: &Endpoint) -> Result<Ending> {
    let (mut first_failure, warning) = (None::<(MachineId, Ending)>, endpoint.life().stop_warning.clone());
    for _ in 0..ATTEMPTS_MAX {
        let (machine, order) = match place(endpoint, first_failure.as_ref().map(|(machine, _)| *machine)) {
            Ok(Some(placed)) => placed,
            Ok(None) => return Ok(Ending::default()),
            Err(error) => return first_failure.map(|(_, ending)| ending).ok_or(error),
        };
        let ending =
            if machine == MachineId::HOST { Some(Worker::run(endpoint)) } else { delegate::run(endpoint, machine, order) };
        let later = ending.as_ref().and_then(|ending| ending.later_placement);
        endpoint.save(|record| {
            match ending.as_ref().filter(|ending| ending.failure.is_none() || ending.has_only_copy) {
                Some(ending) => record.end_assignment(ending.has_only_copy),
                // The files of its last clean stop may be untouched.
                None => record.assignment = None,
            }
            // This record was lost, or another endpoint has had the branch.
            record.placement = later.map_or(record.placement, |later| later.saturating_add(1));
        })?;
        match ending {
            Some(Ending { later_serial: Some(serial), .. }) => note_serial(serial),
            Some(ending) if later.is_none() && ending.was_never_ready && !ending.has_only_copy && first_failure.is_none() => {
                log::write(
                    Level::Warn,
                    &format!("endpoint {}: {}", endpoint.record().id(), ending.failure.as_deref().unwrap_or_default()),
                );
                first_failure = Some((machine, ending));
            }
            Some(ending) if later.is_none() => return Ok(ending),
            _ => {}
        }
        if endpoint.life().must_suspend || is_operated_on(endpoint) {
            return Ok(Ending {
                warning: endpoint.life().stop_warning.clone().filter(|new| Some(new) != warning.as_ref()),
                ..Ending::default()
            });
        }
        endpoint.change(|life| life.state = State::Starting);
        let id = endpoint.record().id().clone();
        endpoint.context.fleet.view().promises.remove(&id);
    }
    Err(Error::Endpoint(format!("{ATTEMPTS_MAX} attempts to give it to a machine have failed; the agent's log says why")))
}

/// Whether an operation may have suspended the endpoint under another scheduler. It wakes the endpoint itself if it needs that.
fn is_operated_on(endpoint: &Endpoint) -> bool {
    let life = endpoint.life();
    !life.is_confirmed || life.record.definition.gate == Gate::Held && life.waiting == 0
}

/// Promises the endpoint its minimum on a machine. `None` if it is suspended first.
fn place(endpoint: &Endpoint, failed_on: Option<MachineId>) -> Result<Option<(MachineId, Order)>> {
    let (began, context) = (Instant::now(), &endpoint.context);
    loop {
        let record = endpoint.record();
        let (id, need, mut view) = (record.id(), Resources::minimum_of(record.definition.size), context.fleet.view());
        // An earlier agent has placed it.
        if let Some(machine) = record.elsewhere().map(|it| it.machine).or(view.promises.get(id).map(|(machine, _)| *machine)) {
            view.promises.insert(id.clone(), (machine, need));
            return Ok(Some((machine, Order::Sent)));
        }
        drop(view);
        let is_held = context.office.enter().map_err(|refusal| Error::Refused(refusal.message));
        if let Err(error) = is_held.and_then(|()| endpoint.fence_predecessors()) {
            endpoint.life().message = Some(error.to_string());
            match endpoint.wait_while(endpoint.life(), ROOM_PAUSE, |life| !life.must_suspend).must_suspend {
                true => return Ok(None),
                false if began.elapsed() < ROOM_PATIENCE => continue,
                false => return Err(error),
            }
        }
        let mut view = context.fleet.view();
        let reserved = view.reservations.remove(id).map(|(machine, _)| machine);
        let can_wait = failed_on.is_none() && began.elapsed() < ROOM_PATIENCE;
        let wishes = Wishes { kept_on: record.kept_on, reserved, failed_on, can_wait };
        let chosen = if *id == EndpointId::of_metadata() { view.choose_for_metadata() } else { view.choose(need, wishes) };
        view.promises.extend(chosen.as_ref().ok().map(|machine| (id.clone(), (*machine, need))));
        let has_machines = view.registry.is_some();
        drop(view);
        match chosen {
            Ok(machine) => {
                if record.kept_on.is_some_and(|other| other != machine) {
                    let warning = "its unlogged tables are empty, because their only copy is on a machine that could not run it";
                    log::write(Level::Warn, &format!("endpoint {id}: {warning}"));
                    endpoint.life().stop_warning = Some(warning.into());
                    endpoint.save(|record| record.kept_on = None)?;
                }
                if has_machines {
                    endpoint.assign(machine)?;
                }
                return Ok(Some((machine, Order::New)));
            }
            Err(shortage) if shortage.may_pass => endpoint.life().message = Some(shortage.message),
            Err(shortage) => return Err(Error::Refused(shortage.message)),
        }
        if endpoint.wait_while(endpoint.life(), ROOM_PAUSE, |life| !life.must_suspend).must_suspend {
            return Ok(None);
        }
    }
}
