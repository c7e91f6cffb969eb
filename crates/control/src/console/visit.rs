//! A browser's request: its cookies, its parameters, and the form that it sends.

use super::cookie::Cookie;
use super::frame::{Frame, Notice, Refusal};
use super::text::escaped;
use crate::client::Api;
use crate::error::{Error, Result, quoted};
use axum::Router;
use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::http::{HeaderMap, Method, header};
use axum::response::{IntoResponse, Redirect, Response};
use ironpage_control_api::{Code, Me};
use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

/// Three times the API's limit, because a form escapes its text.
const FORM_BYTES_MAX: usize = 3 * (64 << 10);
const FORM_TIME: Duration = Duration::from_secs(10);

/// The fields of a form, or the parameters of a query.
#[derive(Clone, Default)]
pub struct Fields(BTreeMap<String, String>);

impl Fields {
    fn parse(bytes: &[u8]) -> Fields {
        // Browsers send every line break as CRLF.
        Fields(url::form_urlencoded::parse(bytes).map(|(name, value)| (name.into(), value.replace("\r\n", "\n"))).collect())
    }

    pub fn with(&self, name: &str, value: &str) -> Fields {
        Fields(self.0.clone().into_iter().chain([(name.into(), value.into())]).collect())
    }

    /// As it was typed.
    pub fn raw(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn text(&self, name: &str) -> &str {
        self.raw(name).trim()
    }

    pub fn given(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    /// Like `given`, for a name that may begin or end with a space.
    pub fn exact(&self, name: &str) -> Option<&str> {
        Some(self.raw(name)).filter(|text| !text.is_empty())
    }

    /// This query with some changes, for a link. An empty value removes its parameter.
    pub fn link(&self, changes: &[(&str, &str)]) -> String {
        let all = BTreeMap::from_iter(
            self.0.iter().map(|(name, value)| (name.as_str(), value.as_str())).chain(changes.iter().copied()),
        );
        let kept = all.into_iter().filter(|(_, value)| !value.is_empty());
        format!("?{}", url::form_urlencoded::Serializer::new(String::new()).extend_pairs(kept).finish())
    }

    /// Whether one of the texts has the query's `search` in it, in any case.
    pub fn finds(&self, texts: &[&str]) -> bool {
        let search = self.text("search").to_lowercase();
        texts.iter().any(|text| text.to_lowercase().contains(&search))
    }

    pub fn is_checked(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let parse = |text: &str| text.parse().map_err(|_| Error::invalid(format!("{} is no usable number", quoted(text))));
        self.given(name).map(parse).transpose()
    }

    /// The items of a list with commas or spaces.
    pub fn items(&self, name: &str) -> Vec<&str> {
        self.raw(name).split([',', ' ', '\n']).filter(|item| !item.is_empty()).collect()
    }

    /// What a setting was when its page was made.
    pub fn earlier(&self, name: &str) -> &str {
        self.raw(&format!("was-{name}"))
    }

    /// Drops the settings that the visitor has left alone. Otherwise an old tab would undo what others have changed since, such as
    /// a protection. The form's fields have the names of the API's.
    pub fn only_changed(&self, mut change: serde_json::Value) -> serde_json::Value {
        change.as_object_mut().into_iter().for_each(|fields| fields.retain(|name, _| self.raw(name) != self.earlier(name)));
        change
    }

    /// Refuses the form unless the visitor has typed this name.
    pub fn confirms(&self, name: &str) -> Result<()> {
        if self.text("confirm") == name {
            Ok(())
        } else {
            Err(Error::invalid(format!("nothing was changed: to confirm, type {}", quoted(name))))
        }
    }
}

pub struct Visit {
    pub api: Api,
    pub headers: HeaderMap,
    pub path: String,
    parameters: BTreeMap<String, String>,
    pub query: Fields,
    /// Empty in a GET.
    pub form: Fields,
}

impl FromRequest<Router> for Visit {
    type Rejection = Refusal;

    async fn from_request(request: Request, router: &Router) -> std::result::Result<Visit, Refusal> {
        let (mut parts, body) = request.into_parts();
        let parameters =
            Path::from_request_parts(&mut parts, &()).await.map_err(|_| Error::not_found("there is no such page"))?.0;
        let peer = *parts.extensions.get().ok_or_else(|| Error::internal("the request has no address"))?;
        let api = Api { router: router.clone(), peer, token: Cookie::Session.read(&parts.headers), deadline: None };
        let (path, query) = (parts.uri.path().into(), Fields::parse(parts.uri.query().unwrap_or_default().as_bytes()));
        let mut visit = Visit { api, headers: parts.headers, path, parameters, query, form: Fields::default() };
        if parts.method == Method::POST {
            visit.check_same_origin()?;
            let read =
                tokio::time::timeout(FORM_TIME, axum::body::to_bytes(body, FORM_BYTES_MAX)).await.ok().and_then(|read| read.ok());
            let too_large = || Error::new(Code::TooLarge, "the form has more than 64 KiB of text, or came too slowly");
            visit.form = Fields::parse(&read.ok_or_else(too_large)?);
            visit.form.given("once").map(super::once::admit).transpose()?;
        }
        Ok(visit)
    }
}

/// Where a form leads when it has succeeded.
pub struct Done {
    to: Option<String>,
    notice: Notice,
}

impl Done {
    /// Shows the same page again.
    pub fn saying(text: impl Into<String>) -> Done {
        Done { to: None, notice: Notice { text: text.into(), secret: None } }
    }

    pub fn at(self, path: String) -> Done {
        Done { to: Some(path), ..self }
    }

    pub fn with_secret(self, secret: &str) -> Done {
        Done { notice: Notice { secret: Some(secret.into()), ..self.notice }, ..self }
    }
}

impl Visit {
    /// A parameter of the route, escaped for a path of the API.
    pub fn named(&self, parameter: &str) -> String {
        escaped(self.parameter(parameter))
    }

    pub fn parameter(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }

    /// Keeps other sites from acting with the visitor's cookie. SameSite is not enough, because it counts a whole domain as one site.
    pub fn check_same_origin(&self) -> Result<()> {
        let header = |name: &str| self.headers.get(name).and_then(|value| value.to_str().ok());
        let has_own_origin = || {
            header("origin")
                .and_then(|it| it.strip_prefix("https://"))
                .is_some_and(|it| Some(it) == header(header::HOST.as_str()))
        };
        match header("sec-fetch-site").map_or_else(has_own_origin, |site| site == "same-origin") {
            true => Ok(()),
            false => Err(Error::new(Code::Forbidden, "this request came from another site, so nothing was changed")),
        }
    }

    /// The frame of a page that needs no session.
    pub fn open_frame(&self, title: &str) -> Frame {
        Frame { notice: Cookie::Notice.read(&self.headers), path: self.path.clone(), ..Frame::new(title) }
    }

    /// Sends a visitor without a session to the sign-in page, and back here afterwards.
    pub async fn frame(&self, title: &str) -> std::result::Result<Frame, Refusal> {
        match self.api.get::<Me>("/me").await {
            Ok(me) => Ok(Frame { me: Some(me), ..self.open_frame(title) }),
            Err(Error { code: Code::Unauthorized, .. }) if self.path == "/" => Err(Refusal::Detour(redirect("/sign-in").into())),
            Err(Error { code: Code::Unauthorized, .. }) => {
                Err(Refusal::Detour(redirect(&format!("/sign-in?next={}", escaped(&self.path))).into()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Carries out the form, if one was sent. After a success the browser is sent on, so a reload repeats nothing. After a failure
    /// the handler goes on, and the page shows the error with what was typed.
    pub async fn act(&self, frame: &mut Frame, work: impl Future<Output = Result<Done>>) -> std::result::Result<(), Refusal> {
        if self.action().is_empty() {
            return Ok(());
        }
        match work.await {
            Ok(Done { to, notice }) => {
                Err(Refusal::Detour(Cookie::Notice.set(&notice, redirect(to.as_ref().unwrap_or(&self.path))).into()))
            }
            Err(error) => {
                frame.fail(error, &self.form);
                Ok(())
            }
        }
    }

    pub fn action(&self) -> &str {
        self.form.text("do")
    }
}

pub fn unknown_form<T>() -> Result<T> {
    Err(Error::bad_request("this page has no such form. Load it again"))
}

pub fn redirect(to: &str) -> Response {
    Redirect::to(to).into_response()
}

/// Only a path of this server, so that a link to the sign-in page cannot lead elsewhere.
pub fn own_path(path: &str) -> &str {
    let is_plain = path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_".contains(&byte));
    if is_plain && path.starts_with('/') && !path.starts_with("//") { path } else { "/" }
}
