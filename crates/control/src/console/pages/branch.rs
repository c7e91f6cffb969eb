//! A branch: how to connect, its endpoints, its restore, and its settings.

use super::catalog::Catalog;
use super::places;
use crate::console::frame::{Frame, Page};
use crate::console::visit::Fields;
use crate::console::visit::{Done, Visit, unknown_form};
use crate::console::{snippets, text};
use crate::error::{Error, Result, quoted};
use askama::Template;
use axum::http::{Method, header};
use axum::response::IntoResponse;
use ironpage_control_api::{Branch, Code, Connection, Endpoint, EndpointKind, EndpointState, Moment, Origin, Project, Server};
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde_json::{Value, json};

pub async fn overview(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "branch.html")]
    struct Shown<'a> {
        f: &'a Frame,
        branch: &'a Branch,
        endpoints: Vec<Endpoint>,
        connection: Option<std::result::Result<Connection, String>>,
        catalog: Option<Catalog>,
        chosen: (String, String),
        has_own_authority: bool,
    }
    let ((mut f, branch, path), api) = (places::branch(&visit).await?, &visit.api);
    let work = async {
        let endpoint = format!("/projects/{}/endpoints/{}", branch.project_id, text::escaped(visit.form.text("id")));
        let (path, said) = match visit.action() {
            "start" => (endpoint + "/start", "The endpoint runs."),
            "stop" => (endpoint + "/stop", "The endpoint is suspended. The next connection starts it again."),
            "add-replica" => {
                let added = api.operate(Method::POST, &format!("{path}/endpoints"), json!({ "kind": "replica" })).await;
                return added.map(|_| Done::saying("The branch has a new read replica."));
            }
            "add-endpoint" => (format!("{path}/endpoints"), "The branch has an endpoint now."),
            _ => return unknown_form(),
        };
        api.operate(Method::POST, &path, Value::Null).await.map(|_| Done::saying(said))
    };
    visit.act(&mut f, work).await?;
    let (mut connection, mut catalog) = (None::<std::result::Result<Connection, _>>, None);
    if f.is_developer() && branch.endpoint_id.is_some() {
        let choice =
            |name: &str| Some(format!("{name}={}&", text::escaped(visit.query.given(name).map(|_| visit.query.raw(name))?)));
        let choices: String = ["role", "database"].into_iter().filter_map(choice).collect();
        connection = Some(api.get(&format!("{path}/connection?{choices}")).await.map_err(|error| text::sentence(&error.message)));
        catalog = Catalog::read(api, &path).await.ok();
    }
    let chosen = connection.iter().flatten().map(|it| (it.role.clone(), it.database.clone())).next().unwrap_or_default();
    let endpoints = api.list(&format!("{path}/endpoints"), "endpoints").await?;
    let has_own_authority = api.get::<Server>("/server").await?.certificate_authority.is_some();
    f.show(Shown { f: &f, branch: &branch, endpoints, connection, catalog, chosen, has_own_authority })
}

/// The CA of the proxy's certificate, as a file.
pub async fn authority(visit: Visit) -> Page {
    visit.frame("").await?;
    let pem = visit.api.get::<Server>("/server").await?.certificate_authority;
    let pem = pem.ok_or_else(|| Error::not_found("the proxy's certificate is not from this server's CA"))?;
    let headers =
        [(header::CONTENT_TYPE, "application/x-pem-file"), (header::CONTENT_DISPOSITION, "attachment; filename=\"ca.crt\"")];
    Ok((headers, pem).into_response())
}

/// Adds the warnings in an answer of the API.
pub fn with_warnings(said: &str, answer: &Value) -> String {
    let warnings = answer["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
    warnings.fold(said.into(), |said, warning| format!("{said} {}", text::sentence(warning)))
}

/// The connection string for the screen, which others may see.
fn masked(uri: &str, password: &Option<String>) -> String {
    password.as_ref().map_or(uri.into(), |password| uri.replacen(&format!(":{password}@"), ":••••••••@", 1))
}

pub async fn restore(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "restore.html")]
    struct Shown<'a> {
        f: &'a Frame,
        branch: &'a Branch,
        window: String,
        review: Option<Review>,
    }
    let ((mut f, branch, path), api, form) = (places::branch(&visit).await?, &visit.api, &visit.form);
    let work = async {
        match visit.action() {
            "restore" => {
                let mut moment = json!({ "at_time": form.given("at_time"), "at_lsn": form.given("lsn") });
                if branch.protected {
                    form.confirms(&branch.name)?;
                    moment["confirm"] = branch.name.clone().into();
                }
                let done = api.operate(Method::POST, &format!("{path}/restore"), moment).await?;
                let backup = done["backup"]["name"].as_str().unwrap_or_default();
                let said = format!("The branch is restored. Its state from before is in the branch {backup}.");
                Ok(Done::saying(with_warnings(&said, &done)).at(path.clone()))
            }
            "reset" => {
                form.confirms(&branch.name)?;
                let reset = json!({ "recursive": form.is_checked("recursive") });
                let done = api.operate(Method::POST, &format!("{path}/reset"), reset).await?;
                Ok(Done::saying(with_warnings("The branch has its parent's present data.", &done)).at(path.clone()))
            }
            _ => unknown_form(),
        }
    };
    if visit.action() != "review" {
        visit.act(&mut f, work).await?;
    }
    let mut review = None;
    if matches!(visit.action(), "review" | "restore") {
        (review, f.typed) = (f.or_default(Review::of(&visit, &path).await.map(Some)), form.clone());
    }
    let project: Project = api.get(&format!("/projects/{}", branch.project_id)).await?;
    f.show(Shown { f: &f, branch: &branch, window: text::duration(u64::from(project.history_seconds)), review })
}

