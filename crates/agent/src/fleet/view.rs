//! The scheduler's knowledge of the machines, and its promises to endpoints. This does no I/O.

use super::choice::{self, Candidate};
use crate::machine::copies::Faults;
use crate::machine::registry::{Drain, Registry};
use crate::machine::settings::Machine;
use crate::machine::software;
use crate::machine::storage::plan::{Plan, Stage};
use ironpage_agent_wire::EndpointId;
use ironpage_agent_wire::failover::Baseline;
use ironpage_agent_wire::machines::{MachineId, MachineLoad, MachineReport, Resources, Role, Survey};
use ironpage_failover::{Cause, Verdict};
use ironpage_layout::NodeId;
use ironpage_storage_api::pageservers::Pageserver;
use std::collections::{BTreeMap, BTreeSet};

/// The rest is for the system and the storage daemons, as in ironpage-postgres.slice.
const MEMORY_PERCENT: u64 = 70;

#[derive(Clone, Default)]
pub struct View {
    /// The last one that could be read. `None` before the first invitation.
    pub registry: Option<Registry>,
    pub host_name: String,
    pub is_deposed: bool,
    /// This machine, unless it is the pageserver host. A deputy cannot run endpoints on the host.
    pub deputy: Option<MachineId>,
    /// Only on a deputy, whose own software may be the one that differs.
    pub baseline: Option<Baseline>,
    pub verdicts: BTreeMap<MachineId, Verdict>,
    /// The machines with a verdict whose heartbeats arrive again.
    pub returning: BTreeSet<MachineId>,
    /// As they were at their last survey, which is less frequent than that of the machines.
    pub pageservers: Vec<Pageserver>,
    /// Whether a branch was not yet on all its safekeepers then.
    pub lacks_copies: bool,
    /// The safekeepers that took no WAL of some branch then.
    pub faults: Faults,
    /// The last answer of each machine, or its problem.
    pub surveys: BTreeMap<MachineId, Result<Survey, String>>,
    /// For each endpoint that is awake, its machine and its minimum size.
    pub promises: BTreeMap<EndpointId, (MachineId, Resources)>,
    /// The same for the next wake-up of an endpoint that is moving.
    pub reservations: BTreeMap<EndpointId, (MachineId, Resources)>,
    /// The machine that each moving endpoint comes from. It may have to start there again.
    pub leaving: BTreeMap<EndpointId, MachineId>,
}

/// The circumstances of one wake-up.
#[derive(Clone, Copy, Default)]
pub struct Wishes {
    /// The machine with the only copy of its unlogged tables. It takes the endpoint even during a planned drain.
    pub kept_on: Option<MachineId>,
    pub reserved: Option<MachineId>,
    pub failed_on: Option<MachineId>,
    pub can_wait: bool,
}

/// Why no machine takes an endpoint.
pub struct Shortage {
    pub message: String,
    /// Whether a machine is out of service, and may have room when it is back.
    pub may_pass: bool,
}

impl View {
    /// The pageserver host comes first.
    pub fn ids(&self) -> Vec<MachineId> {
        [MachineId::HOST].into_iter().chain(self.registry.iter().flat_map(|it| &it.machines).map(|it| it.id)).collect()
    }

    pub fn computes(&self, id: MachineId) -> bool {
        id == MachineId::HOST
            || self.registry.as_ref().and_then(|it| it.entry(id)).is_some_and(|it| it.roles.contains(&Role::Compute))
    }

    /// A single compute machine takes every endpoint, because there is nothing to choose.
    fn has_choice(&self) -> bool {
        self.deputy.is_some() || self.ids().into_iter().filter(|id| self.computes(*id)).count() > 1
    }

    pub fn is_draining(&self, id: MachineId) -> bool {
        self.drain(id).is_some()
    }

    pub fn drain(&self, id: MachineId) -> Option<Drain> {
        self.registry.as_ref()?.policy(id)?.drain
    }

