//! `ironpage failover` and `ironpage events`.

use crate::cluster::Cluster;
use crate::control::agent;
use crate::error::{Error, Result};
use ironpage_agent::machine::events;
use ironpage_agent::machine::member::Member;
use ironpage_agent::machine::registry::{FailoverPolicy, Registry};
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
    let storage = Vec::from_iter(reports.iter().filter(|it| it.roles.iter().any(|role| role.is_storage())));
    let silent = Vec::from_iter(storage.iter().filter(|it| it.load.is_none()).map(|it| it.name.as_str()));
    if 2 * silent.len() > storage.len() && is_order {
        let (state, silent) = (if after.is_paused { "paused" } else { "not paused" }, silent.join(", "));
        return Err(Error::Refused(format!(
            "failover is {state} in this machine's settings, but most storage machines do not answer ({silent}), and follow their last \
             settings until they do. Check the network, and `ironpage status` there"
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
