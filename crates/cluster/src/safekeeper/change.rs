//! What all commands that change the safekeepers have in common.
//!
//! New safekeepers start before they are in the roster. One write of `cluster.json` then makes the whole change, so a command
//! that fails or is killed has either changed nothing, or leaves the rest to the pageserver.

use super::losses::BranchLoss;
use super::shortfall::restore_in_words;
use super::survey::Survey;
use super::{completion, disk, finish, list, moves};
use crate::cluster::Cluster;
use crate::cluster::lock::ClusterLock;
use crate::daemons::earlier::{self, Earlier};
use crate::daemons::{self, Daemon, launch};
use crate::endpoint;
use crate::error::{Error, Result};
use crate::managed;
use crate::settings::safekeepers::{Entry, Role, Set, name};
use ironpage_endpoint::api::Member;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::sys::Signals;
use ironpage_endpoint::{interrupts, progress};
use ironpage_layout::members::MEMBERS_MAX;
use ironpage_storage_api::moves::Moves;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// A running cluster, locked for a change.
pub(crate) struct Change {
    pub cluster: Cluster,
    pub survey: Survey,
    pub moves: Moves,
    programs: Programs,
    pub signals: Signals,
    lock: ClusterLock,
}

/// What a command has done, or has found under way.
#[derive(Default, Serialize)]
pub struct Outcome {
    pub added: Vec<Member>,
    pub removed: Vec<Member>,
    /// What `abandon` gave up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<BranchLoss>,
}

/// Whether a command waits until the branches have moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    UntilMoved,
    No,
}

#[derive(Serialize)]
#[must_use]
pub struct Changed {
    #[serde(flatten)]
    outcome: Outcome,
    #[serde(flatten)]
    pub listing: list::Listing,
    /// Whether the endpoints that were stopped for the change run again. The change is made either way.
    #[serde(skip)]
    pub ready: Result<()>,
}

/// The operator changes the safekeepers of a cluster that was configured by hand.
pub(crate) fn refuse_if_installed(cluster: &Cluster) -> Result<()> {
    if managed::has_old_roster(cluster) {
        return Err(Error::Refused(format!(
            "{} {}. {}",
            cluster.roster_file().display(),
            managed::OLD_ROSTER,
            managed::GET_ROSTER
        )));
    }
    if cluster.machine().manages_storage() {
        return Ok(());
    }
    let instead = format!("start the new safekeeper on its machine, and edit {}", cluster.roster_file().display())
        + ", as docs/operations/by-hand.md says";
    cluster.refuse_if_installed("this command", &instead)
}

/// Checks that the cluster runs, and that all its processes can follow a change.
pub(crate) fn check_running(cluster: &Cluster) -> Result<Moves> {
    if let Some(plan) = &cluster.settings.restore {
        return Err(plan.refusal());
    }
    let moves = moves::ask(cluster).map_err(|error| {
        match daemons::pageserver(cluster).recovering().filter(|_| daemons::any_runs(cluster)) {
            Some(text) => Error::Refused(format!(
                "the pageserver moves the branches, and is not ready: {text}. If a majority of safekeepers is lost too, {}",
                restore_in_words(cluster)
            )),
            None if cluster.machine().manages_storage() && daemons::pageserver(cluster).answers() => Error::Refused(format!(
                "all pageservers must move their branches, and {error}. If its machine is gone, run `ironpage machine remove NAME --force` first"
            )),
            None => error,
        }
    })?;
    let moves = moves.filter(|_| !cluster.is_of_earlier_release()).ok_or_else(earlier::without_roster)?;
    Earlier::find(cluster)?.map_or(Ok(moves), |earlier| Err(earlier.refusal()))
}

impl Change {
    pub fn begin(dir: &Path) -> Result<Change> {
        refuse_if_installed(&Cluster::open(dir)?)?;
        let programs = Programs::find()?;
        let (mut cluster, lock) = Cluster::locked_with_daemons(dir)?;
        let moves = check_running(&cluster)?;
        // An earlier command may have been killed.
        finish::finish(&mut cluster, Some(&moves), &programs)?;
        let survey = Survey::take(&cluster)?;
        let signals = interrupts::catch()?;
        Ok(Change { cluster, survey, moves, programs, signals, lock })
    }

    pub fn set(&self) -> &Set {
        &self.cluster.settings.safekeepers
    }

    pub fn daemon(&self, entry: &Entry) -> Daemon {
        Daemon::safekeeper(&self.cluster, entry)
    }

    pub fn is_lost(&self, entry: &Entry) -> bool {
        self.daemon(entry).fault().is_some()
    }

    /// Starts a new safekeeper in the seat of each predecessor, or in a new seat for `None`. They are not in the roster yet.
    pub fn start_safekeepers(&mut self, predecessors: &[Option<Entry>], disks: &[PathBuf]) -> Result<Vec<Member>> {
        let lost = predecessors.iter().flatten().filter(|entry| entry.role.is_in_roster() && self.is_lost(entry)).count();
        if self.set().in_roster().count() + predecessors.len() - lost > MEMBERS_MAX {
            return Err(Error::Refused(format!(
                "a cluster has {MEMBERS_MAX} safekeepers at most, with those that are leaving: wait until these have left"
            )));
        }
        let places = self.places(predecessors, disks)?;
        let started =
            predecessors.iter().zip(places).map(|(predecessor, place)| self.start_safekeeper(predecessor.as_ref(), place));
        started.collect::<Result<_>>().inspect_err(|_| {
            // Report the first failure, not one of the cleanup.
            let _ = finish::finish(&mut self.cluster, None, &self.programs);
            progress::line("a new safekeeper did not start, so nothing was changed");
        })
    }