    pub fn name(&self, id: MachineId) -> Option<&str> {
        let registry = self.registry.as_ref()?;
        Some(if id == MachineId::HOST { &self.host_name } else { &registry.entry(id)?.name })
    }

    pub fn survey(&self, id: MachineId) -> Option<&Survey> {
        self.surveys.get(&id)?.as_ref().ok()
    }

    /// Whether a joined machine runs this endpoint, or does not say.
    pub fn may_run(&self, endpoint: &EndpointId) -> bool {
        let mut others = self.ids().into_iter().filter(|id| *id != MachineId::HOST && self.computes(*id));
        others.any(|id| self.survey(id).is_none_or(|survey| survey.awake.contains_key(endpoint)))
    }

    fn promised(&self, id: MachineId) -> Resources {
        let all = self.promises.values().chain(self.reservations.values());
        all.filter(|(machine, _)| *machine == id).fold(Resources::default(), |sum, (_, need)| sum.plus(*need))
    }

    fn capacity(&self, id: MachineId) -> Option<Resources> {
        let (total, policy) = (self.survey(id)?.total, self.registry.as_ref().and_then(|it| it.policy(id)).unwrap_or_default());
        let memory_mib = policy.memory_mib.unwrap_or(total.memory_mib * MEMORY_PERCENT / 100);
        Some(if self.computes(id) {
            Resources { millicpus: policy.millicpus.unwrap_or(total.millicpus), memory_mib }
        } else {
            Resources::default()
        })
    }

    /// Why a machine gets no endpoints.
    fn obstacle(&self, id: MachineId) -> Option<String> {
        if let Some(verdict) = self.verdicts.get(&id) {
            let (what, name) = (super::outlook::in_words(self, verdict), self.name(id).unwrap_or_default());
            return Some(match (&verdict.cause, self.survey(id).is_some() || self.returning.contains(&id)) {
                (Cause::CutOffFrom(_), _) => format!(
                    "{what}. Check the network and the firewalls of both. This message stays until the link has worked for 5 to 40 s"
                ),
                (Cause::Dead(_), true) => {
                    "answers again after a failure. It gets work once its heartbeats have been steady for 5 to 40 s".into()
                }
                _ if id == MachineId::HOST => format!(
                    "{what}. Check the network, and run `ironpage up` there. If it is gone for good, follow \"Move the pageserver host\" in docs/operations/servers.md"
                ),
                _ => format!(
                    "{what}. Check the network, and run `ironpage up` there. If it is gone for good, run `ironpage machine remove {name} --force`"
                ),
            });
        }
        let survey = match self.surveys.get(&id) {
            Some(Ok(survey)) => survey,
            Some(Err(why)) => return Some(why.clone()),
            None => return Some("has not answered yet".into()),
        };
        let own = || {
            self.survey(self.deputy.filter(|own| self.computes(*own)).unwrap_or(MachineId::HOST))
                .map(|it| (&it.software, it.is_isolated))
        };
        let baseline = self.baseline.as_ref().map(|it| (&it.software, it.is_isolated)).or_else(own);
        let Some((software, is_isolated)) = baseline.filter(|_| self.computes(id)) else {
            return survey.problem.clone().filter(|_| self.computes(id));
        };
        if is_isolated && !survey.is_isolated {
            return Some("cannot keep endpoints apart, because its agent is not root. Let it join as root".into());
        }
        software::conflict(&survey.software, software).or(survey.problem.clone())
    }

    pub fn can_run(&self, id: MachineId) -> bool {
        self.computes(id) && self.obstacle(id).is_none()
    }

    /// The control plane runs beside the scheduler, so its tables would gain nothing on another machine. They get room even on a full one.
    pub fn choose_for_metadata(&self) -> Result<MachineId, Shortage> {
        let Some(own) = self.deputy else { return Ok(MachineId::HOST) };
        let found = [own].into_iter().chain(self.ids()).find(|id| self.can_run(*id));
        found.ok_or_else(|| Shortage { message: "no compute machine works".into(), may_pass: true })
    }

