//! `ironpage failover` and `ironpage events`.

use crate::cluster::Cluster;
use crate::control::agent;
use crate::error::{Error, Result};
use ironpage_agent::machine::member::Member;
use ironpage_agent::machine::registry::{FailoverPolicy, Registry};
use ironpage_agent::machine::{events, failover};
pub use ironpage_agent_wire::failover::Event;
use ironpage_agent_wire::machines::MachineReport;
use ironpage_endpoint::{Error as EndpointError, progress};
use std::path::Path;

/// Returns once the machines that answer have the change, and fails if those are too few. Without a change, it only reads.
pub fn change(
    cluster: &Cluster,
    change: Option<impl FnOnce(&mut FailoverPolicy)>,
) -> Result<(FailoverPolicy, Vec<MachineReport>)> {
    let (machine, is_order) = (cluster.machine(), change.is_some());
    if !machine.manages_storage() {
        return Err(Error::Refused("failover needs a cluster from `ironpage init`: see docs/operations/failover.md".into()));
    }
    let (before, after) = Registry::change(&machine, |registry| {
        let before = registry.failover;
        change.into_iter().for_each(|change| change(&mut registry.failover));
        Ok((before, registry.failover))
    })?;
    let reports = agent::machines(&machine).inspect_err(|_| {
        if before != after {
            progress::line("the change is saved, but takes effect only when the agent runs");
        }
    })?;
    let settings = failover::of(&machine).unwrap_or_default();
    let is_voter =
        |name: &str| settings.group.voters.iter().any(|id| settings.contacts.get(id).is_some_and(|it| it.name == name));
    let unaware = Vec::from_iter(reports.iter().filter(|it| it.load.is_none() && is_voter(&it.name)));
    if is_order && (unaware.len() >= settings.group.majority() || unaware.iter().any(|it| it.failover.is_scheduler)) {
        let state = if after.is_paused { "paused" } else { "not paused" };
        let names = Vec::from_iter(unaware.iter().map(|it| it.name.as_str())).join(", ");
        return Err(Error::Refused(format!(
            "failover is {state} in this machine's settings, but the machines that decide cannot save that or do not answer ({names}). \
             They follow their last settings meanwhile. `ironpage status` has the reason"
        )));
    }
    Ok((after, reports))
}

/// Every machine has its own copy, so this needs no process.
pub fn events(dir: &Path) -> Result<Vec<Event>> {
    let machine = if Member::is_in(dir) { Member::open(dir)?.machine() } else { Cluster::open(dir)?.machine() };
    events::read(&machine).map_err(|error| match error {
        EndpointError::Damaged { path, why } => Error::Refused(format!(
            "cannot read {}: {why}. Ask another machine, or run `ironpage up`, which repairs the file",
            path.display()
        )),
        other => other.into(),
    })
}
