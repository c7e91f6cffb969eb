//! `GET /v1/pageservers`, and the cluster map as a whole.

use super::Call;
use super::error::ApiError;
use super::peers::{LIST_WAIT, Peers, Question, REPORT_WAIT};
use crate::branches::BranchError;
use crate::placement::{budget, rebuild};
use ironpage_daemon::http::Response;
use ironpage_io::futures::join;
use ironpage_io::{cores, fs};
use ironpage_layout::{NodeId, TenantId};
use ironpage_map::{Map, Placement, Tenant};
use ironpage_storage_api::pageservers::{Load, MoveStep, Pageserver, Pageservers, Rebuilt, TenantMove};
use ironpage_storage_api::text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Number of tenants whose obstacles a pageserver's problems name.
const NAMED_MAX: usize = 3;

/// One pageserver's answer to another.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub load: Load,
    problem: Option<String>,
    /// Why it could not serve a tenant: it does not reach the safekeepers, or endpoints would not reach it.
    #[serde(default)]
    pub cut_off: Option<String>,
    /// Whether it cannot use the bucket, or the map's store.
    #[serde(default)]
    pub is_store_failing: bool,
    /// The same for the bucket alone.
    #[serde(default)]
    pub is_bucket_failing: bool,
    /// Whether the bucket still has objects of tenants that were deleted here.
    #[serde(default)]
    pub is_purging: bool,
    /// Whether its release reads a map with a safekeeper list.
    #[serde(default)]
    pub reads_list: bool,
    /// The tenants that are awake or have an obstacle. With `sizes=true`, all.
    pub tenants: Vec<TenantReport>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct TenantReport {
    #[serde(with = "text")]
    pub id: TenantId,
    pub is_awake: bool,
    pub bytes: u64,
    obstacle: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sizes {
    OfAll,
    OfAwake,
}

pub(super) type Reports = BTreeMap<NodeId, Result<Report, ApiError>>;

impl Call<'_> {
    pub(super) async fn pageservers(&self) -> Result<Response, ApiError> {
        if self.request.forwarded.is_some() {
            let sizes = if self.query.flag("sizes")? { Sizes::OfAll } else { Sizes::OfAwake };
            return Ok(Response::json(200, &self.report(sizes).await));
        }
        self.query.none()?;
        let Some(peers) = self.peers() else {
            return Ok(Response::json(200, &Pageservers { pageservers: vec![self.alone(None).await], ..Pageservers::default() }));
        };
        let (reports, placements) = (self.reports(peers, Sizes::OfAwake).await, &peers.placements);
        let map = placements.map();
        let mut pageservers: Vec<_> = map.pageservers().map(|row| shown(&map, row, reports.get(&row.id))).collect();
        if map.pageserver(placements.node()).is_none() {
            pageservers.push(self.alone(Some(placements.replica().own())).await);
        }
        Ok(Response::json(
            200,
            &Pageservers { map: Some(placements.replica().store_name()), pageservers, moves: moves(&map, &reports) },
        ))
    }

    /// This pageserver, if no map has it.
    async fn alone(&self, own: Option<ironpage_map::Pageserver>) -> Pageserver {
        let Report { load, problem, .. } = self.report(Sizes::OfAwake).await;
        Pageserver {
            id: self.service.node().0,
            address: own.map(|own| own.address.to_string()).unwrap_or_default(),
            http: own.map(|own| own.http.to_string()).unwrap_or_default(),
            is_draining: false,
            tenants: self.service.branches().state().tenants().count(),
            secondaries: 0,
            load: Some(load),
            problems: problem.into_iter().collect(),
        }
    }

    /// The reports of all pageservers.
    pub(super) async fn reports(&self, peers: &Peers, sizes: Sizes) -> Reports {
        let question = match sizes {
            Sizes::OfAll => Question::get("/v1/pageservers?sizes=true", REPORT_WAIT * 3),
            Sizes::OfAwake => Question::get("/v1/pageservers", REPORT_WAIT),
        };
        let ask = async |node| {
            let probe = async { Ok(peers.page_port_problem(node).await) };
            let (report, blocked) = join(peers.ask::<Report>(node, question), probe).await?;
            Ok(Report { cut_off: blocked.or(report.cut_off), ..report })
        };
        let others = peers.each(ask).await;
        let reports: Reports = others.into_iter().chain([(self.service.node(), Ok(self.report(sizes).await))]).collect();
        peers.note_awake(reports.values().flatten().flat_map(|report| &report.tenants).filter(|it| it.is_awake).map(|it| it.id));
        reports
    }

    pub(super) async fn report(&self, sizes: Sizes) -> Report {
        let (branches, mut tenants) = (self.service.branches(), BTreeMap::<TenantId, TenantReport>::new());
        let (space, placements) = (fs::space(branches.dir()).await.ok(), branches.placements());
        let cut_off = match placements {
            Some(placements) => placements.reach().safekeepers_problem(branches).await,
            None => None,
        };
        for timeline in branches.timelines().all().iter().filter(|timeline| !branches.is_elsewhere(timeline.tenant())) {
            let tenant = tenants.entry(timeline.tenant()).or_default();
            (tenant.is_awake, tenant.bytes) =
                (tenant.is_awake || timeline.is_connected(), tenant.bytes + timeline.store().disk_bytes());
        }
        let load = Load {
            cores: cores::count() as u64,
            awake_tenants: tenants.values().filter(|tenant| tenant.is_awake).count(),
            layer_bytes: tenants.values().map(|tenant| tenant.bytes).sum(),
            free_bytes: space.map_or(0, |space| space.free_bytes) + placements.map_or(0, |it| it.secondaries().bytes()),
            total_bytes: space.map_or(0, |space| space.total_bytes),
            warm_secondaries: placements.map_or(0, |placements| placements.secondaries().warm_count()),
            replay_bytes: budget::replay_bytes(branches).unwrap_or(0),
        };
        for (tenant, why) in branches.placement_obstacles() {
            tenants.entry(tenant).or_default().obstacle.get_or_insert(why);
        }
        let problem = placements.and_then(|it| {
            let is_late = |id| branches.is_arriving(id) && tenants.get(&id).is_none_or(|tenant| tenant.obstacle.is_none());
            // A move reports its own progress.
            let late = it.map().tenants().filter(|tenant| tenant.placement().former.is_none() && is_late(tenant.id)).count();
            let attaching = || format!("does not serve some of its tenants yet ({late}). It is fetching them from the bucket");
            let own = it.twin_problem().or_else(|| it.problem()).or_else(|| (late > 0).then(attaching));
            own.or_else(|| it.reach().bucket_problem()).or_else(|| it.roster_problem())
        });
        tenants.retain(|_, tenant| sizes == Sizes::OfAll || tenant.is_awake || tenant.obstacle.is_some());
        let tenants = tenants.into_iter().map(|(id, tenant)| TenantReport { id, ..tenant }).collect();
        let is_purging = branches.mirrors().is_purging(branches);
        let is_bucket_failing = placements.is_some_and(|it| it.reach().bucket_problem().is_some());
        let is_store_failing = is_bucket_failing || placements.is_some_and(|it| it.replica().failure().is_some());
        Report { load, problem, cut_off, is_store_failing, is_bucket_failing, is_purging, reads_list: true, tenants }
    }

    pub(super) fn map(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let map = self.api.peers.as_ref().ok_or(ApiError::NoMap)?.placements.replica().map();
        let none = || BranchError::Conflict { why: "this pageserver has not seen a cluster map yet".into() };
        Ok(Response::new(200, map.ok_or_else(none)?.encode()))
    }

    pub(super) async fn rebuild_map(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let peers = self.peers().ok_or(ApiError::NoMap)?;
        let ask = async |node| {
            let bytes = peers.ask_bytes(node, Question::get("/v1/pageservers/map", LIST_WAIT)).await?;
            Map::decode(&bytes).map_err(|error| peers.silent(node, error))
        };
        let (mut copies, mut warnings) = (Vec::new(), Vec::new());
        for (_, answer) in peers.each(ask).await {
            answer.map_or_else(|error| warnings.push(error.to_string()), |copy| copies.push(copy));
        }
        let had_copy = peers.placements.has_map();
        let was_lost = rebuild::rebuild(self.service.branches(), &peers.placements, copies).await?;
        if was_lost && !had_copy {
            let node = self.service.node();
            warnings.push(format!("pageserver {node} had none, and knew no other pageserver to ask. So it takes all tenants"));
        }
        let map = peers.placements.map();
        Ok(Response::json(
            200,
            &Rebuilt { was_lost, pageservers: map.pageservers().count(), tenants: map.tenants().count(), warnings },
        ))
    }
}