    fn shortfall(&self, id: MachineId) -> Option<String> {
        let (theirs, roles) = (&self.survey(id)?.software, &self.registry.as_ref()?.entry(id)?.roles);
        software::shortfall(theirs, &software::needed(&self.survey(MachineId::HOST)?.software, theirs, roles))
    }

    pub fn plan(&self) -> Option<&Plan> {
        self.registry.as_ref()?.storage.as_ref()
    }

    pub fn storage_problems(&self, id: MachineId, host: &Machine) -> Vec<String> {
        let Some(((plan, site), survey)) = self.plan().and_then(|plan| Some((plan, plan.site(id)?))).zip(self.survey(id)) else {
            return Vec::new();
        };
        let mut problems =
            survey.storage.as_ref().map_or(vec!["has not started its storage daemons yet".into()], |it| it.problems.clone());
        let has_enough =
            plan.has_roster || plan.sites.iter().filter(|site| site.safekeeper.is_some()).count() >= host.roster.copies;
        for (role, duty) in site.duties() {
            let (name, id, address) = (role.name(), duty.id, duty.address);
            let is_due = if role == Role::Safekeeper { has_enough } else { !host.is_new };
            match duty.stage {
                Stage::Starting { .. } if is_due && problems.is_empty() => problems.push(format!("has a {name} that is not part of the cluster yet. If this lasts, read its log, and check the firewall for {address}")),
                Stage::Listed if role == Role::Safekeeper && host.roster.get(NodeId(id)).is_none() => problems.push(format!("runs safekeeper {id}, which the safekeeper list lacks. Put its line back, or run `ironpage safekeeper remove {id}`")),
                // On the host, `status` names the branches itself.
                _ if role == Role::Safekeeper && self.deputy.is_some() && self.faults.damaged.contains(&NodeId(id)) => problems.push(format!("has a safekeeper that takes no WAL of some branch, whose commits may have stopped. Bring the pageserver host back, and `ironpage status` says how to repair safekeeper {id}")),
                _ => {}
            }
        }
        if problems.is_empty()
            && plan.has_map
            && plan.etcd.as_ref().is_some_and(|etcd| !etcd.is_filled && etcd.members.contains(&id))
        {
            problems.push("has a new etcd, which does not have the cluster map yet. That takes some seconds".into());
        }
        problems
    }

    /// Set if a machine's proxy does not reach a compute machine that the scheduler does reach.
    pub fn broken_link(&self, id: MachineId) -> Option<String> {
        let (unreached, mut all) = (&self.survey(id)?.unreached, self.registry.as_ref()?.machines.iter());
        let other = all.find(|it| unreached.contains(&it.relay) && self.survey(it.id).is_some())?;
        Some(format!("has a proxy that cannot connect to machine {} at {}. Check the firewall", other.name, other.relay))
    }

    pub fn end_move(&mut self, id: &EndpointId) {
        self.reservations.remove(id);
        self.leaving.remove(id);
    }

