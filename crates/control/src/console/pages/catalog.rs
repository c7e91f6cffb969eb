//! A branch's roles and databases.

use super::places;
use crate::client::Api;
use crate::console::frame::{Frame, Page};
use crate::console::text;
use crate::console::visit::{Done, Visit, unknown_form};
use crate::error::Result;
use askama::Template;
use axum::http::Method;
use ironpage_control_api::{Database, Role};
use serde_json::{Value, json};

#[derive(Default)]
pub struct Catalog {
    roles: Vec<Role>,
    databases: Vec<Database>,
}

impl Catalog {
    pub async fn read(api: &Api, branch_path: &str) -> Result<Catalog> {
        let roles = api.list(&format!("{branch_path}/roles"), "roles").await?;
        Ok(Catalog { roles, databases: api.list(&format!("{branch_path}/databases"), "databases").await? })
    }

    pub fn logins(&self) -> Vec<&str> {
        self.roles.iter().filter(|role| role.can_login).map(|role| role.name.as_str()).collect()
    }

    pub fn database_names(&self) -> Vec<&str> {
        self.databases.iter().map(|database| database.name.as_str()).collect()
    }

    pub fn has_choice(&self) -> bool {
        self.logins().len() > 1 || self.databases.len() > 1
    }
}

pub async fn catalog(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "catalog.html")]
    struct Shown<'a> {
        f: &'a Frame,
        catalog: Catalog,
    }
    let ((mut f, _, path), form) = (places::branch(&visit).await?, &visit.form);
    let (name, id) = (form.text("name"), text::escaped(form.raw("id")));
    let work = async {
        let (method, below, body, said) = match visit.action() {
            "create-role" => (
                Method::POST,
                "roles".into(),
                json!({ "name": name }),
                "The role is created. The overview has its connection string.",
            ),
            "reset-password" => (
                Method::PATCH,
                format!("roles/{id}"),
                json!({ "reset_password": true }),
                "The role has a new password. The overview shows it.",
            ),
            "delete-role" => (Method::DELETE, format!("roles/{id}"), Value::Null, "The role is deleted."),
            "create-database" => (
                Method::POST,
                "databases".into(),
                json!({ "name": name, "owner": form.raw("owner") }),
                "The database is created.",
            ),
            "delete-database" => (Method::DELETE, format!("databases/{id}"), Value::Null, "The database is deleted."),
            _ => return unknown_form(),
        };
        visit.api.operate(method, &format!("{path}/{below}"), body).await.map(|_| Done::saying(said))
    };
    visit.act(&mut f, work).await?;
    f.show(Shown { f: &f, catalog: Catalog::read(&visit.api, &path).await? })
}
