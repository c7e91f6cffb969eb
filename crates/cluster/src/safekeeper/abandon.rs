//! `ironpage safekeeper abandon`: goes on after a majority of safekeepers was lost for good. This is the only command that can
//! give up acknowledged commits.

use super::change::{Change, Changed, Outcome, Wait, check_running, refuse_if_installed};
use super::disk::replace_command;
use super::losses::{self, BranchLoss};
use super::shortfall::Shortfall;
use super::{moves, on_machines};
use crate::catalogue;
use crate::cluster::Cluster;
use crate::daemons::Daemon;
use crate::error::{Error, Result};
use crate::follow::follower;
use crate::settings::safekeepers::{Entry, Paused, Role, joined, name, names};
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_agent::machine::hosted;
use ironpage_agent::machine::quorum::spare;
use ironpage_agent::machine::shutdown;
use ironpage_endpoint::api::Member;
use ironpage_endpoint::commands::Stop;
use ironpage_endpoint::names::MAIN;
use ironpage_endpoint::progress;
use ironpage_endpoint::state::State;
use ironpage_storage_api::moves::Moves;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const HAND_OVER_MAX: Duration = Duration::from_secs(10);

/// Reports what would be lost, and goes on only if `confirm` then succeeds.
pub fn abandon(
    dir: &Path,
    ids: &BTreeSet<Member>,
    confirm: impl FnOnce(&Cluster) -> Result<()>,
    disks: &[PathBuf],
    wait: Wait,
) -> Result<Changed> {
    // Ask without the lock: the user may take long, and the process monitor needs it.
    let cluster = Cluster::open(dir)?;
    refuse_if_installed(&cluster)?;
    let shown = examine(&cluster, ids, &check_running(&cluster)?)?;
    if let Some(accounts) = &shown {
        progress::line(&format!("Without {}:", names(ids)));
        losses::in_words(accounts).iter().for_each(|line| progress::line(&format!("  {line}")));
        if accounts.is_empty() {
            progress::line("  no commit is lost, because only the tenants' generation records lack a majority");
        } else {
            progress::line(
                "Their running endpoints stop at once, which empties unlogged tables. A branch with logical replication \
                 slots or subscriptions, or without an up-to-date survivor, continues as after a restore. That drops its slots, and \
                 disables its subscriptions: the endpoint's log says how to subscribe again.",
            );
        }
        confirm(&cluster)?;
    }
    let mut change = Change::begin(dir)?;
    let mut outcome = Outcome { removed: ids.iter().copied().collect(), ..Outcome::default() };
    let lost: Vec<Entry> = ids.iter().filter_map(|id| change.set().get(*id)).cloned().collect();
    let Some(mut accounts) = examine(&change.cluster, ids, &change.moves)? else {
        progress::line(&format!("an earlier command has already taken {} out of the cluster", names(ids)));
        outcome.added = lost.iter().filter_map(|entry| Some(change.set().successor(entry)?.id)).collect();
        return change.conclude(outcome, wait);
    };
    let shown: Option<BTreeSet<_>> = shown.map(|shown| shown.iter().map(|account| account.id).collect());
    if !shown.is_some_and(|shown| accounts.iter().all(|account| shown.contains(&account.id))) {
        return Err(Error::Refused("more branches have lost their majority meanwhile: run the command again to see them".into()));
    }
    let is_affected = |it: &Endpoint| accounts.iter().any(|loss| loss.tenant == it.tenant && loss.name == it.branch);
    if let Some(endpoint) = hosted::elsewhere(&change.cluster.machine()).into_iter().find(is_affected) {
        return Err(Error::Refused(format!(
            "endpoint {} runs on another machine, and may have seen WAL that would be given up: run `ironpage control suspend` first",
            endpoint.name
        )));
    }
    let predecessors: Vec<_> = lost.iter().filter(|entry| entry.role.stays()).cloned().map(Some).collect();
    let is_managed = change.cluster.machine().manages_storage();
    outcome.added =
        if is_managed { on_machines::start_successors(&change, ids)? } else { change.start_safekeepers(&predecessors, disks)? };
    let all: BTreeSet<_> = ids.union(&change.set().abandoned).copied().collect();
    let may_shrink = accounts.iter().any(BranchLoss::may_shrink);
    if may_shrink {
        wait_for_writers(&change.cluster, &all);
    }
    pause_writers(&mut change.cluster, &accounts)?;
    let later = losses::ask(&change.cluster, &all)?;
    if accounts.iter_mut().fold(may_shrink, |is_news, account| account.update(&later) || is_news) {
        progress::line("The final report, now that the endpoints have stopped:");
        losses::in_words(&accounts).iter().for_each(|line| progress::line(&format!("  {line}")));
    }
    if is_managed {
        on_machines::mark_abandoned(&change, &all)?;
        let Paused { endpoints, followers } = std::mem::take(&mut change.cluster.settings.safekeepers.paused);
        let commands =
            endpoints.iter().filter(|name| change.cluster.endpoint(name).is_ok()).map(|name| format!("endpoint start {name}"));
        commands
            .chain(followers.iter().map(|tenant| format!("follow --tenant {tenant}")))
            .for_each(|it| progress::line(&format!("afterwards, run `ironpage {it}`")));
        return change.conclude(Outcome { losses: accounts, ..outcome }, wait);
    }
    change.commit((&outcome.added, Role::Staying), &lost, |set| set.abandoned.extend(ids))?;
    let cluster = &change.cluster;
    if cluster.endpoint(MAIN).is_ok_and(|main| !cluster.machine().runs(main)) && !change.set().paused.endpoints.contains(MAIN) {
        progress::line("endpoint main does not run: `ironpage up` starts it once the branches have moved");
    }
    change.conclude(Outcome { losses: accounts, ..outcome }, wait)
}

