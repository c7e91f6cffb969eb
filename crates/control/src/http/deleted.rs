//! The routes that list, undelete and purge deleted projects and branches.

use super::call::Call;
use super::{Changed, branches, projects};
use crate::deleted::{self, IS_KEPT};
use crate::error::{Error, Result, quoted};
use crate::operation::{Plan, Step};
use crate::storage;
use crate::store::{Session, rows};
use crate::usage::quota;
use axum::Json;
use ironpage_control_api::*;

/// Protections that were lifted this shortly before a project's deletion count as lifted for it.
const PROTECTION_MEMORY: &str = "interval '24 hours'";

/// List deleted projects
///
/// Lists those that can still be undeleted.
#[utoipa::path(get, path = "/v1/deleted-projects", tag = "projects", params(ProjectFilter, Paging),
    responses((status = 200, description = "A page of deleted projects.", body = DeletedProjects)))]
pub async fn list_deleted_projects(call: Call) -> Result<Json<DeletedProjects>> {
    let (rows, next_cursor) = projects::page_of(&call, &format!("SELECT * FROM stored_projects WHERE {IS_KEPT}")).await?;
    let shown = |rows::Project { id, name, organisation_id, organisation, created_at, deleted_at, purge_at, .. }| {
        Some(DeletedProject {
            id,
            name,
            organisation_id,
            organisation,
            created_at: Some(created_at.0),
            deleted_at: deleted_at?.0,
            purge_at: purge_at?.0,
        })
    };
    Ok(Json(DeletedProjects { projects: rows.into_iter().filter_map(shown).collect(), next_cursor }))
}

/// Undelete a project
///
/// It comes back as it was, and its connection strings and keys work again. The project and its branches also get back the
/// protections that were lifted in the 24 hours before the deletion. Refused if it would exceed a quota.
#[utoipa::path(post, path = "/v1/deleted-projects/{deleted_project}/undelete", tag = "projects", request_body = Option<Undeletion>,
    responses((status = 200, description = "The project is back.", body = ProjectChanged)))]
pub async fn undelete_project(call: Call) -> Changed<ProjectChanged> {
    let prepare = async {
        let id = call.named("project");
        let stored = call.app.db().await?.stored_branches(id).await?;
        if let Some(default) = stored.iter().find(|branch| branch.is_default) {
            check_stored(&call, default).await?;
        }
        let (db, project) = lock_project(&call).await?;
        let name = call.body::<Undeletion>()?.name.unwrap_or(project.name);
        projects::claim_name(&db, &project.organisation_id, &name).await.map_err(with_advice)?;
        let protect = format!(
            "UPDATE branches b SET protected = true, expires_at = NULL FROM projects p WHERE p.id = $1 AND b.project_id = $1 \
            AND b.deleted_at IS NULL AND b.unprotected_at > p.deleted_at - {PROTECTION_MEMORY}"
        );
        db.change(&protect, &[&id]).await?;
        let undelete = format!(
            "UPDATE projects SET name = $2, deleted_at = NULL, purge_at = NULL, \
            protected = coalesce(unprotected_at > deleted_at - {PROTECTION_MEMORY}, false) WHERE id = $1"
        );
        db.change(&undelete, &[&id, &name]).await?;
        quota::check_undeletion(&db, quota::Owner { organisation_id: &project.organisation_id, project_id: None }).await?;
        Ok((db, Plan { holds: vec![project.id], ..Plan::new(OperationKind::UpdateProject, id, vec![Step::Open]) }))
    };
    let (status, operation) = call.change(prepare).await?;
    let project = projects::shown(&call, call.app.db().await?.project(&operation.project_id).await?);
    Ok((status, Json(ProjectChanged { project, operation: operation.shown() })))
}

/// Purge a deleted project
///
/// Deletes all its branches and their history for good.
#[utoipa::path(delete, path = "/v1/deleted-projects/{deleted_project}", tag = "projects",
    responses((status = 200, description = "The project is purged.", body = Deleted)))]
pub async fn purge_project(call: Call) -> Changed<Deleted> {
    let prepare = async {
        let (db, project) = lock_project(&call).await?;
        deleted::purge(&db, &project.id, None).await.map(|plan| (db, plan))
    };
    let (status, operation) = call.change(prepare).await?;
    Ok((status, Json(operation.shown_as_deletion())))
}

/// List a project's deleted branches
///
/// Lists those that can still be undeleted.
#[utoipa::path(get, path = "/v1/projects/{project}/deleted-branches", tag = "branches", params(Paging),
    responses((status = 200, description = "A page of deleted branches.", body = DeletedBranches)))]
