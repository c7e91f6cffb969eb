//! The scheduler's answer to verdicts: it has the tenants of failed machines moved, and records events. Each `delegate` moves its endpoint.

use super::Server;
use crate::fleet::outlook;
use crate::machine::settings::Machine;
use crate::machine::storage::Kind;
use crate::machine::storage::plan::{Site, Stage};
use crate::watch::TICK;
use ironpage_agent_wire::machines::MachineId;
use ironpage_endpoint::api::Api;
use ironpage_failover::{Cause, Term};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const API_PATIENCE: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// A tenant may have been on its way to a failed pageserver, or the map may have been rebuilt from an older copy.
const REPEAT_AFTER: Duration = Duration::from_secs(30);
/// Both pauses are this much longer for a pageserver that works.
const LEISURE: u32 = 8;
/// A pageserver on a living machine gets this long to restart.
const DOWN_TIME: Duration = Duration::from_secs(15);
/// Events follow within this time of their cause.
const EVENTS_EVERY: Duration = Duration::from_millis(200);
const OUTLOOK_EVERY: Duration = Duration::from_secs(30);
/// Number of tenants that an event names.
const NAMED_MAX: usize = 5;

#[derive(Clone, Copy)]
struct State {
    machine: MachineId,
    pageserver: u64,
    has_failed: bool,
}

impl Server {
    /// Waits for the lease, and opens the office.
    pub(super) fn take_office(&self) {
        let fleet = &self.context.fleet;
        while !self.context.office.is_held() {
            if let Some(tenure) = fleet.watch.lease()
                && let Ok(machine) = self.machine()
            {
                return self.open_office(&machine, tenure);
            }
            std::thread::sleep(TICK);
        }
    }

    pub(super) fn keep_tenants(&self) {
        // For each machine, what the pageservers were last told, and when that is due again.
        let (mut told, mut down_since) = (BTreeMap::<MachineId, (bool, Instant)>::new(), BTreeMap::new());
        loop {
            let is_due =
                |it: &State| told.get(&it.machine).is_none_or(|last| last.0 != it.has_failed || Instant::now() >= last.1);
            let due = self.states(&mut down_since).into_iter().filter(is_due).max_by_key(|it| it.has_failed);
            let due = due.filter(|_| self.context.fleet.watch.lease().is_some());
            let Some((state, machine)) = due.and_then(|due| Some((due, self.machine().ok()?))) else {
                std::thread::sleep(TICK);
                continue;
            };
            let pause = if self.tell_pageservers(&machine, state) { REPEAT_AFTER } else { RETRY_AFTER };
            told.insert(state.machine, (state.has_failed, Instant::now() + pause * if state.has_failed { 1 } else { LEISURE }));
        }
    }

    /// Leaves out the pageservers that are in doubt. An agent that has just started has no verdict on a silent machine yet.
    fn states(&self, down_since: &mut BTreeMap<MachineId, Instant>) -> Vec<State> {
        let (watch, view) = (&self.context.fleet.watch, self.context.fleet.view());
        let is_down = |id: &MachineId| match *id {
            // Its verdict decides about a dead machine, because nothing may move while most seem dead.
            _ if view.verdicts.get(id).is_some_and(|it| !it.is_enforced) && watch.is_silent(*id) => false,
            // A deputy gets no survey of the host.
            MachineId::HOST if view.deputy.is_some() => !watch.able_candidates().contains(id),
            _ => view.survey(*id).and_then(|it| it.storage.as_ref()).is_some_and(|it| it.down.contains(Kind::Pageserver.name())),
        };
        let group = watch.settings().group;
        *down_since = group
            .machines
            .iter()
            .copied()
            .filter(is_down)
            .map(|id| (id, down_since.get(&id).copied().unwrap_or_else(Instant::now)))
            .collect();
        let state = |&Site { machine, pageserver, .. }: &Site| {
            let (pageserver, down_since) = (pageserver.filter(|duty| duty.stage == Stage::Listed)?.id, down_since.get(&machine));
            let has_failed =
                watch.has_failed(machine) || !group.is_paused && down_since.is_some_and(|at| at.elapsed() >= DOWN_TIME);
            (has_failed || !watch.is_silent(machine) && down_since.is_none()).then_some(State { machine, pageserver, has_failed })
        };
        view.plan().filter(|plan| plan.has_map).iter().flat_map(|plan| &plan.sites).filter_map(state).collect()
    }

