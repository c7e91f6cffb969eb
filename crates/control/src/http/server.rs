//! The routes about the server as a whole.

use super::call::Call;
use crate::app::App;
use crate::error::{Error, Result};
use axum::Json;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use ironpage_agent_wire::machines::Freshness;
use ironpage_agent_wire::service::CLIENT_AUTHORITY;
use ironpage_agent_wire::{Counts, Report, State as EndpointState};
use ironpage_control_api::{Check, Health, OutageFilter, Outages, Server};
use ironpage_telemetry::metrics::{self, Metric, Page};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The agent may wait 5 s for a safekeeper, and then 5 s for the pageserver.
const PROBE_TIME: Duration = Duration::from_secs(15);

const READY: Metric = Metric("control_ready", "1 if the control plane has its database and can work.");
const ANSWERS: Metric = Metric("control_answers_total", "Answers of the API, by the class of their status.");
const OPERATIONS: Metric = Metric("control_operations_total", "Operations that have ended, by outcome.");
const RETRIES: Metric = Metric("control_retries_total", "Steps of operations that had to be tried again.");
const AGENT_UP: Metric = Metric("agent_up", "1 if the agent answers.");
const AGENT_ENDPOINTS: Metric = Metric("agent_endpoints", "The agent's endpoints, by state.");
const AGENT_WAKES: Metric = Metric("agent_wakes_total", "Wake-ups of endpoints that have succeeded.");
const AGENT_WAKE_TIME: Metric = Metric("agent_wake_seconds_total", "The time that those wake-ups took.");
const AGENT_FAILURES: Metric = Metric("agent_failures_total", "Endpoints that did not start, or ended with an error.");
const PROXY_UP: Metric = Metric("proxy_up", "1 if the proxy has reported to the agent within 15 s.");
const PROXY_ACCEPTED: Metric = Metric("proxy_connections_total", "Connections that the proxy has accepted.");
const PROXY_OPEN: Metric = Metric("proxy_open_connections", "Connections to the proxy that are open.");
const PROXY_REFUSALS: Metric = Metric("proxy_refusals_total", "Clients that the proxy has refused. Its log has the reasons.");
const POOL_CLIENTS: Metric = Metric("pool_clients", "Clients of an endpoint's pooled address.");
const POOL_WAITING: Metric = Metric("pool_waiting_clients", "Pooled clients whose login or query waits for a backend.");
const POOL_BACKENDS: Metric = Metric("pool_backends", "Backends of Postgres that the pool has open.");
const POOL_BYTES: Metric =
    Metric("pool_state_bytes", "The settings and prepared statements that the pool keeps for its clients.");
const POOL_PINNED: Metric = Metric("pool_pinned_sessions", "Sessions that keep their backend between transactions.");
const POOL_PINS: Metric =
    Metric("pool_pinned_sessions_by_reason", "Pinned sessions that have this reason, perhaps among others.");
const GAUGES: [(Metric, &str); 5] = [
    (Metric("control_projects", "Projects."), "SELECT count(*) FROM project_states"),
    (Metric("control_branches", "Branches of all projects."), "SELECT count(*) FROM branch_states"),
    (
        Metric("control_endpoints", "Endpoints of all projects."),
        "SELECT count(*) FROM endpoints WHERE branch_id IN (SELECT id FROM branch_states)",
    ),
    (Metric("control_unfinished_operations", "Operations that wait or run."), "SELECT count(*) FROM unfinished"),
    (
        Metric("control_oldest_operation_seconds", "The age of the oldest unfinished operation."),
        "SELECT coalesce(extract(epoch FROM now() - min(created_at)), 0) FROM unfinished",
    ),
];

/// Ask whether the server is ready
///
/// This needs no key.
#[utoipa::path(get, path = "/v1/health", tag = "server", responses((status = 200, description = "It is ready.", body = Health)))]
pub async fn get_health(State(app): State<Arc<App>>) -> Result<Json<Health>> {
    app.db().await?.script("SELECT").await?;
    // Any other tenant may be on a pageserver that the control plane does not need.
    crate::storage::ask_cluster(&app, |api| api.find_tenant(ironpage_agent_wire::METADATA)).await?;
    Ok(Json(Health { status: "ready".into() }))
}

/// Get this document
///
/// This needs no key.
#[utoipa::path(get, path = "/v1/openapi.json", tag = "server",
    responses((status = 200, description = "The OpenAPI document.", body = Object)))]
pub async fn get_openapi() -> Json<&'static serde_json::Value> {
    Json(super::document())
}

/// Describe the server
#[utoipa::path(get, path = "/v1/server", tag = "server", responses((status = 200, description = "The server.", body = Server)))]
pub async fn get_server(Call { app, .. }: Call) -> Json<Server> {
    Json(Server {
        version: env!("CARGO_PKG_VERSION").into(),
        proxy_host: app.settings.proxy_host.clone(),
        proxy_port: app.settings.proxy_port,
        has_domain: app.settings.has_domain,
        is_isolated: app.settings.is_isolated,
        certificate_authority: std::fs::read_to_string(app.dir.join(CLIENT_AUTHORITY)).ok(),
    })
}

