//! The routes of API keys.

use super::access::Scope;
use super::call::Call;
use super::{Changed, created};
use crate::accounts::secrets;
use crate::error::{Error, Result, quoted};
use crate::names;
use crate::store::{Session, rows};
use crate::values::Time;
use axum::Json;
use ironpage_control_api::*;
use serde::Deserialize;

/// For each member, and for an organisation's shared keys.
const KEYS_MAX: i64 = 200;
const PREFIX_LENGTH: usize = 8;
/// `$2` limits them to one member's.
const KEYS: &str = "SELECT k.*, p.name AS project, u.email AS owner FROM keys k \
    LEFT JOIN projects p ON p.id = k.project_id LEFT JOIN users u ON u.id = k.user_id \
    WHERE k.organisation_id = $1 AND ($2::text IS NULL OR k.user_id = $2)";

#[derive(Deserialize)]
struct Row {
    id: String,
    sequence: i64,
    name: String,
    prefix: String,
    role: MemberRole,
    project_id: Option<String>,
    project: Option<String>,
    owner: Option<String>,
    created_at: Time,
    expires_at: Option<Time>,
    last_used_at: Option<Time>,
}

/// List keys
///
/// An admin sees all keys of the organisation, and other members their own.
#[utoipa::path(get, path = "/v1/organisations/{organisation}/keys", tag = "keys", params(Paging),
    responses((status = 200, description = "A page of keys.", body = Keys)))]
pub async fn list_keys(call: Call) -> Result<Json<Keys>> {
    let (page, db) = (call.page()?, call.app.db().await?);
    let query = format!("{KEYS} AND k.sequence > $3 ORDER BY k.sequence LIMIT $4");
    let mut rows: Vec<Row> =
        db.all(&query, &[&call.named("organisation"), &only_of(&call), &page.after_number()?.unwrap_or(0), &page.rows()]).await?;
    let next_cursor = page.cut(&mut rows, |row| row.sequence);
    Ok(Json(Keys { keys: rows.into_iter().map(shown).collect(), next_cursor }))
}

/// Create a key
///
/// An API key cannot create keys, because those would outlive it.
#[utoipa::path(post, path = "/v1/organisations/{organisation}/keys", tag = "keys", request_body = NewKey,
    responses((status = 201, description = "The key, with its secret.", body = KeyCreated)))]
pub async fn create_key(call: Call) -> Changed<KeyCreated> {
    let (NewKey { name, role, project, shared, ttl_seconds }, caller) = (call.body()?, &call.caller);
    if caller.is_key() {
        return Err(Error::new(Code::Forbidden, "a key cannot create keys. Sign in to the console, and create it there"));
    }
    names::check_key(&name)?;
    let user_id = match (shared, &caller.user_id) {
        (Some(false), None) => {
            return Err(Error::invalid("the administrator's key is no member, so it can only create shared keys"));
        }
        (Some(true), _) => call.scope.require(MemberRole::Admin, "create a shared key").map(|()| None)?,
        (_, user_id) => user_id.as_ref(),
    };
    let db = call.lock_accounts().await?;
    let organisation_id = db.organisation(call.named("organisation")).await?.id;
    let project_id = match &project {
        Some(named) => Some(find_project(&db, &organisation_id, named).await?.id),
        None => None,
    };
    let own = project_id.as_ref().map_or(call.scope.role, |id| caller.role_at(&organisation_id, id));
    let role = role.or(own.min(Some(MemberRole::Developer))).unwrap_or(MemberRole::Viewer);
    Scope { role: own, ..Scope::default() }.require(role, &format!("create a key with the role {role}"))?;
    if role == MemberRole::Owner {
        return Err(Error::invalid("no key can be an owner. Give it the role admin"));
    }
    let query = "SELECT count(*) FROM keys WHERE organisation_id = $1 AND user_id IS NOT DISTINCT FROM $2 \
        AND NOT EXISTS (SELECT FROM projects p WHERE p.id = keys.project_id AND p.deleted_at IS NOT NULL)";
    if db.column::<i64>(query, &[&organisation_id, &user_id]).await?.pop() >= Some(KEYS_MAX) {
        return Err(Error::conflict(format!("there are {KEYS_MAX} such keys already. Delete some first")));
    }
    let (id, secret) = (names::new_id("ky")?, secrets::new(secrets::KEY)?);
    let (hash, prefix, seconds) = (secrets::sha256(&secret), &secret[..PREFIX_LENGTH], ttl_seconds.map(f64::from));
    db.change(
        "INSERT INTO keys (id, hash, prefix, name, role, organisation_id, project_id, user_id, expires_at) \
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8, now() + make_interval(secs => $9))",
        &[&id, &hash, &prefix, &name, &role.name(), &organisation_id, &project_id, &user_id, &seconds],
    )
    .await?;
    let key = shown(find(&call, &db, &id).await?);
    db.commit().await?;
    created(KeyCreated { key, secret })
}

/// Delete a key
///
/// It stops working at once. An admin can delete every key of the organisation, and other members their own.
#[utoipa::path(delete, path = "/v1/organisations/{organisation}/keys/{key}", tag = "keys",
    responses((status = 200, description = "The key is deleted.", body = Done)))]
pub async fn delete_key(call: Call) -> Result<Json<Done>> {
    // A viewer's key must not delete the more powerful keys of its owner.
    if call.caller.is_key() && call.caller.id != call.named("key") {
        call.scope.require(MemberRole::Admin, "delete a key with another key")?;
    }
    let db = call.lock_accounts().await?;
    let key = find(&call, &db, call.named("key")).await?;
    db.change("DELETE FROM keys WHERE id = $1", &[&key.id]).await?;
    db.commit().await?;
    Ok(Json(Done {}))
}

/// The user whose keys alone the caller can see. A shared key's own id matches no user.
fn only_of(call: &Call) -> Option<&String> {
    (call.scope.role < Some(MemberRole::Admin)).then(|| call.caller.user_id.as_ref().unwrap_or(&call.caller.id))
}

async fn find(call: &Call, db: &Session, id: &str) -> Result<Row> {
    let owner = only_of(call).filter(|_| call.caller.id != id);
    let key: Option<Row> = db.first(&format!("{KEYS} AND k.id = $3"), &[&call.named("organisation"), &owner, &id]).await?;
    let key = key.ok_or_else(|| Error::not_found(format!("there is no key {}", quoted(id))))?;
    call.remarks().target = Some(format!("key {} ({id})", key.name));
    Ok(key)
}

async fn find_project(db: &Session, organisation_id: &str, named: &str) -> Result<rows::Project> {
    let query = "SELECT id FROM projects WHERE organisation_id = $1 AND $2 IN (id, name) AND deleted_at IS NULL FOR KEY SHARE";
    let id = db.column::<String>(query, &[&organisation_id, &named]).await?.pop();
    db.project(&id.ok_or_else(|| Error::not_found(format!("the organisation has no project {}", quoted(named))))?).await
}

fn shown(row: Row) -> Key {
    let Row { id, name, prefix, role, project_id, project, owner, .. } = row;
    let [expires_at, last_used_at] = [row.expires_at, row.last_used_at].map(|time| time.map(|time| time.0));
    Key { id, name, prefix, role, project_id, project, owner, created_at: row.created_at.0, expires_at, last_used_at }
}
