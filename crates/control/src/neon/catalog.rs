//! The routes of roles and databases.

use super::backend::{Backend, path_of};
use super::request::Request;
use super::{Answer, Result, created, endpoints, nothing_to_delete, ok, shown};
use crate::error::{Error, quoted};
use crate::names;
use axum::http::Method;
use ironpage_agent_wire::OWNER_ROLE;
use ironpage_control_api::*;
use serde_json::{Value, json};

/// Also returns the branch that the path names.
async fn begin(request: Request) -> Result<(Backend, Branch)> {
    let backend = request.finish()?;
    let branch = backend.branch().await?;
    Ok((backend, branch))
}

/// Our path of the role or the database that the request names.
fn path(backend: &Backend, branch: &Branch, kind: &str) -> String {
    format!("{}/{kind}s/{}", path_of(branch), backend.named(kind))
}

/// Our API hides reserved names, so their deletion would get the answer that they are gone already.
fn check_not_reserved(backend: &Backend, kind: &str, is_reserved: fn(&str) -> bool) -> Result<()> {
    let name = backend.named(kind);
    if is_reserved(name) {
        return Err(Error::invalid(format!("{kind} {} is reserved, and cannot be deleted", quoted(name))).into());
    }
    Ok(())
}

pub async fn list_roles(request: Request) -> Answer {
    let (backend, branch) = begin(request).await?;
    ok(
        json!({ "roles": Vec::from_iter(backend.roles(&branch).await?.iter().map(|role| shown::role(&branch, &role.name, None))) }),
    )
}

/// On Neon, a role that the API creates is a member of neon_superuser, which reads and writes all tables.
pub async fn create_role(mut request: Request) -> Answer {
    let (name, can_login) = (request.require("role.name")?, request.take("role.no_login")? != Some(true));
    let member_of = [OWNER_ROLE, "pg_read_all_data", "pg_write_all_data"].map(String::from).into();
    let new = NewRole { name, can_login: Some(can_login), member_of, ..NewRole::default() };
    let (backend, branch) = begin(request).await?;
    created(changed_role(&branch, backend.change(Method::POST, &format!("{}/roles", path_of(&branch)), new).await?))
}

pub async fn get_role(request: Request) -> Answer {
    let (backend, branch) = begin(request).await?;
    let role: Role = backend.api.get(&path(&backend, &branch, "role")).await?;
    ok(json!({ "role": shown::role(&branch, &role.name, None) }))
}

pub async fn delete_role(request: Request) -> Answer {
    let (backend, branch) = begin(request).await?;
    check_not_reserved(&backend, "role", names::is_reserved_role)?;
    let path = path(&backend, &branch, "role");
    let Some(role) = backend.find(&path, &path_of(&branch)).await? else { return nothing_to_delete() };
    let Deleted { operation, .. } = backend.change(Method::DELETE, &path, ()).await?;
    ok(changed_role(&branch, RoleChanged { role, password: None, operation }))
}

/// Our API gives a password only in a connection string, which needs an endpoint and a database.
pub async fn reveal_password(request: Request) -> Answer {
    let (backend, branch) = begin(request).await?;
    let role: Role = backend.api.get(&path(&backend, &branch, "role")).await?;
    let none = |what| Error::conflict(format!("branch {} has no {what}. Create one first", quoted(&branch.name)));
    let database = backend.databases(&branch).await?.pop().ok_or_else(|| none("database"))?;
    let endpoint = match branch.endpoint_id.clone() {
        Some(id) => id,
        None => {
            let all: Vec<Endpoint> = backend.api.list_all(&format!("{}/endpoints", path_of(&branch)), "endpoints").await?;
            all.into_iter().find(shown::has_equivalent).ok_or_else(|| none("endpoint"))?.id
        }
    };
    ok(
        json!({ "password": endpoints::connection(&backend, &branch, Some(&endpoint), [&role.name, &database.name]).await?.password }),
    )
}

pub async fn reset_password(request: Request) -> Answer {
    let (backend, branch) = begin(request).await?;
    let change = RoleChange { reset_password: Some(true), ..RoleChange::default() };
    ok(changed_role(&branch, backend.change(Method::PATCH, &path(&backend, &branch, "role"), change).await?))
}

fn changed_role(branch: &Branch, RoleChanged { role, password, operation }: RoleChanged) -> Value {
    json!({ "role": shown::role(branch, &role.name, password.as_ref()), "operations": shown::operations(&[operation]) })
}

pub async fn list_databases(request: Request) -> Answer {
    let (backend, branch) = begin(request).await?;
    ok(json!({ "databases": Vec::from_iter(backend.databases(&branch).await?.iter().map(|it| shown::database(&branch, it))) }))
}

pub async fn create_database(mut request: Request) -> Answer {
    let new = NewDatabase { name: request.require("database.name")?, owner: Some(request.require("database.owner_name")?) };
    let (backend, branch) = begin(request).await?;
    created(changed_database(&branch, backend.change(Method::POST, &format!("{}/databases", path_of(&branch)), new).await?))
}

pub async fn get_database(request: Request) -> Answer {
    let (backend, branch) = begin(request).await?;
    ok(json!({ "database": shown::database(&branch, &backend.api.get(&path(&backend, &branch, "database")).await?) }))
}

pub async fn update_database(mut request: Request) -> Answer {
    let change = DatabaseChange { name: request.take("database.name")?, owner: request.take("database.owner_name")? };
    let (backend, branch) = begin(request).await?;
    ok(changed_database(&branch, backend.change(Method::PATCH, &path(&backend, &branch, "database"), change).await?))
}

pub async fn delete_database(request: Request) -> Answer {
    let (backend, branch) = begin(request).await?;
    check_not_reserved(&backend, "database", names::is_reserved_database)?;
    let path = path(&backend, &branch, "database");
    let Some(database) = backend.find(&path, &path_of(&branch)).await? else { return nothing_to_delete() };
    let Deleted { operation, .. } = backend.change(Method::DELETE, &path, ()).await?;
    ok(changed_database(&branch, DatabaseChanged { database, operation }))
}

fn changed_database(branch: &Branch, DatabaseChanged { database, operation }: DatabaseChanged) -> Value {
    json!({ "database": shown::database(branch, &database), "operations": shown::operations(&[operation]) })
}
