//! Takes over the endpoints that an earlier agent has left running, or cleans up after them.
//!
//! The records may come from an old backup, so the processes that run overrule them. This happens only before the first request: a later
//! reset may have relied on a record.

use crate::endpoint::{Answer, Context, Endpoint, refusal};
use crate::{pgbouncer, wakeup};
use ironpage_agent_wire::EndpointId;
use ironpage_agent_wire::machines::{Awake, MachineId, Resources};
use ironpage_endpoint::commands;
use ironpage_endpoint::log::{self, Level};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn adopt_all(context: &Context, endpoints: &BTreeMap<EndpointId, Arc<Endpoint>>) {
    let mut awake = context.fleet.awake();
    awake.sort_by_key(|it| (it.placement, it.assignment.serial));
    let latest = BTreeMap::from_iter(awake.iter().map(|it| (&it.id, it)));
    for (id, endpoint) in endpoints {
        if let Err(error) = adopt(endpoint, latest.get(id).copied()) {
            log::write(Level::Error, &format!("endpoint {id}: {error}"));
        }
    }
}

/// `found` is the latest assignment that a joined machine runs.
fn adopt(endpoint: &Arc<Endpoint>, found: Option<&Awake>) -> Answer<()> {
    let (specification, context) = (endpoint.specification()?, &endpoint.context);
    let runs_here = commands::runs(&specification.paths);
    let corrected = endpoint.save(|record| match found {
        _ if runs_here => _ = record.assignment.take_if(|it| it.machine != MachineId::HOST && !context.is_member),
        // An assignment that was taken away has a lower placement number.
        Some(it)
            if (it.placement, Some(it.assignment.serial))
                > (record.placement, record.assignment.as_ref().map(|own| own.serial)) =>
        {
            (record.assignment, record.placement) = (Some(it.assignment.clone()), it.placement);
        }
        _ => {}
    });
    let record = corrected.map(|()| endpoint.record()).map_err(refusal)?;
    let elsewhere = record.elsewhere().filter(|_| !context.is_member).map(|assignment| assignment.machine);
    if let Some(machine) = elsewhere.or(runs_here.then_some(MachineId::HOST)) {
        context.fleet.view().promises.insert(record.id().clone(), (machine, Resources::minimum_of(record.definition.size)));
        return wakeup::begin(endpoint, &mut endpoint.life());
    }
    if record.assignment.is_some() && !context.is_member {
        endpoint.save(|record| record.end_assignment(ironpage_endpoint::has_only_copy(&specification.paths))).map_err(refusal)?;
    }
    endpoint.keep_snapshot(&specification);
    pgbouncer::stop(&specification.paths).and_then(|()| endpoint.group().map_or(Ok(()), |group| group.remove())).map_err(refusal)
}
