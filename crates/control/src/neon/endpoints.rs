//! The routes of endpoints, and connection strings.

use super::backend::{Backend, path_of};
use super::failure::Failure;
use super::request::Request;
use super::sizes::{self, Sizes};
use super::{Answer, Result, created, ids, nothing_to_delete, ok, shown};
use crate::client::escaped;
use crate::error::Error;
use axum::http::{Method, StatusCode};
use ironpage_control_api::*;
use serde_json::{Value, json};

pub async fn list(request: Request) -> Answer {
    let backend = request.finish()?;
    listed(&backend, &backend.in_project("/endpoints")).await
}

pub async fn list_of_branch(request: Request) -> Answer {
    let backend = request.finish()?;
    listed(&backend, &backend.in_branch("/endpoints")).await
}

async fn listed(backend: &Backend, path: &str) -> Answer {
    let all: Vec<Endpoint> = backend.api.list_all(path, "endpoints").await?;
    ok(json!({ "endpoints": shown::endpoints(&backend.settings, &all) }))
}

pub fn take_kind(request: &mut Request, place: &str) -> Result<EndpointKind> {
    match request.require::<String>(&format!("{place}.type"))?.as_str() {
        "read_write" => Ok(EndpointKind::ReadWrite),
        "read_only" => Ok(EndpointKind::Replica),
        _ => Err(Error::invalid(format!("{place}.type must be read_write or read_only")).into()),
    }
}

fn take_settings(request: &mut Request) -> Result<Sizes> {
    request.allow_only("endpoint.disabled", false)?;
    request.allow_only("endpoint.passwordless_access", false)?;
    // Every endpoint has a direct and a pooled address. On Neon too, this field no longer changes that.
    request.take::<bool>("endpoint.pooler_enabled")?;
    request.allow_only("endpoint.pooler_mode", "transaction")?;
    sizes::take(request, "endpoint")
}

pub async fn create(mut request: Request) -> Answer {
    let (branch_id, name) = (ids::branch(&request.require::<String>("endpoint.branch_id")?), request.take_text("endpoint.name")?);
    request.allow_only("endpoint.region_id", shown::REGION)?;
    let (kind, settings) = (take_kind(&mut request, "endpoint")?, take_settings(&mut request)?.change);
    let backend = request.finish()?;
    let branch = backend.branch_by_id(Some(&branch_id)).await?;
    // `neonctl branches add-compute BRANCH` always sends that argument as the name.
    if name.is_some_and(|name| name != branch.name && ids::branch(&name) != branch.id) {
        return Err(Error::invalid("Ironpage supports endpoint.name only as the name of its branch").into());
    }
    let new = NewEndpoint { kind: Some(kind), settings: Some(settings), ..NewEndpoint::default() };
    let path = format!("{}/endpoints", path_of(&branch));
    let EndpointCreated { endpoint, operation, .. } = backend.change(Method::POST, &path, new).await?;
    created(changed(&backend, &endpoint, &[operation]))
}

fn path(backend: &Backend, rest: &str) -> String {
    backend.in_project(&format!("/endpoints/{}{rest}", backend.named("endpoint")))
}

fn changed(backend: &Backend, endpoint: &Endpoint, operations: &[Operation]) -> Value {
    json!({ "endpoint": shown::endpoint(&backend.settings, endpoint), "operations": shown::operations(operations) })
}

pub async fn get(request: Request) -> Answer {
    let backend = request.finish()?;
    ok(json!({ "endpoint": shown::endpoint(&backend.settings, &backend.api.get(&path(&backend, "")).await?) }))
}

pub async fn update(mut request: Request) -> Answer {
    let (branch_id, Sizes { mut change, resets_timeout }) =
        (request.take_text("endpoint.branch_id")?, take_settings(&mut request)?);
    let backend = request.finish()?;
    if let Some(id) = branch_id
        && backend.api.get::<Endpoint>(&path(&backend, "")).await?.branch_id != ids::branch(&id)
    {
        return Err(Error::invalid("Ironpage supports endpoint.branch_id only as the endpoint's present branch").into());
    }
    if resets_timeout {
        change.suspend_seconds = Some(backend.project().await?.endpoint_defaults.suspend_seconds);
    }
    let EndpointChanged { endpoint, operation } = backend.change(Method::PATCH, &path(&backend, ""), change).await?;
    ok(changed(&backend, &endpoint, &[operation]))
}

pub async fn delete(request: Request) -> Answer {
    let backend = request.finish()?;
    let Some(endpoint) = backend.find(&path(&backend, ""), &backend.in_project("")).await? else { return nothing_to_delete() };
    let Deleted { operation, .. } = backend.change(Method::DELETE, &path(&backend, ""), ()).await?;
    ok(changed(&backend, &Endpoint { state: EndpointState::Suspended, ..endpoint }, &[operation]))
}

pub async fn start(request: Request) -> Answer {
    let backend = request.finish()?;
    let EndpointChanged { endpoint, operation } = act(&backend, "/start").await?;
    ok(changed(&backend, &endpoint, &[operation]))
}

pub async fn suspend(request: Request) -> Answer {
    let backend = request.finish()?;
    let EndpointChanged { endpoint, operation } = act(&backend, "/stop").await?;
    ok(changed(&backend, &endpoint, &[operation]))
}

pub async fn restart(request: Request) -> Answer {
    let backend = request.finish()?;
    let (stopped, started) = (act(&backend, "/stop").await?, act(&backend, "/start").await?);
    ok(changed(&backend, &started.endpoint, &[stopped.operation, started.operation]))
}

async fn act(backend: &Backend, action: &str) -> Result<EndpointChanged> {
    Ok(backend.change(Method::POST, &path(backend, action), ()).await?)
}

pub async fn connection_uri(mut request: Request) -> Answer {
    let (role, database) = (request.required_parameter("role_name")?, request.required_parameter("database_name")?);
    let mut branch_id = request.parameter::<String>("branch_id")?.map(|id| ids::branch(&id));
    let (endpoint, is_pooled) = (request.parameter::<String>("endpoint_id")?, request.parameter("pooled")? == Some(true));
    let backend = request.finish()?;
    if let (None, Some(id)) = (&branch_id, &endpoint) {
        branch_id =
            Some(backend.api.get::<Endpoint>(&backend.in_project(&format!("/endpoints/{}", escaped(id)))).await?.branch_id);
    }
    let branch = backend.branch_by_id(branch_id.as_deref()).await?;
    let connection = connection(&backend, &branch, endpoint.as_deref(), [&role, &database]).await?;
    ok(json!({ "uri": if is_pooled { connection.pooled_uri } else { connection.uri } }))
}

/// Fails unless the answer has the password. The default is the branch's read-write endpoint.
pub async fn connection(
    backend: &Backend,
    branch: &Branch,
    endpoint: Option<&str>,
    [role, database]: [&str; 2],
) -> Result<Connection> {
    let endpoint = endpoint.map(|id| format!("&endpoint={}", escaped(id))).unwrap_or_default();
    let path = format!("{}/connection?role={}&database={}{endpoint}", path_of(branch), escaped(role), escaped(database));
    match backend.api.get(&path).await? {
        Connection { password: None, note, .. } => {
            Err(Failure::with_status(StatusCode::PRECONDITION_FAILED, Error::conflict(note.unwrap_or_default())))
        }
        connection => Ok(connection),
    }
}
