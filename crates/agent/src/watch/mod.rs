//! Runs this machine's `ironpage_failover::Node`: its clock, its ballot on the disk, and its `heartbeats`.
//!
//! No heartbeat waits for a disk or for the lock of an endpoint, so a machine that is only busy is not taken for dead.

mod heartbeats;

use crate::machine::events::Events;
use crate::machine::scheduler::Scheduler;
use crate::machine::settings::Machine;
use crate::machine::{failover, service_files};
use crate::mutex::lock;
use ironpage_agent_wire::failover::{Absence, FailoverSettings};
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::log::{self, Level};
use ironpage_failover::{Group, MachineId, Node, Term, Time, Verdict};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

pub const TICK: Duration = Duration::from_millis(50);
const BALLOT_FILE: &str = "ballot.json";
/// An election ends within this time of the last scheduler's silence.
const VACANCY: Duration = Duration::from_secs(10);
/// A relay that restarts is back within this time.
const MINORITY_AFTER: Duration = Duration::from_secs(5);
const ANNOUNCEMENT_PATIENCE: Duration = Duration::from_secs(2);
/// The certificate for heartbeats is read or made anew after this time.
const CALLER_AGE: Duration = Duration::from_secs(600);

pub struct Watch {
    pub own: MachineId,
    pub events: Events,
    began: Instant,
    ballot_file: PathBuf,
    state: Mutex<State>,
}

struct State {
    node: Node,
    settings: FailoverSettings,
    caller: Option<Arc<Scheduler>>,
    /// Why the last attempt to make a `caller` has failed.
    key_problem: Option<String>,
    /// The peers that have a thread, and when the last beat was made that each has answered.
    peers: BTreeMap<MachineId, Time>,
    /// The first tenure in which this process has had the lease. It schedules in no other.
    tenure: Option<Term>,
    /// The last scheduler that it has heard from, and when.
    scheduler: (Option<MachineId>, Time),
    /// When it has last heard a majority of the voters.
    majority_at: Time,
    cannot_save: bool,
}

impl State {
    fn hears_majority(&self, now: Time) -> bool {
        let group = self.node.group();
        group.voters.iter().filter(|id| !self.node.is_silent(**id, now)).count() >= group.majority()
    }
}

impl Watch {
    pub fn new(machine: &Machine) -> Arc<Watch> {
        let (own, ballot_file) = (machine.id(), service_files::private(machine, BALLOT_FILE));
        let ballot = files::read_json(&ballot_file).unwrap_or_else(|_| {
            log::write(Level::Warn, &format!("cannot read {}; the next vote replaces it", ballot_file.display()));
            None
        });
        // A host that does not know its voters must not count on its own vote alone.
        let group = Group { voters: vec![MachineId::HOST, MachineId::UNKNOWN], ..Group::default() };
        let settings = failover::of(machine).unwrap_or(FailoverSettings { group, ..Default::default() });
        let mut node = Node::new(
            own,
            settings.group.clone(),
            ballot.filter(|_| machine.member.is_some() || machine.manages_storage()).unwrap_or_default(),
            Time::ZERO,
        );
        node.edition = edition_of(machine);
        let (caller, key_problem, peers, scheduler, majority_at) = Default::default();
        let state = Mutex::new(State {
            node,
            settings,
            caller,
            key_problem,
            peers,
            tenure: None,
            scheduler,
            majority_at,
            cannot_save: false,
        });
        Arc::new(Watch { own, events: Events::open(machine), began: Instant::now(), ballot_file, state })
    }

    /// The time is read under the lock, so the node never sees it go back.
    fn state(&self) -> (MutexGuard<'_, State>, Time) {
        (lock(&self.state), self.began.elapsed())
    }

    /// Returns once a tenure of this process has ended. Its knowledge of the endpoints is then out of date.
    pub fn run(self: &Arc<Watch>) {
        let watch = self.clone();
        std::thread::spawn(move || watch.save_ballots());
        loop {
            let (mut state, now) = self.state();
            state.node.tick(now);
            state.scheduler = state.node.scheduler(now).map_or(state.scheduler, |id| (Some(id), now));
            if state.hears_majority(now) {
                state.majority_at = now;
            }
            if state.tenure.is_some() && state.tenure != state.node.tenure() {
                return;
            }
            drop(state);
            std::thread::sleep(TICK);
        }
    }

    fn save_ballots(&self) {
        loop {
            std::thread::sleep(TICK / 2);
            let Some(ballot) = self.state().0.node.unsaved() else { continue };
            let saved = files::write_json(&self.ballot_file, &ballot, Lasting::Durable);
            let had_failed = std::mem::replace(&mut self.state().0.cannot_save, saved.is_err());
            match saved {
                Ok(()) => self.state().0.node.note_saved(ballot),
                Err(_) if had_failed => std::thread::sleep(10 * TICK),
                Err(error) => log::write(Level::Error, &format!("this machine cannot vote for a new scheduler: {error}")),
            }
        }
    }

