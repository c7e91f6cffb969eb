//! Moves the plan of the storage daemons on: changes the safekeeper list, and writes the cluster map to a new etcd.

use crate::machine::registry::Registry;
use crate::machine::settings::Machine;
use crate::machine::storage::orders;
use crate::machine::storage::plan::{Duty, Plan, Stage};
use ironpage_endpoint::api::Api;
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::{Error, Result};
use ironpage_layout::NodeId;
use ironpage_layout::members::Roster;
use ironpage_storage_client::{self as client, Peer};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

const ANSWER_PATIENCE: Duration = Duration::from_secs(2);
/// The pageserver waits some seconds for each silent pageserver and member of etcd.
const API_PATIENCE: Duration = Duration::from_secs(20);
/// A pageserver's copy of the cluster map.
const MAP_COPY: &str = "map.json";

fn api(machine: &Machine) -> Api {
    Api::with_patience(machine.pageserver_http.clone(), API_PATIENCE)
}

/// The pageservers of the cluster map.
pub fn pageservers(machine: &Machine, plan: &Plan) -> Result<BTreeMap<u64, SocketAddr>> {
    let rows = if plan.has_map { api(machine).pageservers()?.unwrap_or_default().pageservers } else { Vec::new() };
    Ok(rows.iter().filter_map(|row| Some((row.id, row.address.parse().ok()?))).collect())
}

/// `prepared` are the safekeepers that would refuse an empty disk.
pub fn step(machine: &Machine, prepared: &[u64]) -> Result<()> {
    let Some(plan) = Registry::read(machine)?.storage else { return Ok(()) };
    let has_others = plan.sites.iter().skip(1).any(|site| site.pageserver.is_some());
    let shared = if has_others { orders::check_shared(machine, &plan) } else { Ok(()) };
    tend_safekeepers(machine, &plan, prepared).and(tend_map(machine, &plan)).and(shared)
}

fn tend_safekeepers(machine: &Machine, plan: &Plan, prepared: &[u64]) -> Result<()> {
    let answers = |it: &Duty| {
        client::status(&Peer::safekeeper(NodeId(it.id), it.address), ANSWER_PATIENCE).is_ok_and(|reply| reply.node.0 == it.id)
    };
    let starting = plan.sites.iter().filter_map(|site| site.safekeeper).filter(Duty::is_starting);
    let ready = Vec::from_iter(starting.filter(|duty| prepared.contains(&duty.id) && answers(duty)).map(|duty| duty.id));
    let seen = orders::roster(machine, plan)?;
    let unneeded = seen.as_ref().and_then(|roster| unneeded(machine, roster)).unwrap_or_default();
    Registry::change(machine, |registry| {
        orders::complete(machine, registry)?;
        let (zones, Some(plan)) = (registry.zones(), &mut registry.storage) else { return Ok(()) };
        if orders::roster(machine, plan)? == seen
            && let Some(new) = plan.advance(seen.as_ref(), &ready, &unneeded, &zones).filter(|new| Some(new) != seen.as_ref())
        {
            orders::write_roster(machine, &new)?;
            log::write(Level::Info, &format!("the safekeeper list is now: {}", new.to_string().trim_end().replace('\n', "; ")));
        }
        Ok(())
    })
}

/// The leaving and the abandoned safekeepers, once all pageservers have carried out this list.
fn unneeded(machine: &Machine, roster: &Roster) -> Option<Vec<u64>> {
    let leaving = Vec::from_iter(
        roster.safekeepers.iter().filter(|line| line.is_leaving).map(|line| line.id).chain(roster.abandoned.ids()).map(|id| id.0),
    );
    leaving.first()?;
    let moves = api(machine).moves().ok()??;
    let is_empty = moves.safekeepers.iter().all(|load| !leaving.contains(&load.id) || load.branches + load.registers == 0);
    (moves.serial == Some(roster.serial) && moves.branches.is_empty() && moves.registers.is_empty() && is_empty)
        .then_some(leaving)
}

fn tend_map(machine: &Machine, plan: &Plan) -> Result<()> {
    let has_copy = orders::path_of(machine, "dir")?.join(MAP_COPY).exists();
    let filled = plan
        .etcd
        .as_ref()
        .filter(|etcd| !etcd.is_filled && plan.has_map)
        .map(|etcd| fill(machine, plan, has_copy).map(|()| &etcd.name));
    let filled =
        filled.transpose().map_err(|error| Error::Refused(format!("the cluster map is not in the new etcd yet: {error}")))?;
    let is_waiting = plan.sites.iter().any(|site| site.pageserver.is_some_and(|duty| duty.is_starting()));
    let listed = if is_waiting { pageservers(machine, plan).unwrap_or_default() } else { BTreeMap::new() };
    Registry::change(machine, |registry| {
        let Some(plan) = &mut registry.storage else { return Ok(()) };
        plan.has_map |= has_copy;
        plan.etcd.iter_mut().for_each(|etcd| etcd.is_filled |= filled == Some(&etcd.name));
        let starting = plan.sites.iter_mut().flat_map(|site| &mut site.pageserver).filter(|duty| duty.is_starting());
        starting.filter(|duty| listed.contains_key(&duty.id)).for_each(|duty| duty.stage = Stage::Listed);
        Ok(())
    })
}

/// A pageserver without a copy of the map would take all tenants, so a new host lets another one do this.
fn fill(machine: &Machine, plan: &Plan, has_copy: bool) -> Result<()> {
    let others = plan.joined_pageservers();
    if has_copy || others.is_empty() {
        // Until its pageserver has the new CA, it would find the map intact in the earlier etcd.
        let in_use = orders::read(&orders::path_of(machine, "etcd_ca")?)?;
        if plan.etcd.as_ref().is_some_and(|etcd| etcd.authority != in_use.0) {
            return Err(Error::Refused("it is starting".into()));
        }
        return api(machine).rebuild_map().map(drop);
    }
    let rebuilds = |peer: &Peer| Api::with_patience(peer.clone(), API_PATIENCE).rebuild_map().is_ok();
    Err(Error::Refused(match others.iter().any(rebuilds) {
        true => "this machine's pageserver has not read it. `ironpage up` starts that one".into(),
        false => "no pageserver with a copy can write it. If they are all lost, run `ironpage pageserver rebuild-map`".into(),
    }))
}
