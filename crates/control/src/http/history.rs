//! The routes that reset and restore a branch, and that find moments in its history.

use super::branches::Backups;
use super::call::Call;
use super::{Changed, branches};
use crate::app::App;
use crate::error::{Error, Result, found, quoted};
use crate::operation::{Plan, Step};
use crate::passwords::Replace;
use crate::store::{Session, rows};
use crate::values::PointInTime;
use crate::{backups, imports, names, storage, values};
use axum::Json;
use ironpage_control_api::*;

/// Reset a branch to its parent
///
/// The branch gets its parent's present data, and its own data is deleted for good. Open connections end, and new ones wait.
/// Its roles keep their passwords, so its connection strings stay valid.
#[utoipa::path(post, path = "/v1/projects/{project}/branches/{branch}/reset", tag = "branches", request_body = Option<Reset>,
    responses((status = 200, description = "The branch is reset.", body = BranchChanged)))]
pub async fn reset_branch(call: Call) -> Changed<BranchChanged> {
    let mut warnings = Vec::new();
    let (status, operation) = call.change(prepare_reset(&call, &mut warnings)).await?;
    let branch = call.app.db().await?.branch_by_id(operation.branch_id()?).await?;
    warnings.extend(imports::warnings(&call.app, &branch).await);
    Ok((status, Json(BranchChanged { branch: branches::shown(&call.app, branch).await, warnings, operation: operation.shown() })))
}

async fn prepare_reset(call: &Call, warnings: &mut Vec<String>) -> Result<(Session, Plan)> {
    let Reset { recursive } = call.body()?;
    let stored = found(storage::branches(&call.app, &call.branch().await?.0.id).await)?.unwrap_or_default();
    let (db, project, branch) = call.lock_branch().await?;
    branch.check_unprotected("reset")?;
    let name = quoted(&branch.name);
    let Some(parent_id) = &branch.parent_id else {
        let fresh = if branch.data == Data::All { "" } else { "For fresh data, delete it and create it again. " };
        return Err(Error::conflict(format!(
            "branch {name} has no parent to be reset to. {fresh}A restore takes it back to its own past"
        )));
    };
    super::masking::check_may_have_all(call, &db, parent_id).await?;

    let present = stored.iter().find(|stored| stored.name == branch.storage_name);
    warnings.extend(present.iter().flat_map(|stored| stored.slot_warnings()));
    let present = present.map(|stored| stored.id);
    // A child that was made before the branch's last restore reads the backup, and stays.
    let stays =
        |child: &rows::Branch| stored.iter().any(|stored| stored.name == child.storage_name && stored.ancestor_id != present);
    let mut all = db.branches(&project.id).await?;
    all.retain(|other| other.parent_id.as_ref() != Some(&branch.id) || !stays(other));
    let mut holds = vec![branch.id.clone()];
    let children = branches::descendants(&all, &holds, Backups::Stay);
    let mut readers = db.endpoints_below(&project.id, &holds).await?;
    readers.retain(|endpoint| endpoint.moment.is_some_and(|view| view.point().is_some()) && !endpoint.is_deleting);
    if recursive != Some(true) && !(children.is_empty() && readers.is_empty()) {
        let lost = branches::listed(children.iter().map(|child| &child.name).chain(readers.iter().map(|reader| &reader.id)));
        let message = format!(
            "a reset of {name} deletes data that these branches or read-only endpoints need: {lost}. \"recursive\": true deletes them too"
        );
        return Err(Error::new(Code::HasChildren, message));
    }
    branches::check_all_can_go(call, &db, &children).await?;
    let deletes: Vec<_> =
        children.iter().map(|child| child.id.clone()).chain(readers.into_iter().map(|reader| reader.id)).collect();
    holds.extend(deletes.iter().cloned());
    let mut steps = vec![Step::NoteTimeline { at: None }, Step::Define, Step::Suspend, Step::Reset];
    steps.extend((!deletes.is_empty()).then_some(Step::Erase));
    steps.push(Step::InheritPasswords);
    steps.extend(Step::adoption(&branch));
    steps.extend([Step::ApplyPasswords { replace: Replace::All }, Step::Open]);
    Ok((db, Plan { deletes, holds, ..Plan::on_branch(OperationKind::ResetBranch, &branch, steps) }))
}

/// Restore a branch to a point in time
///
/// Its present state stays as a backup branch, to which its read-only endpoints move. Open connections end, and new ones wait.
/// Roles get the passwords that they had on this branch at that time. A protected branch needs `confirm`, and keeps the passwords
/// that the API has set last.
#[utoipa::path(post, path = "/v1/projects/{project}/branches/{branch}/restore", tag = "branches", request_body = Restore,
    responses((status = 200, description = "The branch is restored.", body = BranchRestored)))]
pub async fn restore_branch(call: Call) -> Changed<BranchRestored> {
    let mut warnings = Vec::new();
    let (status, operation) = call.change(prepare_restore(&call, &mut warnings)).await?;
    let branch = branches::shown_by_id(&call.app, operation.branch_id()?).await?;
    let backup = branches::shown_by_id(&call.app, operation.creates.first().map_or("", String::as_str)).await?;
    Ok((status, Json(BranchRestored { branch, backup, warnings, operation: operation.shown() })))
}