/// The point in time that the visitor has to confirm. It was given either as `time` or as `lsn`.
struct Review {
    time: Option<String>,
    lsn: Option<String>,
    moment: Moment,
}

impl Review {
    async fn of(visit: &Visit, path: &str) -> Result<Review> {
        let form = &visit.form;
        let (time, lsn) = (time(form)?.or(form.given("at_time").map(String::from)), form.given("lsn").map(String::from));
        let point = match (&time, &lsn) {
            (Some(time), None) => format!("backups=true&time={}", text::escaped(time)),
            (None, Some(lsn)) => format!("lsn={}", text::escaped(lsn)),
            _ => return Err(Error::new(Code::Invalid, "give either a time or an LSN")),
        };
        Ok(Review { time, lsn, moment: visit.api.get(&format!("{path}/moment?{point}")).await? })
    }
}

/// The field `time` has no zone. The page's script sends the browser's offset for that date, and labels the field accordingly.
pub fn time(form: &Fields) -> Result<Option<String>> {
    let Some(text) = form.given("time") else { return Ok(None) };
    let offset = Offset::from_seconds(form.number::<i16>("offset")?.map_or(0, i32::from) * 60);
    let time = text.parse::<DateTime>().and_then(|time| offset?.to_timestamp(time));
    time.map(|time| Some(time.to_string())).map_err(|_| Error::invalid(format!("{} is no usable time", quoted(text))))
}

pub async fn settings(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "branch_settings.html")]
    struct Shown<'a> {
        f: &'a Frame,
        branch: &'a Branch,
        endpoint: Option<Endpoint>,
    }
    let ((mut f, branch, path), api, form) = (places::branch(&visit).await?, &visit.api, &visit.form);
    let endpoint = branch.endpoint_id.as_ref().map(|id| format!("/projects/{}/endpoints/{id}", branch.project_id));
    let work = async {
        let (path, change) = match (visit.action(), &endpoint) {
            ("save", _) => {
                let mut change =
                    form.only_changed(json!({ "name": form.text("name"), "protected": form.is_checked("protected") }));
                match form.text("life") {
                    "never" => change["expires_at"] = Value::Null,
                    _ => change["ttl_seconds"] = form.number::<u32>("life")?.into(),
                }
                (&path, change)
            }
            ("endpoint", Some(endpoint)) => (endpoint, endpoint_change(form)?),
            ("delete", _) => {
                form.confirms(&branch.name)?;
                let reach =
                    ["recursive", "keep_children"].map(|name| format!("{name}={}", form.text("children") == name)).join("&");
                let answer = api.operate(Method::DELETE, &format!("{path}?{reach}"), Value::Null).await?;
                return Ok(super::deleted::notice(&branch.name, &answer).at(format!("/projects/{}", branch.project_id)));
            }
            _ => return unknown_form(),
        };
        api.operate(Method::PATCH, path, change).await.map(|_| Done::saying("The settings are saved."))
    };
    visit.act(&mut f, work).await?;
    let endpoint = match &endpoint {
        Some(path) => Some(api.get(path).await?),
        None => None,
    };
    f.show(Shown { f: &f, branch: &branch, endpoint })
}

fn endpoint_change(form: &Fields) -> Result<Value> {
    let mut change = json!({ "allowed_ips": form.items("allowed_ips") });
    for name in ["min_cpu", "max_cpu", "min_memory_mib", "max_memory_mib", "suspend_seconds", "max_connections"] {
        change[name] = form.number::<f64>(name)?.into();
    }
    Ok(form.only_changed(change))
}