    /// The directories of the new safekeepers; `None` for those in the cluster's directory.
    fn places(&self, predecessors: &[Option<Entry>], disks: &[PathBuf]) -> Result<Vec<Option<PathBuf>>> {
        let (given, count) = (disks, predecessors.len());
        if given.is_empty() {
            return match predecessors.iter().flatten().find(|entry| disk::is_apart(&self.daemon(entry).dir)) {
                Some(entry) => Err(Error::Refused(format!(
                    "{} has a disk of its own, so say where its replacement goes: `--data-dir DIR` for another disk, or \
                     `--data-dir {}` for the cluster's",
                    name(entry.id),
                    self.cluster.dir.display()
                ))),
                None => Ok(vec![None; count]),
            };
        }
        if given.len() != count {
            let found = given.len();
            return Err(Error::Refused(format!("give --data-dir once for each new safekeeper: {count} times, not {found}")));
        }
        (self.set().next_id()..).zip(given).map(|(id, parent)| disk::place_in(&self.cluster, parent, &name(id))).collect()
    }

    fn start_safekeeper(&mut self, predecessor: Option<&Entry>, outside: Option<PathBuf>) -> Result<Member> {
        // A process whose disk hangs may not end, and then keeps its port.
        let vacated = predecessor.filter(|entry| self.is_lost(entry) && self.daemon(entry).kill().is_ok());
        let port_offset = vacated.map_or_else(|| self.cluster.free_safekeeper_offset(), |entry| Ok(entry.port_offset))?;
        let entry = self.cluster.settings.safekeepers.reserve(port_offset, predecessor.map(|entry| entry.seat), outside);
        let daemon = self.daemon(&entry);
        if daemon.dir.symlink_metadata().is_ok() {
            self.cluster.settings.safekeepers.list.pop();
            self.cluster.save()?;
            return Err(Error::Refused(format!(
                "{} exists, and is not this cluster's. Run the command again to take the next number, with `--data-dir DIR` if \
                 you want another disk",
                daemon.dir.display()
            )));
        }
        self.cluster.save()?;
        if let Some(outside) = &entry.outside {
            disk::create_outside(outside, &daemon.dir)?;
        }
        let process = launch::spawn(&daemon, &self.cluster, &self.programs)?;
        daemon.wait_ready(&process, &self.signals)?;
        progress::line(&format!("{} started on {}, pid {}", daemon.name(), daemon.peer.address, process.pid));
        Ok(entry.id)
    }

    /// Makes the change: the `added` get `role`, the `leavers` begin to go, and `edit` does the rest.
    pub fn commit(&mut self, (added, role): (&[Member], Role), leavers: &[Entry], edit: impl FnOnce(&mut Set)) -> Result<()> {
        let mut set = self.set().clone();
        for id in added {
            set.update(*id, |entry| (entry.role, entry.was_ready) = (role, true));
        }
        for leaver in leavers.iter().filter(|leaver| leaver.role.is_in_roster()) {
            let has_lost_port = added.iter().filter_map(|id| set.get(*id)).any(|it| it.port_offset == leaver.port_offset);
            match has_lost_port || self.is_lost(leaver) {
                // Whatever appears at the end of its link later is not its data.
                true => set.update(leaver.id, |entry| (entry.role, entry.outside) = (Role::Retired, None)),
                false => set.update(leaver.id, |entry| entry.role = Role::Leaving),
            }
        }
        edit(&mut set);
        set.serial += 1;
        self.cluster.save_safekeepers(set)?;
        if let Some(note) = launch::restart_note(&self.cluster) {
            progress::line(&note);
        }
        Ok(())
    }

    /// Unlocks the cluster, waits for the change unless the user does not want that, and lists the safekeepers.
    pub fn conclude(self, outcome: Outcome, wait: Wait) -> Result<Changed> {
        let Change { cluster, programs, signals, lock, .. } = self;
        drop(lock);
        if wait == Wait::No {
            progress::line("the pageserver moves the branches; `ironpage safekeeper list` shows how far it is");
        } else {
            completion::wait(&cluster.dir, &programs, &signals)?;
        }
        let (paused, cluster) = (cluster.settings.safekeepers.paused, Cluster::open(&cluster.dir)?);
        let restarted =
            cluster.settings.endpoints.iter().filter(|it| wait == Wait::UntilMoved && paused.endpoints.contains(&it.name));
        let ready = restarted.map(|it| endpoint::wait_started(&cluster, it, &programs, &signals)).fold(Ok(()), Result::and);
        // What was done matters even if an endpoint does not start.
        Ok(Changed { outcome, listing: list::Listing::of(&cluster)?, ready })
    }
}
