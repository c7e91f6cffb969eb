//! The routes of projects.

use super::call::Call;
use super::{Changed, branches, connection, endpoints, roles};
use crate::error::{Error, Result, quoted};
use crate::operation::{Plan, Step};
use crate::store::{Session, rows};
use crate::usage::quota;
use crate::{deleted, imports, names, passwords, settings, storage};
use axum::Json;
use ironpage_control_api::*;
use ironpage_layout::Major;

const HISTORY_SECONDS_DEFAULT: u32 = 7 * 86_400;
const FIRST_NAME_DEFAULT: &str = "app";
/// An advisory lock. Transactions that choose a project's name take it first.
const NAMES_LOCK: i64 = 0x6972_6f6e_6e61_6d65;

/// List projects
#[utoipa::path(get, path = "/v1/projects", tag = "projects", params(ProjectFilter, Paging),
    responses((status = 200, description = "A page of projects.", body = Projects)))]
pub async fn list_projects(call: Call) -> Result<Json<Projects>> {
    let (rows, next_cursor) = page_of(&call, "SELECT * FROM project_states").await?;
    Ok(Json(Projects { projects: rows.into_iter().map(|row| shown(&call, row)).collect(), next_cursor }))
}

/// The page that the request asks for, of those projects of the query `all` that the caller can see, and the next cursor.
pub async fn page_of(call: &Call, all: &str) -> Result<(Vec<rows::Project>, Option<String>)> {
    let (page, db, caller) = (call.page()?, call.app.db().await?, &call.caller);
    let chosen = match call.query::<ProjectFilter>()?.organisation {
        Some(named) => Some(caller.organisation(&db, &named).await?.id),
        None => None,
    };
    let organisations = chosen.as_ref().map(|id| vec![id]).or(caller.organisation_ids());
    let query = &format!(
        "SELECT * FROM ({all}) p WHERE ($1::text[] IS NULL OR organisation_id = ANY ($1)) AND ($2::text IS NULL OR id = $2) \
        AND sequence > $3 ORDER BY sequence LIMIT $4"
    );
    let mut rows: Vec<rows::Project> =
        db.all(query, &[&organisations, &caller.project_id, &page.after_number()?.unwrap_or(0), &page.rows()]).await?;
    let next_cursor = page.cut(&mut rows, |row| row.sequence);
    Ok((rows, next_cursor))
}

/// Create a project
///
/// The connection string in the answer can be used at once: a connection waits until the project is ready.
#[utoipa::path(post, path = "/v1/projects", tag = "projects", request_body = NewProject,
    responses((status = 201, description = "The project is ready.", body = ProjectCreated)))]
pub async fn create_project(call: Call) -> Changed<ProjectCreated> {
    let (status, operation) = call.change(prepare_creation(&call)).await?;
    let (app, db) = (&call.app, call.app.db().await?);
    let project = db.project(&operation.project_id).await?;
    let (branch, endpoint) = (db.branch_by_id(operation.branch_id()?).await?, db.endpoint_by_id(operation.endpoint_id()?).await?);
    drop(db);
    let created = ProjectCreated {
        connection: connection::of(&call, &project, &branch, &endpoint, &ConnectionChoice::default()).await?,
        project: shown(&call, project),
        branch: branches::shown(app, branch).await,
        endpoint: endpoints::shown(app, endpoint).await,
        operation: operation.shown(),
    };
    Ok((status, Json(created)))
}

