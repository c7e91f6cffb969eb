//! The machines of the cluster, as the agent knows them.

use super::call::Call;
use crate::app::App;
use crate::error::{Error, Result};
use crate::store::rows;
use axum::Json;
use ironpage_agent_wire::failover::Event;
use ironpage_agent_wire::machines::{Freshness, MachineReport, Resources};
use ironpage_control_api::{ClusterEvent, ClusterEvents, Machine, MachineResources, Machines, PlacedEndpoint};
use ironpage_telemetry::metrics::{Metric, Page};
use std::collections::BTreeMap;
use std::time::Duration;

/// The agent waits some seconds for a machine that does not answer.
const SURVEY_TIME: Duration = Duration::from_secs(15);

const UP: Metric = Metric("machine_up", "1 if the machine answers the scheduler.");
const PROBLEMS: Metric = Metric("machine_problems", "The problems that `ironpage machine list` shows for the machine.");
const SURVIVES_LOSS: Metric = Metric("machine_survives_loss", "1 if the cluster would survive the loss of the machine now.");
const FAILED: Metric = Metric("machine_failed", "1 if the voters find the machine dead or cut off.");
const ENDPOINTS: Metric = Metric("machine_endpoints", "Endpoints that are awake on the machine.");
const FREE_CPUS: Metric = Metric("machine_unpromised_cpus", "CPUs that the machine can still promise to endpoints.");
const FREE_BYTES: Metric = Metric("machine_unpromised_bytes", "Memory that the machine can still promise to endpoints.");

/// List the machines
///
/// Shows the load of each machine, and the endpoints that are awake there.
#[utoipa::path(get, path = "/v1/machines", tag = "server", responses((status = 200, description = "The machines.", body = Machines)))]
pub async fn list_machines(Call { app, .. }: Call) -> Result<Json<Machines>> {
    let reports = reports(&app, Freshness::Now).await?;
    let db = app.db().await?;
    let projects: BTreeMap<String, String> =
        db.column("SELECT jsonb_build_array(id, name) FROM projects", &[]).await?.into_iter().collect();
    let placed = |row: rows::Endpoint| {
        let (project, rows::Endpoint { id, project_id, branch_id, branch, .. }) = (projects.get(&row.project_id)?.clone(), row);
        Some((id.clone(), PlacedEndpoint { id, project_id, project, branch_id, branch }))
    };
    let all: Vec<rows::Endpoint> = db.all(rows::ENDPOINTS, &[]).await?;
    let mut endpoints: BTreeMap<_, _> = all.into_iter().filter_map(placed).collect();
    let machine = |report: MachineReport| Machine {
        state: report.state().into(),
        name: report.name,
        roles: report.roles.iter().map(|role| role.name().into()).collect(),
        proxy: report.proxy.map(|address| address.to_string()),
        api: report.api.map(|address| address.to_string()),
        zone: report.zone.map(|zone| zone.to_string()),
        daemons: report.daemons,
        promised: shown(report.promised),
        capacity: report.load.as_ref().map(|load| shown(load.capacity)),
        idle: report.load.map(|load| shown(load.idle)),
        endpoints: report.endpoints.iter().filter_map(|id| endpoints.remove(id.as_str())).collect(),
        problems: report.problems,
        failover_obstacles: report.failover.obstacles,
    };
    Ok(Json(Machines { machines: reports.into_iter().map(machine).collect() }))
}

/// List the events of the cluster
///
/// Shows which machines have failed or come back, and what the scheduler has done about it. The last 1,000 are kept.
#[utoipa::path(get, path = "/v1/events", tag = "server", responses((status = 200, description = "The events.", body = ClusterEvents)))]
pub async fn list_events(Call { app, .. }: Call) -> Result<Json<ClusterEvents>> {
    let shown = |Event { time_us, kind, machine, message }| ClusterEvent {
        at: jiff::Timestamp::from_microsecond(time_us).unwrap_or_default().to_string(),
        kind,
        machine,
        message,
    };
    let events = tokio::time::timeout(SURVEY_TIME, app.agent.events()).await.map_err(silent)??;
    Ok(Json(ClusterEvents { events: events.into_iter().rev().map(shown).collect() }))
}

fn silent(_: tokio::time::error::Elapsed) -> Error {
    Error::unavailable("the agent does not answer; `ironpage status` on the server shows why")
}

pub async fn reports(app: &App, freshness: Freshness) -> Result<Vec<MachineReport>> {
    let patience = if freshness == Freshness::Now { SURVEY_TIME } else { super::endpoints::REPORT_TIME };
    Ok(tokio::time::timeout(patience, app.agent.machines(freshness)).await.map_err(silent)??)
}

fn shown(resources: Resources) -> MachineResources {
    MachineResources { cpu: resources.millicpus as f64 / 1000.0, memory_mib: resources.memory_mib }
}

/// Nothing measures the machine of a cluster without a relay.
pub fn add_metrics(page: &mut Page, reports: &[MachineReport]) {
    for report in reports.iter().filter(|report| report.relay.is_some()) {
        let labels = [("machine", report.name.as_str())];
        page.set(UP, &labels, report.load.is_some().into());
        page.set(PROBLEMS, &labels, report.problems.len() as f64);
        page.set(SURVIVES_LOSS, &labels, report.failover.survives_loss.into());
        page.set(FAILED, &labels, report.failover.verdict.is_some().into());
        page.set(ENDPOINTS, &labels, report.endpoints.len() as f64);
        let free = report.load.as_ref().filter(|_| !report.is_draining).map(|load| load.capacity.minus(report.promised));
        page.set(FREE_CPUS, &labels, shown(free.unwrap_or_default()).cpu);
        page.set(FREE_BYTES, &labels, (free.unwrap_or_default().memory_mib << 20) as f64);
    }
}
