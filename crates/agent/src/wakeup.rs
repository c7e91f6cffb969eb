//! Wakes a suspended endpoint: starts its worker, and waits until Postgres runs.

use crate::endpoint::{Answer, Endpoint, Life};
use crate::{dispatch, office, socket};
use ironpage_agent_wire::{Code, Definition, Gate, Refusal, State};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a request waits for a start before it is told to ask again, and why.
const WAKE_PATIENCE: Duration = Duration::from_secs(20);

/// Gives the endpoint a worker, which starts it, or adopts the processes that are there.
pub fn begin(endpoint: &Arc<Endpoint>, life: &mut Life) -> Answer<()> {
    assert!(!life.has_worker(), "an endpoint has one worker");
    let endpoint = endpoint.clone();
    let thread = std::thread::Builder::new().name(life.record.id().to_string()).spawn(move || dispatch::run(&endpoint));
    thread.map_err(|error| Refusal::new(Code::Unavailable, format!("the agent cannot start a thread: {error}")))?;
    (life.state, life.message, life.must_suspend) = (State::Starting, None, false);
    life.is_unvisited = life.record.definition.gate == Gate::Held;
    life.note_use(Duration::ZERO);
    Ok(())
}

/// Returns when the endpoint runs. `allows` is asked under the same lock as each start, so no start slips past a held gate.
pub fn wake(endpoint: &Arc<Endpoint>, allows: &dyn Fn(&Definition) -> Answer<()>) -> Answer<()> {
    let (mut life, deadline) = (endpoint.life(), Instant::now() + WAKE_PATIENCE);
    let (id, ends) = (life.record.id().clone(), life.ends);
    life.waiting += 1;
    let outcome = loop {
        let why = life.message.clone().unwrap_or("it is not ready yet".into());
        if let Err(refusal) = allows(&life.record.definition) {
            break Err(refusal);
        }
        if life.suspend_if_outdated() {
            endpoint.notify();
        }
        match life.state {
            _ if life.is_removed => break Err(Refusal::new(Code::NoEndpoint, format!("endpoint {id} was deleted"))),
            _ if !life.is_confirmed => break Err(office::unconfirmed()),
            State::Running if !life.must_suspend && life.moving_since.is_none() => break Ok(()),
            State::Failed if life.ends > ends => {
                let code = if life.ending.may_pass { Code::Unavailable } else { Code::Failed };
                break Err(Refusal::new(code, format!("endpoint {id} does not start: {why}")));
            }
            _ if Instant::now() >= deadline => break Err(Refusal::new(Code::Unavailable, format!("endpoint {id}: {why}"))),
            State::Suspended | State::Failed if life.moving_since.is_none() => {
                if let Err(refusal) = begin(endpoint, &mut life) {
                    break Err(refusal);
                }
            }
            _ => {}
        }
        let seen = (life.state, life.ends, life.moving_since);
        life = endpoint.wait_while(life, deadline.saturating_duration_since(Instant::now()), |now| {
            (now.state, now.ends, now.moving_since) == seen
        });
    };
    life.waiting -= 1;
    life.is_unvisited &= life.record.definition.gate == Gate::Held;
    life.note_use(Duration::ZERO);
    outcome
}

/// Connects to an endpoint on this machine. This does not wake it.
pub fn connect(endpoint: &Endpoint) -> Answer<UnixStream> {
    let specification = endpoint.specification()?;
    socket::connect(&specification)
        .map_err(|error| Refusal::new(Code::Unavailable, format!("endpoint {}: {error}", specification.name)))
}