    /// The caller notes the promise under the same lock.
    pub fn choose(&self, need: Resources, wishes: Wishes) -> Result<MachineId, Shortage> {
        if !self.has_choice() {
            return Ok(MachineId::HOST);
        }
        let mut open = self.ids();
        let is_open = |id| self.drain(id).is_none_or(|drain| drain == Drain::Planned && wishes.kept_on == Some(id));
        open.retain(|id| self.computes(*id) && is_open(*id) && wishes.failed_on != Some(*id));
        if wishes.can_wait && wishes.kept_on.is_some_and(|id| open.contains(&id) && self.obstacle(id).is_some()) {
            return Err(Shortage {
                message: "it waits for the machine that has the only copy of its unlogged tables".into(),
                may_pass: true,
            });
        }
        let candidate = |id: &MachineId| {
            let (id, Survey { total, idle, .. }) = (*id, self.survey(*id).filter(|_| self.obstacle(*id).is_none())?);
            let (capacity, promised, is_complete) = (self.capacity(id)?, self.promised(id), self.shortfall(id).is_none());
            Some(Candidate { id, capacity, promised, total: *total, idle: *idle, is_complete })
        };
        let candidates: Vec<_> = open.iter().filter_map(candidate).collect();
        choice::best(&candidates, need, wishes.kept_on.or(wishes.reserved)).ok_or_else(|| {
            let may_pass = wishes.can_wait && candidates.len() < open.len();
            let advice = match candidates.len() < open.len() {
                true => ", and a machine is out of service. `ironpage machine list` on the server shows why",
                false => {
                    ". Suspend other endpoints, lower the minimum, or add capacity: see `ironpage machine list` on the server"
                }
            };
            Shortage { message: format!("no machine has room for its minimum of {need}{advice}"), may_pass }
        })
    }

    /// Changes the promise to a running endpoint, if its machine has room for that.
    pub fn resize(&mut self, id: &EndpointId, need: Resources) {
        let Some((machine, old)) = self.promises.get(id).copied().filter(|(_, old)| *old != need) else { return };
        let has_room = self.capacity(machine).is_some_and(|all| self.promised(machine).minus(old).plus(need).fits(all));
        if has_room || need.fits(old) || !self.has_choice() {
            self.promises.insert(id.clone(), (machine, need));
        }
    }

    /// The caller adds the outlook, and the addresses of the pageserver host.
    pub fn report(&self, id: MachineId) -> MachineReport {
        let entry = self.registry.as_ref().and_then(|it| it.entry(id));
        let awake = self.promises.iter().map(|(endpoint, (machine, _))| (endpoint, machine));
        let between = self.leaving.iter().filter(|(endpoint, _)| !self.promises.contains_key(*endpoint));
        let duties = Vec::from_iter(
            self.plan().and_then(|plan| plan.site(id)).iter().flat_map(|site| site.duties()).filter(|(_, it)| it.is_active()),
        );
        let etcd = self.plan().and_then(|plan| plan.etcd.as_ref()?.members.get(&id)).map(|_| "etcd".into());
        let joined_as =
            entry.map_or([Role::Scheduler, Role::Compute, Role::Proxy, Role::Api].into(), |entry| entry.roles.clone());
        MachineReport {
            failover: Default::default(),
            api: entry.and_then(|entry| entry.api),
            zone: self.registry.as_ref().and_then(|it| it.policy(id)?.zone),
            daemons: duties.iter().map(|(role, duty)| format!("{}-{}", role.name(), duty.id)).chain(etcd).collect(),
            name: self.name(id).unwrap_or(&self.host_name).into(),
            roles: joined_as.into_iter().filter(|role| !role.is_storage()).chain(duties.iter().map(|(role, _)| *role)).collect(),
            relay: entry.map(|entry| entry.relay),
            proxy: entry.and_then(|entry| entry.proxy),
            is_draining: self.is_draining(id),
            load: self.survey(id).zip(self.capacity(id)).map(|(survey, capacity)| MachineLoad {
                capacity,
                idle: survey.idle,
                ironpage: survey.software.ironpage.clone(),
                postgres: survey.software.postgres.values().map(|it| it.version).collect(),
                uncounted_runs: survey.runs,
            }),
            promised: self.promised(id),
            endpoints: awake.chain(between).filter(|(_, machine)| **machine == id).map(|(id, _)| id.clone()).collect(),
            problems: self
                .obstacle(id)
                .into_iter()
                .chain(self.shortfall(id))
                .chain(self.broken_link(id))
                .chain(self.survey(id).and_then(|it| it.api_problem.clone()))
                .collect(),
        }
    }
}
