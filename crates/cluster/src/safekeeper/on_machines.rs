//! `ironpage safekeeper add|remove|replace|abandon` in a cluster that `ironpage init` has set up. A command changes the scheduler's plan or the
//! safekeeper list, and the agents do the rest.

use super::change::{Change, Changed, Outcome, Wait};
use super::damage::check_copies;
use super::moves;
use super::replace::check_majorities;
use super::shortfall::some_branches;
use super::survey::Survey;
use crate::cluster::Cluster;
use crate::control::agent;
use crate::daemons::Daemon;
use crate::error::{Error, Result};
use crate::managed;
use crate::settings::safekeepers::{Entry, name};
use ironpage_agent::machine::quorum::spare;
use ironpage_agent::machine::registry::Registry;
use ironpage_agent::machine::storage::plan::{self, Duty, Plan, Site, Stage};
use ironpage_agent::machine::storage::{daemons, orders};
use ironpage_agent_wire::machines::Role;
use ironpage_endpoint::api::Member;
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::{Error as EndpointError, progress};
use ironpage_layout::NodeId;
use ironpage_layout::members::{Members, Roster};
use std::collections::BTreeSet;
use std::path::Path;

const JOIN: &str = "let another machine join with the role safekeeper";

pub fn add(dir: &Path, on: Option<&str>, copies: Option<usize>, wait: Wait) -> Result<Changed> {
    if on.is_none() && copies.is_none() {
        return Err(Error::Refused(format!("each machine has one safekeeper at most: {JOIN}, or add --on MACHINE")));
    }
    let (change, mut added) = (Change::begin(dir)?, Vec::new());
    if let Some(on) = on {
        let site = site_named(&change, on)?;
        if let Some(duty) = site.safekeeper.filter(|duty| duty.stage == Stage::Listed) {
            return Err(Error::Refused(format!("machine {on} has {} already", name(duty.id))));
        }
        // The new one would take its address.
        if let Some(duty) = site.safekeeper.filter(|duty| change.set().get(duty.id).is_some()) {
            check_others(&change.cluster, &change.survey, duty.id)?;
        }
        added.push(start(&change, &site, None)?);
    }
    if let Some(copies) = copies {
        resize(&change, None, copies)?;
    }
    change.conclude(Outcome { added, ..Outcome::default() }, wait)
}

pub fn remove(dir: &Path, id: Member, copies: Option<usize>, wait: Wait) -> Result<Changed> {
    let change = Change::begin(dir)?;
    if let Some(entry) = change.set().get(id) {
        check_majorities(&change, entry)?;
        resize(&change, Some(id), copies.unwrap_or(change.set().copies))?;
    } else {
        if moves::need(&change.moves, id) || change.moves.serial != Some(change.set().serial) {
            return Err(Error::Refused(format!(
                "the safekeeper list lacks {}, but branches may still need it: put its line back, or see `ironpage safekeeper list`",
                name(id)
            )));
        }
        has_left(&change, id)?;
        edit(&change, |plan, _| {
            plan.retire(Role::Safekeeper, id);
            Ok(())
        })?;
    }
    change.conclude(Outcome { removed: vec![id], ..Outcome::default() }, wait)
}

/// Without `on`, the new safekeeper is on the machine of the old one.
pub fn replace(dir: &Path, id: Member, on: Option<&str>, wait: Wait) -> Result<Changed> {
    let change = Change::begin(dir)?;
    let Some(entry) = change.set().get(id).filter(|entry| entry.role.stays()).cloned() else {
        has_left(&change, id)?;
        return change.conclude(Outcome { removed: vec![id], ..Outcome::default() }, wait);
    };
    check_majorities(&change, &entry)?;
    let has_its_address = |site: &Site| site.safekeeper.map(|duty| duty.address) == entry.address;
    let site = match on {
        Some(on) => site_named(&change, on)?,
        None => {
            let own = managed::plan(&change.cluster.machine())?.and_then(|plan| plan.sites.into_iter().find(has_its_address));
            own.ok_or_else(|| {
                Error::Refused(format!("{} is on no machine of the cluster: {JOIN}, or add --on MACHINE", name(id)))
            })?
        }
    };
    if has_its_address(&site) {
        check_others(&change.cluster, &change.survey, id)?;
    }
    let successor = match site.safekeeper.filter(|duty| duty.id != id && duty.stage == Stage::Listed) {
        Some(duty) => resize(&change, Some(id), change.set().copies).map(|()| duty.id)?,
        None => start(&change, &site, Some(id))?,
    };
    progress::line(&format!("{} takes the place of {}", name(successor), name(id)));
    change.conclude(Outcome { added: vec![successor], removed: vec![id], ..Outcome::default() }, wait)
}

fn has_left(change: &Change, id: Member) -> Result<()> {
    if managed::plan(&change.cluster.machine())?.is_none_or(|plan| id > plan.highest_safekeeper) {
        return Err(Error::Refused(format!("there is no {}: `ironpage safekeeper list` shows all", name(id))));
    }
    progress::line(&format!("{} is leaving the cluster already, or has left", name(id)));
    Ok(())
}

/// Refuses to stop a safekeeper before its branches have moved, unless each has a majority without it.
pub(crate) fn check_others(cluster: &Cluster, with_it: &Survey, id: Member) -> Result<()> {
    let mut survey = with_it.clone();
    with_it.branches.iter().for_each(|branch| survey.discount(id, branch.id));
    let short =
        some_branches(survey.branches.iter().filter(|branch| survey.failures_survived(branch).is_some_and(|more| more < 0)));
    let registers = spare(&cluster.settings.safekeepers.staying(), |other| other != id && survey.answers(other)) < 0
        || moves::ask(cluster).is_ok_and(|moves| moves.is_some_and(|moves| !moves.registers.is_empty()));
    match short.or(registers.then(|| "the tenants' generation records".into())) {
        Some(short) => Err(Error::Refused(format!(
            "{} would stop at once, and {short} would then lack a majority: repair the other safekeepers first",
            name(id)
        ))),
        None => check_copies(cluster, with_it, id),
    }
}

