//! `ironpage project ...`. At a server, `ironpage tenant ...` means the same.

use super::connect::Connection;
use super::target::{Scope, Target};
use super::{deleted, project_members, settings};
use crate::arguments::project::{Command, Create, Set};
use crate::error::{Error, Result, unless};
use crate::output::text::{local_time, quoted, table, with_fields, word, yes_no};
use crate::output::{self, Format};
use ironpage_cluster::time;
use ironpage_control_api::{Code, Me, NewProject, Project, ProjectChange, ProjectChanged, ProjectCreated, ProjectState};
use ironpage_control_client::login::variable;
use ironpage_control_client::with_query;
use ironpage_endpoint::escape::printable;
use ironpage_layout::Major;
use serde_json::{Value, json};

pub fn run(target: &Target, subcommand: &Command) -> Result<()> {
    match subcommand {
        Command::Create(request) => create(target, request),
        Command::List { deleted: true, json } => deleted::list_projects(target, Format::of(*json)),
        Command::List { json, .. } => {
            let projects = target.projects()?;
            output::answer(Format::of(*json), &projects.iter().map(as_json).collect::<Vec<_>>(), || in_table(&projects))
        }
        Command::Set(request) => set(&target.scope(request.name.as_deref())?, request),
        Command::Members { json } => project_members::list(&target.scope(None)?, Format::of(*json)),
        Command::Grant { email, role, json } => project_members::set(&target.scope(None)?, email, Some(*role), Format::of(*json)),
        Command::Revoke { email, json } => project_members::set(&target.scope(None)?, email, None, Format::of(*json)),
        Command::Undelete { name, new_name, json } => {
            refuse_other_organisation(target, name)?;
            deleted::undelete_project(target, name, new_name.clone(), Format::of(*json))
        }
        Command::Purge { name, json } => {
            refuse_other_organisation(target, name)?;
            deleted::purge_project(target, name, Format::of(*json))
        }
        Command::UndeletePeriod { period, json } => deleted::period(target, *period, Format::of(*json)),
        Command::Delete { name, recursive, purge, json } => {
            refuse_other_organisation(target, name)?;
            if *purge && unless(Code::NotFound, target.scope(Some(name)))?.is_none() {
                let kept = Vec::from_iter(deleted::projects(target)?.into_iter().map(|it| (it.id, it.name)));
                if deleted::is_meant("project", name, &kept, "ironpage project purge")? {
                    return deleted::purge_project(target, name, Format::of(*json));
                }
            }
            let scope = target.scope(Some(name))?;
            let name = printable(&scope.project.name);
            if !recursive {
                let names: Vec<_> = scope.branches()?.iter().map(|branch| quoted(&branch.name)).collect();
                let names = names.join(", ");
                let way = "`--recursive` deletes them too, with all that is in them";
                return Err(Error::Refused(format!("project '{name}' has branches: {names}. {way}")));
            }
            let answer = target.client.delete(&with_query(&path(&scope.project), [("purge", purge.then_some("true"))]))?;
            deleted::confirm(Format::of(*json), &scope.project.name, Some(&answer), || match answer.purge_at.as_deref() {
                None => format!("project '{name}' is gone, with all its branches"),
                until => format!(
                    "project '{name}' is deleted, with all its branches\n\
                     `ironpage project undelete {id}` brings it back until {}\n\
                     `ironpage project purge {id}` frees its storage now, and cannot be undone",
                    local_time(until),
                    id = scope.project.id
                ),
            })
        }
    }
}

/// The server looks for a name in the caller's own organisations. An administrator who has set IRONPAGE_ORGANISATION means another.
fn refuse_other_organisation(target: &Target, name: &str) -> Result<()> {
    if variable("IRONPAGE_ORGANISATION").is_none() {
        return Ok(());
    }
    let (meant, me) = (target.organisation(None)?, target.client.get::<Me>("/v1/me")?);
    let is_elsewhere = |organisation_id: &str| {
        organisation_id != meant.id && me.memberships.iter().any(|membership| membership.organisation_id == organisation_id)
    };
    let kept = unless(Code::NotFound, deleted::projects(target))?.unwrap_or_default();
    let live = target.projects()?.into_iter().map(|it| (it.name, it.organisation_id, it.organisation));
    let mut all = live.chain(kept.into_iter().map(|it| (it.name, it.organisation_id, it.organisation)));
    all.find(|(other, organisation_id, _)| other == name && is_elsewhere(organisation_id)).map_or(Ok(()), |(.., organisation)| {
        Err(Error::Refused(format!(
            "IRONPAGE_ORGANISATION names {}, but {} may mean a project of {}: give its id from `ironpage project list [--deleted]`",
            quoted(&meant.name),
            quoted(name),
            quoted(&organisation)
        )))
    })
}

fn create(target: &Target, request: &Create) -> Result<()> {
    let new = NewProject {
        name: request.name.clone(),
        organisation: request.organisation.clone().or_else(|| variable("IRONPAGE_ORGANISATION")),
        branch: None,
        postgres_version: request.postgres.map(Major::number),
        role: request.role.clone(),
        database: request.database.clone(),
        superuser: request.superuser.then_some(true),
        protected: request.protect.then_some(true),
        history_seconds: request.history,
        endpoint_defaults: request.settings.change(),
    };
    let ProjectCreated { project, branch, connection, .. } = target.client.post("/v1/projects", &new)?;
    if request.json {
        let connection = Connection::of(target, connection)?.api;
        return output::answer(Format::Json, &with_fields(&as_json(&project), json!({ "connection": connection })), String::new);
    }
    let name = quoted(&project.name);
    output::line(&format!(
        "made project {name} ({}) with branch {}, role {} and database {}\n\
         `ironpage psql --project {name}` connects to it, and `ironpage link {name}` writes its connection string to .env",
        project.id,
        quoted(&branch.name),
        quoted(&connection.role),
        quoted(&connection.database)
    ))
}

fn set(scope: &Scope<'_>, request: &Set) -> Result<()> {
    let change = ProjectChange {
        name: request.rename.clone(),
        protected: (request.protect || request.unprotect).then_some(request.protect),
        history_seconds: request.history,
        default_branch: request.default_branch.clone(),
        endpoint_defaults: request.settings.change(),
        all_endpoints: None,
    };
    let ProjectChanged { project, .. } = scope.client().patch(&path(&scope.project), &change)?;
    output::answer(Format::of(request.json), &as_json(&project), || {
        let defaults = settings::in_words(&project.endpoint_defaults);
        format!("{}\nnew endpoints begin with:\n{defaults}", in_table(std::slice::from_ref(&project)))
    })
}

fn path(project: &Project) -> String {
    format!("/v1/projects/{}", project.id)
}

/// The API's object, with the word for `ready` that scripts know from tenants.
pub fn as_json(project: &Project) -> Value {
    with_fields(project, if project.state == ProjectState::Ready { json!({ "state": "active" }) } else { json!({}) })
}

fn in_table(projects: &[Project]) -> String {
    let row = |project: &Project| {
        let (history, created) = (time::duration(project.history_seconds.into()), local_time(Some(&project.created_at)));
        [
            project.name.clone(),
            project.id.clone(),
            word(project.state),
            history,
            yes_no(project.protected),
            created,
            project.organisation.clone(),
        ]
    };
    table(["NAME", "ID", "STATE", "HISTORY", "PROTECTED", "CREATED", "ORGANISATION"], projects.iter().map(row))
}
