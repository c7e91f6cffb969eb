//! A project's tree of branches, and its settings.

use super::places;
use super::tree;
use crate::console::frame::{Frame, Page};
use crate::console::text;
use crate::console::visit::{Done, Fields, Visit, unknown_form};
use askama::Template;
use axum::http::Method;
use ironpage_control_api::{Branch, BranchState, Data, DeletedBranch, Endpoint, Origin, Project};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

struct Node {
    branch: Branch,
    /// The branch's, unless it is ready. Then its endpoint's.
    state: String,
    place: tree::Place,
}

pub async fn branches(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "project.html")]
    struct Shown<'a> {
        f: &'a Frame,
        project: &'a Project,
        query: &'a Fields,
        total: usize,
        nodes: Vec<Node>,
        deleted: Vec<DeletedBranch>,
        parents: Vec<(String, String)>,
        parent: &'a str,
    }
    let ((mut f, project, path), api, form) = (places::project(&visit).await?, &visit.api, &visit.form);
    let (branches, deleted) = (format!("{path}/branches"), format!("{path}/deleted-branches"));
    let create = async {
        if let Some(done) = super::deleted::act(&visit, &deleted).await {
            return done;
        }
        let (at_time, ttl) = (super::branch::time(form)?, form.number::<u32>("life")?);
        let new = json!({ "name": form.text("name"), "parent": form.given("parent"), "at_time": at_time, "ttl_seconds": ttl,
            "data": form.given("data") });
        let made = api.operate(Method::POST, &branches, new).await?;
        let said = super::branch::with_warnings("The branch is ready.", &made);
        Ok(Done::saying(said).at(format!("{branches}/{}", made["branch"]["id"].as_str().unwrap_or_default())))
    };
    visit.act(&mut f, create).await?;
    places::warn_of_quotas(&visit, &mut f, &path).await;
    let all: Vec<Branch> = api.list(&branches, "branches").await?;
    let endpoints: Vec<Endpoint> = api.list(&format!("{path}/endpoints"), "endpoints").await?;
    let states: BTreeMap<_, _> = endpoints.iter().map(|endpoint| (&endpoint.id, endpoint.state)).collect();
    let node = |place: tree::Place| {
        let branch = all[place.index].clone();
        let state = match (branch.state, branch.endpoint_id.as_ref().and_then(|id| states.get(id))) {
            (BranchState::Ready, Some(state)) => text::word(state),
            (BranchState::Ready, None) if branch.origin == Some(Origin::Follow) => "follows".into(),
            (BranchState::Ready, None) => "no endpoint".into(),
            (state, _) => text::word(state),
        };
        Node { branch, state, place }
    };
    let (deleted, parent) = (api.list(&deleted, "branches").await?, visit.query.given("parent"));
    let nodes = arrange(&all, &visit.query).into_iter().map(node).collect();
    f.show(Shown {
        f: &f,
        project: &project,
        query: &visit.query,
        total: all.len(),
        nodes,
        deleted,
        parents: choices(&all),
        parent: parent.unwrap_or(&project.default_branch_id),
    })
}

/// A tree, or a flat list if the visitor searches or sorts.
fn arrange(all: &[Branch], query: &Fields) -> Vec<tree::Place> {
    let is_flat = query.given("search").is_some() || query.given("sort").is_some();
    let links: Vec<_> = all.iter().map(|branch| (branch.id.as_str(), branch.parent_id.as_deref().filter(|_| !is_flat))).collect();
    let mut places = tree::arrange(&links);
    places.retain(|place| query.finds(&[&all[place.index].name, &all[place.index].id]));
    match query.text("sort") {
        "name" => places.sort_by_key(|place| all[place.index].name.to_lowercase()),
        "newest" => places.sort_by_key(|place| Reverse(place.index)),
        "size" => places.sort_by_key(|place| Reverse(all[place.index].storage.as_ref().map(|storage| storage.logical_bytes))),
        _ => {}
    }
    places
}

pub async fn settings(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "project_settings.html")]
    struct Shown<'a> {
        f: &'a Frame,
        project: &'a Project,
        branches: Vec<(String, String)>,
        windows: Vec<(String, String)>,
    }
    let ((mut f, project, path), api, form) = (places::project(&visit).await?, &visit.api, &visit.form);
    let work = async {
        match visit.action() {
            "save" => {
                let change = json!({
                    "name": form.text("name"),
                    "protected": form.is_checked("protected"),
                    "history_seconds": form.number::<u32>("history_seconds")?,
                    "default_branch": form.given("default_branch"),
                });
                api.operate(Method::PATCH, &path, form.only_changed(change))
                    .await
                    .map(|_| Done::saying("The settings are saved."))
            }
            "delete" => {
                form.confirms(&project.name)?;
                let answer = api.operate(Method::DELETE, &path, Value::Null).await?;
                Ok(super::deleted::notice(&project.name, &answer).at(format!("/organisations/{}", project.organisation_id)))
            }
            _ => unknown_form(),
        }
    };
    visit.act(&mut f, work).await?;
    let windows =
        BTreeSet::from([3600, 86_400, 7 * 86_400, 14 * 86_400, 30 * 86_400, 90 * 86_400, u64::from(project.history_seconds)]);
    let windows = windows.into_iter().map(|seconds| (seconds.to_string(), text::duration(seconds))).collect();
    f.show(Shown {
        f: &f,
        project: &project,
        branches: choices(&api.list(&format!("{path}/branches"), "branches").await?),
        windows,
    })
}

fn choices(branches: &[Branch]) -> Vec<(String, String)> {
    branches.iter().map(|branch| (branch.id.clone(), branch.name.clone())).collect()
}
