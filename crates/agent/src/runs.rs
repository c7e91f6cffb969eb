//! Hands the runs that supervisors have recorded to the control plane.

use ironpage_agent_wire as wire;
use ironpage_endpoint::Result;
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::runs::Runs;

/// The most runs in one answer that have ended. There is no limit on the others, because each endpoint has only one.
const ENDED_MAX: usize = 2000;

pub fn list(runs: &Runs) -> Result<wire::Runs> {
    let (mut answer, mut ended) = (wire::Runs::default(), 0);
    for id in runs.ids()? {
        if ended == ENDED_MAX {
            return Ok(wire::Runs { has_more: true, ..answer });
        }
        match runs.read(&id) {
            Ok((run, has_ended)) => {
                ended += usize::from(has_ended);
                let (tenant, branch, started_at, seconds) = (run.tenant, run.branch, run.started_at, run.seconds);
                answer.runs.push(wire::Run { id, tenant, branch, started_at, seconds, has_ended });
            }
            Err(error) => {
                log::write(Level::Error, &error.to_string());
                answer.failure = Some(error.to_string());
            }
        }
    }
    Ok(answer)
}

/// Ignores the runs of other machines.
pub fn forget(runs: &Runs, ids: &[String]) -> Result<()> {
    if runs.0.exists() { runs.remove(ids) } else { Ok(()) }
}