async fn prepare_restore(call: &Call, warnings: &mut Vec<String>) -> Result<(Session, Plan)> {
    let Restore { at_lsn, at_time, backup_name, confirm } = call.body()?;
    let at = values::moment(at_lsn.as_deref(), at_time.as_deref())?.ok_or_else(|| Error::invalid("give at_lsn or at_time"))?;
    let (_, branch) = call.branch().await?;
    branch.check_usable(Code::Conflict)?;
    check_confirmed(&branch, confirm.as_deref())?;
    super::masking::check_point(call, &branch, at).await?;
    // Without the pageserver, the operation waits or fails, and says why.
    let stored = storage::branches(&call.app, &branch.project_id).await.unwrap_or_default();
    warnings.extend(stored.iter().filter(|stored| stored.name == branch.storage_name).flat_map(|stored| stored.slot_warnings()));
    let (db, project, branch) = call.lock_branch().await?;
    check_confirmed(&branch, confirm.as_deref())?;
    let backup_name = backup_name.unwrap_or(backups::free_name(&db.branches(&project.id).await?, &branch.name));
    branches::check_name(&db, &project, &backup_name).await?;
    let backup_id = names::new_id("br")?;
    db.change(
        "INSERT INTO branches (id, storage_name, project_id, name, parent_id, backup_of, keeps_passwords, expires_at) \
        SELECT $1, $1, project_id, $2, parent_id, id, keeps_passwords, expires_at FROM branches WHERE id = $3",
        &[&backup_id, &backup_name, &branch.id],
    )
    .await?;
    db.inherit_source(&backup_id, &branch.id).await?;
    let mut steps = vec![
        Step::NoteTimeline { at: Some(at) },
        Step::Define,
        Step::Suspend,
        Step::Restore { at },
        Step::AdoptBackup { backup_id: backup_id.clone() },
    ];
    steps.extend(Step::adoption(&branch));
    steps.extend([
        Step::ApplyPasswords { replace: if branch.protected { Replace::Known } else { Replace::Inherited } },
        Step::Open,
    ]);
    let (creates, holds) = (vec![backup_id.clone()], vec![branch.id.clone(), backup_id]);
    Ok((db, Plan { creates, holds, ..Plan::on_branch(OperationKind::RestoreBranch, &branch, steps) }))
}

fn check_confirmed(branch: &rows::Branch, confirm: Option<&str>) -> Result<()> {
    let name = quoted(&branch.name);
    match confirm {
        Some(given) if given != branch.name => Err(Error::invalid(format!("nothing was changed: to confirm, give {name}"))),
        None if branch.protected => {
            Err(Error::new(Code::Protected, format!("branch {name} is protected. To restore it, repeat its name in \"confirm\"")))
        }
        _ => Ok(()),
    }
}

/// Find the LSN of a time, or the time of an LSN
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/moment", tag = "branches", params(MomentChoice),
    responses((status = 200, description = "The point in time.", body = Moment)))]
pub async fn get_moment(call: Call) -> Result<Json<Moment>> {
    let MomentChoice { lsn, time, backups } = call.query()?;
    let at = values::moment(lsn.as_deref(), time.as_deref())?.ok_or_else(|| Error::invalid("give lsn or time"))?;
    let (project, branch) = call.branch().await?;
    branch.check_created()?;
    match (moment_of(&call.app, &branch, at).await, at) {
        (Err(error), PointInTime::TimeUs(_)) if error.code == Code::OutOfRange && backups == Some(true) => {
            let point = storage::point(&call.app, &branch, at).await?;
            let all = call.app.db().await?.branches(&project.id).await?;
            let backup = all.into_iter().find(|it| it.storage_name == point.ancestor && it.id != branch.id).ok_or(error)?;
            let moment = moment_of(&call.app, &backup, PointInTime::Lsn(point.lsn)).await?;
            Ok(Json(Moment { backup: Some(backup.name), ..moment }))
        }
        (moment, _) => moment.map(Json),
    }
}

async fn moment_of(app: &App, branch: &rows::Branch, at: PointInTime) -> Result<Moment> {
    let name = branch.storage_name.clone();
    let moment = storage::ask(app, &branch.project_id, move |api, tenant| match at {
        PointInTime::Lsn(lsn) => api.time_of_lsn(tenant, &name, lsn).map(|found| (lsn, Some(found.timestamp_us))),
        PointInTime::TimeUs(time) => {
            api.lsn_of_time(tenant, &name, time).map(|found| (found.lsn, found.last_commit_timestamp_us))
        }
    });
    let (lsn, time) = match (moment.await, at) {
        // The history may have that LSN, but no commit up to it.
        (Err(Error { code: Code::OutOfRange | Code::NotFound, .. }), PointInTime::Lsn(lsn)) => {
            storage::point(app, branch, at).await.map(|_| (lsn, None))?
        }
        (moment, _) => moment?,
    };
    Ok(Moment { lsn: lsn.to_string(), committed_at: time.and_then(values::time_of_us), backup: None })
}
