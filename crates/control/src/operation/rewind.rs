//! The steps of a reset and a restore. The storage gives the branch's name to a new timeline in one atomic change. So the
//! work is done when the name leads to another timeline than the noted one.

use super::Row;
use crate::app::App;
use crate::error::{Error, Result, quoted};
use crate::store::rows;
use crate::values::PointInTime;
use crate::{passwords, storage};
use ironpage_control_api::Code;
use ironpage_endpoint::api::Reach;

/// Refuses what would fail, before any endpoint is stopped. Returns the present timeline. `at` is `None` for a reset.
pub async fn prepare(app: &App, operation: &Row, branch: &rows::Branch, at: Option<PointInTime>) -> Result<String> {
    // The storage still has a parent that is only deleted.
    if at.is_none() && branch.parent_id.is_none() {
        return Err(Error::conflict(format!("the parent of branch {} was deleted meanwhile", quoted(&branch.name))));
    }
    let old = storage::branch(app, branch).await?;
    match at {
        Some(at) => drop(storage::point(app, branch, at).await?),
        None => check_losses(app, operation, &old).await?,
    }
    Ok(old.id.to_string())
}

pub async fn reset(app: &App, operation: &Row, branch: &rows::Branch) -> Result<()> {
    let (old, now) = (noted(operation)?, present(app, branch).await?);
    if now.id.to_string() != old {
        return storage::secure(app, &branch.project_id).await;
    }
    check_losses(app, operation, &now).await?;
    let reset = storage::change(app, &branch.project_id, move |api, tenant| api.reset_branch(tenant, &old, Reach::Recursive));
    unless_done(app, operation, branch, reset.await.map(drop)).await
}

pub async fn restore(app: &App, operation: &Row, branch: &rows::Branch, at: PointInTime) -> Result<()> {
    let old = noted(operation)?;
    if present(app, branch).await?.id.to_string() != old {
        return storage::secure(app, &branch.project_id).await;
    }
    let restore = storage::change(app, &branch.project_id, move |api, tenant| api.restore_branch(tenant, &old, at.into()));
    unless_done(app, operation, branch, restore.await.map(drop)).await
}

/// The old timeline becomes the backup's. Read-only endpoints show that timeline, so they move to the backup. Replicas stay.
pub async fn adopt_backup(app: &App, operation: &Row, backup_id: &str) -> Result<()> {
    let (old, name, branch_id) = (noted(operation)?, backup_id.to_string(), operation.branch_id()?);
    let rename = storage::change(app, &operation.project_id, move |api, tenant| match api.find_branch(tenant, &old)? {
        Some(backup) if backup.name != name => api.rename_branch(tenant, &old, &name).map(drop),
        _ => api.secure_tenant(tenant),
    });
    rename.await?;
    let db = app.db().await?.begin().await?;
    db.lock_project(&operation.project_id).await?;
    passwords::copy(&db, branch_id, backup_id).await?;
    db.change(
        "UPDATE endpoints SET branch_id = $2 WHERE branch_id = $1 AND jsonb_typeof(moment) = 'object'",
        &[&branch_id, &backup_id],
    )
    .await?;
    db.change("UPDATE branches SET is_created = true WHERE id = $1", &[&backup_id]).await?;
    db.commit().await
}

/// Only the answer tells whether an earlier attempt has had its effect, so the operation must not fail for want of it.
async fn present(app: &App, branch: &rows::Branch) -> Result<ironpage_storage_api::Branch> {
    let is_unknown = |error: &Error| error.code == Code::Internal;
    storage::branch(app, branch).await.map_err(|error| if is_unknown(&error) { Error::unavailable(error.message) } else { error })
}

/// The request of a killed attempt may have won the race against this one, which is then refused.
async fn unless_done(app: &App, operation: &Row, branch: &rows::Branch, result: Result<()>) -> Result<()> {
    match result {
        Err(_) if present(app, branch).await?.id.to_string() != noted(operation)? => {
            storage::secure(app, &branch.project_id).await
        }
        result => result,
    }
}

/// The storage may lose only the branches that the request has agreed to.
async fn check_losses(app: &App, operation: &Row, old: &ironpage_storage_api::Branch) -> Result<()> {
    let all = storage::branches(app, &operation.project_id).await?;
    let Some(other) = storage::lost_by_reset(old, &all).into_iter().find(|lost| !operation.deletes.contains(&lost.name)) else {
        return Ok(());
    };
    let rows = app.db().await?.stored_branches(&operation.project_id).await?;
    let row = rows.iter().find(|row| row.storage_name == other.name);
    let name = quoted(row.map_or(&other.name, |row| &row.name));
    let message = match row.filter(|row| row.deleted_at.is_some()) {
        Some(row) => format!("the deleted branch {name} ({}) needs the data that the reset would delete. Purge it first", row.id),
        None => format!("branch {name} needs the data that the reset would delete. Delete it first"),
    };
    Err(Error::new(Code::HasChildren, message))
}

fn noted(operation: &Row) -> Result<String> {
    operation.note.clone().ok_or_else(|| Error::internal("the operation has not noted the timeline"))
}
