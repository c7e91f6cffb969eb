//! The routes of endpoints.

use super::call::Call;
use super::{Changed, connection};
use crate::app::App;
use crate::error::{Error, Result, quoted};
use crate::operation::{Plan, Step};
use crate::passwords::Replace;
use crate::store::{Session, rows};
use crate::usage::quota;
use crate::{names, settings, storage, values};
use axum::Json;
use ironpage_agent_wire::{self as wire, Report, State, View};
use ironpage_control_api::*;
use ironpage_endpoint::api::{Kind, Reach};
use ironpage_endpoint::lease;
use std::time::Duration;

/// After this time an answer says that the state is unknown.
pub const REPORT_TIME: Duration = Duration::from_secs(3);

/// List a project's endpoints
#[utoipa::path(get, path = "/v1/projects/{project}/endpoints", tag = "endpoints", params(Paging),
    responses((status = 200, description = "A page of endpoints.", body = Endpoints)))]
pub async fn list_endpoints(call: Call) -> Result<Json<Endpoints>> {
    let project = call.app.db().await?.project(call.named("project")).await?;
    list(&call, &project.id, None).await
}

/// List a branch's endpoints
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/endpoints", tag = "endpoints", params(Paging),
    responses((status = 200, description = "A page of endpoints.", body = Endpoints)))]
pub async fn list_branch_endpoints(call: Call) -> Result<Json<Endpoints>> {
    let (project, branch) = call.branch().await?;
    list(&call, &project.id, Some(&branch.id)).await
}

async fn list(call: &Call, project_id: &str, branch_id: Option<&str>) -> Result<Json<Endpoints>> {
    let query = &format!(
        "{} WHERE project_id = $1 AND ($2::text IS NULL OR branch_id = $2) AND purge_at IS NULL AND sequence > $3 \
        ORDER BY sequence LIMIT $4",
        rows::ENDPOINTS
    );
    let (page, db) = (call.page()?, call.app.db().await?);
    let mut rows: Vec<rows::Endpoint> =
        db.all(query, &[&project_id, &branch_id, &page.after_number()?.unwrap_or(0), &page.rows()]).await?;
    drop(db);
    let next_cursor = page.cut(&mut rows, |row| row.sequence);
    let reports = reports(&call.app, None).await;
    let mut endpoints = Vec::from_iter(rows.into_iter().map(|row| with_report(row, &reports)));
    add_lags(&call.app, &mut endpoints).await;
    Ok(Json(Endpoints { endpoints, next_cursor }))
}

/// Create an endpoint
///
/// A read-only endpoint shows a point in time of the branch's own history, and keeps it readable until the endpoint is deleted. A
/// replica follows the branch.
#[utoipa::path(post, path = "/v1/projects/{project}/branches/{branch}/endpoints", tag = "endpoints",
    request_body = Option<NewEndpoint>,
    responses((status = 201, description = "The endpoint accepts connections.", body = EndpointCreated)))]
pub async fn create_endpoint(call: Call) -> Changed<EndpointCreated> {
    let (status, operation) = call.change(prepare_creation(&call)).await?;
    let (app, db) = (&call.app, call.app.db().await?);
    let (project, endpoint) = (db.project(&operation.project_id).await?, db.endpoint_by_id(operation.endpoint_id()?).await?);
    let branch = db.branch_by_id(&endpoint.branch_id).await?;
    drop(db);
    let connection = connection::if_any(&call, &project, &branch, &endpoint).await?;
    Ok((status, Json(EndpointCreated { endpoint: shown(app, endpoint).await, connection, operation: operation.shown() })))
}