async fn prepare_creation(call: &Call) -> Result<(Session, Plan)> {
    let new: NewProject = call.body()?;
    let (role, database) = first_names(&new);
    new.branch.as_deref().map(names::check_branch).transpose()?;
    names::check_role(&role)?;
    names::check_database(&database)?;
    let major = new.postgres_version.map(|number| number.to_string().parse::<Major>());
    major.transpose().map_err(|error| Error::invalid(error.to_string()))?;
    let superuser = roles::may_be_superuser(call, new.superuser)?;
    if new.protected == Some(true) {
        call.scope.require(MemberRole::Admin, "protect a project")?;
    }
    let defaults = call.changed_settings(&settings::defaults(), new.endpoint_defaults.as_ref())?;

    let db = call.app.db().await?.begin().await?;
    let ((id, branch_id), endpoint_id) = (insert(&db, &call.organisation()?.id, &new, &defaults).await?, names::new_id("ep")?);
    call.remarks().project = Some((id.clone(), new.name.clone()));
    db.insert_endpoint(&endpoint_id, &branch_id, None, &defaults).await?;
    let verifier = passwords::add(&call.app, &db, &branch_id, &role, None).await?;
    // A branch that is asked for before this project is ready needs to know the role.
    passwords::make_current(&db, &branch_id, &role, &verifier).await?;
    let member_of = if superuser { Vec::new() } else { vec![ironpage_agent_wire::OWNER_ROLE.into()] };
    let steps = vec![
        Step::Define,
        Step::CreateTenant { postgres: new.postgres_version },
        Step::SetHistory,
        Step::CreateRole { name: role.clone(), verifier, superuser, member_of },
        Step::CreateDatabase { name: database, owner: role },
        Step::Open,
    ];
    let plan = Plan {
        creates: vec![id.clone(), branch_id.clone(), endpoint_id.clone()],
        holds: vec![endpoint_id.clone()],
        branch_id: Some(branch_id),
        endpoint_id: Some(endpoint_id),
        ..Plan::new(OperationKind::CreateProject, &id, steps)
    };
    Ok((db, plan))
}

/// Returns the names of the project's first role and first database.
fn first_names(new: &NewProject) -> (String, String) {
    let name = |given: &Option<String>| given.clone().unwrap_or(FIRST_NAME_DEFAULT.into());
    (name(&new.role), name(&new.database))
}

/// Writes the rows of a project and of its first branch, and returns their ids.
pub async fn insert(
    db: &Session,
    organisation_id: &str,
    new: &NewProject,
    defaults: &EndpointSettings,
) -> Result<(String, String)> {
    let (id, branch_id, (role, database)) = (names::new_id("pr")?, names::new_id("br")?, first_names(new));
    let (protected, history) = (new.protected == Some(true), i64::from(new.history_seconds.unwrap_or(HISTORY_SECONDS_DEFAULT)));
    claim_name(db, organisation_id, &new.name).await?;
    quota::check_creation(db, quota::Owner { organisation_id, project_id: None }).await?;
    db.change(
        "INSERT INTO projects (id, name, protected, history_seconds, default_branch_id, first_role, first_database, endpoint_defaults, \
        organisation_id) VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)",
        &[&id, &new.name, &protected, &history, &branch_id, &role, &database, &serde_json::to_value(defaults)?, &organisation_id],
    )
    .await?;
    let statement = "INSERT INTO branches (id, project_id, name, storage_name) VALUES ($1, $2, $3, $4)";
    db.change(statement, &[&branch_id, &id, &new.branch.as_deref().unwrap_or(storage::MAIN), &storage::MAIN]).await?;
    Ok((id, branch_id))
}

/// Get a project
#[utoipa::path(get, path = "/v1/projects/{project}", tag = "projects",
    responses((status = 200, description = "The project.", body = Project)))]
pub async fn get_project(call: Call) -> Result<Json<Project>> {
    Ok(Json(shown(&call, call.app.db().await?.project(call.named("project")).await?)))
}

/// Change a project
#[utoipa::path(patch, path = "/v1/projects/{project}", tag = "projects", request_body = ProjectChange,
    responses((status = 200, description = "The project is changed.", body = ProjectChanged)))]
