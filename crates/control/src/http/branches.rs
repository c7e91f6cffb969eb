//! The routes of branches, except those about their history.

use super::call::Call;
use super::{Changed, connection, endpoints, masking};
use crate::app::App;
use crate::error::{Error, Result, found, quoted};
use crate::operation::{Plan, Step};
use crate::passwords::{self, Replace};
use crate::store::{Session, rows};
use crate::usage::quota;
use crate::{deleted, imports, names, storage, values};
use axum::Json;
use ironpage_agent_wire::View;
use ironpage_control_api::*;
use std::time::Duration;
use tokio::time::timeout;

/// After this time an answer goes without sizes and LSNs.
const STORAGE_TIME: Duration = Duration::from_secs(3);
/// How many names an error lists.
const LISTED_MAX: usize = 10;

/// List a project's branches
#[utoipa::path(get, path = "/v1/projects/{project}/branches", tag = "branches", params(Paging),
    responses((status = 200, description = "A page of branches.", body = Branches)))]
pub async fn list_branches(call: Call) -> Result<Json<Branches>> {
    let (page, db) = (call.page()?, call.app.db().await?);
    let project = db.project(call.named("project")).await?;
    let query = "SELECT * FROM branch_states WHERE project_id = $1 AND sequence > $2 ORDER BY sequence LIMIT $3";
    let mut rows: Vec<rows::Branch> = db.all(query, &[&project.id, &page.after_number()?.unwrap_or(0), &page.rows()]).await?;
    drop(db);
    let next_cursor = page.cut(&mut rows, |row| row.sequence);
    let stored =
        timeout(STORAGE_TIME, storage::branches(&call.app, &project.id)).await.ok().and_then(Result::ok).unwrap_or_default();
    let branches = rows.into_iter().map(|row| {
        let stored = stored.iter().find(|stored| stored.name == row.storage_name);
        with_storage(row, stored)
    });
    Ok(Json(Branches { branches: branches.collect(), next_cursor }))
}

/// Create a branch
///
/// The connection string in the answer can be used at once: a connection waits until the branch is ready.
#[utoipa::path(post, path = "/v1/projects/{project}/branches", tag = "branches", request_body = NewBranch,
    responses((status = 201, description = "The branch is ready.", body = BranchCreated)))]
pub async fn create_branch(call: Call) -> Changed<BranchCreated> {
    let (status, operation) = call.change(prepare_creation(&call)).await?;
    let (app, db) = (&call.app, call.app.db().await?);
    let (project, branch) = (db.project(&operation.project_id).await?, db.branch_by_id(operation.branch_id()?).await?);
    let mut created = db.endpoints_below(&project.id, std::slice::from_ref(&branch.id)).await?;
    drop(db);
    created.retain(|row| operation.creates.contains(&row.id));
    created.sort_by_key(|row| row.sequence);
    let connection = match created.first() {
        Some(row) => connection::if_any(&call, &project, &branch, row).await?,
        None => None,
    };
    let (mut endpoint, mut replicas) = (None, Vec::new());
    for row in created {
        match row.moment {
            None => endpoint = Some(endpoints::shown(app, row).await),
            Some(_) => replicas.push(endpoints::shown(app, row).await),
        }
    }
    let new: NewBranch = call.body()?;
    let warnings = if new.at_lsn.is_none() && new.at_time.is_none() { imports::warnings(app, &branch).await } else { Vec::new() };
    let branch = shown(app, branch).await;
    Ok((status, Json(BranchCreated { branch, endpoint, replicas, connection, warnings, operation: operation.shown() })))
}

