//! The requests that move tenants. Each only writes its orders into the map, and the coordinators carry them out.

use super::error::ApiError;
use super::pageservers::{Report, Reports, Sizes, shown_move};
use super::peers::{Peers, Question, REPORT_WAIT};
use super::{Call, input};
use crate::branches::BranchError;
use ironpage_daemon::http::Response;
use ironpage_daemon::{info, warn};
use ironpage_io::time::timeout;
use ironpage_layout::{NodeId, TenantId};
use ironpage_map::balance::{Capacity, Demand, Plan};
use ironpage_map::{Edit, Map, Pageserver, Placement, Tenant};
use ironpage_storage_api::pageservers::{Drain, MoveTenant, Ordered, PURGING, Rebalance, TenantMove};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// How long a removal waits for the bucket.
const BUCKET_WAIT: Duration = Duration::from_secs(5);
/// How long it waits for the rows of tenants that were just deleted. Their owner removes them at its next look.
const ROW_WAIT: Duration = Duration::from_secs(3);
/// A pageserver with less free space gets no tenant, because it could not attach it.
const FREE_BYTES_MIN: u64 = 64 << 20;

/// Whether a move waits for the tenant's owner.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Manner {
    Planned,
    Forced,
}

impl Manner {
    fn of(force: bool) -> Manner {
        if force { Manner::Forced } else { Manner::Planned }
    }

    /// `None` if the tenant has used up its placement numbers.
    fn apply(self, row: Placement, to: NodeId) -> Option<Placement> {
        if row.owner == to {
            return Some(row.ordered_to(to));
        }
        // The former owner still has all files, and the present one may be unable to attach the tenant.
        let is_at_once = self == Manner::Forced || row.former == Some(to);
        row.taken_over_by(to).map(|taken| if is_at_once { taken } else { row.ordered_to(to) })
    }
}

/// The newest map, and the load of its pageservers.
struct Survey {
    map: Rc<Map>,
    reports: Reports,
    demands: BTreeMap<TenantId, Demand>,
}

impl Survey {
    fn demand(&self, tenant: TenantId) -> Demand {
        self.demands.get(&tenant).copied().unwrap_or_default()
    }

    /// The pageservers that can take tenants, with those that they have or will get.
    fn plan(&self) -> Plan {
        self.plan_of(|id| self.can_receive(id))
    }

    /// The same for the pageservers that `counts` chooses. A full one counts as having no free space, so it only gives tenants away.
    fn plan_of(&self, counts: impl Fn(NodeId) -> bool) -> Plan {
        let mut plan = Plan::default();
        for id in self.map.pageservers().filter(|it| it.takes_tenants() && counts(it.id)).map(|it| it.id) {
            if let Some(Ok(Report { load, .. })) = self.reports.get(&id) {
                let free_bytes = if self.is_full(id) { 0 } else { load.free_bytes };
                plan.add_pageserver(id, Capacity { cores: load.cores, free_bytes, total_bytes: load.total_bytes });
            }
        }
        self.map.tenants().for_each(|it| plan.add_tenant(it.placement().destination(), it.id, self.demand(it.id)));
        plan
    }

    fn report(&self, node: NodeId) -> Option<&Report> {
        self.reports.get(&node)?.as_ref().ok()
    }

    fn is_full(&self, node: NodeId) -> bool {
        self.report(node).is_some_and(|Report { load, .. }| load.total_bytes > 0 && load.free_bytes < FREE_BYTES_MIN)
    }

    fn cut_off(&self, node: NodeId) -> Option<&str> {
        self.report(node)?.cut_off.as_deref()
    }

    /// If the store is down for all, moves are ordered and wait for it.
    fn is_connected(&self, node: NodeId) -> bool {
        let is_store_up = self.reports.values().flatten().any(|report| !report.is_store_failing);
        self.report(node).is_some_and(|report| report.cut_off.is_none() && !(report.is_store_failing && is_store_up))
    }

    fn lacks_only_store(&self, node: NodeId) -> bool {
        let is_open = self.map.pageserver(node).is_some_and(|row| !row.is_draining) && !self.is_full(node);
        is_open && !self.is_connected(node) && self.report(node).is_some_and(|report| report.cut_off.is_none())
    }

