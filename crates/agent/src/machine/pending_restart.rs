//! Records that a command has stopped an endpoint in order to start it again.
//!
//! The endpoint's own state only says that it was stopped. If the command is killed before the start, this record tells the process
//! monitor and `ironpage status` that the endpoint should run. It names the stopped supervisor, so the next supervisor makes it
//! obsolete, and the command need not remove it.

use super::endpoint::Endpoint;
use super::settings::Machine;
use ironpage_endpoint::Result;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::process::Process;
use ironpage_endpoint::state::{Phase, State};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

#[derive(Serialize, Deserialize)]
struct PendingRestart {
    command: Process,
    supervisor: Process,
}

fn file(machine: &Machine, endpoint: &Endpoint) -> PathBuf {
    machine.run.join(format!("endpoint-{}.restart", endpoint.name))
}

/// Records that this process is about to stop the endpoint and start it again.
pub(super) fn record(machine: &Machine, endpoint: &Endpoint) -> Result<()> {
    let Some((command, state)) = Process::of(std::process::id() as i32).zip(State::read(&machine.paths(endpoint))?) else {
        return Ok(());
    };
    files::write_json(&file(machine, endpoint), &PendingRestart { command, supervisor: state.supervisor }, Lasting::ThisBoot)
}

/// Removes the record, because the user wants the endpoint to stay down.
pub fn cancel(machine: &Machine, endpoint: &Endpoint) -> Result<()> {
    files::remove_if_there(&file(machine, endpoint))
}

/// Whether the endpoint is stopping or stopped for a restart, and the command has ended without starting it.
pub fn is_interrupted(machine: &Machine, endpoint: &Endpoint) -> bool {
    let Ok(Some(PendingRestart { command, supervisor })) = files::read_json_of_this_boot(&file(machine, endpoint)) else {
        return false;
    };
    // Read the state last, because the command may start the endpoint and end in between.
    command.is_of_this_boot()
        && !command.is_alive()
        && matches!(State::read(&machine.paths(endpoint)), Ok(Some(state))
            if state.supervisor == supervisor && matches!(state.phase, Phase::Stopping | Phase::Stopped))
}
