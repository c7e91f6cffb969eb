//! The routes of branches, except those about their history.

use super::backend::{Backend, path_of};
use super::paging::{Paging, by_time};
use super::request::Request;
use super::{Answer, Result, created, endpoints, ids, nothing_to_delete, ok, shown, sizes};
use crate::error::Error;
use crate::names;
use axum::http::Method;
use ironpage_control_api::*;
use serde_json::{Value, json};

pub async fn list(mut request: Request) -> Answer {
    let mut paging = Paging::take(&mut request, usize::MAX)?;
    let (by, order) = (request.choice("sort_by", &["created_at", "name"])?, request.choice("sort_order", &["desc", "asc"])?);
    request.choice("include_deleted", &["false"])?;
    paging.is_descending = order == "desc";
    let all = matching(&request.finish()?, &paging).await?;
    let page = paging.cut(all, |it| (&it.id, if by == "name" { it.name.as_str() } else { by_time(&it.created_at) }));
    ok(json!({
        "branches": Vec::from_iter(page.items.iter().map(shown::branch)),
        "annotations": {},
        "pagination": { "next": page.cursor.filter(|_| page.has_more), "sort_by": by, "sort_order": order },
    }))
}

pub async fn count(mut request: Request) -> Answer {
    let paging = Paging::take(&mut request, usize::MAX)?;
    ok(json!({ "count": matching(&request.finish()?, &paging).await?.len() }))
}

async fn matching(backend: &Backend, paging: &Paging) -> Result<Vec<Branch>> {
    let mut all: Vec<Branch> = backend.api.list_all(&backend.in_project("/branches"), "branches").await?;
    all.retain(|it| it.state != BranchState::Deleting && paging.matches(&[&ids::shown_branch(&it.id), &it.name]));
    Ok(all)
}

pub async fn create(mut request: Request) -> Answer {
    let (mut writers, mut replicas) = (Vec::new(), Vec::new());
    for place in request.take_items("endpoints")? {
        let list =
            if endpoints::take_kind(&mut request, &place)? == EndpointKind::Replica { &mut replicas } else { &mut writers };
        list.push(sizes::take(&mut request, &place)?.change);
    }
    if writers.len() > 1 {
        return Err(Error::invalid("a branch has at most one read_write endpoint").into());
    }
    request.allow_only("branch.archived", false)?;
    let data = match request.take_text("branch.init_source")?.as_deref() {
        // This is Neon's default, so it must not get past masking rules.
        None | Some("parent-data") => None,
        Some("schema-only") => Some(Data::None),
        Some(_) => return Err(Error::invalid("Ironpage supports branch.init_source only as parent-data or schema-only").into()),
    };
    let parent_id = request.take_text("branch.parent_id")?.map(|id| ids::branch(&id));
    let mut new = NewBranch {
        name: request.take_text("branch.name")?.map_or_else(|| names::new_id("branch"), Ok)?,
        at_lsn: request.take_nonempty("branch.parent_lsn")?,
        at_time: request.take_nonempty("branch.parent_timestamp")?,
        expires_at: request.take_text("branch.expires_at")?,
        protected: request.take("branch.protected")?,
        data,
        no_endpoint: Some(writers.is_empty()),
        endpoint: writers.pop(),
        replicas,
        ..NewBranch::default()
    };
    let backend = request.finish()?;
    let parent = backend.branch_by_id(parent_id.as_deref()).await?;
    // As on Neon, only the children of protected branches get new passwords. A backup may be that of a protected branch.
    let is_copy = data.is_some() || parent.has_masking_rules;
    let keeps_passwords = !parent.protected && parent.backup_of.is_none() && !is_copy;
    if new.endpoint.is_none() && (is_copy || !keeps_passwords && !new.replicas.is_empty()) {
        let why = if is_copy { "is masked or schema-only" } else { "gets new passwords" };
        return Err(Error::invalid(format!("this branch {why}, and needs a read_write endpoint for that")).into());
    }
    (new.keep_passwords, new.parent) = (Some(keeps_passwords), Some(parent.id));
    let first: BranchCreated = backend.change(Method::POST, &backend.in_project("/branches"), new).await?;
    let branch = first.branch.clone();
    let answer = describe(&backend, first).await;
    if answer.is_err() {
        // The client will try again with the same name. If this fails too, the first error says more.
        let _ = backend.change::<Deleted>(Method::DELETE, &path_of(&branch), ()).await;
    }
    answer
}

