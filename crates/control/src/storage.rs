//! Calls to the pageserver. A project is a tenant that is named by the project's id.

use crate::app::App;
use crate::error::{Error, Result, quoted};
use crate::fault;
use crate::store::rows;
use crate::values::PointInTime;
use ironpage_control_api::Code;
use ironpage_endpoint::api::Api;
use ironpage_endpoint::error::{Error as HostError, Result as HostResult};
use ironpage_endpoint::{Point, lease};
use ironpage_storage_api::bucket::Unrecovered;
use ironpage_storage_api::catalog::Catalog;
use ironpage_storage_api::{ApiCode, Branch, BranchState, Kind};
use ironpage_storage_client::Peer;
use std::collections::BTreeMap;
use std::time::Duration;

/// A change waits until WAL is ingested and flushed.
const CHANGE_TIME: Duration = Duration::from_secs(120);
const QUESTION_TIME: Duration = Duration::from_secs(20);
/// For a question that only improves a message.
const GLANCE_TIME: Duration = Duration::from_secs(2);

/// The name of a tenant's first branch, and of the tenant that every cluster begins with.
pub const MAIN: &str = "main";

/// Asks about the whole cluster.
pub async fn ask_cluster<T: Send + 'static>(app: &App, ask: impl FnOnce(&Api) -> HostResult<T> + Send + 'static) -> Result<T> {
    call(app, QUESTION_TIME, ask).await
}

/// Asks about a project. `ask` gets the name of its tenant.
pub async fn ask<T: Send + 'static>(
    app: &App,
    project_id: &str,
    ask: impl FnOnce(&Api, &str) -> HostResult<T> + Send + 'static,
) -> Result<T> {
    let tenant = project_id.to_string();
    with_users_names(app, project_id, call(app, QUESTION_TIME, move |api| ask(api, &tenant)).await).await
}

/// Like [`ask`], for a change.
pub async fn change<T: Send + 'static>(
    app: &App,
    project_id: &str,
    change: impl FnOnce(&Api, &str) -> HostResult<T> + Send + 'static,
) -> Result<T> {
    let tenant = project_id.to_string();
    let changed = fault::around("a change of the storage", call(app, CHANGE_TIME, move |api| change(api, &tenant))).await;
    with_users_names(app, project_id, changed).await
}

/// A step that finds its change made by an earlier attempt does not know whether that change would survive the pageserver's disk.
pub async fn secure(app: &App, project_id: &str) -> Result<()> {
    let tenant = project_id.to_string();
    with_users_names(app, project_id, call(app, CHANGE_TIME, move |api| api.secure_tenant(&tenant)).await).await
}

/// Fails if the project's tenant waits for its recovery, or may do so. A pageserver that does not answer is no reason.
pub async fn refuse_if_unrecovered(app: &App, project_id: &str) -> Result<()> {
    let tenant = project_id.to_string();
    match call(app, GLANCE_TIME, move |api| nameless_candidate(api, &tenant)).await {
        Ok(Some(tenant)) => Err(Error::conflict(nameless_in_words(&tenant))),
        // The pageserver itself refuses all questions about an unrecovered tenant whose name it knows.
        Err(error) if error.code == Code::Conflict => Err(in_users_names(app, project_id, error).await),
        Ok(None) | Err(_) => Ok(()),
    }
}

/// A tenant whose key is missing has no known name, so the storage answers for its project as if that were deleted.
pub fn nameless_candidate(api: &Api, tenant: &str) -> HostResult<Option<Unrecovered>> {
    let bucket = if api.find_tenant(tenant)?.is_none() { api.bucket()? } else { None };
    Ok(bucket.into_iter().flat_map(|bucket| bucket.unrecovered).find(|it| it.name == it.id.to_string()))
}

/// Leaves out the tenant's objects, because it may belong to another organisation.
pub fn nameless_in_words(tenant: &Unrecovered) -> String {
    let cause = match tenant {
        Unrecovered { lacks_key: true, .. } => "its encryption key is missing",
        Unrecovered { has_two_histories: true, .. } => "one of its branches has two histories",
        _ => "its objects in the bucket are damaged",
    };
    format!(
        "tenant {} is not recovered, because {cause}, and it may have this project's data. `ironpage status` on the server says \
         what to do",
        tenant.id
    )
}