async fn prepare_creation(call: &Call) -> Result<(Session, Plan)> {
    let new: NewEndpoint = call.body()?;
    call.branch().await?.1.check_usable(Code::Conflict)?;
    let (id, at) = (names::new_id("ep")?, values::moment(new.at_lsn.as_deref(), new.at_time.as_deref())?);
    let moment = match (new.kind, at) {
        (Some(EndpointKind::ReadWrite), Some(_)) => {
            return Err(Error::invalid(
                "only a read-only endpoint shows the past. To write there, create a branch at that point",
            ));
        }
        (Some(EndpointKind::ReadWrite) | None, None) => None,
        (Some(EndpointKind::Replica), Some(_)) => {
            return Err(Error::invalid("a replica follows its branch. For a point in time, use the kind read_only"));
        }
        (Some(EndpointKind::Replica), None) => Some(check_replicable(&call.app, &call.branch().await?.1).await?),
        _ => Some(View::At(find_moment(&call.app, call.branch().await?.1, &id, at).await?)),
    };
    let (db, project, branch) = call.lock_branch().await?;
    let check = match (moment, &branch.endpoint_id) {
        (Some(_), _) => check_ready(&branch).map(|()| Step::CheckMoment)?,
        (None, None) => Step::ApplyPasswords { replace: Replace::Inherited },
        (None, Some(other)) => {
            db.endpoint_by_id(other).await?.check_stays()?;
            let message = format!("branch {} already has the read-write endpoint {other}", quoted(&branch.name));
            return Err(Error::new(Code::EndpointExists, message));
        }
    };
    db.insert_endpoint(&id, &branch.id, moment, &call.changed_settings(&project.endpoint_defaults, new.settings.as_ref())?)
        .await?;
    let adoption = Step::adoption(&branch).filter(|_| moment.is_none());
    let steps = [Step::Define].into_iter().chain(adoption).chain([check, Step::Open]).collect();
    let plan = Plan::on_branch(OperationKind::CreateEndpoint, &branch, steps);
    Ok((db, Plan { creates: vec![id.clone()], holds: vec![id.clone()], endpoint_id: Some(id), ..plan }))
}

/// Makes the endpoint's snapshot for a moment, because its starts must find exactly the same point.
async fn find_moment(app: &App, branch: rows::Branch, id: &str, at: Option<values::PointInTime>) -> Result<wire::PointInTime> {
    check_ready(&branch)?;
    storage::refuse_too_early(app, &branch, at).await?;
    let (id, from) = (id.to_string(), branch.storage_name.clone());
    let found = storage::change(app, &branch.project_id, move |api, tenant| {
        let snapshot = lease::create(api, tenant, &id, &from, at.map(Into::into))?.branch;
        api.delete_branch(tenant, &snapshot.id.to_string(), Reach::Alone)?;
        Ok((lease::point_of(&snapshot)?, snapshot.ancestor.unwrap_or_default()))
    });
    let (point, holder) = found.await?;
    if holder == branch.storage_name && point.timeline == storage::branch(app, &branch).await?.id {
        return Ok(wire::PointInTime { timeline: point.timeline, lsn: point.lsn });
    }
    // The endpoint would stop working when that other branch is deleted or reset.
    let all = app.db().await?.branches(&branch.project_id).await?;
    let holder = all.iter().find(|other| other.storage_name == holder && other.id != branch.id);
    let help =
        holder.map(|holder| format!("create the endpoint on {}, which has it, or ", quoted(&holder.name))).unwrap_or_default();
    let name = quoted(&branch.name);
    Err(Error::new(Code::OutOfRange, format!("that point is not in the own history of {name}: {help}create a branch at it")))
}

async fn check_replicable(app: &App, branch: &rows::Branch) -> Result<View> {
    if storage::branch(app, branch).await?.kind == Kind::Follow {
        let name = quoted(&branch.name);
        return Err(Error::conflict(format!(
            "branch {name} follows another server, so it cannot have replicas. Use the kind read_only"
        )));
    }
    Ok(View::Head)
}

fn check_ready(branch: &rows::Branch) -> Result<()> {
    let message = format!("an operation is changing branch {}. Wait for it", quoted(&branch.name));
    if branch.state == BranchState::Ready { Ok(()) } else { Err(Error::conflict(message)) }
}

/// Get an endpoint
#[utoipa::path(get, path = "/v1/projects/{project}/endpoints/{endpoint}", tag = "endpoints",
    responses((status = 200, description = "The endpoint.", body = Endpoint)))]
pub async fn get_endpoint(call: Call) -> Result<Json<Endpoint>> {
    let db = call.app.db().await?;
    let endpoint = db.endpoint(&db.project(call.named("project")).await?, call.named("endpoint")).await?;
    drop(db);
    Ok(Json(shown(&call.app, endpoint).await))
}

