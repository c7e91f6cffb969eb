//! The routes that restore a branch, and that read its schema at any point in time.

use super::backend::{Backend, path_of};
use super::request::Request;
use super::{Answer, Result, ids, ok, shown};
use crate::error::{Error, quoted};
use crate::schemas::{self, Point};
use axum::http::Method;
use ironpage_control_api::*;
use serde_json::json;

pub async fn restore(mut request: Request) -> Answer {
    let source = request.take_text("source_branch_id")?.ok_or_else(|| Error::bad_request("the body needs source_branch_id"))?;
    let source = ids::branch(&source);
    let restore = Restore {
        at_lsn: request.take_nonempty("source_lsn")?,
        at_time: request.take_nonempty("source_timestamp")?,
        backup_name: request.take_nonempty("preserve_under_name")?,
        confirm: None,
    };
    let backend = request.finish()?;
    let (branch, source) = (backend.branch().await?, backend.branch_by_id(Some(&source)).await?);
    let has_point = restore.at_lsn.is_some() || restore.at_time.is_some();
    let (is_own, is_parent) = (source.id == branch.id, branch.parent_id.as_ref() == Some(&source.id));
    let (branch, backup, operations) = match (is_own, is_parent, has_point) {
        (true, _, true) => {
            let done: BranchRestored = backend.change(Method::POST, &format!("{}/restore", path_of(&branch)), restore).await?;
            (done.branch, Some(done.backup), vec![done.operation])
        }
        (true, _, false) => {
            return Err(Error::invalid("to restore a branch to its own past, give source_lsn or source_timestamp").into());
        }
        (_, true, false) => reset(&backend, &branch, &source, restore.backup_name).await?,
        _ => {
            let message = "Ironpage supports source_branch_id only as the branch itself, or as its parent without source_lsn and \
                source_timestamp. For any other state, create a branch there";
            return Err(Error::invalid(message).into());
        }
    };
    // On Neon, the backup becomes the parent, and clients look for it there.
    let parent_id = backup.map(|backup| backup.id).or(branch.parent_id.clone());
    ok(json!({ "branch": shown::branch(&Branch { parent_id, ..branch }), "operations": shown::operations(&operations) }))
}

/// Our reset keeps no backup. So a restore comes first, which moves the branch's data and its children to one.
async fn reset(
    backend: &Backend,
    branch: &Branch,
    parent: &Branch,
    backup_name: Option<String>,
) -> Result<(Branch, Option<Branch>, Vec<Operation>)> {
    let (mut backup, mut operations) = (None, Vec::new());
    if backup_name.is_some() {
        // A refused reset should leave no backup.
        if branch.protected {
            let message = format!("branch {} is protected, so it cannot be reset", quoted(&branch.name));
            return Err(Error::new(Code::Protected, message).into());
        }
        if parent.has_masking_rules && backend.project().await?.role < Some(MemberRole::Admin) {
            let message = "only an admin may get the unmasked rows of a branch that has masking rules";
            return Err(Error::new(Code::Forbidden, message).into());
        }
        let unknown = || Error::unavailable(format!("the storage does not say where branch {} ends", quoted(&branch.name)));
        let at_lsn = Some(branch.storage.as_ref().ok_or_else(unknown)?.head_lsn.clone());
        let restore = Restore { at_lsn, backup_name, ..Restore::default() };
        let done: BranchRestored = backend.change(Method::POST, &format!("{}/restore", path_of(branch)), restore).await?;
        backup = Some(done.backup);
        operations.push(done.operation);
    }
    let reset = backend.change::<BranchChanged>(Method::POST, &format!("{}/reset", path_of(branch)), Reset::default()).await;
    let done = reset.map_err(|error| match &backup {
        Some(backup) => Error::new(error.code, format!("{error}. The backup {} exists, with all commits", quoted(&backup.name))),
        None => error,
    })?;
    operations.push(done.operation);
    Ok((done.branch, backup, operations))
}

pub async fn schema(mut request: Request) -> Answer {
    let (database, point) = (request.required_parameter("db_name")?, take_point(&mut request, "")?);
    request.choice("format", &["sql"])?;
    let backend = request.finish()?;
    ok(json!({ "sql": schemas::read(&backend.api, &backend.branch().await?, &point, &database).await? }))
}

pub async fn compare_schema(mut request: Request) -> Answer {
    let (database, base_id) = (request.required_parameter("db_name")?, request.parameter::<String>("base_branch_id")?);
    let (base_point, point) = (take_point(&mut request, "base_")?, take_point(&mut request, "")?);
    let backend = request.finish()?;
    let branch = backend.branch().await?;
    let no_base = || Error::invalid(format!("branch {} has no parent, so the query needs base_branch_id", quoted(&branch.name)));
    let base_id = base_id.map(|id| ids::branch(&id)).or(branch.parent_id.clone()).ok_or_else(no_base)?;
    let base = backend.branch_by_id(Some(&base_id)).await?;
    let old = schemas::read(&backend.api, &base, &base_point, &database).await?;
    let new = schemas::read(&backend.api, &branch, &point, &database).await?;
    ok(json!({ "diff": schemas::difference([format!("a/{database}"), format!("b/{database}")], [old, new]).await? }))
}

fn take_point(request: &mut Request, prefix: &str) -> Result<Point> {
    let mut take = |name| request.nonempty_parameter(&format!("{prefix}{name}"));
    Ok(Point { lsn: take("lsn")?, time: take("timestamp")? })
}