    /// Takes the machine's present settings, and begins the heartbeats to new peers.
    pub fn refresh(self: &Arc<Watch>, machine: &Machine) {
        let Some(settings) = failover::of(machine) else { return };
        let is_due = self.state().0.caller.as_ref().is_none_or(|caller| caller.made_at.elapsed() >= CALLER_AGE);
        let caller = (is_due && !settings.contacts.is_empty()).then(|| Scheduler::of(machine));
        let (mut state, now) = self.state();
        state.key_problem = caller.as_ref().and_then(|made| made.as_ref().err()).map(ToString::to_string);
        state.caller = caller.and_then(Result::ok).map(Arc::new).or(state.caller.take());
        // Another thread may have read later settings meanwhile.
        let has_same_host = !settings.contacts.is_empty() && settings.host_since == state.settings.host_since;
        if has_same_host && edition_of(machine) < state.node.edition {
            return;
        }
        state.node.edition = edition_of(machine);
        state.node.regroup(settings.group.clone(), now);
        state.scheduler.0.take_if(|id| !settings.group.candidates.contains(id));
        for peer in settings.group.peers_of(self.own) {
            let watch = self.clone();
            if !state.peers.contains_key(&peer) && std::thread::Builder::new().spawn(move || watch.call(peer)).is_ok() {
                state.peers.insert(peer, Time::ZERO);
            }
        }
        state.settings = settings;
    }

    /// Why this process sends no heartbeats, if a damaged key is the reason.
    pub fn key_problem(&self) -> Option<String> {
        let (state, _) = self.state();
        state.key_problem.clone().filter(|_| state.caller.is_none())
    }

    pub fn set_able(&self, is_able: bool) {
        let (mut state, _) = self.state();
        state.node.is_able = is_able && !state.cannot_save;
    }

    pub fn settings(&self) -> FailoverSettings {
        self.state().0.settings.clone()
    }

    /// The tenure of this process, while it has the lease.
    pub fn lease(&self) -> Option<Term> {
        let (mut state, now) = self.state();
        let tenure = state.node.tenure().filter(|_| state.node.has_lease(now))?;
        (*state.tenure.get_or_insert(tenure) == tenure).then_some(tenure)
    }

    /// The last scheduler that this process has heard from.
    pub fn scheduler(&self) -> Option<MachineId> {
        self.state().0.scheduler.0
    }

    pub fn has_scheduler_besides(&self, machine: MachineId) -> bool {
        let (state, now) = self.state();
        state.node.scheduler(now).is_some_and(|scheduler| scheduler != machine)
    }

    /// For how long it has heard from no scheduler.
    pub fn vacancy(&self) -> Duration {
        let (state, now) = self.state();
        now - state.scheduler.1
    }

    /// Whether this machine is among a majority that has a scheduler, or is about to elect one.
    pub fn expects_scheduler(&self) -> bool {
        let (state, now) = self.state();
        state.node.group().candidates.len() > 1 && state.hears_majority(now) && now < state.scheduler.1 + VACANCY
    }

    /// Whether the other machines take this one for dead by now, if they run.
    pub fn is_in_minority(&self) -> bool {
        let (state, now) = self.state();
        let group = state.node.group();
        group.voters.len() > 1 && !group.is_paused && now >= state.majority_at + MINORITY_AFTER
    }

    pub fn is_out_of_service(&self) -> bool {
        let (state, now) = self.state();
        state.node.is_out_of_service(now)
    }

    pub fn able_candidates(&self) -> BTreeSet<MachineId> {
        let (state, now) = self.state();
        state.node.able_candidates(now).collect()
    }

    pub fn verdicts(&self) -> BTreeMap<MachineId, Verdict> {
        self.state().0.node.verdicts().clone()
    }

    /// Whether the machine's work goes to others.
    pub fn has_failed(&self, machine: MachineId) -> bool {
        self.state().0.node.verdicts().get(&machine).is_some_and(|verdict| verdict.is_enforced)
    }

    pub fn is_silent(&self, machine: MachineId) -> bool {
        let (state, now) = self.state();
        state.node.is_silent(machine, now)
    }

    /// Whether a call to the machine would only run out of time.
    pub fn is_gone(&self, machine: MachineId) -> bool {
        let (state, now) = self.state();
        state.node.verdicts().contains_key(&machine) && state.node.is_silent(machine, now)
    }

    /// Returns once the peers that answer know of it.
    pub fn announce(&self, absence: Absence) {
        let (mut state, began) = self.state();
        state.node.announce(absence, began);
        drop(state);
        let is_pending = || {
            let (state, now) = self.state();
            now < began + ANNOUNCEMENT_PATIENCE
                && state.peers.iter().any(|(id, at)| *at < began && !state.node.is_silent(*id, now))
        };
        while is_pending() {
            std::thread::sleep(TICK);
        }
    }
}

fn edition_of(machine: &Machine) -> u64 {
    machine.member.as_ref().and_then(|member| member.cluster.edition).map_or(0, |edition| edition.serial)
}