async fn prepare_creation(call: &Call) -> Result<(Session, Plan)> {
    let new: NewBranch = call.body()?;
    let at = values::moment(new.at_lsn.as_deref(), new.at_time.as_deref())?;
    let expires_at = values::expiry(new.expires_at.as_deref(), new.ttl_seconds)?;
    let (protected, keeps_passwords) = (new.protected == Some(true), new.keep_passwords == Some(true));
    if protected && expires_at.is_some() {
        return Err(Error::invalid("a protected branch cannot expire. Leave out either protected or the expiry"));
    }
    if protected {
        call.scope.require(MemberRole::Admin, "protect a branch")?;
    }
    if new.no_endpoint == Some(true) && new.endpoint.is_some() {
        return Err(Error::invalid("give either no_endpoint or endpoint, not both"));
    }
    if new.no_endpoint == Some(true) && !keeps_passwords && !new.replicas.is_empty() {
        return Err(Error::invalid("only a read-write endpoint can set new passwords, so replicas need one, or keep_passwords"));
    }
    let db = call.app.db().await?;
    let project = db.project(call.named("project")).await?;
    check_name(&db, &project, &new.name).await?;
    let parent = db.branch(&project, new.parent.as_ref().unwrap_or(&project.default_branch_id)).await?;
    drop(db);
    parent.check_has_data()?;
    if keeps_passwords && parent.protected {
        call.scope.require(MemberRole::Admin, "keep the passwords of a protected branch")?;
    }
    if let Some(at) = at {
        masking::check_point(call, &parent, at).await?;
    }

    let (db, project) = call.lock_project().await?;
    check_name(&db, &project, &new.name).await?;
    db.branch(&project, &parent.id).await?.check_stays()?;
    quota::check_creation(&db, quota::Owner::of(&project)).await?;
    let (data, rules) = masking::choose(call, &db, &parent, &new).await?;
    let id = names::new_id("br")?;
    db.change(
        "INSERT INTO branches (id, storage_name, project_id, name, parent_id, protected, keeps_passwords, expires_at) \
        VALUES ($1, $1, $2, $3, $4, $5, $6, $7::text::timestamptz)",
        &[&id, &project.id, &new.name, &parent.id, &protected, &keeps_passwords, &expires_at],
    )
    .await?;
    db.inherit_source(&id, &parent.id).await?;
    let endpoint_id = (new.no_endpoint != Some(true)).then(|| names::new_id("ep")).transpose()?;
    if let Some(endpoint_id) = &endpoint_id {
        db.insert_endpoint(endpoint_id, &id, None, &call.changed_settings(&project.endpoint_defaults, new.endpoint.as_ref())?)
            .await?;
    }
    let mut replicas = Vec::new();
    for change in &new.replicas {
        let (replica_id, settings) = (names::new_id("ep")?, call.changed_settings(&project.endpoint_defaults, Some(change))?);
        db.insert_endpoint(&replica_id, &id, Some(View::Head), &settings).await?;
        replicas.push(replica_id);
    }
    let branch = db.branch_by_id(&id).await?;
    if data != Data::All {
        let mut plan = masking::plan_copy(call, &db, &branch, at, (data, rules)).await?;
        plan.creates.extend(replicas);
        return Ok((db, plan));
    }
    // The answer needs the passwords now. The step adds those of roles that earlier operations have yet to create.
    passwords::inherit(&call.app, &db, &branch).await?;
    let mut steps = vec![Step::Define, Step::CreateBranch { parent_id: parent.id, at }, Step::InheritPasswords];
    steps.extend(Step::adoption(&branch));
    steps.extend((!keeps_passwords).then_some(Step::ApplyPasswords { replace: Replace::All }));
    steps.extend((endpoint_id.is_none() && !replicas.is_empty()).then_some(Step::CheckMoment));
    steps.push(Step::Open);
    let endpoints = Vec::from_iter(endpoint_id.into_iter().chain(replicas));
    let (endpoint_id, creates) = (endpoints.first().cloned(), [vec![id.clone()], endpoints].concat());
    Ok((db, Plan { creates, holds: vec![id], endpoint_id, ..Plan::on_branch(OperationKind::CreateBranch, &branch, steps) }))
}

/// Get a branch
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}", tag = "branches",
    responses((status = 200, description = "The branch.", body = Branch)))]
pub async fn get_branch(call: Call) -> Result<Json<Branch>> {
    Ok(Json(shown(&call.app, call.branch().await?.1).await))
}

/// Rename or protect a branch, or change its expiry
#[utoipa::path(patch, path = "/v1/projects/{project}/branches/{branch}", tag = "branches", request_body = BranchChange,
    responses((status = 200, description = "The branch is changed.", body = BranchChanged)))]