/// Checks that these safekeepers are a lost majority, and returns what that costs. `None` if they have been abandoned before.
fn examine(cluster: &Cluster, ids: &BTreeSet<Member>, moves: &Moves) -> Result<Option<Vec<BranchLoss>>> {
    let set = &cluster.settings.safekeepers;
    let entries = ids.iter().map(|id| set.find(*id)).collect::<Result<Vec<_>>>()?;
    let new: Vec<_> = entries.into_iter().flatten().filter(|entry| !set.abandoned.contains(&entry.id)).collect();
    let is_needed = |entry: &Entry| entry.role.is_in_roster() || moves::need(moves, entry.id);
    // On servers, a successor at the same address takes its predecessor off the list.
    let is_member = |id: &Member| {
        !set.abandoned.contains(id) && moves.safekeepers.iter().any(|load| load.id == *id && load.branches + load.registers > 0)
    };
    if !new.iter().any(is_needed) && !ids.iter().any(is_member) {
        return Ok(None);
    }
    new.iter().filter(|entry| entry.role.is_in_roster()).try_for_each(|entry| check_lost(cluster, entry))?;
    let all: BTreeSet<_> = ids.union(&set.abandoned).copied().collect();
    let shortfall = Shortfall::find(cluster, &catalogue::branches(cluster)?);
    if let Some(shortfall) = shortfall.as_ref().filter(|shortfall| !shortfall.lost.is_subset(&all)) {
        let (others, all) = (names(shortfall.lost.difference(&all)), joined(shortfall.lost.union(ids), " "));
        return Err(Error::Refused(format!("the lost majority also includes {others}: run `ironpage safekeeper abandon {all}`")));
    }
    let accounts = losses::ask(cluster, &all)?;
    // The registers may not have followed an earlier change yet.
    let holders: Vec<_> = moves.safekeepers.iter().filter(|load| load.registers > 0).map(|load| load.id).collect();
    if shortfall.is_none() && accounts.is_empty() && (holders.is_empty() || spare(&holders, |id| !all.contains(&id)) >= 0) {
        let commands: Vec<_> = ids.iter().map(|id| format!("`ironpage safekeeper replace {id}`")).collect();
        return Err(Error::Refused(format!(
            "every branch still has a majority, so no commit has to be given up: run {}",
            commands.join(", and then ")
        )));
    }
    let silent: BTreeSet<_> = accounts.iter().flat_map(|account| &account.silent).collect();
    if !silent.is_empty() {
        return Err(Error::Refused(format!(
            "there is no answer from {}, which may have commits that would be given up: run `ironpage up` first",
            names(silent)
        )));
    }
    Ok(Some(accounts))
}

fn check_lost(cluster: &Cluster, entry: &Entry) -> Result<()> {
    let daemon = Daemon::safekeeper(cluster, entry);
    if daemon.is_managed {
        return on_machines::check_lost(cluster, entry);
    }
    if daemon.fault().is_some() {
        return Ok(());
    }
    let (state, instead) = match daemon.process()? {
        Some(_) => (
            "still runs",
            format!("if a majority of the copies is good, {} replaces it without a loss", replace_command(&daemon)),
        ),
        None => ("is only down", "`ironpage up` starts it".into()),
    };
    Err(Error::Refused(format!(
        "{} {state}, and may have commits that would be given up: {instead}. If its disk can only be read, copy its \
         directory to another with `cp -a`. If its data is of no use, move {} away first",
        name(entry.id),
        daemon.dir.display()
    )))
}

/// Gives running endpoints the time to send their WAL to a survivor. A restarted survivor accepts that only after a new safekeeper
/// has confirmed its disk.
fn wait_for_writers(cluster: &Cluster, lost: &BTreeSet<Member>) {
    progress::line("waiting for the endpoints to pass their last commits to a survivor");
    let deadline = Instant::now() + HAND_OVER_MAX;
    while Instant::now() < deadline && losses::ask(cluster, lost).is_ok_and(|all| all.iter().any(BranchLoss::may_shrink)) {
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Stops the primaries, replicas and followers of these branches at once. They have seen WAL that may be given up.
fn pause_writers(cluster: &mut Cluster, accounts: &[BranchLoss]) -> Result<()> {
    let is_affected = |endpoint: &&Endpoint| {
        let timeline = State::read(&cluster.machine().paths(endpoint)).ok().flatten().and_then(|state| state.timeline);
        let is_on = |it: &BranchLoss| timeline == Some(it.id) || (it.tenant == endpoint.tenant && it.name == endpoint.branch);
        endpoint.point().is_none() && cluster.machine().runs(endpoint) && accounts.iter().any(is_on)
    };
    let endpoints: Vec<Endpoint> = cluster.all_endpoints().iter().filter(is_affected).cloned().collect();
    let mut followers = follower::all(cluster);
    followers
        .retain(|follower| follower.should_run() && accounts.iter().any(|it| it.tenant == follower.tenant && it.name == MAIN));
    // Record them first, so that they start again even if this command is killed.
    let Paused { endpoints: names, followers: tenants } = &mut cluster.settings.safekeepers.paused;
    names.extend(endpoints.iter().map(|endpoint| endpoint.name.clone()));
    tenants.extend(followers.iter().map(|follower| follower.tenant.clone()));
    cluster.save()?;
    for endpoint in &endpoints {
        shutdown::stop_endpoint(&cluster.machine(), endpoint, Stop::Immediate)?;
        progress::line(&format!("endpoint {} stopped", endpoint.name));
    }
    for follower in &followers {
        follower.stop()?;
        progress::line(&format!("follower of tenant {} stopped", follower.tenant));
    }
    Ok(())
}
