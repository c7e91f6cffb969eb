//! The web console. Its pages are made on the server from `crates/control/templates`, and work without their script.
//!
//! It reaches everything through the HTTP API ([`client`]), with the session in the visitor's cookie. So it cannot skip a check of
//! rights, a limit or the audit log. A page and its forms share one address and one handler; the field `do` says which form was sent.

mod assets;
mod chart;
mod cookie;
mod field;
mod frame;
mod once;
mod pages;
mod plan;
mod snippets;
mod sql;
mod text;
mod visit;

use crate::accounts::preferences::REDIRECT_PATH;
use crate::client;
use crate::error::{Error, quoted};
use axum::Router;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::http::{HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use ironpage_agent_wire::service::LINK_PATH;
use pages::*;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// Serves the console, and passes all other requests to the API.
pub fn router(api: Router) -> Router {
    once::begin();
    const BRANCH: &str = "/projects/{project}/branches/{branch}";
    Router::new()
        .route("/", get(organisations::home))
        .route("/assets/{name}", get(assets::serve))
        .route("/ca.crt", get(branch::authority))
        .route("/sign-in", with_forms(sign_in::sign_in))
        .route("/sign-in/provider", get(sign_in::to_provider))
        .route(REDIRECT_PATH, get(sign_in::from_provider))
        .route("/sign-out", post(sign_in::sign_out))
        .route(&format!("{LINK_PATH}{{link}}"), with_forms(sign_in::join))
        .route("/account", with_forms(account::account))
        .route("/account/provider", get(account::connect_provider))
        .route("/organisations", with_forms(organisations::list))
        .route("/organisations/{organisation}", with_forms(organisations::projects))
        .route("/organisations/{organisation}/members", with_forms(members::members))
        .route("/organisations/{organisation}/keys", with_forms(keys::keys))
        .route("/organisations/{organisation}/usage", with_forms(usage::of_organisation))
        .route("/organisations/{organisation}/statements/{month}/{format}", get(usage::statement))
        .route("/organisations/{organisation}/audit", get(audit::of_organisation))
        .route("/organisations/{organisation}/settings", with_forms(organisations::settings))
        .route("/projects/{project}", with_forms(project::branches))
        .route("/projects/{project}/usage", with_forms(usage::of_project))
        .route("/projects/{project}/members", with_forms(members::of_project))
        .route("/projects/{project}/settings", with_forms(project::settings))
        .route(BRANCH, with_forms(branch::overview))
        .route(&format!("{BRANCH}/sql"), with_forms(editor::editor))
        .route(&format!("{BRANCH}/tables"), with_forms(tables::tables))
        .route(&format!("{BRANCH}/queries"), with_forms(activity::queries))
        .route(&format!("{BRANCH}/log"), get(activity::log))
        .route(&format!("{BRANCH}/schema"), with_forms(schema::schema))
        .route(&format!("{BRANCH}/metrics"), get(metrics::metrics))
        .route(&format!("{BRANCH}/roles"), with_forms(catalog::catalog))
        .route(&format!("{BRANCH}/masking"), with_forms(masking::masking))
        .route(&format!("{BRANCH}/restore"), with_forms(branch::restore))
        .route(&format!("{BRANCH}/settings"), with_forms(branch::settings))
        .route("/server", with_forms(server::users))
        .route("/server/prices", with_forms(server::prices))
        .route("/server/settings", with_forms(server::settings))
        .route("/server/machines", get(server::machines))
        .route("/server/audit", get(audit::of_server))
        .route_layer(axum::middleware::from_fn_with_state(api.clone(), around))
        .fallback(elsewhere)
        .with_state(api)
}

fn with_forms<H: Handler<T, Router>, T: 'static>(handler: H) -> MethodRouter<Router> {
    get(handler.clone()).post(handler)
}

async fn around(State(api): State<Router>, request: Request, next: Next) -> Response {
    // A program that has forgotten `/v1` gets the API's advice instead of a page.
    if request.headers().get(header::AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"Bearer ")) {
        return client::pass_on(api, request).await;
    }
    protected(next.run(request).await)
}

async fn elsewhere(State(api): State<Router>, request: Request) -> Response {
    let is_browser = request.headers().get(header::ACCEPT).is_some_and(|value| value.as_bytes().starts_with(b"text/html"));
    match request.uri().path() {
        path if is_browser && !path.starts_with("/v1/") && path != "/metrics" => {
            protected(frame::Refusal::from(Error::not_found(format!("there is no page {}", quoted(path)))).into_response())
        }
        _ => client::pass_on(api, request).await,
    }
}

fn protected(mut response: Response) -> Response {
    for (name, value) in [
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        ("cross-origin-opener-policy", "same-origin"),
        // A one-time link must not reach the provider as a referrer.
        ("referrer-policy", "same-origin"),
        ("cache-control", "no-store"),
    ] {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}
