//! Every request of the API passes here before its handler. The steps are: who is calling, the limit on requests, the OpenAPI
//! document, the caller's rights, and the audit log.

use super::access::{self, Need, Scope};
use super::audit::Entry;
use super::call::{Call, Input};
use super::document;
use crate::accounts::limits::{self, Allowance};
use crate::accounts::{Caller, Credential};
use crate::app::App;
use crate::error::{Error, Result};
use crate::listener::Peer;
use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use ironpage_control_api::Code;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

pub async fn pass(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let route = parts.extensions.get::<MatchedPath>().map(|route| route.as_str().to_string()).unwrap_or_default();
    let action = document::route(&route, &parts.method)["operationId"].as_str().unwrap_or_default();
    // Without a need there is no `Call`, and so only the refusal of an unknown method can follow.
    let (Some(need), Some(&Peer(address))) = (access::need(action).filter(|need| *need != Need::Nothing), parts.extensions.get())
    else {
        return next.run(Request::from_parts(parts, body)).await;
    };
    let given = parts.headers.get(header::AUTHORIZATION).map(|value| ironpage_auth::token::of_header(value.as_bytes()));
    let caller = if need == Need::Proof { Ok(Caller::stranger()) } else { Caller::with(&app, given.unwrap_or_default()).await };
    let allowance = count(&app, &caller, address);
    let answer = match (caller, allowance.filter(|allowance| !allowance.is_granted)) {
        (_, Some(Allowance { limit, reset_seconds, .. })) => {
            let message = format!("the limit of {limit} requests a minute is reached. Try again in {reset_seconds} s");
            Err(Error::new(Code::RateLimited, message))
        }
        (Err(error), _) => Err(error),
        (Ok(caller), _) if need == Need::Monitor => match access::check_kind(need, &caller) {
            Ok(()) => Ok(next.run(Request::from_parts(parts, body)).await),
            Err(error) => Err(error),
        },
        (Ok(caller), _) => Visit { app, caller, address, route, action, need }.serve(parts, body, next).await,
    };
    let mut response = answer.into_response();
    allowance.into_iter().for_each(|allowance| announce(allowance, response.headers_mut()));
    response
}

struct Visit {
    app: Arc<App>,
    caller: Caller,
    address: IpAddr,
    route: String,
    action: &'static str,
    need: Need,
}

impl Visit {
    async fn serve(self, mut parts: Parts, body: Body, next: Next) -> Result<Response> {
        let Visit { app, mut caller, address, route, action, need } = self;
        let input = Input::read(&route, &caller, &mut parts, body).await?;
        // A body may take seconds, in which the caller can lose a role.
        if !parts.method.is_safe() && (caller.user_id.is_some() || caller.is_key()) {
            caller = caller.refreshed(&app.db().await?).await?;
        }
        let mut scope = Scope::default();
        let allowed = match need {
            Need::Role(_) | Need::Branch | Need::Members | Need::Administrator => {
                let db = app.db().await?;
                let earlier = input.earlier(&db).await?;
                access::check(&db, need, &caller, &input, earlier.as_ref(), &mut scope).await
            }
            _ => access::check_kind(need, &caller),
        };
        let call = Call::new(app, caller, address, input, scope);
        let is_change = !parts.method.is_safe() && !matches!(action, "inspect_link" | "begin_attempt");
        let is_audited = match &allowed {
            Ok(()) => is_change || action == "get_connection",
            Err(error) => error.code == Code::Forbidden,
        };
        let entry = if is_audited { Some(Entry::begin(&call, action, &allowed).await?) } else { None };
        let response = match allowed {
            Ok(()) => {
                parts.extensions.insert(call.clone());
                next.run(Request::from_parts(parts, Body::empty())).await
            }
            Err(error) => error.into_response(),
        };
        if let Some(entry) = entry {
            entry.finish(&call, response.status()).await;
        }
        Ok(response)
    }
}

/// The cluster's own key and tokens have no limit, and an outage is not held against the client.
fn count(app: &App, caller: &Result<Caller>, address: IpAddr) -> Option<Allowance> {
    let name = match caller {
        Ok(Caller { credential: Credential::Cluster | Credential::Monitor, .. }) | Err(Error { code: Code::Unavailable, .. }) => {
            return None;
        }
        Ok(Caller { credential: Credential::None, .. }) | Err(_) => limits::network(address),
        Ok(caller) => caller.user_id.clone().unwrap_or(caller.id.clone()),
    };
    let limit = app.preferences.borrow().requests_per_minute();
    Some(app.requests.take(&name, limit, Instant::now()))
}

/// Clients know two sets of names. `RateLimit-Reset` counts seconds, and `X-RateLimit-Reset` is a Unix time.
fn announce(Allowance { is_granted, limit, remaining, reset_seconds }: Allowance, headers: &mut HeaderMap) {
    let reset_at = jiff::Timestamp::now().as_second().unsigned_abs() + reset_seconds;
    for (name, value) in [
        ("ratelimit-limit", limit.into()),
        ("ratelimit-remaining", remaining.into()),
        ("ratelimit-reset", reset_seconds),
        ("x-ratelimit-limit", limit.into()),
        ("x-ratelimit-remaining", remaining.into()),
        ("x-ratelimit-reset", reset_at),
    ] {
        headers.insert(name, value.into());
    }
    if !is_granted {
        headers.insert(header::RETRY_AFTER, reset_seconds.into());
    }
}
