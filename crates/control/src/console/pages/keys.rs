//! An organisation's API keys.

use super::places;
use crate::console::frame::{Frame, Page};
use crate::console::text;
use crate::console::visit::{Done, Visit, unknown_form};
use askama::Template;
use axum::http::Method;
use ironpage_control_api::{Key, KeyCreated, MemberRole, Project};
use serde_json::{Value, json};

pub async fn keys(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "keys.html")]
    struct Shown<'a> {
        f: &'a Frame,
        keys: Vec<Key>,
        projects: Vec<(String, String)>,
        roles: Vec<&'static str>,
    }
    let ((mut f, organisation, path), api, form) = (places::organisation(&visit).await?, &visit.api, &visit.form);
    let keys = format!("{path}/keys");
    let work = async {
        match visit.action() {
            "create" => {
                let new = json!({
                    "name": form.text("name"),
                    "role": form.text("role"),
                    "project": form.given("project"),
                    "shared": form.is_checked("shared"),
                    "ttl_seconds": form.number::<u32>("life")?,
                });
                let made: KeyCreated = api.send(Method::POST, &keys, new).await?;
                Ok(Done::saying(format!("Copy the key {} now. It is not shown again.", made.key.name)).with_secret(&made.secret))
            }
            "delete" => {
                api.send::<Value>(Method::DELETE, &format!("{keys}/{}", text::escaped(form.text("id"))), Value::Null).await?;
                Ok(Done::saying("The key is deleted."))
            }
            _ => unknown_form(),
        }
    };
    visit.act(&mut f, work).await?;
    let projects: Vec<Project> = api.list(&format!("/projects?organisation={}", organisation.id), "projects").await?;
    // A key for one project may have the member's role in that project.
    let highest = projects.iter().filter_map(|project| project.role).fold(organisation.role, MemberRole::max);
    let roles =
        MemberRole::ALL.into_iter().filter(|role| *role <= highest.min(MemberRole::Admin)).map(MemberRole::name).collect();
    let projects = projects.into_iter().map(|project| (project.id, project.name)).collect();
    f.show(Shown { f: &f, keys: api.list(&keys, "keys").await?, projects, roles })
}
