//! Calls the HTTP API within this process, in the name of a visitor of the console or a client of Neon's API.

use crate::error::{Error, Result};
use crate::listener::Peer;
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::{Method, header};
use axum::response::Response;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use ironpage_control_api::{Failure, Operation};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

/// A page shows at most so many thousands of items.
const PAGES_MAX: usize = 10;

pub struct Api {
    pub router: Router,
    pub peer: Peer,
    pub token: Option<String>,
    pub deadline: Option<Deadline>,
}

/// Ends the waits for operations early, because the client gives up soon after it.
#[derive(Clone, Copy)]
pub struct Deadline(pub Instant);

pub async fn pass_on(router: Router, request: Request) -> Response {
    let Ok(response) = TowerToHyperService::new(router).call(request).await;
    response
}

impl Api {
    /// `path` is below `/v1`, and its names are escaped.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.send(Method::GET, path, Value::Null).await
    }

    /// The items in `field` of a list's first [`PAGES_MAX`] pages.
    pub async fn list<T: DeserializeOwned>(&self, path: &str, field: &str) -> Result<Vec<T>> {
        self.pages(path, field, PAGES_MAX).await
    }

    pub async fn list_all<T: DeserializeOwned>(&self, path: &str, field: &str) -> Result<Vec<T>> {
        self.pages(path, field, usize::MAX).await
    }

    async fn pages<T: DeserializeOwned>(&self, path: &str, field: &str, count: usize) -> Result<Vec<T>> {
        let (mut all, mut cursor) = (Vec::new(), String::new());
        for _ in 0..count {
            let mut page: Value = self.get(&format!("{path}{}limit=1000&cursor={cursor}", joint(path))).await?;
            all.extend(serde_json::from_value::<Vec<T>>(page[field].take())?);
            let Some(next) = page["next_cursor"].as_str() else { break };
            cursor = next.into();
        }
        Ok(all)
    }

    /// A change that has an operation. Waits for that, but for a minute at most.
    pub async fn change<T: DeserializeOwned>(&self, method: Method, path: &str, body: Value) -> Result<T> {
        self.send(method, &format!("{path}{}wait=true", joint(path)), body).await
    }

    /// The same, but this succeeds only when the operation has.
    pub async fn operate(&self, method: Method, path: &str, body: Value) -> Result<Value> {
        let answer: Value = self.change(method, path, body).await?;
        let operation: Operation = serde_json::from_value(answer["operation"].clone())?;
        if operation.state.has_ended() {
            return Ok(answer);
        }
        let step = operation.step.unwrap_or("waiting".into());
        let why = operation.error.map(|error| format!(" ({})", error.message)).unwrap_or_default();
        Err(Error::unavailable(format!(
            "the change is accepted, but after a minute the server is still {step}{why}. It goes on by itself"
        )))
    }

    pub async fn send<T: DeserializeOwned>(&self, method: Method, path: &str, body: Value) -> Result<T> {
        Ok(serde_json::from_slice(&self.bytes(method, path, body).await?)?)
    }

    pub async fn bytes(&self, method: Method, path: &str, body: Value) -> Result<Bytes> {
        let request = Request::builder().method(method).uri(format!("/v1{path}")).extension(self.peer).extension(self.deadline);
        let request = request.header(header::AUTHORIZATION, format!("Bearer {}", self.token.as_deref().unwrap_or_default()));
        let request = request.body(if body.is_null() { Body::empty() } else { body.to_string().into() });
        let request = request.map_err(|error| Error::bad_request(format!("the address cannot be used: {error}")))?;
        let (parts, body) = pass_on(self.router.clone(), request).await.into_parts();
        let bytes = axum::body::to_bytes(body, usize::MAX).await.map_err(|error| Error::internal(error.to_string()))?;
        if parts.status.is_success() { Ok(bytes) } else { Err(serde_json::from_slice::<Failure>(&bytes)?.error.into()) }
    }
}

/// A name as part of an address.
pub fn escaped(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(name, RESERVED).to_string()
}

fn joint(path: &str) -> char {
    if path.contains('?') { '&' } else { '?' }
}
