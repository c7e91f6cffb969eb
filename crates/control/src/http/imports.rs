//! The route with which `ironpage import` and `ironpage follow` get a branch for their data.

use super::call::Call;
use super::{Changed, branches, projects};
use crate::error::{Error, Result, found, quoted};
use crate::store::{Session, rows};
use crate::usage::quota;
use crate::{names, settings, storage};
use ironpage_control_api::*;

/// Begin an import
///
/// `ironpage import` and `ironpage follow` call this on the server, and then send the data to the storage. The branch, and a new
/// project, are `creating` until it has arrived. A repeated request gets the same branch if no data has arrived yet.
#[utoipa::path(post, path = "/v1/imports", tag = "projects", request_body = NewImport,
    responses((status = 201, description = "The branch waits for its data.", body = Import)))]
pub async fn create_import(call: Call) -> Changed<Import> {
    let new: NewImport = call.body()?;
    names::check_branch(&new.branch)?;
    new.role.as_deref().map(names::check_role).transpose()?;
    new.database.as_deref().map(names::check_database).transpose()?;
    let db = call.app.db().await?.begin().await?;
    let (project_id, branch_id) = match existing_project(&call, &db, &new).await? {
        Some(project) => (project.id.clone(), add_branch(&call, &db, &db.lock_project(&project.id).await?, &new).await?),
        None => add_project(&call, &db, &new).await?,
    };
    let statement =
        "UPDATE branches SET origin = $2::jsonb #>> '{}', source_id = id, own_role = $3, own_database = $4 WHERE id = $1";
    db.change(statement, &[&branch_id, &serde_json::to_value(new.origin)?, &new.role, &new.database]).await?;
    let (project, branch) = (db.project(&project_id).await?, db.branch_by_id(&branch_id).await?);
    db.commit().await?;
    call.remarks().project = Some((project.id.clone(), project.name.clone()));
    let storage_name = branch.storage_name.clone();
    super::created(Import {
        project: projects::shown(&call, project),
        branch: branches::shown(&call.app, branch).await,
        storage_name,
    })
}

async fn existing_project(call: &Call, db: &Session, new: &NewImport) -> Result<Option<rows::Project>> {
    let Some(named) = &new.organisation else { return found(call.caller.project(db, &new.project).await) };
    let query = "SELECT * FROM project_states WHERE organisation_id = $1 AND $2 IN (id, name)";
    db.first(query, &[&call.caller.organisation(db, named).await?.id, &new.project]).await
}

/// Returns the ids of the project and of its branch.
async fn add_project(call: &Call, db: &Session, new: &NewImport) -> Result<(String, String)> {
    if names::is_id("pr", &new.project) {
        return Err(Error::not_found(format!("there is no project {}", quoted(&new.project))));
    }
    let organisation = match &new.organisation {
        Some(named) => call.caller.organisation(db, named).await?,
        None => call.caller.only_organisation(db).await?,
    };
    let project = NewProject { name: new.project.clone(), branch: Some(new.branch.clone()), ..NewProject::default() };
    projects::insert(db, &organisation.id, &project, &settings::defaults()).await
}

/// Returns the branch's id.
async fn add_branch(call: &Call, db: &Session, project: &rows::Project, new: &NewImport) -> Result<String> {
    project.check_stays()?;
    if let Some(earlier) = found(db.branch(project, &new.branch).await)?
        && earlier.awaits_data()
        && earlier.state == BranchState::Creating
        && earlier.origin == Some(new.origin)
        && !storage::has_branch(&call.app, &earlier).await?
    {
        return Ok(earlier.id);
    }
    branches::check_name(db, project, &new.branch).await?;
    if project.state == ProjectState::Creating {
        let (project, first) = (quoted(&project.name), quoted(&db.branch_by_id(&project.default_branch_id).await?.name));
        return Err(Error::conflict(format!(
            "project {project} is not ready. Complete its branch {first} first, or delete the project"
        )));
    }
    quota::check_creation(db, quota::Owner::of(project)).await?;
    let id = names::new_id("br")?;
    let statement = "INSERT INTO branches (id, storage_name, project_id, name) VALUES ($1, $1, $2, $3)";
    db.change(statement, &[&id, &project.id, &new.branch]).await.map(|_| id)
}