/// Change an endpoint's settings
///
/// This does not restart it.
#[utoipa::path(patch, path = "/v1/projects/{project}/endpoints/{endpoint}", tag = "endpoints", request_body = SettingsChange,
    responses((status = 200, description = "The settings apply.", body = EndpointChanged)))]
pub async fn update_endpoint(call: Call) -> Changed<EndpointChanged> {
    let prepare = async {
        let (db, endpoint, plan) = lock(&call, OperationKind::UpdateEndpoint, Step::Redefine).await?;
        change_settings(&call, &db, &endpoint, &call.body()?).await?;
        Ok((db, plan))
    };
    change(&call, prepare).await
}

/// Only changes the row. A step must send it to the agent.
pub async fn change_settings(call: &Call, db: &Session, endpoint: &rows::Endpoint, change: &SettingsChange) -> Result<()> {
    let settings = serde_json::to_value(call.changed_settings(&endpoint.settings, Some(change))?)?;
    db.change("UPDATE endpoints SET settings = $2 WHERE id = $1", &[&endpoint.id, &settings]).await.map(drop)
}

/// Delete an endpoint
///
/// The branch keeps its data. Its next endpoint has another address.
#[utoipa::path(delete, path = "/v1/projects/{project}/endpoints/{endpoint}", tag = "endpoints",
    responses((status = 200, description = "The endpoint is deleted.", body = Deleted)))]
pub async fn delete_endpoint(call: Call) -> Changed<Deleted> {
    let prepare = async {
        let (db, endpoint, plan) = lock(&call, OperationKind::DeleteEndpoint, Step::Erase).await?;
        if endpoint.moment.is_none() {
            db.branch_by_id(&endpoint.branch_id).await?.check_unprotected("left without its read-write endpoint")?;
        }
        let deletion = Plan::deletion(plan.kind, &plan.project_id, vec![endpoint.id]);
        Ok((db, Plan { branch_id: plan.branch_id, endpoint_id: plan.endpoint_id, ..deletion }))
    };
    let (status, operation) = call.change(prepare).await?;
    Ok((status, Json(operation.shown_as_deletion())))
}

/// Start an endpoint
///
/// A connection starts it too, so this only saves the first client the wait.
#[utoipa::path(post, path = "/v1/projects/{project}/endpoints/{endpoint}/start", tag = "endpoints",
    responses((status = 200, description = "The endpoint runs.", body = EndpointChanged)))]
pub async fn start_endpoint(call: Call) -> Changed<EndpointChanged> {
    let prepare = async {
        let (db, endpoint, plan) = lock(&call, OperationKind::StartEndpoint, Step::Wake).await?;
        quota::check_start(&endpoint).map(|()| (db, plan))
    };
    change(&call, prepare).await
}

/// Stop an endpoint
///
/// Open connections end. The next connection starts it again.
#[utoipa::path(post, path = "/v1/projects/{project}/endpoints/{endpoint}/stop", tag = "endpoints",
    responses((status = 200, description = "The endpoint is suspended.", body = EndpointChanged)))]
pub async fn stop_endpoint(call: Call) -> Changed<EndpointChanged> {
    change(&call, async { lock(&call, OperationKind::StopEndpoint, Step::Suspend).await.map(|(db, _, plan)| (db, plan)) }).await
}

/// Begins the transaction of an operation with one step, on the endpoint that the path names.
async fn lock(call: &Call, kind: OperationKind, step: Step) -> Result<(Session, rows::Endpoint, Plan)> {
    let (db, project) = call.lock_project().await?;
    let endpoint = db.endpoint(&project, call.named("endpoint")).await?;
    endpoint.check_stays()?;
    let branch = db.branch_by_id(&endpoint.branch_id).await?;
    call.scope.check_protection(&db, &branch).await?;
    branch.check_loaded()?;
    let (branch_id, endpoint_id) = (Some(endpoint.branch_id.clone()), Some(endpoint.id.clone()));
    Ok((db, endpoint, Plan { branch_id, endpoint_id, ..Plan::new(kind, &project.id, vec![step]) }))
}

