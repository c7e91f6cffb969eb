//! Neon's API v2, for neonctl and Neon's client libraries (docs/guides/move-from-neon.md, docs/decisions/0065).
//!
//! Like the console, it is a client of our own API, with the caller's key. A handler takes the fields that it knows out of the
//! [`request`], makes calls through [`backend`], and answers with the objects of [`shown`].

mod backend;
mod failure;
mod ids;
mod paging;
mod request;
mod shown;
mod sizes;

mod account;
mod branches;
mod catalog;
mod endpoints;
mod history;
mod operations;
mod projects;

use crate::error::{Error, quoted};
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use failure::Failure;
use ironpage_agent_wire::service::Settings;
use ironpage_control_api::Code;
use serde_json::Value;
use std::sync::Arc;

pub const PREFIX: &str = "/api/v2";

type Result<T> = std::result::Result<T, Failure>;
type Answer = Result<Response>;

#[derive(Clone)]
struct Shared {
    api: Router,
    settings: Arc<Settings>,
}

/// The routes are below [`PREFIX`].
pub fn router(api: Router, settings: Settings) -> Router {
    let project = |rest: &str| format!("/projects/{{project}}{rest}");
    let branch = |rest: &str| project(&format!("/branches/{{branch}}{rest}"));
    let endpoint = |rest: &str| project(&format!("/endpoints/{{endpoint}}{rest}"));
    Router::new()
        .route("/users/me", get(account::me))
        .route("/users/me/organizations", get(account::list_organisations))
        .route("/organizations/{organisation}", get(account::get_organisation))
        .route("/regions", get(account::list_regions))
        .route("/projects", get(projects::list).post(projects::create))
        .route("/projects/shared", get(projects::list_shared))
        .route(&project(""), get(projects::get).patch(projects::update).delete(projects::delete))
        .route(&project("/recover"), post(projects::recover))
        .route(&project("/connection_uri"), get(endpoints::connection_uri))
        .route(&project("/operations"), get(operations::list))
        .route(&project("/operations/{operation}"), get(operations::get))
        .route(&project("/branches"), get(branches::list).post(branches::create))
        .route(&project("/branches/count"), get(branches::count))
        .route(&branch(""), get(branches::get).patch(branches::update).delete(branches::delete))
        .route(&branch("/set_as_default"), post(branches::set_as_default))
        .route(&branch("/recover"), post(branches::recover))
        .route(&branch("/restore"), post(history::restore))
        .route(&branch("/schema"), get(history::schema))
        .route(&branch("/compare_schema"), get(history::compare_schema))
        .route(&branch("/endpoints"), get(endpoints::list_of_branch))
        .route(&branch("/roles"), get(catalog::list_roles).post(catalog::create_role))
        .route(&branch("/roles/{role}"), get(catalog::get_role).delete(catalog::delete_role))
        .route(&branch("/roles/{role}/reveal_password"), get(catalog::reveal_password))
        .route(&branch("/roles/{role}/reset_password"), post(catalog::reset_password))
        .route(&branch("/databases"), get(catalog::list_databases).post(catalog::create_database))
        .route(
            &branch("/databases/{database}"),
            get(catalog::get_database).patch(catalog::update_database).delete(catalog::delete_database),
        )
        .route(&project("/endpoints"), get(endpoints::list).post(endpoints::create))
        .route(&endpoint(""), get(endpoints::get).patch(endpoints::update).delete(endpoints::delete))
        .route(&endpoint("/start"), post(endpoints::start))
        .route(&endpoint("/suspend"), post(endpoints::suspend))
        .route(&endpoint("/restart"), post(endpoints::restart))
        .fallback(|method, uri| unsupported(Code::NotFound, method, uri))
        .method_not_allowed_fallback(|method, uri| unsupported(Code::MethodNotAllowed, method, uri))
        .layer(axum::middleware::from_fn(to_the_end))
        .with_state(Shared { api, settings: settings.into() })
}

async fn unsupported(code: Code, method: Method, uri: Uri) -> Failure {
    let route = quoted(&format!("{method} {PREFIX}{}", uri.path()));
    Error::new(code, format!("Ironpage does not support {route}. The manual's page on moving from Neon lists its routes")).into()
}

/// A request may take several calls, and a client that hangs up must not leave it half done.
async fn to_the_end(request: Request, next: Next) -> Response {
    let mut response = tokio::spawn(next.run(request)).await.map_err(|error| Failure::from(Error::from(error))).into_response();
    // Answers contain passwords.
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn ok(body: Value) -> Answer {
    Ok(Json(without_nulls(body)).into_response())
}

fn created(body: Value) -> Answer {
    Ok((StatusCode::CREATED, Json(without_nulls(body))).into_response())
}

/// Neon's answer to the deletion of something that does not exist.
fn nothing_to_delete() -> Answer {
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Neon leaves out fields that have no value.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            fields.into_iter().filter(|(_, value)| !value.is_null()).map(|(name, value)| (name, without_nulls(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        plain => plain,
    }
}