fn shown(map: &Map, row: &ironpage_map::Pageserver, report: Option<&Result<Report, ApiError>>) -> Pageserver {
    let count = |role: fn(Placement) -> Option<NodeId>| map.tenants().filter(|it| role(it.placement()) == Some(row.id)).count();
    let problems = match report {
        Some(Ok(report)) => {
            let in_words = |it: &TenantReport| {
                let (subject, why) = (format!("tenant '{}'", map.tenant(it.id)?.name), it.obstacle.as_ref()?);
                Some(if why.starts_with(&subject) { why.clone() } else { format!("{subject}: {why}") })
            };
            report
                .problem
                .iter()
                .chain(&report.cut_off)
                .cloned()
                .chain(report.tenants.iter().filter_map(in_words).take(NAMED_MAX))
                .collect()
        }
        Some(Err(error)) => vec![error.to_string()],
        None => Vec::new(),
    };
    Pageserver {
        id: row.id.0,
        address: row.address.to_string(),
        http: row.http.to_string(),
        is_draining: row.is_draining,
        tenants: count(|row| Some(row.owner)),
        secondaries: count(|row| row.secondary),
        load: report.and_then(|report| report.as_ref().ok()).map(|report| report.load),
        problems,
    }
}

fn moves(map: &Map, reports: &Reports) -> Vec<TenantMove> {
    let of_tenants = |(node, report): (&NodeId, &'_ Result<Report, ApiError>)| -> Vec<_> {
        report.iter().flat_map(|report| &report.tenants).filter_map(|it| Some(((*node, it.id), it.obstacle.clone()?))).collect()
    };
    let obstacles: BTreeMap<_, _> = reports.iter().flat_map(of_tenants).collect();
    let explained = |tenant: &Tenant| {
        let at = |node: u64| match reports.get(&NodeId(node))? {
            Ok(report) => {
                report.cut_off.as_ref().or(obstacles.get(&(NodeId(node), tenant.id))).or(report.problem.as_ref()).cloned()
            }
            Err(error) => Some(error.to_string()),
        };
        let shown = shown_move(tenant)?;
        // The last step does not need the former owner.
        let obstacle = at(shown.to).or_else(|| at(shown.from).filter(|_| shown.step != MoveStep::Attaching));
        Some(TenantMove { obstacle, ..shown })
    };
    map.tenants().filter_map(explained).collect()
}

/// `None` if the tenant stays where it is.
pub(super) fn shown_move(tenant: &Tenant) -> Option<TenantMove> {
    let row = tenant.placement();
    let (from, to, step) = match (row.former, row.next) {
        (Some(former), _) => (former, row.owner, MoveStep::Attaching),
        (None, Some(next)) => (row.owner, next, MoveStep::Uploading),
        (None, None) => (row.owner, row.secondary.filter(|_| row.is_ordered)?, MoveStep::Downloading),
    };
    Some(TenantMove { id: tenant.id, name: tenant.name.clone(), from: from.0, to: to.0, step, obstacle: None })
}