    fn tell_pageservers(&self, machine: &Machine, State { machine: id, pageserver, has_failed }: State) -> bool {
        let (api, fleet) = (Api::with_patience(machine.pageserver_http.clone(), API_PATIENCE), &self.context.fleet);
        if !has_failed {
            return api.end_failure(pageserver).is_ok();
        }
        let (name, events) = (fleet.name(id), &fleet.watch.events);
        let ordered = api.fail_over(pageserver);
        self.record_verdicts();
        let why = if fleet.watch.has_failed(id) { "" } else { ", because its pageserver does not start" };
        match &ordered {
            Ok(ordered) if !ordered.moves.is_empty() => {
                let mut named = Vec::from_iter(
                    ordered.moves.iter().take(NAMED_MAX).map(|it| format!("'{}' to pageserver {}", it.name, it.to)),
                );
                named.extend((ordered.moves.len() > NAMED_MAX).then(|| format!("and {} more", ordered.moves.len() - NAMED_MAX)));
                events.record("tenants_moved", &name, format!("the tenants of machine {name} move{why}: {}", named.join(", ")));
            }
            Err(error)
                if events.last_kind(|it| it.machine == name && !it.kind.starts_with("endpoint_")).as_deref()
                    != Some("tenants_wait") =>
            {
                let needs = "that needs the scheduler's pageserver and a majority of etcd";
                events.record("tenants_wait", &name, format!("no tenant can leave machine {name} yet, because {needs}: {error}"));
            }
            _ => {}
        }
        ordered.is_ok()
    }

    /// The metrics show the outlook too, and a scrape cannot wait for the pageservers.
    pub(super) fn keep_outlook(&self) {
        loop {
            self.machine().iter().for_each(|machine| self.context.fleet.survey_storage(machine));
            // The pageserver may only be starting.
            let lacks_rows = self.context.fleet.view().pageservers.is_empty();
            std::thread::sleep(OUTLOOK_EVERY / if lacks_rows { 6 } else { 1 });
        }
    }

    pub(super) fn keep_events(&self) {
        let (fleet, office, mut is_new) = (&self.context.fleet, &self.context.office, true);
        loop {
            if office.is_held() {
                self.record_verdicts();
                if std::mem::take(&mut is_new) && !office.is_confirmed() {
                    let (name, Term(term)) = (fleet.name(fleet.watch.own), office.tenure());
                    let why = if fleet.watch.own == MachineId::HOST { "again" } else { "while the pageserver host is away" };
                    let message = format!("machine {name} is the scheduler and runs the control plane {why} (term {term})");
                    fleet.watch.events.record("scheduler_changed", &name, message);
                }
            }
            std::thread::sleep(EVENTS_EVERY);
        }
    }

    /// Compares with the last events, so that a new scheduler repeats none.
    fn record_verdicts(&self) {
        let fleet = &self.context.fleet;
        let (view, events, group) = (fleet.view(), &fleet.watch.events, fleet.watch.settings().group);
        for (id, name) in group.machines.iter().filter_map(|id| Some((*id, view.name(*id)?))) {
            let last = events.last_kind(|it| it.machine == name && it.kind.starts_with("machine_"));
            let (kind, what) = match view.verdicts.get(&id) {
                Some(verdict) => {
                    let kind = if matches!(verdict.cause, Cause::Dead(_)) { "machine_dead" } else { "machine_cut_off" };
                    (kind, outlook::in_words(&view, verdict))
                }
                None if last.is_none() || fleet.watch.is_silent(id) => continue,
                None => ("machine_back", "is back in service. No endpoint and no tenant moves back".into()),
            };
            if last.as_deref() != Some(kind) {
                events.record(kind, name, format!("machine {name} {what}"));
            }
        }
        let was_paused = events.last_kind(|it| it.kind.starts_with("failover_")).is_some_and(|kind| kind == "failover_paused");
        if group.is_paused != was_paused && group.voters.len() > 1 {
            let done = if group.is_paused { "paused" } else { "resumed" };
            events.record(&format!("failover_{done}"), &view.host_name, format!("an operator has {done} failover"));
        }
    }
}