/// A safekeeper counts as lost if its agent says so, or if its machine was removed and it has a successor.
pub(super) fn check_lost(cluster: &Cluster, entry: &Entry) -> Result<()> {
    let (name, all) = (name(entry.id), agent::machines(&cluster.machine())?);
    let why = match all.iter().find(|report| report.daemons.contains(&name)) {
        _ if Daemon::safekeeper(cluster, entry).answers() => "still runs, and may have commits that would be given up".into(),
        Some(report) if report.problems.iter().any(|problem| problem.contains(daemons::LOST)) => return Ok(()),
        Some(report) => format!(
            "may only be down: run `ironpage up` on machine {}. If its data is of no use, move its directory away. If the machine is gone, remove it with --force, and {JOIN}",
            report.name
        ),
        None if entry.role.stays() => format!("has no successor: first {JOIN}"),
        None => return Ok(()),
    };
    Err(Error::Refused(format!("{name} {why}")))
}

/// Starts a new safekeeper on the machine of each lost one that still has a machine.
pub(super) fn start_successors(change: &Change, lost: &BTreeSet<Member>) -> Result<Vec<Member>> {
    let plan = managed::plan(&change.cluster.machine())?.unwrap_or_default();
    lost.iter().filter_map(|id| Some(start(change, plan.site_of(Role::Safekeeper, *id)?, Some(*id)))).collect()
}

/// The scheduler takes them off the list again once all branches have moved.
pub(super) fn mark_abandoned(change: &Change, lost: &BTreeSet<Member>) -> Result<()> {
    edit(change, |_, roster| {
        roster.safekeepers.retain(|line| !lost.contains(&line.id.0));
        roster.abandoned = Members::try_from_iter(lost.iter().copied().map(NodeId)).ok_or("too many safekeepers are named")?;
        Ok(())
    })
}

fn site_named(change: &Change, name: &str) -> Result<Site> {
    let registry = Registry::read(&change.cluster.machine())?;
    let site = registry.id_of(name).and_then(|id| registry.storage.as_ref()?.site(id).cloned());
    site.ok_or_else(|| {
        Error::Refused(format!(
            "no machine '{}' has joined with the role safekeeper or pageserver: see `ironpage machine list`",
            printable(name)
        ))
    })
}

/// Changes the plan or the list under the registry's lock.
fn edit<T>(change: &Change, edit: impl FnOnce(&mut Plan, &mut Roster) -> std::result::Result<T, String>) -> Result<T> {
    let (machine, missing) = (change.cluster.machine(), || EndpointError::Refused("run `ironpage init` first".into()));
    Ok(Registry::change(&machine, |registry| {
        let plan = registry.storage.as_mut().ok_or_else(missing)?;
        let mut roster = orders::roster(&machine, plan)?.ok_or_else(missing)?;
        let (before, done) = (roster.clone(), edit(plan, &mut roster).map_err(EndpointError::Refused)?);
        if roster != before {
            orders::write_roster(&machine, &Roster { serial: before.serial + 1, ..roster })?;
        }
        Ok(done)
    })?)
}

/// Returns the new safekeeper's id once the list has it.
fn start(change: &Change, site: &Site, replaces: Option<Member>) -> Result<Member> {
    let machine = change.cluster.machine();
    let registry = Registry::read(&machine)?;
    if let Some(silent) =
        agent::machines(&machine)?.iter().find(|it| it.load.is_none() && registry.id_of(&it.name) == Some(site.machine))
    {
        return Err(Error::Refused(format!(
            "machine {0} does not answer. Run `ironpage up` there. If it is gone, run `ironpage machine remove {0} --force`, and {JOIN}",
            silent.name
        )));
    }
    let id = edit(change, |plan, roster| {
        if plan.site(site.machine).map(|now| now.safekeeper) != Some(site.safekeeper) {
            return Err("the machine has changed meanwhile: repeat the command".into());
        }
        let duty = plan.assign(site.machine, Role::Safekeeper, None, &plan::addresses(Some(roster)))?;
        duty.stage = Stage::Starting { replaces };
        Ok(duty.id)
    })?;
    let is_listed =
        |plan: &Plan| !plan.site(site.machine).and_then(|site| site.safekeeper.as_ref()).is_some_and(Duty::is_starting);
    managed::wait_for_plan(&machine, Some(&change.signals), &format!("{} has not started", name(id)), is_listed).map(|()| id)
}

fn resize(change: &Change, leaver: Option<Member>, copies: usize) -> Result<()> {
    edit(change, |_, roster| {
        roster.safekeepers.iter_mut().for_each(|line| line.is_leaving |= Some(line.id) == leaver.map(NodeId));
        let staying = roster.staying();
        let working = staying.ids().filter(|id| change.survey.answers(id.0) || change.set().get(id.0).is_none()).count();
        roster.copies = copies;
        match leaver.is_none_or(|id| change.survey.answers(id)) {
            _ if staying.len() < copies => {
                Err(format!("{copies} copies need {copies} safekeepers, and {} would be left: first {JOIN}", staying.len()))
            }
            true if working < staying.len() => {
                Err("a safekeeper that would stay does not answer: repair or remove that one first".into())
            }
            _ => Ok(()),
        }
    })
}