pub async fn update_branch(call: Call) -> Changed<BranchChanged> {
    let prepare = async {
        let change: BranchChange = call.body()?;
        if change.protected == Some(true) {
            call.scope.require(MemberRole::Admin, "protect a branch")?;
        }
        let new_expiry = values::expiry(change.expires_at.clone().flatten().as_deref(), change.ttl_seconds)?;
        let (db, project, branch) = call.lock_branch().await?;
        if let Some(name) = change.name.as_ref().filter(|name| **name != branch.name) {
            check_name(&db, &project, name).await?;
        }
        let expires_at = new_expiry.or(branch.expires_at.clone().filter(|_| change.expires_at.is_none()).map(|time| time.0));
        let (protected, name) = (change.protected.unwrap_or(branch.protected), quoted(&branch.name));
        if expires_at.is_some() && protected {
            let message =
                format!("branch {name} cannot both be protected and expire. Set protected to false, or expires_at to null");
            return Err(Error::new(Code::Protected, message));
        }
        if expires_at.is_some() && branch.origin == Some(Origin::Follow) {
            return Err(Error::conflict(format!("branch {name} follows another server, so it cannot expire")));
        }
        if expires_at.is_some() && branch.is_default {
            return Err(Error::conflict(format!(
                "branch {name} is the default, so it cannot expire. Choose another default first"
            )));
        }
        let statement = "UPDATE branches SET name = coalesce($2, name), protected = $3, expires_at = $4::text::timestamptz, \
            unprotected_at = CASE WHEN protected AND NOT $3 THEN now() ELSE unprotected_at END WHERE id = $1";
        // The backups that expire together with the branch follow its change, and so do theirs.
        let of_backups = "WITH RECURSIVE together AS (SELECT id, expires_at FROM branches WHERE id = $1 UNION \
                SELECT b.id, b.expires_at FROM branches b JOIN together t ON (b.backup_of, b.expires_at) = (t.id, t.expires_at)) \
            UPDATE branches SET expires_at = $2::text::timestamptz WHERE id IN (SELECT id FROM together) AND id <> $1";
        db.change(of_backups, &[&branch.id, &expires_at]).await?;
        db.change(statement, &[&branch.id, &change.name, &protected, &expires_at]).await?;
        Ok((db, Plan::on_branch(OperationKind::UpdateBranch, &branch, Vec::new())))
    };
    let (status, operation) = call.change(prepare).await?;
    let branch = shown_by_id(&call.app, operation.branch_id()?).await?;
    Ok((status, Json(BranchChanged { branch, warnings: Vec::new(), operation: operation.shown() })))
}

/// Delete a branch
///
/// Deletes its endpoints too, and with `recursive` its children and backups. Refused for a protected branch and for the default branch.
/// Branches that have ever been protected can be undeleted until `purge_at`. All others are deleted for good.
#[utoipa::path(delete, path = "/v1/projects/{project}/branches/{branch}", tag = "branches", params(BranchDeletion),
    responses((status = 200, description = "The branch is deleted.", body = Deleted)))]
pub async fn delete_branch(call: Call) -> Changed<Deleted> {
    let prepare = async {
        let BranchDeletion { recursive, keep_children, purge } = call.query()?;
        if (recursive, keep_children) == (Some(true), Some(true)) {
            return Err(Error::invalid("give either recursive or keep_children, not both"));
        }
        let (db, project, branch) = call.lock_branch_to_delete().await?;
        check_can_go(&branch)?;
        imports::check_not_following(&call.app, &branch).await?;
        let mut ids = vec![branch.id.clone()];
        let mut kept = Vec::from_iter(branch.is_kept_when_deleted().then(|| branch.id.clone()));
        if keep_children != Some(true) {
            let all = db.branches(&project.id).await?;
            let below = descendants(&all, &ids, if recursive == Some(true) { Backups::Go } else { Backups::Stay });
            if !below.is_empty() && recursive != Some(true) {
                return Err(has_children(&branch, &below, descendants(&all, &ids, Backups::Go)));
            }
            check_all_can_go(&call, &db, &below).await?;
            ids.extend(below.iter().map(|branch| branch.id.clone()));
            kept.extend(below.iter().filter(|branch| branch.is_kept_when_deleted()).map(|branch| branch.id.clone()));
        }
        let mut purge_at = deleted::purge_time(&call.app).filter(|_| !kept.is_empty());
        if purge_at.take_if(|_| purge == Some(true)).is_some() {
            call.scope.require(MemberRole::Admin, "purge a branch that has been protected")?;
        }
        let plan = Plan::deletion(OperationKind::DeleteBranch, &project.id, ids).keeping(kept, purge_at);
        Ok((db, Plan { branch_id: Some(branch.id), ..plan }))
    };
    let (status, operation) = call.change(prepare).await?;
    Ok((status, Json(operation.shown_as_deletion())))
}

/// Whether the backups of a branch count among its descendants.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Backups {
    Go,
    Stay,
}