    fn can_receive(&self, node: NodeId) -> bool {
        self.is_connected(node) && !self.is_full(node)
    }

    fn silence_of(&self, node: NodeId) -> Option<&ApiError> {
        self.reports.get(&node)?.as_ref().err()
    }

    /// The error if no pageserver can take a tenant.
    fn nowhere(&self) -> ApiError {
        conflict(match self.map.pageservers().count() {
            1 if self.map.pageservers().all(|it| !it.is_draining && !self.is_full(it.id)) => {
                "no other pageserver can take tenants, because the cluster has only one: run `ironpage pageserver add`".into()
            }
            _ if let Some(id) = self.reports.keys().find(|id| self.lacks_only_store(**id)) => format!(
                "no other pageserver can take tenants now, because pageserver {id} cannot use the bucket or etcd: repeat the command \
                 once `ironpage pageserver list` shows no problem. Moves that are ordered go on"
            ),
            _ => "no other pageserver can take tenants, because each is cut off, silent, draining or full: see `ironpage pageserver list`"
                .into(),
        })
    }

    /// A planned move would wait for a silent owner for ever. A forced one without the bucket would stop a tenant that works.
    fn check_owner(&self, owner: NodeId, manner: Manner) -> Result<(), ApiError> {
        let is_bucket_down = self.reports.values().flatten().all(|report| report.is_bucket_failing);
        if manner == Manner::Forced && is_bucket_down && self.report(owner).is_some() {
            return Err(conflict(format!(
                "no pageserver can use the bucket, so only pageserver {owner} can serve its tenants: repair the store first"
            )));
        }
        match self.silence_of(owner).filter(|_| manner == Manner::Planned) {
            Some(error) => {
                Err(conflict(format!("{error}. Start it, or take its tenants away without it: add `--force` (over HTTP: force)")))
            }
            None => Ok(()),
        }
    }
}

fn conflict(why: String) -> ApiError {
    BranchError::Conflict { why }.into()
}