pub async fn update_project(call: Call) -> Changed<ProjectChanged> {
    let prepare = async {
        let change: ProjectChange = call.body()?;
        let (db, project) = call.lock_project().await?;
        if let Some(name) = change.name.as_ref().filter(|name| **name != project.name) {
            claim_name(&db, &project.organisation_id, name).await?;
        }
        let default_branch_id = match &change.default_branch {
            Some(branch) => check_can_be_default(db.branch(&project, branch).await?, &project)?,
            None => project.default_branch_id,
        };
        let defaults =
            serde_json::to_value(call.changed_settings(&project.endpoint_defaults, change.endpoint_defaults.as_ref())?)?;
        db.change(
            "UPDATE projects SET name = coalesce($2, name), protected = coalesce($3, protected), \
            unprotected_at = CASE WHEN protected AND NOT $3 THEN now() ELSE unprotected_at END, \
            history_seconds = coalesce($4, history_seconds), default_branch_id = $5, endpoint_defaults = $6 WHERE id = $1",
            &[
                &project.id,
                &change.name,
                &change.protected,
                &change.history_seconds.map(i64::from),
                &default_branch_id,
                &defaults,
            ],
        )
        .await?;
        let steps = change.history_seconds.map(|_| Step::SetHistory).into_iter().collect();
        let mut plan = Plan::new(OperationKind::UpdateProject, &project.id, steps);
        if let Some(settings) = &change.all_endpoints {
            let all = std::slice::from_ref(&project.id);
            for endpoint in db.endpoints_below(&project.id, all).await? {
                endpoints::change_settings(&call, &db, &endpoint, settings).await?;
            }
            plan.holds = all.to_vec();
            plan.steps.push(Step::Open);
        }
        Ok((db, plan))
    };
    let (status, operation) = call.change(prepare).await?;
    let project = shown(&call, call.app.db().await?.project(&operation.project_id).await?);
    Ok((status, Json(ProjectChanged { project, operation: operation.shown() })))
}

/// Delete a project
///
/// Its endpoints stop, and its name is free at once. It can be undeleted until `purge_at`. Refused if the project or one of its
/// branches is protected.
#[utoipa::path(delete, path = "/v1/projects/{project}", tag = "projects", params(ProjectDeletion),
    responses((status = 200, description = "The project is deleted.", body = Deleted)))]
pub async fn delete_project(call: Call) -> Changed<Deleted> {
    let prepare = async {
        let (db, project) = call.lock_project().await?;
        if project.protected {
            let name = quoted(&project.name);
            let message = format!("project {name} is protected, so it cannot be deleted. Set protected to false first");
            return Err(Error::new(Code::Protected, message));
        }
        for branch in db.branches(&project.id).await? {
            branch.check_unprotected("deleted with its project")?;
            imports::check_not_following(&call.app, &branch).await?;
        }
        let is_kept = call.query::<ProjectDeletion>()?.purge != Some(true) && project.state == ProjectState::Ready;
        let plan = Plan::deletion(OperationKind::DeleteProject, &project.id, vec![project.id.clone()]);
        Ok((db, plan.keeping(Vec::from_iter(is_kept.then_some(project.id)), deleted::purge_time(&call.app))))
    };
    let (status, operation) = call.change(prepare).await?;
    Ok((status, Json(operation.shown_as_deletion())))
}

pub async fn claim_name(db: &Session, organisation_id: &str, name: &str) -> Result<()> {
    names::check_project(name)?;
    db.script(&format!("SELECT pg_advisory_xact_lock({NAMES_LOCK})")).await?;
    let query = "SELECT id FROM organisations WHERE id = $1 FOR KEY SHARE";
    db.column::<String>(query, &[&organisation_id])
        .await?
        .pop()
        .ok_or_else(|| Error::not_found("the organisation was deleted"))?;
    let query = "SELECT * FROM project_states WHERE organisation_id = $1 AND name = $2";
    let Some(other) = db.first::<rows::Project>(query, &[&organisation_id, &name]).await? else { return Ok(()) };
    other.check_stays()?;
    Err(Error::new(Code::ProjectExists, format!("there is already a project {} ({})", quoted(name), other.id)))
}

fn check_can_be_default(branch: rows::Branch, project: &rows::Project) -> Result<String> {
    if branch.id != project.default_branch_id {
        branch.check_stays()?;
        branch.check_created()?;
    }
    if branch.expires_at.is_some() {
        let name = quoted(&branch.name);
        return Err(Error::conflict(format!(
            "branch {name} expires, so it cannot be the default. Set its expires_at to null first"
        )));
    }
    Ok(branch.id)
}

pub fn shown(call: &Call, row: rows::Project) -> Project {
    Project {
        role: call.caller.role_at(&row.organisation_id, &row.id),
        id: row.id,
        name: row.name,
        organisation_id: row.organisation_id,
        organisation: row.organisation,
        state: row.state,
        protected: row.protected,
        history_seconds: row.history_seconds,
        default_branch_id: row.default_branch_id,
        endpoint_defaults: row.endpoint_defaults,
        created_at: row.created_at.0,
    }
}