pub async fn branch(app: &App, branch: &rows::Branch) -> Result<Branch> {
    let name = branch.storage_name.clone();
    ask(app, &branch.project_id, move |api, tenant| api.branch(tenant, &name)).await
}

/// Whether the storage has all data of the branch.
pub async fn has_branch(app: &App, branch: &rows::Branch) -> Result<bool> {
    let (tenant, name) = (branch.project_id.clone(), branch.storage_name.clone());
    let stored = ask_cluster(app, move |api| api.find_branch(&tenant, &name)).await?;
    Ok(stored.is_some_and(|stored| stored.state == BranchState::Active))
}

pub async fn branches(app: &App, project_id: &str) -> Result<Vec<Branch>> {
    ask(app, project_id, |api, tenant| api.branches(tenant)).await
}

/// The roles and databases of a branch, at present or as a read-only endpoint of it shows them. This wakes no endpoint.
pub async fn catalog(app: &App, branch: &rows::Branch, through: Option<&rows::Endpoint>) -> Result<Catalog> {
    let (name, reader) = (branch.storage_name.clone(), through.and_then(|it| Some((it.id.clone(), it.moment?.point()?))));
    let read = move |api: &Api, tenant: &str| match reader {
        Some((id, at)) => lease::catalog(api, tenant, &id, Point { timeline: at.timeline, lsn: at.lsn }),
        None => api.catalog(tenant, &name, None),
    };
    ask(app, &branch.project_id, read).await
}

/// Refuses a moment that the storage has, but at which the server was still preparing the branch.
pub async fn refuse_too_early(app: &App, branch: &rows::Branch, at: Option<PointInTime>) -> Result<()> {
    let Some(at) = at else { return Ok(()) };
    refuse_before_project(app, branch, at).await?;
    let query = "SELECT loaded_lsn::text FROM branches WHERE id = $1 AND loaded_lsn IS NOT NULL";
    let Some(loaded) = app.db().await?.column::<String>(query, &[&branch.id]).await?.pop() else { return Ok(()) };
    let end = loaded.parse().map_err(|_| Error::internal(format!("the load's end {loaded} is no LSN")))?;
    if stored_point(app, branch, at).await?.lsn >= end {
        return Ok(());
    }
    let name = quoted(&branch.name);
    let message = format!("the data of branch {name} was still being loaded at that point; give a later one, from LSN {end} on");
    Err(Error::new(Code::OutOfRange, message))
}

/// The storage takes such a time for the output of initdb, which has none of the project's roles and databases.
async fn refuse_before_project(app: &App, branch: &rows::Branch, at: PointInTime) -> Result<()> {
    let PointInTime::TimeUs(time_us) = at else { return Ok(()) };
    let created = app.db().await?.project(&branch.project_id).await?.created_at.0;
    match created.parse::<jiff::Timestamp>().is_ok_and(|created| time_us < created.as_microsecond()) {
        true => Err(Error::new(Code::OutOfRange, format!("the project was created at {created}; give a later time"))),
        false => Ok(()),
    }
}

/// Refuses a moment that the branch's history lacks.
pub async fn point(app: &App, branch: &rows::Branch, at: PointInTime) -> Result<ironpage_storage_api::Point> {
    refuse_too_early(app, branch, Some(at)).await?;
    stored_point(app, branch, at).await
}

async fn stored_point(app: &App, branch: &rows::Branch, at: PointInTime) -> Result<ironpage_storage_api::Point> {
    let name = branch.storage_name.clone();
    ask(app, &branch.project_id, move |api, tenant| api.point(tenant, &name, at.into())).await
}

/// The branches that a recursive reset deletes, as `subtree` in pageserver/src/branches/delete.rs finds them, without snapshots.
pub fn lost_by_reset<'a>(branch: &Branch, all: &'a [Branch]) -> Vec<&'a Branch> {
    let children = |id| all.iter().filter(move |child| child.parent_id == Some(id) && child.kind != Kind::Snapshot);
    let mut lost: Vec<_> = children(branch.id).filter(|child| child.ancestor_id == Some(branch.id)).collect();
    for index in 0..all.len() {
        let Some(above) = lost.get(index).map(|above| above.id) else { break };
        lost.extend(children(above));
    }
    lost
}

