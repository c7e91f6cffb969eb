//! The HTTP API. The first group of files is what all routes share; each of the others has the routes of one object.

mod access;
mod audit;
mod call;
mod document;
mod gate;
mod validation;

mod activity;
mod branches;
mod connection;
mod databases;
mod deleted;
mod endpoints;
mod history;
mod imports;
mod keys;
mod machines;
mod masking;
mod me;
mod members;
mod operations;
mod organisations;
mod postgres_settings;
mod preferences;
mod project_members;
mod projects;
mod roles;
mod server;
mod sign_in;
mod sql;
mod usage;
mod users;

pub use call::read_body;
pub use document::document;

use crate::app::App;
use crate::error::{Error, Result, quoted};
use axum::extract::State;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use ironpage_control_api::{Code, Failure};
use ironpage_telemetry::log::{self, Level};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// The answer to a request that changes something.
type Changed<T> = Result<(StatusCode, Json<T>)>;

fn created<T>(object: T) -> Changed<T> {
    Ok((StatusCode::CREATED, Json(object)))
}

fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(server::get_health))
        .routes(routes!(server::get_openapi))
        .routes(routes!(server::get_server))
        .routes(routes!(server::find_outages))
        .routes(routes!(machines::list_machines))
        .routes(routes!(machines::list_events))
        .routes(routes!(server::check))
        .routes(routes!(server::get_metrics))
        .routes(routes!(projects::list_projects))
        .routes(routes!(projects::create_project))
        .routes(routes!(projects::get_project))
        .routes(routes!(projects::update_project))
        .routes(routes!(projects::delete_project))
        .routes(routes!(imports::create_import))
        .routes(routes!(branches::list_branches))
        .routes(routes!(branches::create_branch))
        .routes(routes!(branches::get_branch))
        .routes(routes!(branches::update_branch))
        .routes(routes!(branches::delete_branch))
        .routes(routes!(deleted::list_deleted_projects))
        .routes(routes!(deleted::undelete_project))
        .routes(routes!(deleted::purge_project))
        .routes(routes!(deleted::list_deleted_branches))
        .routes(routes!(deleted::undelete_branch))
        .routes(routes!(deleted::purge_branch))
        .routes(routes!(history::reset_branch))
        .routes(routes!(history::restore_branch))
        .routes(routes!(history::get_moment))
        .routes(routes!(masking::get_masking_rules))
        .routes(routes!(masking::update_masking_rules))
        .routes(routes!(connection::get_connection))
        .routes(routes!(endpoints::list_endpoints))
        .routes(routes!(endpoints::list_branch_endpoints))
        .routes(routes!(endpoints::create_endpoint))
        .routes(routes!(endpoints::get_endpoint))
        .routes(routes!(endpoints::update_endpoint))
        .routes(routes!(endpoints::delete_endpoint))
        .routes(routes!(endpoints::start_endpoint))
        .routes(routes!(endpoints::stop_endpoint))
        .routes(routes!(roles::list_roles))
        .routes(routes!(roles::create_role))
        .routes(routes!(roles::get_role))
        .routes(routes!(roles::update_role))
        .routes(routes!(roles::delete_role))
        .routes(routes!(databases::list_databases))
        .routes(routes!(databases::create_database))
        .routes(routes!(databases::get_database))
        .routes(routes!(databases::update_database))
        .routes(routes!(databases::delete_database))
        .routes(routes!(postgres_settings::get_postgres_settings))
        .routes(routes!(postgres_settings::update_postgres_settings))
        .routes(routes!(operations::list_operations))
        .routes(routes!(operations::get_operation))
        .routes(routes!(usage::get_project_usage))
        .routes(routes!(usage::get_organisation_usage))
        .routes(routes!(usage::get_project_quotas))
        .routes(routes!(usage::update_project_quotas))
        .routes(routes!(usage::get_organisation_quotas))
        .routes(routes!(usage::update_organisation_quotas))
        .routes(routes!(usage::get_prices))
        .routes(routes!(usage::set_prices))
        .routes(routes!(usage::get_statement))
        .routes(routes!(sql::run_sql))
        .routes(routes!(sql::get_schema))
        .routes(routes!(sql::get_endpoint_metrics))
        .routes(routes!(activity::get_queries))
        .routes(routes!(activity::get_endpoint_log))
        .routes(routes!(activity::get_endpoint_samples))
        .routes(routes!(sign_in::get_sign_in_ways))
        .routes(routes!(sign_in::sign_in))
        .routes(routes!(sign_in::inspect_link))
        .routes(routes!(sign_in::sign_up))
        .routes(routes!(sign_in::begin_attempt))
        .routes(routes!(sign_in::sign_in_with_provider))
        .routes(routes!(me::get_me))
        .routes(routes!(me::update_me))
        .routes(routes!(me::sign_out))
        .routes(routes!(me::accept_invitation))
        .routes(routes!(me::connect_provider))
        .routes(routes!(organisations::list_organisations))
        .routes(routes!(organisations::create_organisation))
        .routes(routes!(organisations::get_organisation))
        .routes(routes!(organisations::rename_organisation))
        .routes(routes!(organisations::delete_organisation))
        .routes(routes!(members::list_members))
        .routes(routes!(members::update_member))
        .routes(routes!(members::remove_member))
        .routes(routes!(project_members::list_project_members))
        .routes(routes!(project_members::set_project_role))
        .routes(routes!(project_members::remove_project_role))
        .routes(routes!(members::list_invitations))
        .routes(routes!(members::create_invitation))
        .routes(routes!(members::delete_invitation))
        .routes(routes!(keys::list_keys))
        .routes(routes!(keys::create_key))
        .routes(routes!(keys::delete_key))
        .routes(routes!(audit::list_audit))
        .routes(routes!(audit::list_server_audit))
        .routes(routes!(users::list_users))
        .routes(routes!(users::update_user))
        .routes(routes!(users::delete_user))
        .routes(routes!(users::create_password_link))
        .routes(routes!(preferences::get_settings))
        .routes(routes!(preferences::update_settings))
}

pub fn router(app: Arc<App>) -> Router {
    let router = Router::from(routes()).route_layer(axum::middleware::from_fn_with_state(app.clone(), gate::pass));
    let router = router.fallback(no_route).method_not_allowed_fallback(no_method);
    router.layer(axum::middleware::map_response_with_state(app.clone(), finish)).with_state(app)
}

async fn no_route(uri: Uri) -> Error {
    let path = quoted(uri.path());
    Error::not_found(format!("there is no route {path}. /v1/openapi.json lists all. In a name, write / as %2F"))
}

async fn no_method(method: Method, uri: Uri) -> Error {
    let (method, path) = (quoted(method.as_str()), quoted(uri.path()));
    Error::new(Code::MethodNotAllowed, format!("{path} has no method {method}. The header Allow lists its methods"))
}

async fn finish(State(app): State<Arc<App>>, mut response: Response) -> Response {
    if let Some(counter) = app.counters.answers.get(usize::from(response.status().as_u16() / 100)) {
        counter.fetch_add(1, Ordering::Relaxed);
    }
    // Answers contain passwords.
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let code = self.code;
        if code == Code::Internal {
            log::write(Level::Error, &format!("a request failed: {self}"));
        }
        let status = StatusCode::from_u16(code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, Json(Failure { error: self.into() })).into_response();
        match code {
            Code::Unavailable | Code::Busy => response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(1)),
            Code::Unauthorized => response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")),
            _ => None,
        };
        response
    }
}
