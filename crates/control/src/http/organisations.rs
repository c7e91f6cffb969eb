//! The routes of organisations.

use super::call::Call;
use super::{Changed, branches, created};
use crate::accounts::DEFAULT_ORGANISATION;
use crate::error::{Error, Result, found, quoted};
use crate::names;
use crate::store::{Session, rows};
use axum::Json;
use ironpage_control_api::*;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a deletion waits for the purge of the organisation's deleted projects.
const PURGE_TIME: Duration = Duration::from_secs(60);

/// List organisations
///
/// An administrator sees all, and everybody else their own.
#[utoipa::path(get, path = "/v1/organisations", tag = "organisations", params(Paging),
    responses((status = 200, description = "A page of organisations.", body = Organisations)))]
pub async fn list_organisations(call: Call) -> Result<Json<Organisations>> {
    let (page, db) = (call.page()?, call.app.db().await?);
    let query =
        "SELECT * FROM organisations WHERE ($1::text[] IS NULL OR id = ANY ($1)) AND sequence > $2 ORDER BY sequence LIMIT $3";
    let mut rows: Vec<rows::Organisation> =
        db.all(query, &[&call.caller.organisation_ids(), &page.after_number()?.unwrap_or(0), &page.rows()]).await?;
    let next_cursor = page.cut(&mut rows, |row| row.sequence);
    Ok(Json(Organisations { organisations: rows.into_iter().map(|row| shown(&call, row)).collect(), next_cursor }))
}

/// Create an organisation
///
/// It has no members yet: invite its owner.
#[utoipa::path(post, path = "/v1/organisations", tag = "organisations", request_body = OrganisationName,
    responses((status = 201, description = "The organisation.", body = Organisation)))]
pub async fn create_organisation(call: Call) -> Changed<Organisation> {
    let (OrganisationName { name }, id) = (call.body()?, names::new_id("or")?);
    let db = call.lock_accounts().await?;
    check_name(&db, &id, &name).await?;
    db.change("INSERT INTO organisations (id, name) VALUES ($1, $2)", &[&id, &name]).await?;
    let row = db.organisation(&id).await?;
    db.commit().await?;
    call.remarks().organisation_id = Some(id);
    created(shown(&call, row))
}

/// Get an organisation
#[utoipa::path(get, path = "/v1/organisations/{organisation}", tag = "organisations",
    responses((status = 200, description = "The organisation.", body = Organisation)))]
pub async fn get_organisation(call: Call) -> Result<Json<Organisation>> {
    Ok(Json(shown(&call, call.organisation()?.clone())))
}

/// Rename an organisation
#[utoipa::path(patch, path = "/v1/organisations/{organisation}", tag = "organisations", request_body = OrganisationName,
    responses((status = 200, description = "The organisation.", body = Organisation)))]
pub async fn rename_organisation(call: Call) -> Result<Json<Organisation>> {
    let (OrganisationName { name }, id) = (call.body()?, call.named("organisation"));
    let db = call.lock_accounts().await?;
    check_name(&db, id, &name).await?;
    db.change("UPDATE organisations SET name = $2 WHERE id = $1", &[&id, &name]).await?;
    let row = db.organisation(id).await?;
    db.commit().await?;
    Ok(Json(shown(&call, row)))
}

/// Delete an organisation
///
/// Its keys and invitations end, and its members keep their accounts. Refused while it has projects. If it ever had one, this needs
/// an administrator, because its usage and statements go too, and its deleted projects are purged.
#[utoipa::path(delete, path = "/v1/organisations/{organisation}", tag = "organisations",
    responses((status = 200, description = "The organisation is deleted.", body = Done)))]
pub async fn delete_organisation(call: Call) -> Result<Json<Done>> {
    let (id, name) = (call.named("organisation"), quoted(&call.organisation()?.name));
    if id == DEFAULT_ORGANISATION {
        return Err(Error::conflict(format!("{name} is the server's default organisation, which cannot be deleted")));
    }
    let mut db = lock_deletable(&call).await?;
    let left = "SELECT id FROM projects WHERE organisation_id = $1 AND deleted_at IS NOT NULL";
    if db.change(&format!("UPDATE projects SET purge_at = least(purge_at, now()) WHERE id IN ({left})"), &[&id]).await? > 0 {
        db.commit().await?;
        let deadline = Instant::now() + PURGE_TIME;
        while Instant::now() < deadline && !call.app.db().await?.column::<String>(left, &[&id]).await?.is_empty() {
            sleep(Duration::from_millis(250)).await;
        }
        db = lock_deletable(&call).await?;
        if !db.column::<String>(left, &[&id]).await?.is_empty() {
            return Err(Error::unavailable(format!("the deleted projects of {name} are still being purged. Try again")));
        }
    }
    db.change("DELETE FROM organisations WHERE id = $1", &[&id]).await?;
    db.commit().await?;
    call.remarks().target = Some(format!("organisation {}", call.organisation()?.name));
    Ok(Json(Done {}))
}

/// Begins the transaction of a deletion, or refuses that.
async fn lock_deletable(call: &Call) -> Result<Session> {
    let (id, name) = (call.named("organisation"), quoted(&call.organisation()?.name));
    let db = call.lock_accounts().await?;
    if call.app.preferences.borrow().provider.iter().flat_map(|provider| &provider.join).any(|join| join.organisation == id) {
        return Err(Error::conflict(format!(
            "new users join {name}. An administrator must change that in the server's settings first"
        )));
    }
    db.column::<String>("SELECT id FROM organisations WHERE id = $1 FOR UPDATE", &[&id]).await?;
    let projects: Vec<String> =
        db.column("SELECT name FROM project_states WHERE organisation_id = $1 ORDER BY sequence", &[&id]).await?;
    if !projects.is_empty() {
        return Err(Error::conflict(format!("{name} has projects: {}. Delete them first", branches::listed(projects.iter()))));
    }
    let query = "SELECT id FROM usage_branches WHERE organisation_id = $1 LIMIT 1";
    if !call.caller.is_administrator && !db.column::<String>(query, &[&id]).await?.is_empty() {
        let why = format!(
            "{name} has had projects, and its statements would go with it. Only an administrator of the server can delete it"
        );
        return Err(Error::new(Code::Forbidden, why));
    }
    Ok(db)
}

async fn check_name(db: &Session, id: &str, name: &str) -> Result<()> {
    names::check_organisation(name)?;
    match found(db.organisation(name).await)?.filter(|other| other.id != id) {
        Some(_) => Err(Error::conflict(format!("there is already an organisation {}", quoted(name)))),
        None => Ok(()),
    }
}

fn shown(call: &Call, row: rows::Organisation) -> Organisation {
    let role = call.caller.role_in(&row.id).unwrap_or(MemberRole::Viewer);
    Organisation { default: row.id == DEFAULT_ORGANISATION, id: row.id, name: row.name, role, created_at: row.created_at.0 }
}
