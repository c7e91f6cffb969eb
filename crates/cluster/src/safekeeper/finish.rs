//! Completes a change once the pageserver has done its part: retires and deletes safekeepers, and starts paused writers again.
//!
//! A safekeeper goes in two steps. It leaves the roster when nothing needs it. Its directory is deleted only if the pageserver
//! still says so under the new roster, in case a branch's first start chose it meanwhile.

use super::disk;
use super::moves::{self, Progress, need};
use crate::cluster::Cluster;
use crate::daemons::Daemon;
use crate::endpoint;
use crate::error::Result;
use crate::follow::follower;
use crate::settings::safekeepers::{Entry, Paused, Role, Set};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::progress;
use ironpage_storage_api::moves::Moves;
use std::time::Duration;

/// How often, and how many times, `up` asks a pageserver that has just started.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const LOOKS_MAX: usize = 60;

/// The set after the steps that `moves` allows, and the safekeepers that are no longer in it.
fn next(set: &Set, moves: Option<&Moves>) -> (Set, Vec<Entry>) {
    let moves = moves.filter(|moves| moves.serial == Some(set.serial));
    let is_free = |id| moves.is_some_and(|moves| !need(moves, id));
    let is_done = moves.is_some_and(|moves| Progress::of(moves).is_done());
    let is_gone = |entry: &Entry| match entry.role {
        Role::Reserved => true,
        Role::Retired => is_free(entry.id) && !set.abandoned.contains(&entry.id),
        _ => false,
    };
    let mut next = set.clone();
    let gone = next.list.extract_if(.., |entry| is_gone(entry)).collect();
    for entry in &mut next.list {
        match entry.role {
            Role::Leaving if is_free(entry.id) => (entry.role, next.serial) = (Role::Retired, set.serial + 1),
            Role::Joining if is_done => entry.role = Role::Staying,
            _ => {}
        }
    }
    if is_done && !set.abandoned.is_empty() && set.abandoned.iter().all(|id| is_free(*id)) {
        (next.abandoned, next.serial) = (Default::default(), set.serial + 1);
    }
    if set.abandoned.is_empty() {
        next.paused = Paused::default();
    }
    (next, gone)
}

/// Whether [`finish`] would do something.
pub fn is_due(set: &Set, moves: &Moves) -> bool {
    next(set, Some(moves)).0 != *set
}

/// Takes the steps that `moves` allows. Each can be repeated after a kill. The caller holds the cluster's lock.
pub fn finish(cluster: &mut Cluster, moves: Option<&Moves>, programs: &Programs) -> Result<()> {
    if cluster.installed().is_some() {
        return Ok(());
    }
    cluster.write_roster()?;
    let set = cluster.settings.safekeepers.clone();
    let (next, gone) = next(&set, moves);
    if next == set {
        return Ok(());
    }
    for entry in &gone {
        remove(cluster, entry);
    }
    if next.paused != set.paused {
        resume(cluster, &set.paused, programs);
    }
    cluster.save_safekeepers(next)
}

/// Asks the pageserver if a change is under way, and takes the next step. The caller holds the cluster's lock.
pub fn look(cluster: &mut Cluster, programs: &Programs) -> Result<Option<Moves>> {
    // If the pageserver is down, the next look goes on.
    let moves = if cluster.settings.safekeepers.is_settled() { None } else { moves::ask(cluster).ok().flatten() };
    finish(cluster, moves.as_ref(), programs).map(|()| moves)
}