async fn change(call: &Call, prepare: impl Future<Output = Result<(Session, Plan)>>) -> Changed<EndpointChanged> {
    let (status, operation) = call.change(prepare).await?;
    let endpoint = call.app.db().await?.endpoint_by_id(operation.endpoint_id()?).await?;
    Ok((status, Json(EndpointChanged { endpoint: shown(&call.app, endpoint).await, operation: operation.shown() })))
}

pub async fn shown(app: &App, row: rows::Endpoint) -> Endpoint {
    let reports = reports(app, row.id.parse().ok().as_ref()).await;
    let mut endpoint = with_report(row, &reports);
    add_lags(app, std::slice::from_mut(&mut endpoint)).await;
    endpoint
}

/// The endpoints belong to one project. Their lags stay unknown if the storage does not answer, or they do not report to it.
async fn add_lags(app: &App, endpoints: &mut [Endpoint]) {
    let Some(running) = endpoints.iter().find(|it| it.kind == EndpointKind::Replica && it.state == EndpointState::Running) else {
        return;
    };
    let Ok(Ok(branches)) = tokio::time::timeout(REPORT_TIME, storage::branches(app, &running.project_id)).await else { return };
    for replica in branches.into_iter().flat_map(|branch| branch.replicas).filter(|replica| !replica.silent) {
        if let Some(endpoint) = endpoints.iter_mut().find(|it| it.id == replica.name && it.state == EndpointState::Running) {
            let applied_lsn = replica.applied_lsn.to_string();
            endpoint.lag = Some(ReplicaLag { applied_lsn, bytes: replica.lag_bytes, milliseconds: replica.lag_ms });
        }
    }
}

/// Empty if the agent does not answer.
pub async fn reports(app: &App, id: Option<&wire::EndpointId>) -> Vec<Report> {
    tokio::time::timeout(REPORT_TIME, app.agent.report(id)).await.ok().and_then(|reports| reports.ok()).unwrap_or_default()
}

fn with_report(row: rows::Endpoint, reports: &[Report]) -> Endpoint {
    let report = reports.iter().find(|report| report.definition.id.as_str() == row.id);
    let state = match report.map(|report| report.state) {
        _ if row.is_deleting => EndpointState::Deleting,
        _ if !row.is_created => EndpointState::Creating,
        None => EndpointState::Unknown,
        Some(State::Suspended) => EndpointState::Suspended,
        Some(State::Starting) => EndpointState::Starting,
        Some(State::Running) => EndpointState::Running,
        Some(State::Suspending) => EndpointState::Suspending,
        Some(State::Failed) => EndpointState::Failed,
    };
    Endpoint {
        id: row.id,
        project_id: row.project_id,
        branch_id: row.branch_id,
        branch: row.branch,
        kind: match row.moment {
            None => EndpointKind::ReadWrite,
            Some(View::At(_)) => EndpointKind::ReadOnly,
            Some(View::Head) => EndpointKind::Replica,
        },
        at_lsn: row.moment.and_then(View::point).map(|moment| moment.lsn.to_string()),
        lag: None,
        state,
        message: report.and_then(|report| report.message.clone()),
        warnings: report.map(|report| report.warnings.clone()).unwrap_or_default(),
        settings: row.largest.applied_to(&row.settings),
        cpu: report.and_then(|report| report.millicpus).map(settings::cpu),
        memory_mib: report.and_then(|report| report.memory_mib),
        last_used_at: report.and_then(|report| report.last_used_at_us).and_then(values::time_of_us),
        pool: report.and_then(|report| report.pool.clone()).map(pool_state),
        created_at: row.created_at.0,
    }
}

fn pool_state(pool: wire::PoolState) -> PoolState {
    let wire::PoolState { clients, waiting_clients, backends, pinned_sessions, pinned_by_reason, pinned, .. } = pool;
    let shown =
        |wire::PinnedSession { pid, role, database, reasons, seconds }| PinnedSession { pid, role, database, reasons, seconds };
    PoolState {
        clients,
        waiting_clients,
        backends,
        pinned_sessions,
        pinned_by_reason,
        pinned: pinned.into_iter().map(shown).collect(),
    }
}
