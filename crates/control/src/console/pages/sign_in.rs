//! Signing in and out, and the page of a one-time link.

use crate::console::cookie::Cookie;
use crate::console::frame::{Frame, Page};
use crate::console::text::{self, escaped};
use crate::console::visit::{Done, Visit, own_path, redirect};
use crate::error::{Error, quoted};
use askama::Template;
use axum::http::Method;
use axum::response::IntoResponse;
use axum::response::Response;
use ironpage_control_api::{Attempt, Code, LinkKind, LinkPurpose, Me, Membership, SignInWays, SignedIn};
use serde_json::{Value, json};

pub async fn sign_in(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "sign_in.html")]
    struct Shown<'a> {
        f: &'a Frame,
        ways: SignInWays,
        next: String,
    }
    let (mut f, next) = (visit.open_frame("Sign in"), own_path(visit.query.text("next")));
    if !visit.action().is_empty() {
        let credentials = json!({ "email": visit.form.text("email"), "password": visit.form.raw("password") });
        match visit.api.send(Method::POST, "/sign-in", credentials).await {
            Ok(session) => return Ok(enter(session, next)),
            Err(error) => f.fail(error, &visit.form),
        }
    }
    f.show(Shown { f: &f, ways: visit.api.get("/sign-in").await?, next: escaped(next) })
}

pub async fn sign_out(visit: Visit) -> Page {
    match visit.api.send::<Value>(Method::DELETE, "/me/session", Value::Null).await {
        Err(error) if error.code != Code::Unauthorized => Err(error.into()),
        // The editor's text and history are in the browser's storage.
        _ => Ok(([("clear-site-data", "\"storage\"")], Cookie::Session.clear(redirect("/sign-in"))).into_response()),
    }
}

/// Opening the link changes nothing, because mail scanners open links too.
pub async fn join(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "join.html")]
    struct Shown<'a> {
        f: &'a Frame,
        purpose: LinkPurpose,
        ways: SignInWays,
        link: String,
    }
    let (api, form, link) = (&visit.api, &visit.form, visit.parameter("link"));
    let purpose: LinkPurpose = api.send(Method::POST, "/sign-up/link", json!({ "link": link })).await?;
    let mut f = visit.open_frame(&match purpose.kind {
        LinkKind::Administrator => "Welcome to Ironpage".into(),
        LinkKind::Invitation => format!("Join {}", purpose.organisation.as_deref().unwrap_or_default()),
        LinkKind::Password => "Choose a new password".into(),
    });
    if api.token.is_some() {
        f.me = api.get::<Me>("/me").await.ok();
    }
    if visit.action() == "sign-up" {
        let request =
            json!({ "link": link, "email": form.given("email"), "name": form.given("name"), "password": form.raw("password") });
        match api.send(Method::POST, "/sign-up", request).await {
            Ok(session) => return Ok(enter(session, "/")),
            Err(error) => f.fail(error, form),
        }
    } else {
        let accept = async {
            let joined: Membership = api.send(Method::POST, "/me/memberships", json!({ "link": link })).await?;
            Ok(Done::saying(format!("You have joined {}.", joined.organisation))
                .at(format!("/organisations/{}", joined.organisation_id)))
        };
        visit.act(&mut f, accept).await?;
    }
    f.show(Shown { f: &f, purpose, ways: api.get("/sign-in").await?, link: escaped(link) })
}

/// A link and no form, because the policy's `form-action` would forbid the redirect to the provider.
pub async fn to_provider(visit: Visit) -> Page {
    let link = visit.query.given("link");
    if link.is_some() {
        visit.check_same_origin()?;
    }
    Ok(leave(visit.api.send(Method::POST, "/sign-in/attempt", json!({ "link": link })).await?, visit.query.text("next")))
}

pub fn leave(attempt: Attempt, next: &str) -> Response {
    Cookie::Attempt.set(&(attempt.attempt, own_path(next)), redirect(&attempt.url))
}

pub async fn from_provider(visit: Visit) -> Page {
    let (attempt, next): (String, String) = Cookie::Attempt.read(&visit.headers).unwrap_or_default();
    if let Some(error) = visit.query.given("error").filter(|_| !attempt.is_empty()) {
        let why = quoted(visit.query.given("error_description").unwrap_or(error));
        return Err(Error::new(Code::Forbidden, format!("the provider has not signed you in: {why}")).into());
    }
    let result = json!({ "attempt": attempt, "code": visit.query.raw("code"), "state": visit.query.raw("state") });
    Ok(Cookie::Attempt.clear(enter(visit.api.send(Method::POST, "/sign-in/attempt/result", result).await?, own_path(&next))))
}

fn enter(session: SignedIn, path: &str) -> Response {
    Cookie::Session.set(&session.token, redirect(path))
}
