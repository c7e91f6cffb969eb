//! Moves the endpoints off draining machines. Pooled clients only wait: each pool lets its transactions end first, and begins no new one.

use crate::endpoint::{Context, Endpoint};
use crate::fleet::Wishes;
use crate::machine::access;
use crate::machine::registry::Drain;
use crate::machine::settings::Machine;
use crate::mutex::lock;
use crate::{quota, wakeup};
use ironpage_agent_wire::machines::{MachineId, Resources};
use ironpage_agent_wire::{Code, Definition, EndpointId, Gate, Refusal, State};
use ironpage_endpoint::log::{self, Level};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const MOVES_MAX: usize = 4;
/// A new pool reports within this time, and a pool that was told has closed its idle backends.
const POOL_DELAY: Duration = Duration::from_millis(400);
/// How long a move waits for the pools to confirm it, and then for open transactions.
const POOL_PATIENCE: Duration = Duration::from_secs(5);
const TRANSACTION_PATIENCE: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Begins the moves that are due, each in a thread.
pub fn step(context: &Context, machine: &Machine, endpoints: &[Arc<Endpoint>]) {
    let (mut holdups, mut has_pageserver) = (BTreeMap::new(), None);
    let mut moving = endpoints.iter().filter(|endpoint| endpoint.life().moving_since.is_some()).count();
    for endpoint in endpoints {
        let life = endpoint.life();
        // An operation holds the gate, and would have to begin its step again.
        if life.moving_since.is_some() || life.must_suspend || !life.has_worker() || life.record.definition.gate == Gate::Held {
            continue;
        }
        let (id, need) = (life.record.id().clone(), Resources::minimum_of(life.record.definition.size));
        drop(life);
        let from = draining_machine_of(context, &id);
        let is_planned = from.is_some_and(|from| context.fleet.view().drain(from) == Some(Drain::Planned));
        endpoint.life().is_held_back &= is_planned;
        let Some(from) = from.filter(|_| moving < MOVES_MAX) else { continue };
        // Its unlogged tables travel through the pageserver.
        let reserved = match has_pageserver.get_or_insert_with(|| access::is_answered(machine)) {
            _ if endpoint.life().is_held_back => Err(
                "the pageserver has not taken its unlogged tables. Cancel the drain and repeat it later, or give them up with --force"
                    .into(),
            ),
            true => reserve(context, &id, need, from),
            false => Err("the pageserver does not answer".into()),
        };
        if let Err(why) = reserved {
            holdups.entry(from).or_insert(format!("keeps endpoint {id}, because {why}"));
            continue;
        }
        (endpoint.life().moving_since, moving) = (Some(Instant::now()), moving + 1);
        let moved = endpoint.clone();
        if std::thread::Builder::new().spawn(move || relocate(&moved)).is_err() {
            endpoint.change(|life| life.moving_since = None);
            context.fleet.view().end_move(&id);
        }
    }
    *lock(&context.fleet.holdups) = holdups;
}

/// A machine that does not answer keeps its endpoints until the drain is forced.
fn draining_machine_of(context: &Context, id: &EndpointId) -> Option<MachineId> {
    let view = context.fleet.view();
    let (machine, _) = *view.promises.get(id).filter(|_| *id != EndpointId::of_metadata())?;
    (view.is_draining(machine) && view.survey(machine).is_some()).then_some(machine)
}

fn reserve(context: &Context, id: &EndpointId, need: Resources, from: MachineId) -> Result<(), String> {
    let mut view = context.fleet.view();
    let to = view.choose(need, Wishes::default()).map_err(|shortage| shortage.message)?;
    if to == from {
        return Err("no other machine has the role compute. Let one join, or cancel the drain".into());
    }
    view.reservations.insert(id.clone(), (to, need));
    view.leaving.insert(id.clone(), from);
    Ok(())
}

fn relocate(endpoint: &Arc<Endpoint>) {
    let id = endpoint.record().id().clone();
    log::write(Level::Info, &format!("endpoint {id} moves, because its machine is draining"));
    wait_for_transactions(endpoint);
    // It may have been suspended meanwhile, or the drain cancelled.
    let is_wanted = !endpoint.life().must_suspend;
    let stopped = (is_wanted && draining_machine_of(&endpoint.context, &id).is_some()).then(|| endpoint.stop());
    endpoint.change(|life| (life.moving_since, life.is_held_back) = (None, stopped.is_some() && life.record.kept_on.is_some()));
    let allows = |definition: &Definition| match definition.gate {
        Gate::Open => quota::check_open(definition),
        Gate::Held => Err(Refusal::new(Code::Unavailable, "the control plane is changing it")),
    };
    if let Some(Err(refusal)) = stopped.map(|stopped| stopped.and_then(|()| wakeup::wake(endpoint, &allows))) {
        log::write(Level::Warn, &format!("endpoint {id} does not run after its move: {refusal}"));
    }
    endpoint.context.fleet.view().end_move(&id);
}

/// Direct clients go on beginning transactions, so only those count that began before the pools had stopped.
fn wait_for_transactions(endpoint: &Endpoint) {
    let began = Instant::now();
    std::thread::sleep(POOL_DELAY);
    while !endpoint.life().pools.have_stopped_since(began) && began.elapsed() < POOL_PATIENCE {
        std::thread::sleep(LOOK_EVERY);
    }
    std::thread::sleep(POOL_DELAY);
    let stopped_at = Instant::now();
    let runs = || endpoint.life().state == State::Running;
    while runs() && stopped_at.elapsed() < TRANSACTION_PATIENCE && endpoint.transactions(stopped_at.elapsed()) != Some(0) {
        std::thread::sleep(LOOK_EVERY);
    }
}