impl Call<'_> {
    /// The pageserver for a new tenant.
    pub(super) async fn choose_pageserver(&self, peers: &Peers) -> Result<NodeId, ApiError> {
        let survey = self.survey(peers, Sizes::OfAwake).await?;
        // If the safekeepers are down for all, the creation itself gives the better error.
        let plans = [survey.plan(), survey.plan_of(|id| id == self.service.node() && !survey.is_full(id))];
        plans.into_iter().find_map(|mut plan| plan.place(Demand::default(), None)).ok_or_else(|| survey.nowhere())
    }

    pub(super) async fn move_tenant(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let MoveTenant { to, force } = input::body_or_default(self.body)?;
        let (peers, manner) = (self.peers().ok_or(ApiError::NoMap)?, Manner::of(force));
        let survey = self.survey(peers, Sizes::OfAll).await?;
        let missing = || BranchError::NoTenant { name: self.name(0).chars().take(64).flat_map(char::escape_default).collect() };
        let (id, row) = survey.map.find(self.name(0)).map(|tenant| (tenant.id, tenant.placement())).ok_or_else(missing)?;
        let to = match to.map(NodeId) {
            Some(to) if to == row.owner => to,
            Some(to) => match (self.pageserver(&survey.map, &to.to_string())?.is_draining, survey.silence_of(to)) {
                // A move that is stuck can always be called off.
                (true, _) if row.former != Some(to) => {
                    return Err(conflict(format!(
                        "pageserver {to} is draining: run `ironpage pageserver drain {to} --cancel` first"
                    )));
                }
                (_, Some(error)) => return Err(conflict(format!("{error}. Start it, or choose another"))),
                _ if survey.map.pageserver(to).is_some_and(|row| row.has_failed) => {
                    return Err(conflict(format!("the machine of pageserver {to} is out of service: see `ironpage status`")));
                }
                _ if survey.is_full(to) && row.former != Some(to) => {
                    return Err(conflict(format!("the disk of pageserver {to} is full. Free some space, or choose another")));
                }
                _ => match survey.cut_off(to).filter(|_| row.former != Some(to)) {
                    Some(why) => return Err(conflict(format!("pageserver {to} cannot take a tenant, because {why}"))),
                    // A planned move waits in its first step, while the owner serves.
                    None if manner == Manner::Forced && row.former != Some(to) && !survey.is_connected(to) => {
                        return Err(conflict(format!(
                            "pageserver {to} cannot use the bucket or etcd: see `ironpage pageserver list`"
                        )));
                    }
                    None => to,
                },
            },
            // The same request again only repeats its order.
            None if row.is_ordered && survey.can_receive(row.destination()) => row.destination(),
            None => survey.plan().place_near(survey.demand(id), row.owner, row.secondary).ok_or_else(|| survey.nowhere())?,
        };
        if to != row.owner && row.former != Some(to) {
            survey.check_owner(row.owner, manner)?;
        }
        Ok(answer(202, order(peers, [(id, to)].into(), manner).await?))
    }

    pub(super) async fn drain(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let Drain { force } = input::body_or_default(self.body)?;
        let (peers, manner) = (self.peers().ok_or(ApiError::NoMap)?, Manner::of(force));
        let mut survey = self.survey(peers, Sizes::OfAll).await?;
        let node = self.pageserver(&survey.map, self.name(0))?.id;
        survey.plan().place(Demand::default(), Some(node)).ok_or_else(|| survey.nowhere())?;
        if survey.map.tenants().any(|tenant| tenant.placement().owner == node) {
            survey.check_owner(node, manner)?;
        }
        let was_draining = self.pageserver(&survey.map, self.name(0))?.is_draining;
        survey.map = set_draining(peers, node, Draining::Yes).await?;
        // Another drain may have taken the last destination meanwhile.
        if !was_draining && survey.plan().place(Demand::default(), Some(node)).is_none() {
            set_draining(peers, node, Draining::No).await?;
            return Err(survey.nowhere());
        }
        let (mut plan, mut leaving, mut arriving, mut called_off) = (survey.plan(), BTreeMap::new(), BTreeMap::new(), Vec::new());
        let mut tenants: Vec<_> =
            survey.map.tenants().filter(|it| [it.placement().owner, it.placement().destination()].contains(&node)).collect();
        tenants.sort_by_key(|tenant| std::cmp::Reverse(survey.demand(tenant.id).bytes));
        let is_active = |id| survey.map.pageserver(id).is_some_and(|it| !it.is_draining);
        for (tenant, row) in tenants.into_iter().map(|tenant| (tenant, tenant.placement())) {
            let to = match row.destination() {
                // If the owner drains too, its tenant needs another destination instead.
                _ if is_active(row.owner) => {
                    called_off.extend(shown_move(tenant));
                    row.owner
                }
                to if is_active(to) && survey.can_receive(to) => to,
                _ => plan.place_near(survey.demand(tenant.id), node, row.secondary).ok_or_else(|| survey.nowhere())?,
            };
            if row.owner == node { &mut leaving } else { &mut arriving }.insert(tenant.id, to);
        }
        // Force is only meant for the pageserver of this drain.
        let redirected = order(peers, arriving, Manner::Planned).await?;
        let moves = [order(peers, leaving, manner).await?, redirected].concat();
        Ok(Response::json(202, &Ordered { moves, called_off }))
    }

    /// The tenants that have not left yet stay.
    pub(super) async fn undrain(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let peers = self.peers().ok_or(ApiError::NoMap)?;
        let row = self.pageserver(&*peers.placements.replica().refresh().await?, self.name(0))?;
        let map = set_draining(peers, row.id, Draining::No).await?;
        let staying = map.tenants().filter(|tenant| row.is_draining && tenant.placement().owner == row.id);
        let change = |map: &Map| {
            let rows = staying.clone().filter_map(|tenant| map.tenant(tenant.id)).filter(|it| it.placement().owner == row.id);
            Ok::<_, ApiError>(rows.filter_map(|tenant| tenant.placed(tenant.placement().ordered_to(row.id))).collect())
        };
        peers.placements.replica().change(change).await?;
        Ok(Response::new(204, Vec::new()))
    }

    /// Gives the tenants of a failed pageserver to their secondaries, and calls off the moves to it.
    pub(super) async fn fail_over(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let peers = self.peers().ok_or(ApiError::NoMap)?;
        let node = self.pageserver(&peers.placements.map(), self.name(0))?.id;
        if node == self.service.node() {
            return Err(conflict(format!("pageserver {node} answers this request, so it has not failed")));
        }
        let is_concerned = |tenant: &&Tenant| [tenant.placement().owner, tenant.placement().destination()].contains(&node);
        if !change_row(peers, node, |row| Pageserver { has_failed: true, ..row }).await?.tenants().any(|it| is_concerned(&it)) {
            return Ok(answer(202, Vec::new()));
        }
        let survey = self.survey(peers, Sizes::OfAwake).await?;
        // Without the bucket, no successor could attach a tenant. A failure of etcd may be as old as its election.
        let is_fit = |id| {
            let works = survey.report(id).is_some_and(|report| report.cut_off.is_none() && !report.is_bucket_failing);
            works && !survey.is_full(id) && survey.map.pageserver(id).is_some_and(Pageserver::takes_tenants)
        };
        let (mut plan, mut leaving, mut arriving) = (survey.plan_of(is_fit), BTreeMap::new(), BTreeMap::new());
        for (id, row) in survey.map.tenants().filter(is_concerned).map(|tenant| (tenant.id, tenant.placement())) {
            if row.owner != node {
                // The owner's drain goes on, if another pageserver can take the tenant.
                let is_draining = survey.map.pageserver(row.owner).is_some_and(|owner| owner.is_draining);
                let other = is_draining.then(|| plan.place(survey.demand(id), Some(node))).flatten();
                arriving.insert(id, other.unwrap_or(row.owner));
                continue;
            }
            let warm = [row.former, row.secondary].into_iter().flatten().find(|other| is_fit(*other));
            leaving.insert(id, warm.or_else(|| plan.place(survey.demand(id), Some(node))).ok_or_else(|| survey.nowhere())?);
        }
        let moves = order(peers, leaving, Manner::Forced).await?;
        order(peers, arriving, Manner::Planned).await.map(|_| answer(202, moves))
    }

    /// No tenant moves back.
    pub(super) async fn end_failure(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let peers = self.peers().ok_or(ApiError::NoMap)?;
        let node = self.pageserver(&peers.placements.map(), self.name(0))?.id;
        change_row(peers, node, |row| Pageserver { has_failed: false, ..row }).await.map(|_| Response::new(204, Vec::new()))
    }

    pub(super) async fn rebalance(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let Rebalance { dry_run } = input::body_or_default(self.body)?;
        let peers = self.peers().ok_or(ApiError::NoMap)?;
        let survey = self.survey(peers, Sizes::OfAll).await?;
        let orders: BTreeMap<_, _> = survey.plan_of(|id| survey.is_connected(id)).rebalance().into_iter().collect();
        if !dry_run {
            return Ok(answer(202, order(peers, orders, Manner::Planned).await?));
        }
        let ordered = |(id, to)| survey.map.tenant(id).map(|it| Tenant::new(id, &it.name, it.placement().ordered_to(to)));
        Ok(answer(200, orders.into_iter().filter_map(ordered).filter_map(|it| shown_move(&it)).collect()))
    }

    pub(super) async fn remove_pageserver(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let peers = self.peers().ok_or(ApiError::NoMap)?;
        let node = self.pageserver(&*peers.placements.replica().refresh().await?, self.name(0))?.id;
        if node == self.service.node() {
            return Err(conflict(format!("pageserver {node} answers this request, and cannot remove itself")));
        }
        let is_empty = async {
            while refuse_tenants_on(&peers.placements.map(), node).is_err() {
                peers.placements.changed().await;
            }
        };
        let _ = timeout(ROW_WAIT, is_empty).await;
        refuse_tenants_on(&peers.placements.map(), node)?;
        // No other pageserver knows of the objects of its deleted tenants.
        if peers.ask::<Report>(node, Question::get("/v1/pageservers", REPORT_WAIT)).await.is_ok_and(|report| report.is_purging) {
            // It would get new tenants during the wait.
            set_draining(peers, node, Draining::Yes).await?;
            return Err(conflict(format!("pageserver {node} {PURGING}")));
        }
        let change = |map: &Map| {
            refuse_tenants_on(map, node)?;
            let Some(row) = map.pageserver(node) else { return Ok::<_, ApiError>(Vec::new()) };
            // The coordinators would give it new secondaries otherwise.
            let drained = (!row.is_draining).then_some(Edit::Pageserver(Pageserver { is_draining: true, ..*row }));
            let secondaries = map.tenants().filter(|tenant| tenant.placement().secondary == Some(node));
            let released = secondaries.filter_map(|tenant| tenant.placed(Placement { secondary: None, ..tenant.placement() }));
            Ok(drained.into_iter().chain(released).chain([Edit::PageserverGone(node)]).collect())
        };
        peers.placements.replica().change(change).await?;
        info!("pageserver {node} is removed from the cluster map");
        if let Some(config) = &self.service.branches().timelines().store_config().bucket
            && !matches!(timeout(BUCKET_WAIT, config.bucket.delete_heartbeat(config.owner, node)).await, Ok(Ok(())))
        {
            warn!("the heartbeat of pageserver {node} stays in the bucket");
        }
        Ok(Response::new(204, Vec::new()))
    }

    async fn survey(&self, peers: &Peers, sizes: Sizes) -> Result<Survey, ApiError> {
        let map = peers.placements.replica().refresh().await?;
        let reports = self.reports(peers, sizes).await;
        let tenants = reports.values().flatten().flat_map(|report| &report.tenants).filter(|it| it.bytes > 0);
        Ok(Survey {
            map,
            demands: tenants.map(|it| (it.id, Demand { is_awake: peers.is_awake(it.id), bytes: it.bytes })).collect(),
            reports,
        })
    }

    fn pageserver(&self, map: &Map, id: &str) -> Result<Pageserver, ApiError> {
        let found = id.parse().ok().and_then(|id| map.pageserver(NodeId(id))).copied();
        found.ok_or_else(|| ApiError::NoPageserver(id.chars().take(64).flat_map(char::escape_default).collect()))
    }
}