/// `below` prevents the deletion. The error also names the rest of `with_backups`, because its advice would delete that too.
fn has_children(branch: &rows::Branch, below: &[&rows::Branch], mut with_backups: Vec<&rows::Branch>) -> Error {
    let names = |branches: &[&rows::Branch]| listed(branches.iter().map(|branch| &branch.name));
    let help = "recursive=true deletes them too, and keep_children=true keeps them";
    let mut message = format!("branches were made from {}: {}. {help}", quoted(&branch.name), names(below));
    with_backups.retain(|branch| below.iter().all(|obstacle| obstacle.id != branch.id));
    if !with_backups.is_empty() {
        message += &format!(". Only a recursive deletion also takes its backups and their branches: {}", names(&with_backups));
    }
    Error::new(Code::HasChildren, message)
}

/// The branches that were made from these, and from those, unless they are being deleted. `all` is ordered by age, and a
/// branch is younger than its parent.
pub fn descendants<'a>(all: &'a [rows::Branch], ids: &[String], backups: Backups) -> Vec<&'a rows::Branch> {
    let mut below: Vec<&rows::Branch> = Vec::new();
    for branch in all.iter().filter(|branch| branch.state != BranchState::Deleting && !ids.contains(&branch.id)) {
        let mut origins = branch.parent_id.iter().chain(branch.backup_of.iter().filter(|_| backups == Backups::Go));
        if origins.any(|origin| ids.contains(origin) || below.iter().any(|above| above.id == *origin)) {
            below.push(branch);
        }
    }
    below
}

/// For the branches that a recursive deletion or reset takes with it. The caller needs the right to delete each of them.
pub async fn check_all_can_go(call: &Call, db: &Session, branches: &[&rows::Branch]) -> Result<()> {
    branches.iter().try_for_each(|branch| check_can_go(branch))?;
    for backup in branches.iter().filter(|branch| branch.backup_of.is_some()) {
        call.scope.check_protection(db, backup).await?;
    }
    Ok(())
}

fn check_can_go(branch: &rows::Branch) -> Result<()> {
    branch.check_unprotected("deleted")?;
    if branch.is_default {
        let help = "Choose another default_branch first, or delete the project";
        return Err(Error::conflict(format!("branch {} is the default, so it cannot be deleted. {help}", quoted(&branch.name))));
    }
    Ok(())
}

pub fn listed<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let mut names: Vec<_> = names.map(|name| quoted(name)).collect();
    let more = names.split_off(names.len().min(LISTED_MAX)).len();
    names.join(", ") + &if more > 0 { format!(" and {more} more") } else { String::new() }
}

/// Refuses a name that a new or renamed branch cannot have.
pub async fn check_name(db: &Session, project: &rows::Project, name: &str) -> Result<()> {
    names::check_branch(name)?;
    let Some(other) = found(db.branch(project, name).await)? else { return Ok(()) };
    other.check_stays()?;
    let (project, name) = (quoted(&project.name), quoted(name));
    Err(Error::new(Code::BranchExists, format!("project {project} already has a branch {name} ({})", other.id)))
}

pub async fn shown_by_id(app: &App, id: &str) -> Result<Branch> {
    let row = app.db().await?.branch_by_id(id).await?;
    Ok(shown(app, row).await)
}

pub async fn shown(app: &App, row: rows::Branch) -> Branch {
    let stored = match row.is_created {
        true => timeout(STORAGE_TIME, storage::branch(app, &row)).await.ok().and_then(Result::ok),
        false => None,
    };
    with_storage(row, stored.as_ref())
}

fn with_storage(row: rows::Branch, stored: Option<&ironpage_storage_api::Branch>) -> Branch {
    let storage = stored.filter(|_| row.is_created).map(|stored| BranchStorage {
        postgres_version: stored.postgres_version / 10_000,
        start_lsn: stored.start_lsn.to_string(),
        oldest_lsn: stored.readable_lsn.to_string(),
        head_lsn: stored.last_record_lsn.to_string(),
        logical_bytes: stored.logical_size,
        disk_bytes: stored.disk_size,
        replaced_at: stored.replaced_at_us.and_then(values::time_of_us),
    });
    Branch {
        id: row.id,
        project_id: row.project_id,
        name: row.name,
        state: row.state,
        parent_id: row.parent_id,
        parent: row.parent,
        backup_of: row.backup_of,
        origin: row.origin,
        data: row.data,
        copied_from: row.copied_from,
        has_masking_rules: row.has_masking_rules,
        default: row.is_default,
        protected: row.protected,
        endpoint_id: row.endpoint_id,
        created_at: row.created_at.0,
        expires_at: row.expires_at.map(|time| time.0),
        storage,
    }
}