async fn describe(
    backend: &Backend,
    BranchCreated { branch, endpoint, replicas, connection, operation, .. }: BranchCreated,
) -> Answer {
    let endpoints = Vec::from_iter(endpoint.into_iter().chain(replicas));
    let (roles, databases) = match branch.state {
        BranchState::Creating => Default::default(),
        _ => (backend.roles(&branch).await?, backend.databases(&branch).await?),
    };
    let uris = shown::connection_uris(&backend.settings, connection.as_ref());
    created(json!({
        "branch": shown::branch(&branch),
        "endpoints": shown::endpoints(&backend.settings, &endpoints),
        "roles": Vec::from_iter(roles.iter().map(|role| shown::role(&branch, &role.name, None))),
        "databases": Vec::from_iter(databases.iter().map(|database| shown::database(&branch, database))),
        "connection_uris": (!uris.is_empty()).then_some(uris),
        "operations": shown::operations(&[operation]),
    }))
}

pub async fn get(request: Request) -> Answer {
    let branch = shown::branch(&request.finish()?.branch().await?);
    let annotation = json!({ "object": { "type": "console/branch", "id": branch["id"] }, "value": {} });
    ok(json!({ "branch": branch, "annotation": annotation }))
}

pub async fn update(mut request: Request) -> Answer {
    let change = BranchChange {
        name: request.take("branch.name")?,
        protected: request.take("branch.protected")?,
        expires_at: request.take_nullable("branch.expires_at")?,
        ttl_seconds: None,
    };
    let backend = request.finish()?;
    let BranchChanged { branch, operation, .. } = backend.change(Method::PATCH, &backend.in_branch(""), change).await?;
    changed(&branch, operation)
}

pub async fn delete(mut request: Request) -> Answer {
    let purge = request.parameter("hard_delete")?.unwrap_or(false);
    let backend = request.finish()?;
    let Some(branch) = backend.find(&backend.in_branch(""), &backend.in_project("")).await? else { return nothing_to_delete() };
    let deleted: Deleted = backend.change(Method::DELETE, &format!("{}?purge={purge}", path_of(&branch)), ()).await?;
    changed(&branch, deleted.operation)
}

pub async fn set_as_default(request: Request) -> Answer {
    let backend = request.finish()?;
    let branch = backend.branch().await?;
    let change = ProjectChange { default_branch: Some(branch.id.clone()), ..ProjectChange::default() };
    let ProjectChanged { operation, .. } = backend.change(Method::PATCH, &backend.in_project(""), change).await?;
    changed(&Branch { default: true, ..branch }, operation)
}

pub async fn recover(request: Request) -> Answer {
    let backend = request.finish()?;
    let path = backend.in_project(&format!("/deleted-branches/{}/undelete", backend.named("branch")));
    let BranchChanged { branch, .. } = backend.change(Method::POST, &path, Value::Null).await?;
    let endpoints: Vec<Endpoint> = backend.api.list_all(&format!("{}/endpoints", path_of(&branch)), "endpoints").await?;
    ok(json!({ "branch": shown::branch(&branch), "endpoints": shown::endpoints(&backend.settings, &endpoints) }))
}

fn changed(branch: &Branch, operation: Operation) -> Answer {
    ok(json!({ "branch": shown::branch(branch), "operations": shown::operations(&[operation]) }))
}
