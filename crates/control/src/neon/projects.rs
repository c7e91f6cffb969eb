//! The routes of projects.

use super::backend::Backend;
use super::paging::{Paging, by_time};
use super::request::Request;
use super::sizes::{self, Sizes};
use super::{Answer, Result, created, ok, shown};
use crate::client::escaped;
use crate::{names, settings};
use axum::http::Method;
use ironpage_control_api::*;
use serde_json::{Value, json};

const PAGE_DEFAULT: usize = 10;
const DATABASE_DEFAULT: &str = "neondb";

pub async fn list(mut request: Request) -> Answer {
    let (paging, is_deleted) = (take_paging(&mut request)?, request.parameter("recoverable")? == Some(true));
    let filter = request.parameter::<String>("org_id")?.map(|id| format!("?organisation={}", escaped(&id))).unwrap_or_default();
    let backend = request.finish()?;
    let (projects, cursor): (Vec<Value>, _) = if is_deleted {
        let mut all: Vec<DeletedProject> = backend.api.list_all(&format!("/deleted-projects{filter}"), "projects").await?;
        all.retain(|it| paging.matches(&[&it.id, &it.name]));
        let page = paging.cut(all, |it| (&it.id, by_time(&it.deleted_at)));
        (page.items.iter().map(|it| shown::deleted_project(&backend.settings, it)).collect(), page.cursor)
    } else {
        let mut all: Vec<Project> = backend.api.list_all(&format!("/projects{filter}"), "projects").await?;
        all.retain(|it| it.state != ProjectState::Deleting && paging.matches(&[&it.id, &it.name]));
        let page = paging.cut(all, |it| (&it.id, by_time(&it.created_at)));
        (page.items.iter().map(|it| shown::project(&backend.settings, it, None)).collect(), page.cursor)
    };
    // The last page has a cursor too. neonctl would begin again after a full page without one.
    let pagination = cursor.map(|cursor| json!({ "cursor": cursor }));
    ok(json!({ "projects": projects, "pagination": pagination, "applications": {}, "integrations": {} }))
}

/// [`list`] has all projects that the caller can see, so none is left for this list.
pub async fn list_shared(mut request: Request) -> Answer {
    take_paging(&mut request)?;
    request.finish()?.api.get::<Me>("/me").await?;
    ok(json!({ "projects": [] }))
}

fn take_paging(request: &mut Request) -> Result<Paging> {
    // It allows an incomplete answer, and ours is always complete.
    request.parameter::<u32>("timeout")?;
    Paging::take(request, PAGE_DEFAULT)
}

pub async fn create(mut request: Request) -> Answer {
    let mut defaults = take_defaults(&mut request)?.change;
    // Neon's older place of the limits.
    let older = sizes::take(&mut request, "project")?.change;
    defaults = SettingsChange {
        min_cpu: defaults.min_cpu.or(older.min_cpu),
        max_cpu: defaults.max_cpu.or(older.max_cpu),
        min_memory_mib: defaults.min_memory_mib.or(older.min_memory_mib),
        max_memory_mib: defaults.max_memory_mib.or(older.max_memory_mib),
        suspend_seconds: defaults.suspend_seconds.or(older.suspend_seconds),
        ..defaults
    };
    request.allow_only("project.region_id", shown::REGION)?;
    request.allow_only("project.store_passwords", true)?;
    let database = request.take_text("project.branch.database_name")?.unwrap_or(DATABASE_DEFAULT.into());
    let new = NewProject {
        name: request.take_text("project.name")?.map_or_else(|| names::new_id("project"), Ok)?,
        organisation: request.take_text("project.org_id")?,
        branch: request.take_text("project.branch.name")?,
        postgres_version: request.take("project.pg_version")?,
        role: request.take_text("project.branch.role_name")?.or(Some(format!("{database}_owner"))),
        database: Some(database),
        history_seconds: request.take("project.history_retention_seconds")?,
        endpoint_defaults: Some(defaults),
        ..NewProject::default()
    };
    let backend = request.finish()?;
    let ProjectCreated { project, branch, endpoint, connection, operation } =
        backend.change(Method::POST, "/projects", new).await?;
    let database = Database { name: connection.database.clone(), owner: connection.role.clone() };
    created(json!({
        "project": shown::project(&backend.settings, &project, Some(&branch)),
        "branch": shown::branch(&branch),
        "endpoints": shown::endpoints(&backend.settings, &[endpoint]),
        "roles": [shown::role(&branch, &connection.role, connection.password.as_ref())],
        "databases": [shown::database(&branch, &database)],
        "connection_uris": shown::connection_uris(&backend.settings, Some(&connection)),
        "operations": shown::operations(&[operation]),
    }))
}

/// Takes the project's settings, and those of its new endpoints.
fn take_defaults(request: &mut Request) -> Result<Sizes> {
    let switches = ["hipaa", "block_public_connections", "block_vpc_connections", "enable_logical_replication"];
    for switch in switches.into_iter().chain(["allowed_ips.protected_branches_only"]) {
        request.allow_only(&format!("project.settings.{switch}"), false)?;
    }
    let mut sizes = sizes::take(request, "project.default_endpoint_settings")?;
    sizes.change.allowed_ips = request.take("project.settings.allowed_ips.ips")?;
    Ok(sizes)
}

pub async fn get(request: Request) -> Answer {
    let backend = request.finish()?;
    ok(json!({ "project": with_version(&backend, &backend.project().await?).await? }))
}

async fn with_version(backend: &Backend, project: &Project) -> Result<Value> {
    let branch = backend.api.get(&format!("/projects/{}/branches/{}", project.id, project.default_branch_id)).await?;
    Ok(shown::project(&backend.settings, project, Some(&branch)))
}

pub async fn update(mut request: Request) -> Answer {
    let Sizes { change: mut defaults, resets_timeout } = take_defaults(&mut request)?;
    if resets_timeout {
        defaults.suspend_seconds = Some(settings::defaults().suspend_seconds);
    }
    // Neon's allow list belongs to the project, so it applies to existing endpoints too.
    let of_all = defaults.allowed_ips.clone().map(|ips| SettingsChange { allowed_ips: Some(ips), ..SettingsChange::default() });
    let change = ProjectChange {
        name: request.take("project.name")?,
        history_seconds: request.take("project.history_retention_seconds")?,
        endpoint_defaults: Some(defaults),
        all_endpoints: of_all,
        ..ProjectChange::default()
    };
    let backend = request.finish()?;
    let ProjectChanged { project, operation } = backend.change(Method::PATCH, &backend.in_project(""), change).await?;
    ok(json!({ "project": with_version(&backend, &project).await?, "operations": shown::operations(&[operation]) }))
}

pub async fn delete(request: Request) -> Answer {
    let backend = request.finish()?;
    let project = backend.project().await?;
    let shown = with_version(&backend, &project).await?;
    backend.api.operate(Method::DELETE, &format!("/projects/{}", project.id), Value::Null).await?;
    ok(json!({ "project": shown }))
}

pub async fn recover(request: Request) -> Answer {
    let backend = request.finish()?;
    let path = format!("/deleted-projects/{}/undelete", backend.named("project"));
    let ProjectChanged { project, .. } = backend.change(Method::POST, &path, ()).await?;
    let branches: Vec<Branch> = backend.api.list_all(&format!("/projects/{}/branches", project.id), "branches").await?;
    ok(json!({
        "project": shown::project(&backend.settings, &project, branches.iter().find(|branch| branch.default)),
        "branches": Vec::from_iter(branches.iter().map(shown::branch)),
    }))
}
