//! What every page has around its content: the navigation, a notice, and the error of a form.

use super::cookie::Cookie;
use super::field::Field;
use super::visit::Fields;
use super::{assets, text};
use crate::error::Error;
use crate::names;
use askama::Template;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use ironpage_control_api::{Me, MemberRole};
use serde::{Deserialize, Serialize};

pub type Page = Result<Response, Refusal>;

/// Why a handler ends without its page.
pub enum Refusal {
    Detour(Box<Response>),
    Failure(Error),
}

pub struct Frame {
    pub title: String,
    pub path: String,
    pub me: Option<Me>,
    /// The pages above this one, and its siblings. Each has a label and a path.
    pub crumbs: Vec<(String, String)>,
    pub tabs: Vec<(&'static str, String)>,
    /// The visitor's role in the page's organisation.
    pub role: MemberRole,
    pub warnings: Vec<String>,
    pub notice: Option<Notice>,
    pub problem: Option<Error>,
    /// The form that was sent, to show again.
    pub typed: Fields,
}

#[derive(Serialize, Deserialize)]
pub struct Notice {
    pub text: String,
    /// A key or a link, which is never shown again.
    pub secret: Option<String>,
}

impl Frame {
    pub fn new(title: &str) -> Frame {
        let (path, me, crumbs, tabs, warnings, notice, problem, typed) = Default::default();
        Frame { title: title.into(), path, me, crumbs, tabs, role: MemberRole::Viewer, warnings, notice, problem, typed }
    }

    pub fn fail(&mut self, error: Error, form: &Fields) {
        (self.problem, self.typed) = (Some(error), form.clone());
    }

    /// Shows an error above the page, so that the visitor can correct the choice that has caused it.
    pub fn or_default<T: Default>(&mut self, result: Result<T, Error>) -> T {
        result.unwrap_or_else(|error| {
            self.problem.get_or_insert(error);
            T::default()
        })
    }

    /// A field of the form whose `do` is `action`.
    pub fn field(&self, action: &'static str, name: &'static str, label: &'static str) -> Field {
        Field::new(action, name, label, self.was_sent(action).then_some(&self.typed))
    }

    /// The value of the field `once`. Without one, the form still works.
    pub fn once(&self) -> String {
        format!("{}.{}", self.now_ms(), names::new_id("form").unwrap_or_default())
    }

    pub fn now_ms(&self) -> i64 {
        super::once::now_ms()
    }

    pub fn was_sent(&self, action: &str) -> bool {
        self.typed.text("do") == action
    }

    /// The attribute that keeps a form unfolded after it has failed.
    pub fn open(&self, action: &str) -> &'static str {
        if self.was_sent(action) { "open" } else { "" }
    }

    pub fn is_developer(&self) -> bool {
        self.role >= MemberRole::Developer
    }

    pub fn is_admin(&self) -> bool {
        self.role >= MemberRole::Admin
    }

    pub fn is_administrator(&self) -> bool {
        self.me.as_ref().is_some_and(|me| me.administrator)
    }

    /// The roles up to `most` that the visitor may give.
    pub fn roles_up_to(&self, most: MemberRole) -> Vec<&'static str> {
        MemberRole::ALL.into_iter().filter(|role| *role <= self.role.min(most)).map(MemberRole::name).collect()
    }

    pub fn asset(&self, name: &str) -> String {
        assets::address(name)
    }

    /// The label of the present tab.
    pub fn tab(&self) -> Option<&'static str> {
        self.tabs.iter().find(|(_, path)| *path == self.path).map(|(label, _)| *label)
    }

    pub fn problem_text(&self) -> Option<String> {
        self.problem.as_ref().map(|error| text::sentence(&error.message))
    }

    pub fn show(&self, page: impl Template) -> Page {
        let status = self.problem.as_ref().and_then(|error| StatusCode::from_u16(error.code.status()).ok());
        let html = page.render().map_err(|error| Error::internal(format!("cannot make the page: {error}")))?;
        let response = (status.unwrap_or(StatusCode::OK), Html(html)).into_response();
        Ok(if self.notice.is_some() { Cookie::Notice.clear(response) } else { response })
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal::Failure(error)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        #[derive(Template)]
        #[template(path = "failure.html")]
        struct Shown<'a> {
            f: &'a Frame,
        }
        let error = match self {
            Refusal::Detour(response) => return *response,
            Refusal::Failure(error) => error,
        };
        let title = match error.code.status() {
            401 | 403 => "Not allowed",
            404 => "Not found",
            429 | 503 => "Not available just now",
            _ => "That did not work",
        };
        let f = &Frame { problem: Some(error.clone()), ..Frame::new(title) };
        f.show(Shown { f }).unwrap_or_else(|_| error.into_response())
    }
}