fn refuse_tenants_on(map: &Map, node: NodeId) -> Result<(), ApiError> {
    let needs = |row: Placement| [Some(row.owner), row.former, Some(row.destination())].contains(&Some(node));
    match map.tenants().filter(|tenant| needs(tenant.placement())).count() {
        0 => Ok(()),
        count => {
            Err(conflict(format!("pageserver {node} still has tenants ({count}): run `ironpage pageserver drain {node}` first")))
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Draining {
    Yes,
    No,
}

async fn set_draining(peers: &Peers, node: NodeId, draining: Draining) -> Result<Rc<Map>, ApiError> {
    change_row(peers, node, |row| Pageserver { is_draining: draining == Draining::Yes, ..row }).await
}

async fn change_row(peers: &Peers, node: NodeId, changed: impl Fn(Pageserver) -> Pageserver) -> Result<Rc<Map>, ApiError> {
    let change = |map: &Map| {
        let row = map.pageserver(node).copied().filter(|row| changed(*row) != *row);
        Ok(row.map(|row| Edit::Pageserver(changed(row))).into_iter().collect())
    };
    peers.placements.replica().change(change).await
}

/// Writes each order once, even if a rival orders otherwise meanwhile.
async fn order(peers: &Peers, orders: BTreeMap<TenantId, NodeId>, manner: Manner) -> Result<Vec<TenantMove>, ApiError> {
    let (mut left, before) = (orders.clone(), peers.placements.map());
    let change = |map: &Map| {
        let mut edits = Vec::new();
        for (id, to) in left.clone() {
            let Some(tenant) = map.tenant(id) else { continue };
            let used_up = || conflict(format!("tenant '{}' has moved as often as a tenant can", tenant.name));
            match tenant.placed(manner.apply(tenant.placement(), to).ok_or_else(used_up)?) {
                Some(edit) => edits.push(edit),
                None => _ = left.remove(&id),
            }
        }
        Ok::<_, ApiError>(edits)
    };
    peers.placements.replica().change(change).await?;
    // The map may show the end of a quick move already.
    let ordered = |(id, to)| before.tenant(id).and_then(|it| Some(Tenant::new(id, &it.name, manner.apply(it.placement(), to)?)));
    Ok(orders.into_iter().filter_map(ordered).filter_map(|it| shown_move(&it)).collect())
}

fn answer(status: u16, moves: Vec<TenantMove>) -> Response {
    Response::json(status, &Ordered { moves, called_off: Vec::new() })
}
