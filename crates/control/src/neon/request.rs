//! The fields of a request. A handler reaches our API only after it has taken all of them, so no field is ever ignored.

use super::backend::Backend;
use super::failure::Failure;
use super::{Result, Shared, ids};
use crate::client::{Api, Deadline, escaped};
use crate::error::{Error, quoted};
use crate::http::read_body;
use axum::extract::{FromRequest, FromRequestParts, Path, Query};
use axum::http::header;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::Instant;

/// For all operations of one request. neonctl gives up after 60 seconds, and would then report a change that goes on as failed.
const WAIT_MAX: Duration = Duration::from_secs(45);
/// Replacements of unsupported fields, by a part of their names.
const INSTEAD: [(&str, &str); 4] = [
    ("enable_logical_replication", ". Run `ironpage setting set wal_level=logical` for each branch that needs it"),
    ("pg_settings", ". Use `ironpage setting set`"),
    ("preload_libraries", ". The server's operator chooses them"),
    (".quota.", ". An administrator sets quotas with `ironpage quota set`"),
];

pub struct Request {
    path: BTreeMap<String, String>,
    query: BTreeMap<String, String>,
    /// The body's values by their places, such as `branch.name` and `endpoints[0].type`. A list of plain values is one value.
    fields: BTreeMap<String, Value>,
    api: Api,
    shared: Shared,
}

impl FromRequest<Shared> for Request {
    type Rejection = Failure;

    async fn from_request(request: axum::extract::Request, shared: &Shared) -> Result<Request> {
        let (mut parts, body) = request.into_parts();
        let path = Path::from_request_parts(&mut parts, &()).await.map_err(|error| Error::bad_request(error.body_text()))?.0;
        let pairs: Vec<(String, String)> =
            Query::try_from_uri(&parts.uri).map_err(|error| Error::bad_request(error.body_text()))?.0;
        let mut query = BTreeMap::new();
        for (name, value) in pairs {
            if query.insert(name.clone(), value).is_some() {
                return Err(Error::bad_request(format!("the query has {} twice", quoted(&name))).into());
            }
        }
        let mut fields = BTreeMap::new();
        if let bytes @ [_, ..] = read_body(body).await?.trim_ascii() {
            let object: Option<BTreeMap<String, Value>> = serde_json::from_slice(bytes)
                .map_err(|error| Error::bad_request(format!("the body is no JSON object: {error}")))?;
            object.into_iter().flatten().for_each(|(name, value)| flatten(name, value, &mut fields));
        }
        let peer = *parts.extensions.get().ok_or_else(|| Error::internal("the request has no client address"))?;
        let token = parts.headers.get(header::AUTHORIZATION).map(|value| ironpage_auth::token::of_header(value.as_bytes()));
        let token = token.map(|token| String::from_utf8_lossy(token).into());
        let api = Api { router: shared.api.clone(), peer, token, deadline: Some(Deadline(Instant::now() + WAIT_MAX)) };
        Ok(Request { path, query, fields, api, shared: shared.clone() })
    }
}

fn flatten(place: String, value: Value, fields: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(object) => object.into_iter().for_each(|(name, value)| flatten(format!("{place}.{name}"), value, fields)),
        Value::Array(items) if items.iter().any(Value::is_object) => {
            fields.insert(place.clone(), vec![Value::Null; items.len()].into());
            items.into_iter().enumerate().for_each(|(index, item)| flatten(format!("{place}[{index}]"), item, fields));
        }
        plain => drop(fields.insert(place, plain)),
    }
}

impl Request {
    /// Takes a field of the body. Null counts as missing.
    pub fn take<T: DeserializeOwned>(&mut self, place: &str) -> Result<Option<T>> {
        Ok(self.take_nullable(place)?.flatten())
    }

    pub fn take_nullable<T: DeserializeOwned>(&mut self, place: &str) -> Result<Option<Option<T>>> {
        let read = self.fields.remove(place).map(serde_json::from_value).transpose();
        Ok(read.map_err(|error| Error::bad_request(format!("{place} cannot be used: {error}")))?)
    }

