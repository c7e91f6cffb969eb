//! Lists, undeletes and purges deleted projects and branches.

use super::target::{Scope, Target};
use super::{branch_list, project};
use crate::error::{Error, Result};
use crate::output::text::{local_time, quoted, table};
use crate::output::{self, Format};
use ironpage_cluster::time;
use ironpage_control_api::{
    BranchChanged, Deleted, DeletedBranch, DeletedProject, ProjectChanged, ServerSettings, ServerSettingsChange, Undeletion,
};
use ironpage_control_client::{Method, member};
use serde::Serialize;
use serde_json::json;

const PROJECTS: &str = "/v1/deleted-projects";
const BRANCHES: &str = "deleted-branches";
const SERVER_SETTINGS: &str = "/v1/settings";

pub fn projects(target: &Target) -> std::result::Result<Vec<DeletedProject>, ironpage_control_client::Error> {
    target.client.list(PROJECTS, "projects")
}

pub fn branches(scope: &Scope<'_>) -> Result<Vec<DeletedBranch>> {
    Ok(scope.client().list(&scope.path(BRANCHES), "branches")?)
}

/// Whether `delete --purge` means one of the `kept` ids and names. Only an id does: by name, a repeated command would destroy an
/// earlier namesake.
pub fn is_meant(kind: &str, given: &str, kept: &[(String, String)], purge: &str) -> Result<bool> {
    let commands = Vec::from_iter(kept.iter().filter(|(_, name)| name == given).map(|(id, _)| format!("`{purge} {id}`")));
    if commands.is_empty() {
        return Ok(kept.iter().any(|(id, _)| id == given));
    }
    Err(Error::Refused(format!(
        "there is no {kind} {}, but one that was deleted earlier is kept for an undelete. To remove that for good, run {}",
        quoted(given),
        commands.join(" or ")
    )))
}

pub fn list_projects(target: &Target, format: Format) -> Result<()> {
    let all = projects(target)?;
    let row = |it: &DeletedProject| {
        let [deleted, purged] = [&it.deleted_at, &it.purge_at].map(|time| local_time(Some(time)));
        [it.name.clone(), it.id.clone(), deleted, purged, it.organisation.clone()]
    };
    output::answer(format, &all, || table(["NAME", "ID", "DELETED", "KEPT UNTIL", "ORGANISATION"], all.iter().map(row)))
}

pub fn list_branches(scope: &Scope<'_>, format: Format) -> Result<()> {
    let all = branches(scope)?;
    let row =
        |it: &DeletedBranch| [it.name.clone(), it.id.clone(), local_time(Some(&it.deleted_at)), local_time(Some(&it.purge_at))];
    output::answer(format, &all, || table(["NAME", "ID", "DELETED", "KEPT UNTIL"], all.iter().map(row)))
}

pub fn undelete_project(target: &Target, name: &str, new_name: Option<String>, format: Format) -> Result<()> {
    let path = member(PROJECTS, name)? + "/undelete";
    let ProjectChanged { project, .. } = target.client.post(&path, &Undeletion { name: new_name })?;
    output::answer(format, &project::as_json(&project), || {
        let protected = if project.protected { " and protected" } else { "" };
        format!("project {} ({}) is back{protected}, and its connection strings work again", quoted(&project.name), project.id)
    })
}

pub fn undelete_branch(scope: &Scope<'_>, name: &str, new_name: Option<String>, format: Format) -> Result<()> {
    let path = member(&scope.path(BRANCHES), name)? + "/undelete";
    let BranchChanged { branch, .. } = scope.client().post(&path, &Undeletion { name: new_name })?;
    output::answer(format, &branch_list::as_json(scope, &branch), || {
        format!("{} is back and protected, and its connection strings work again", scope.in_words(&branch))
    })
}

pub fn purge_project(target: &Target, name: &str, format: Format) -> Result<()> {
    let answer = target.client.delete(&member(PROJECTS, name)?)?;
    confirm(format, name, Some(&answer), || format!("project {} is gone for good, with all its branches", quoted(name)))
}

pub fn purge_branch(scope: &Scope<'_>, name: &str, format: Format) -> Result<()> {
    let answer = scope.client().delete(&member(&scope.path(BRANCHES), name)?)?;
    confirm(format, [name], Some(&answer), || {
        format!("branch {} of project {} is gone for good", quoted(name), quoted(&scope.project.name))
    })
}

/// Like [`output::deleted`], with what the server's answer says about an undelete.
pub fn confirm(format: Format, what: impl Serialize, answer: Option<&Deleted>, people: impl FnOnce() -> String) -> Result<()> {
    match answer.filter(|answer| answer.purge_at.is_some()) {
        Some(kept) => {
            output::answer(format, &json!({ "deleted": what, "kept_ids": kept.kept_ids, "purge_at": kept.purge_at }), people)
        }
        None => output::deleted(format, what, people),
    }
}

pub fn period(target: &Target, new: Option<u32>, format: Format) -> Result<()> {
    let change = ServerSettingsChange { undelete_seconds: new, ..ServerSettingsChange::default() };
    let ServerSettings { undelete_seconds, .. } = match new {
        Some(_) => target.client.send(Method::PATCH, SERVER_SETTINGS, &change)?,
        None => target.client.get(SERVER_SETTINGS)?,
    };
    let period = match undelete_seconds {
        0 => "cannot be undeleted".into(),
        seconds => format!("can be undeleted for {}", time::duration(seconds.into())),
    };
    output::answer(format, &json!({ "undelete_seconds": undelete_seconds }), || {
        format!("projects and protected branches that are deleted from now on {period}")
    })
}
