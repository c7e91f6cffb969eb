//! Says whether the cluster would survive the loss of a machine, and puts verdicts into words. This does no I/O.

use super::view::{View, Wishes};
use crate::machine::storage::Kind;
use ironpage_agent_wire::EndpointId;
use ironpage_agent_wire::failover::Outlook;
use ironpage_agent_wire::machines::{MachineId, Role};
use ironpage_failover::{Cause, Group, MISSED_AFTER, Verdict};
use ironpage_layout::NodeId;
use ironpage_layout::members::Roster;
use ironpage_storage_api::pageservers::Pageserver;
use std::collections::BTreeSet;

/// A pageserver keeps the WAL that a successor must replay below this (pageserver/src/placement/budget.rs).
const REPLAY_BYTES_MAX: u64 = 128 << 20;

pub fn in_words(view: &View, verdict: &Verdict) -> String {
    let name = |id: &MachineId| view.name(*id).unwrap_or("(removed)");
    let what = match &verdict.cause {
        Cause::Dead(witnesses) => {
            let witnesses = Vec::from_iter(witnesses.iter().map(name)).join(" and ");
            format!("is dead: {witnesses} have missed its heartbeats for {} s", MISSED_AFTER.as_secs())
        }
        Cause::CutOffFrom(other) => format!("is out of service: the link between it and machine {} is broken", name(other)),
    };
    let effect = match (verdict.is_enforced, view.registry.as_ref().is_some_and(|registry| registry.failover.is_paused)) {
        (true, _) => "Other machines take its tenants and its endpoints; those that were awake lose their unlogged tables",
        (false, true) => "Nothing moves, because failover is paused",
        (false, false) => "Nothing moves, because most machines seem dead",
    };
    format!("{what}. {effect}")
}

pub struct Situation<'a> {
    pub view: &'a View,
    pub group: &'a Group,
    pub roster: &'a Roster,
    pub scheduler: Option<MachineId>,
    /// The voters that could be the scheduler now.
    pub able: BTreeSet<MachineId>,
    pub proxies: BTreeSet<MachineId>,
}

impl Situation<'_> {
    pub fn outlook(&self, id: MachineId) -> Outlook {
        let verdict =
            self.view.verdicts.get(&id).map(|it| if matches!(it.cause, Cause::Dead(_)) { "dead" } else { "cut_off" }.into());
        let obstacles = Vec::from_iter(self.obstacles(id).into_iter().map(String::from));
        Outlook { verdict, is_scheduler: self.scheduler == Some(id), survives_loss: obstacles.is_empty(), obstacles }
    }

    fn obstacles(&self, lost: MachineId) -> Vec<&'static str> {
        let (view, group) = (self.view, self.group);
        let Some(plan) = view.plan().filter(|_| group.voters.len() > 1) else {
            return vec!["failover needs three storage machines of this release, in a cluster from `ironpage init`"];
        };
        let is_left = |id: MachineId| id != lost && view.survey(id).is_some() && !view.verdicts.contains_key(&id);
        // A machine with a full disk cannot store a vote.
        let works = |id| is_left(id) && view.survey(id).is_some_and(|it| it.problem.is_none());
        let runs = |id, kind: Kind| {
            works(id) && view.survey(id).and_then(|it| it.storage.as_ref()).is_some_and(|it| !it.down.contains(kind.name()))
        };
        let is_kept = |role, kind, id| plan.site_of(role, id).is_some_and(|site| runs(site.machine, kind));
        let staying = self.roster.safekeepers.iter().filter(|line| !line.is_leaving);
        let (left, away): (Vec<NodeId>, _) = staying
            .map(|line| line.id)
            .partition(|id| is_kept(Role::Safekeeper, Kind::Safekeeper, id.0) && !view.faults.silent.contains(id));
        let damaged = left.iter().filter(|id| view.faults.damaged.contains(id)).count();
        let lacks_etcd = plan
            .etcd
            .as_ref()
            .is_some_and(|etcd| 2 * etcd.members.iter().filter(|id| runs(**id, Kind::Etcd)).count() <= etcd.members.len());
        let own = plan.site(lost).and_then(|site| site.pageserver).filter(|duty| duty.is_active());
        let row = own.and_then(|duty| view.pageservers.iter().find(|row| row.id == duty.id));
        let has_tenants = own.is_some() && row.is_none_or(|row| row.tenants > 0);
        let is_successor =
            |it: &Pageserver| is_kept(Role::Pageserver, Kind::Pageserver, it.id) && !it.is_draining && it.problems.is_empty();
        let blocks_starts = |it: &Pageserver| it.load.is_none() && it.tenants > 0 && own.is_none_or(|duty| duty.id != it.id);
        let lacks_rows = plan.has_map && view.pageservers.is_empty();
        let all = [
            (group.is_paused, "failover is paused"),
            (!group.machines.contains(&lost), "it sends no heartbeats, because it has never answered or runs an earlier release"),
            (
                group.voters.iter().filter(|id| works(**id)).count() < group.majority(),
                "too few storage machines would be left to elect a scheduler",
            ),
            (
                2 * group.machines.iter().filter(|id| works(**id)).count() < group.machines.len(),
                "most machines would be away or have a faulty disk",
            ),
            (2 * away.len() >= self.roster.copies, "too few safekeepers would be left"),
            (
                damaged > 0 && !away.is_empty() && 2 * (away.len() + damaged) >= self.roster.copies,
                "another safekeeper takes no WAL of some branch",
            ),
            (
                view.lacks_copies && plan.site(lost).and_then(|site| site.safekeeper).is_some_and(|duty| duty.is_active()),
                "some branches are not yet on all their safekeepers",
            ),
            (lacks_rows, "the scheduler's pageserver does not answer, so the state of the others is unknown"),
            (view.pageservers.iter().any(blocks_starts), "another pageserver does not answer"),
            (has_tenants && lacks_etcd, "etcd would lack a majority"),
            (
                has_tenants && !lacks_rows && !view.pageservers.iter().any(is_successor),
                "no other pageserver can take its tenants (see `ironpage pageserver list`)",
            ),
            (
                row.and_then(|row| row.load).is_some_and(|load| load.replay_bytes > REPLAY_BYTES_MAX),
                "its uploads lag, so a takeover would be slow",
            ),
            (
                self.scheduler == Some(lost) && !self.able.iter().any(|id| works(*id)),
                "no deputy is ready, which needs a voter with a working pageserver and API server, and no --control-database",
            ),
            (
                self.scheduler == Some(lost) && view.ids().iter().any(|id| !group.machines.contains(id)),
                "a machine would not follow a deputy, because it has never answered or runs an earlier release",
            ),
            (!self.has_room(lost), "the other machines have no room for its endpoints"),
            (!self.proxies.iter().any(|id| is_left(*id)), "no other machine has a working proxy"),
        ];
        all.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
    }

    /// Places the machine's endpoints as a failover would.
    fn has_room(&self, lost: MachineId) -> bool {
        let (mut view, wishes) = (self.view.clone(), Wishes { failed_on: Some(lost), ..Wishes::default() });
        self.view.promises.iter().filter(|(_, (machine, _))| *machine == lost).all(|(id, (_, need))| {
            let chosen = match *id == EndpointId::of_metadata() {
                true => view.ids().into_iter().find(|other| *other != lost && view.can_run(*other)),
                false => view.choose(*need, wishes).ok().filter(|other| *other != lost),
            };
            chosen.inspect(|other| _ = view.promises.insert(id.clone(), (*other, *need))).is_some()
        })
    }
}