    pub fn require<T: DeserializeOwned>(&mut self, place: &str) -> Result<T> {
        Ok(self.take(place)?.ok_or_else(|| Error::bad_request(format!("the body needs {place}")))?)
    }

    /// Takes a text, which counts as missing if it is empty.
    pub fn take_text(&mut self, place: &str) -> Result<Option<String>> {
        Ok(self.take::<String>(place)?.filter(|text| !text.is_empty()))
    }

    /// An empty text may come from a variable that is not set. It must not stand for the present, or for "no backup".
    pub fn take_nonempty(&mut self, place: &str) -> Result<Option<String>> {
        refuse_empty(place, self.take(place)?)
    }

    /// Takes a list of objects, and returns their places.
    pub fn take_items(&mut self, place: &str) -> Result<Vec<String>> {
        let count = self.take::<Vec<()>>(place)?.map_or(0, |items| items.len());
        Ok((0..count).map(|index| format!("{place}[{index}]")).collect())
    }

    /// Takes a field that may only ask for the behaviour that Ironpage has anyway.
    pub fn allow_only(&mut self, place: &str, allowed: impl Into<Value>) -> Result<()> {
        let allowed = allowed.into();
        match self.take::<Value>(place)? {
            Some(value) if value != allowed => {
                Err(Error::invalid(format!("Ironpage supports {place} only as {allowed}{}", instead(place))).into())
            }
            _ => Ok(()),
        }
    }

    /// Takes a parameter of the query. An empty one counts as missing.
    pub fn parameter<T: FromStr<Err: std::fmt::Display>>(&mut self, name: &str) -> Result<Option<T>> {
        let parsed = self.query.remove(name).filter(|text| !text.is_empty()).map(|text| text.parse()).transpose();
        Ok(parsed.map_err(|error| Error::bad_request(format!("the query parameter {name} cannot be used: {error}")))?)
    }

    /// Like [`Request::take_nonempty`], for the query.
    pub fn nonempty_parameter(&mut self, name: &str) -> Result<Option<String>> {
        refuse_empty(name, self.query.remove(name))
    }

    pub fn required_parameter(&mut self, name: &str) -> Result<String> {
        Ok(self.parameter(name)?.ok_or_else(|| Error::bad_request(format!("the query needs {name}")))?)
    }

    /// The first of `allowed` is the default.
    pub fn choice(&mut self, name: &str, allowed: &[&'static str]) -> Result<&'static str> {
        let given = self.parameter::<String>(name)?;
        let found = allowed.iter().find(|option| given.as_ref().is_none_or(|given| given == *option));
        Ok(found.ok_or_else(|| Error::invalid(format!("Ironpage supports {name} only as {}", allowed.join(" or "))))?)
    }

    /// Refuses the request if the handler has not taken all its fields.
    pub fn finish(self) -> Result<Backend> {
        let Request { path, query, fields, api, shared } = self;
        let left = query.keys().chain(fields.iter().filter(|(_, value)| !value.is_null()).map(|(place, _)| place));
        if let left @ [first, ..] = &Vec::from_iter(left.take(10))[..] {
            let names = Vec::from_iter(left.iter().map(|name| quoted(name))).join(", ");
            return Err(Error::invalid(format!("Ironpage does not support {names}{}", instead(first))).into());
        }
        let ours = |(kind, name): (String, String)| match kind.as_str() {
            "branch" => (kind, escaped(&ids::branch(&name))),
            "operation" => (kind, escaped(&ids::operation(&name))),
            _ => (kind, escaped(&name)),
        };
        Ok(Backend::new(api, shared.settings, path.into_iter().map(ours).collect()))
    }
}

fn refuse_empty(name: &str, text: Option<String>) -> Result<Option<String>> {
    match text.as_deref() {
        Some("") => Err(Error::invalid(format!("{name} is empty. Give a value, or leave it out")).into()),
        _ => Ok(text),
    }
}

fn instead(place: &str) -> &'static str {
    INSTEAD.iter().find(|(part, _)| place.contains(part)).map_or("", |(_, advice)| advice)
}