pub async fn list_deleted_branches(call: Call) -> Result<Json<DeletedBranches>> {
    let (page, db) = (call.page()?, call.app.db().await?);
    let query =
        format!("SELECT * FROM stored_branches WHERE project_id = $1 AND {IS_KEPT} AND sequence > $2 ORDER BY sequence LIMIT $3");
    let mut rows: Vec<rows::Branch> =
        db.all(&query, &[&call.named("project"), &page.after_number()?.unwrap_or(0), &page.rows()]).await?;
    let next_cursor = page.cut(&mut rows, |row| row.sequence);
    let shown = |rows::Branch { id, project_id, name, deleted_at, purge_at, .. }| {
        Some(DeletedBranch { id, project_id, name, deleted_at: deleted_at?.0, purge_at: purge_at?.0 })
    };
    Ok(Json(DeletedBranches { branches: rows.into_iter().filter_map(shown).collect(), next_cursor }))
}

/// Undelete a branch
///
/// It comes back protected and without an expiry, and its connection strings work again. It is the parent of its remaining children
/// again. Refused if it would exceed a quota.
#[utoipa::path(post, path = "/v1/projects/{project}/deleted-branches/{deleted_branch}/undelete", tag = "branches",
    request_body = Option<Undeletion>, responses((status = 200, description = "The branch is back.", body = BranchChanged)))]
pub async fn undelete_branch(call: Call) -> Changed<BranchChanged> {
    let prepare = async {
        if let Some(branch) = &call.scope.branch {
            check_stored(&call, branch).await?;
        }
        let (db, project, branch) = lock_branch(&call).await?;
        let name = call.body::<Undeletion>()?.name.unwrap_or(branch.name.clone());
        branches::check_name(&db, &project, &name).await.map_err(with_advice)?;
        let undelete = "UPDATE branches SET name = $2, deleted_at = NULL, purge_at = NULL, protected = true, expires_at = NULL WHERE id = $1";
        db.change(undelete, &[&branch.id, &name]).await?;
        quota::check_undeletion(&db, quota::Owner::of(&project)).await?;
        Ok((
            db,
            Plan { holds: vec![branch.id.clone()], ..Plan::on_branch(OperationKind::UpdateBranch, &branch, vec![Step::Open]) },
        ))
    };
    let (status, operation) = call.change(prepare).await?;
    let branch = branches::shown_by_id(&call.app, operation.branch_id()?).await?;
    Ok((status, Json(BranchChanged { branch, warnings: Vec::new(), operation: operation.shown() })))
}

/// Purge a deleted branch
///
/// Deletes it and its history for good. The branches that were made from it keep their data.
#[utoipa::path(delete, path = "/v1/projects/{project}/deleted-branches/{deleted_branch}", tag = "branches",
    responses((status = 200, description = "The branch is purged.", body = Deleted)))]
pub async fn purge_branch(call: Call) -> Changed<Deleted> {
    let prepare = async {
        let (db, project, branch) = lock_branch(&call).await?;
        deleted::purge(&db, &project.id, Some(&branch.id)).await.map(|plan| (db, plan))
    };
    let (status, operation) = call.change(prepare).await?;
    Ok((status, Json(operation.shown_as_deletion())))
}

async fn lock_project(call: &Call) -> Result<(Session, rows::Project)> {
    let db = call.app.db().await?.begin().await?;
    db.lock_stored_project(call.named("project")).await?;
    let project = call.caller.deleted_project(&db, call.named("project")).await?;
    if project.state == ProjectState::Deleting { Err(unfinished(&project.name)) } else { Ok((db, project)) }
}

async fn lock_branch(call: &Call) -> Result<(Session, rows::Project, rows::Branch)> {
    let (db, project) = call.lock_project().await?;
    let branch = db.deleted_branch(&project.id, call.named("branch")).await?;
    if branch.state == BranchState::Deleting { Err(unfinished(&branch.name)) } else { Ok((db, project, branch)) }
}

/// The last step of the deletion may run again, and would then undo an undelete.
fn unfinished(name: &str) -> Error {
    Error::unavailable(format!("the deletion of {} has not ended yet", quoted(name)))
}

/// Tables that were restored to an earlier time may keep what was purged since.
async fn check_stored(call: &Call, branch: &rows::Branch) -> Result<()> {
    match storage::has_branch(&call.app, branch).await? {
        true => Ok(()),
        false => Err(Error::conflict(format!(
            "the storage does not have the data of branch {}. If its recovery has not ended, `ironpage status` on the server says \
             so. Otherwise it was purged after the time to which the cluster was restored",
            quoted(&branch.name)
        ))),
    }
}

fn with_advice(error: Error) -> Error {
    match error.code {
        Code::ProjectExists | Code::BranchExists => {
            Error::new(error.code, format!("{error}. Give another name in \"name\", or rename that one"))
        }
        _ => error,
    }
}