/// Probe the processes that projects need
///
/// Probes the SQL proxy, the safekeepers and each running endpoint, which may take seconds. Wakes no endpoint, and keeps none awake.
#[utoipa::path(get, path = "/v1/outages", tag = "server", params(OutageFilter),
    responses((status = 200, description = "The result.", body = Outages)))]
pub async fn find_outages(call: Call) -> Result<Json<Outages>> {
    let (db, caller) = (call.app.db().await?, &call.caller);
    let visible = "SELECT id FROM project_states WHERE ($1::text[] IS NULL OR organisation_id = ANY ($1)) AND ($2::text IS NULL OR id = $2)";
    let ids = match call.query::<OutageFilter>()?.project {
        Some(project) => vec![caller.project(&db, &project).await?.id],
        None => db.column(visible, &[&caller.organisation_ids(), &caller.project_id]).await?,
    };
    drop(db);
    let silent = |_| Error::unavailable("the agent does not answer; `ironpage status` on the server shows why");
    Ok(Json(Outages { outages: tokio::time::timeout(PROBE_TIME, call.app.agent.outages(ids)).await.map_err(silent)?? }))
}

/// Compare the tables with the storage
///
/// Lists where the control plane's tables disagree with the storage, or with the endpoints that the server runs. Changes nothing.
#[utoipa::path(get, path = "/v1/check", tag = "server", responses((status = 200, description = "The result.", body = Check)))]
pub async fn check(call: Call) -> Result<Json<Check>> {
    crate::check::run(&call.app).await.map(Json)
}

/// Get metrics for Prometheus
#[utoipa::path(get, path = "/metrics", tag = "server",
    responses((status = 200, description = "The metrics.", body = String, content_type = "text/plain")))]
pub async fn get_metrics(State(app): State<Arc<App>>) -> impl IntoResponse {
    let (mut page, counters) = (Page::default(), &app.counters);
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
    page.set(READY, &[], f64::from(app.check_ready().is_ok()));
    for (class, counter) in counters.answers.iter().enumerate().skip(2) {
        page.set(ANSWERS, &[("status", &format!("{class}xx"))], count(counter));
    }
    page.set(OPERATIONS, &[("outcome", "succeeded")], count(&counters.succeeded));
    page.set(OPERATIONS, &[("outcome", "failed")], count(&counters.failed));
    page.set(RETRIES, &[], count(&counters.retries));
    app.metering.add_metrics(&mut page);
    let counts = tokio::time::timeout(super::endpoints::REPORT_TIME, app.agent.counts());
    let machines = super::machines::reports(&app, Freshness::LastKnown);
    let (reports, counts, machines) = tokio::join!(super::endpoints::reports(&app, None), counts, machines);
    super::machines::add_metrics(&mut page, &machines.unwrap_or_default());
    add_services(&mut page, &reports, counts.ok().and_then(|counts| counts.ok()));
    reports.iter().for_each(|report| add_pool(&mut page, report));
    if let Ok(db) = app.db().await {
        for (metric, query) in GAUGES {
            if let Ok([value]) = db.column::<f64>(query, &[]).await.as_deref() {
                page.set(metric, &[], *value);
            }
        }
    }
    ([(CONTENT_TYPE, metrics::CONTENT_TYPE)], page.text())
}

fn add_services(page: &mut Page, reports: &[Report], counts: Option<Counts>) {
    page.set(AGENT_UP, &[], counts.is_some().into());
    let Some(counts) = counts else { return };
    for (state, name) in [
        (EndpointState::Suspended, "suspended"),
        (EndpointState::Starting, "starting"),
        (EndpointState::Running, "running"),
        (EndpointState::Suspending, "suspending"),
        (EndpointState::Failed, "failed"),
    ] {
        page.set(AGENT_ENDPOINTS, &[("state", name)], reports.iter().filter(|report| report.state == state).count() as f64);
    }
    page.set(AGENT_WAKES, &[], counts.wakes as f64);
    page.set(AGENT_WAKE_TIME, &[], counts.wake_us as f64 / 1e6);
    page.set(AGENT_FAILURES, &[], counts.failures as f64);
    page.set(PROXY_UP, &[], counts.proxy.is_some().into());
    if let Some(proxy) = counts.proxy {
        page.set(PROXY_ACCEPTED, &[], proxy.accepted as f64);
        page.set(PROXY_OPEN, &[], proxy.open as f64);
        page.set(PROXY_REFUSALS, &[], proxy.refusals as f64);
    }
}

fn add_pool(page: &mut Page, report: &Report) {
    let Some(pool) = &report.pool else { return };
    let endpoint = ("endpoint", report.definition.id.as_str());
    page.set(POOL_CLIENTS, &[endpoint], pool.clients.into());
    page.set(POOL_WAITING, &[endpoint], pool.waiting_clients.into());
    page.set(POOL_BACKENDS, &[endpoint], pool.backends.into());
    page.set(POOL_BYTES, &[endpoint], pool.state_bytes as f64);
    page.set(POOL_PINNED, &[endpoint], pool.pinned_sessions.into());
    for (reason, sessions) in &pool.pinned_by_reason {
        page.set(POOL_PINS, &[endpoint, ("reason", reason)], (*sessions).into());
    }
}