async fn call<T: Send + 'static>(
    app: &App,
    patience: Duration,
    call: impl FnOnce(&Api) -> HostResult<T> + Send + 'static,
) -> Result<T> {
    let peer = Peer { name: "the pageserver".into(), address: app.settings.pageserver_http };
    tokio::task::spawn_blocking(move || call(&Api::with_patience(peer, patience))).await?.map_err(|error| {
        let code = match &error {
            HostError::Api { code: ApiCode::NotFound, .. } => Code::NotFound,
            HostError::Api { code: ApiCode::BadRequest, .. } => Code::Invalid,
            HostError::Api { code: ApiCode::OutOfRange | ApiCode::WalGone, .. } => Code::OutOfRange,
            HostError::Api { code: ApiCode::HasChildren, .. } => Code::HasChildren,
            HostError::Api { code: ApiCode::Conflict, .. } => Code::Conflict,
            // Names in the storage are random, so the branch is that of an earlier attempt, which the next attempt will find.
            HostError::Api { code: ApiCode::Exists, .. } => Code::Unavailable,
            HostError::Api { code: ApiCode::Internal, .. } => Code::Internal,
            _ if error.may_pass() => Code::Unavailable,
            _ => Code::Internal,
        };
        Error::new(code, error.to_string())
    })
}

async fn with_users_names<T>(app: &App, project_id: &str, result: Result<T>) -> Result<T> {
    match result {
        Err(error) if error.code == Code::NotFound => match refuse_if_unrecovered(app, project_id).await {
            Ok(()) => Err(in_users_names(app, project_id, as_missing_data(error)).await),
            // The code stays, because a project that is still being created has no tenant either.
            Err(why) => Err(Error::not_found(why.message)),
        },
        Err(error) if error.code != Code::Unavailable => Err(in_users_names(app, project_id, error).await),
        result => result,
    }
}

/// The user may see the project or branch in a list, as after a restore to before its purge.
fn as_missing_data(error: Error) -> Error {
    match error.message.strip_prefix("there is no ") {
        Some(what) => Error::not_found(format!("the storage has no data of {what}")),
        None => error,
    }
}

async fn in_users_names(app: &App, project_id: &str, error: Error) -> Error {
    let query = "SELECT jsonb_object_agg(stored, name) FROM (SELECT storage_name, name FROM branches WHERE project_id = $1 \
        UNION ALL SELECT id, name FROM projects WHERE id = $1) names (stored, name) HAVING count(*) > 0";
    let names = async { app.db().await?.column::<BTreeMap<String, String>>(query, &[&project_id]).await };
    let names = names.await.unwrap_or_default().pop().unwrap_or_default();
    Error::new(error.code, translated(&error.message, &names))
}

fn translated(message: &str, names: &BTreeMap<String, String>) -> String {
    // This command has no form for projects, and only takes the tenant's name.
    const RECOVER: &str = "`ironpage tenant recover ";
    if let Some((before, rest)) = message.split_once(RECOVER)
        && let Some((tenant, after)) = rest.split_once('`')
    {
        return format!("{}{RECOVER}{tenant}` on the server{}", translated(before, names), translated(after, names));
    }
    let is_separator = |character: char| !character.is_ascii_alphanumeric() && character != '-';
    let pieces = message.split_inclusive(is_separator).flat_map(|piece| {
        let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        [names.get(word).map_or(if word == "tenant" { "project" } else { word }, String::as_str), separator]
    });
    pieces.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_storages_messages_get_the_users_names() {
        let names = [("main", "br-a"), ("br-a", "feature/x"), ("pr-1", "shop")].map(|(from, to)| (from.into(), to.into())).into();
        assert_eq!(
            translated("tenant 'pr-1': br-a begins where 'main' remains, not br-ab", &names),
            "project 'shop': feature/x begins where 'br-a' remains, not br-ab"
        );
    }
}