/// Completes a change whose branches have all moved. Does not wait for others. The caller holds the cluster's lock.
pub fn if_moved(cluster: &mut Cluster, programs: &Programs) -> Result<()> {
    for _ in 0..LOOKS_MAX {
        let Some(moves) = look(cluster, programs)? else { break };
        if cluster.settings.safekeepers.is_settled() || moves.branches.iter().any(|branch| branch.members != branch.wanted) {
            break;
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// A broken disk may not let anything be deleted. That must not hold up the change, so this only warns.
fn remove(cluster: &Cluster, entry: &Entry) {
    let daemon = Daemon::safekeeper(cluster, entry);
    let name = daemon.name();
    match daemon.kill().and_then(|()| disk::remove(&daemon, entry)) {
        // The log of a safekeeper that did not start stays, because the error names it.
        Ok(()) if entry.role == Role::Reserved => {}
        Ok(()) => {
            daemon.remove_logs();
            progress::line(&format!("{name} has left the cluster"));
        }
        Err(error) => {
            let dir = daemon.dir.display();
            progress::line(&format!("warning: {name} has left the cluster, but you have to remove {dir} yourself: {error}"));
        }
    }
}

/// Starts the writers without waiting for them. If one fails, `status` and its log say why.
fn resume(cluster: &Cluster, paused: &Paused, programs: &Programs) {
    let report = |name: String, started: Result<()>| match started {
        Ok(()) => progress::line(&format!("{name} starts again")),
        Err(error) => progress::line(&format!("warning: {name} does not start again: {error}")),
    };
    for endpoint in cluster.settings.endpoints.iter().filter(|endpoint| paused.endpoints.contains(&endpoint.name)) {
        // A user may have started another endpoint on the branch meanwhile, which this one would fence.
        let mut writers = cluster.endpoints_of(&endpoint.tenant, &endpoint.branch).filter(|other| other.at.is_none());
        if endpoint.is_replica() || !writers.any(|writer| cluster.machine().runs(writer)) {
            report(format!("endpoint {}", endpoint.name), endpoint::spawn(cluster, endpoint, programs));
        }
    }
    for follower in follower::all(cluster).iter().filter(|follower| paused.followers.contains(&follower.tenant)) {
        if matches!(follower.process(), Ok(None)) {
            report(format!("the follower of tenant {}", follower.tenant), follower.spawn(cluster).map(drop));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_storage_api::moves::{Load, MovingBranch};

    /// Safekeeper 4 takes the place of 3, which gets this role.
    fn replacing(role: Role) -> Set {
        let mut set = Set::founding();
        set.reserve(6, Some(3), None);
        (set.list[2].role, set.list[3].role) = (role, Role::Staying);
        set
    }

    fn moves(set: &Set, branches_at_3: usize) -> Moves {
        let safekeepers = vec![Load { id: 3, branches: branches_at_3, registers: 0 }];
        Moves { serial: Some(set.serial), safekeepers, ..Moves::default() }
    }

    #[test]
    fn a_directory_is_deleted_only_when_unused_under_two_safekeeper_lists() {
        let leaving = replacing(Role::Leaving);
        assert!(!is_due(&leaving, &moves(&leaving, 1)));
        assert_eq!(next(&leaving, None), (leaving.clone(), Vec::new()));
        let (retired, gone) = next(&leaving, Some(&moves(&leaving, 0)));
        assert_eq!((retired.list[2].role, retired.serial, gone.len()), (Role::Retired, leaving.serial + 1, 0));
        assert!(!is_due(&retired, &moves(&leaving, 0)), "an answer about the earlier roster");
        assert!(!is_due(&retired, &moves(&retired, 1)));
        let (settled, gone) = next(&retired, Some(&moves(&retired, 0)));
        assert!(settled.is_settled() && gone == retired.list[2..3]);
    }

    #[test]
    fn writers_stay_paused_until_their_branches_have_all_copies_again() {
        let mut set = replacing(Role::Retired);
        set.abandoned.insert(3);
        set.paused.endpoints.insert("main".into());
        let (tenant, name, id) = ("main".into(), "main".into(), Default::default());
        let alone = MovingBranch { tenant, name, id, members: vec![1], wanted: vec![1, 2, 4], obstacle: None };
        assert!(!is_due(&set, &Moves { branches: vec![alone], ..moves(&set, 0) }));
        let (moved, _) = next(&set, Some(&moves(&set, 0)));
        assert!(moved.abandoned.is_empty() && moved.paused == set.paused && moved.serial > set.serial);
        assert!(next(&moved, Some(&moves(&moved, 0))).0.is_settled());
    }
}
