//! The list of organisations, and an organisation's projects and settings.

use super::places;
use crate::console::frame::{Frame, Page};
use crate::console::text;
use crate::console::visit::redirect;
use crate::console::visit::{Done, Visit, unknown_form};
use askama::Template;
use axum::http::Method;
use ironpage_control_api::{DeletedProject, Organisation, Project};
use ironpage_layout::Major;
use serde_json::{Value, json};

pub async fn home(visit: Visit) -> Page {
    Ok(match visit.frame("").await?.me.map(|me| me.memberships).as_deref() {
        Some([only]) => redirect(&format!("/organisations/{}", only.organisation_id)),
        _ => redirect("/organisations"),
    })
}

pub async fn list(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "organisations.html")]
    struct Shown<'a> {
        f: &'a Frame,
        organisations: Vec<Organisation>,
    }
    let mut f = visit.frame("Organisations").await?;
    let create = async {
        let made: Organisation =
            visit.api.send(Method::POST, "/organisations", json!({ "name": visit.form.text("name") })).await?;
        Ok(Done::saying("The organisation is created. Now invite its owner.").at(format!("/organisations/{}/members", made.id)))
    };
    visit.act(&mut f, create).await?;
    f.show(Shown { f: &f, organisations: visit.api.list("/organisations", "organisations").await? })
}

pub async fn projects(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "projects.html")]
    struct Shown<'a> {
        f: &'a Frame,
        projects: Vec<Project>,
        deleted: Vec<DeletedProject>,
        versions: Vec<u32>,
    }
    let ((mut f, organisation, path), form) = (places::organisation(&visit).await?, &visit.form);
    let create = async {
        if let Some(done) = super::deleted::act(&visit, "/deleted-projects").await {
            return done;
        }
        let new = json!({ "name": form.text("name"), "organisation": organisation.id, "postgres_version": form.number::<u32>("version")? });
        let made = visit.api.operate(Method::POST, "/projects", new).await?;
        Ok(Done::saying("The project is ready.").at(format!("/projects/{}", made["project"]["id"].as_str().unwrap_or_default())))
    };
    visit.act(&mut f, create).await?;
    places::warn_of_quotas(&visit, &mut f, &path).await;
    let projects = visit.api.list(&format!("/projects?organisation={}", organisation.id), "projects").await?;
    let deleted = visit.api.list(&format!("/deleted-projects?organisation={}", organisation.id), "projects").await?;
    f.show(Shown { f: &f, projects, deleted, versions: Major::ALL.iter().map(|major| major.number()).collect() })
}

pub async fn settings(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "organisation_settings.html")]
    struct Shown<'a> {
        f: &'a Frame,
        organisation: &'a Organisation,
    }
    let ((mut f, organisation, path), api, form) = (places::organisation(&visit).await?, &visit.api, &visit.form);
    let work = async {
        match visit.action() {
            "rename" => api
                .send::<Value>(Method::PATCH, &path, json!({ "name": form.text("name") }))
                .await
                .map(|_| Done::saying("It is renamed.")),
            "delete" => {
                form.confirms(&organisation.name)?;
                api.send::<Value>(Method::DELETE, &path, Value::Null).await?;
                Ok(Done::saying(format!("{} is deleted.", organisation.name)).at("/organisations".into()))
            }
            _ => unknown_form(),
        }
    };
    visit.act(&mut f, work).await?;
    f.show(Shown { f: &f, organisation: &organisation })
}
