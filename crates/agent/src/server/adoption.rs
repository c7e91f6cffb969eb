//! Takes over the endpoints that an earlier agent or scheduler has left running, or cleans up after them.
//!
//! The records may be old, so the processes that run overrule them. This happens only before the office opens: a later reset may have
//! relied on a record.

use super::Server;
use crate::endpoint::{Answer, Endpoint, refusal};
use crate::machine::service_files;
use crate::machine::settings::Machine;
use crate::mutex::lock;
use crate::record::Record;
use crate::{pgbouncer, quota, wakeup};
use ironpage_agent_wire::EndpointId;
use ironpage_agent_wire::machines::{Awake, MachineId, Resources};
use ironpage_endpoint::commands;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::log::{self, Level};
use ironpage_failover::Term;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Has the last tenure in which the control plane has confirmed all records.
const CONFIRMED_FILE: &str = "confirmed.json";

impl Server {
    pub(super) fn open_office(&self, machine: &Machine, tenure: Term) {
        let (fleet, office) = (&self.context.fleet, &self.context.office);
        let confirmed: Option<Term> = files::read_json(&service_files::private(machine, CONFIRMED_FILE)).ok().flatten();
        let new = (tenure != Term::default() && confirmed != Some(tenure)).then_some(tenure);
        office.set_confirmed(new.is_none());
        let (mut awake, list) = fleet.awake();
        // The host's own records are newer than the copies of its last tenure.
        *lock(&fleet.always_on) =
            list.filter(|list| new.is_some() && (machine.deputy.is_some() || list.tenure > confirmed.unwrap_or_default()));
        awake.sort_by_key(|it| (it.placement, it.assignment.serial));
        let latest = BTreeMap::from_iter(awake.iter().map(|it| (&it.definition.id, it)));
        if new.is_some() {
            let metadata = machine.deputy.as_ref().and_then(|member| member.deputy()).map(|deputy| &deputy.metadata);
            for definition in latest.values().map(|it| &it.definition).chain(metadata) {
                self.define(definition.clone()).unwrap_or_else(|error| complain(&definition.id, &error));
            }
        }
        self.adopt_all(&latest, new);
        office.open(tenure);
    }

    /// `new` is the tenure, if the records are from before it.
    pub(super) fn adopt_all(&self, latest: &BTreeMap<&EndpointId, &Awake>, new: Option<Term>) {
        for endpoint in self.all() {
            let id = endpoint.record().id().clone();
            let is_metadata = id == EndpointId::of_metadata();
            endpoint.life().is_confirmed = new.is_none() || is_metadata;
            let saved =
                self.was_always_on(&id).map_or(Ok(()), |was| endpoint.save(|record| record.stays_awake = was).map_err(refusal));
            adopt(&endpoint, latest.get(&id).copied(), new).and(saved).unwrap_or_else(|error| complain(&id, &error));
            // This ends the lock of the last control plane.
            endpoint.change(|life| life.must_suspend |= new.is_some() && is_metadata && life.has_worker());
        }
    }

    /// `None` unless this scheduler is taking the endpoints over from another.
    pub(super) fn was_always_on(&self, id: &EndpointId) -> Option<bool> {
        lock(&self.context.fleet.always_on)
            .as_ref()
            .filter(|_| !self.context.office.is_confirmed())
            .map(|list| list.ids.contains(id))
    }

    /// The endpoints that the control plane has not confirmed by now were deleted under another scheduler.
    pub(super) fn confirm_records(&self) -> Answer<()> {
        let office = &self.context.office;
        if office.is_confirmed() {
            return Ok(());
        }
        for endpoint in self.all().iter().filter(|endpoint| !endpoint.life().is_confirmed) {
            // Its branch may have another endpoint by now.
            endpoint.save(|record| record.fenced_in = office.tenure()).map_err(refusal)?;
            self.remove(endpoint.record().id())?;
        }
        files::write_json(&service_files::private(&self.machine()?, CONFIRMED_FILE), &office.tenure(), Lasting::Durable)
            .map_err(refusal)?;
        office.set_confirmed(true);
        Ok(())
    }
}

fn complain(id: &EndpointId, error: &dyn std::fmt::Display) {
    log::write(Level::Error, &format!("endpoint {id}: {error}"));
}

/// `found` is the latest assignment that a joined machine runs.
fn adopt(endpoint: &Arc<Endpoint>, found: Option<&Awake>, new: Option<Term>) -> Answer<()> {
    let (specification, context) = (endpoint.specification()?, &endpoint.context);
    let runs_here = commands::runs(&specification.paths);
    if !context.is_member {
        endpoint.save(|record| correct(record, found, runs_here, new)).map_err(refusal)?;
    }
    let record = endpoint.record();
    // After a reset under a deputy, the host's token names the old timeline, and would be renewed while the pageserver is away.
    if new.is_some() && !runs_here && context.fleet.watch.own == MachineId::HOST {
        context.provisioner.remove_token(&record).map_err(refusal)?;
    }
    let elsewhere = record.elsewhere().filter(|_| !context.is_member).map(|assignment| assignment.machine);
    if let Some(machine) = elsewhere.or(runs_here.then_some(MachineId::HOST)) {
        context.fleet.view().promises.insert(record.id().clone(), (machine, Resources::minimum_of(record.definition.size)));
        return wakeup::begin(endpoint, &mut endpoint.life());
    }
    if record.assignment.is_some() && !context.is_member {
        endpoint.save(|record| record.end_assignment(ironpage_endpoint::has_only_copy(&specification.paths))).map_err(refusal)?;
    }
    if new.is_none() {
        endpoint.keep_snapshot(&specification);
    }
    pgbouncer::stop(&specification.paths).and_then(|()| endpoint.group().map_or(Ok(()), |group| group.remove())).map_err(refusal)
}

/// An assignment that was taken away has a lower placement number than its successor, and ends by itself.
fn correct(record: &mut Record, found: Option<&Awake>, runs_here: bool, new: Option<Term>) {
    let serial = if runs_here { u64::MAX } else { record.assignment.as_ref().map_or(0, |own| own.serial) };
    match found.filter(|it| (it.placement, it.assignment.serial) >= (record.placement, serial)) {
        Some(it) if record.assignment.as_ref() == Some(&it.assignment) => {}
        Some(it) => {
            (record.assignment, record.placement, record.access) =
                (Some(it.assignment.clone()), it.placement, quota::access(&it.definition))
        }
        None if runs_here || new.is_some_and(|tenure| record.fenced_in != tenure) => {
            record.assignment.take_if(|it| it.machine != MachineId::HOST);
        }
        None => {}
    }
}
