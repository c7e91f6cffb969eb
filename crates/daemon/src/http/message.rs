//! HTTP requests and responses, held in memory as a whole.

use hyper::Method;
use ironpage_auth::{Denied, Rights};
use ironpage_storage_api::{ApiCode, Failure, FailureBody};
use serde::Serialize;

/// A daemon sets this header when it asks another one. Other clients are refused if they set it.
pub(super) const FORWARDED: &str = "ironpage-forwarded";

/// The token that a client has shown. It is empty if the client has needed none.
#[derive(Clone, Default)]
pub struct Token(pub(super) Vec<u8>);

/// Leaves the token out, because it is a secret.
impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token")
    }
}

/// A request whose body has been read completely.
#[derive(Clone, Debug)]
pub struct Request {
    /// The address of the client.
    pub peer: String,
    pub method: Method,
    /// As sent, still percent-encoded.
    pub path: String,
    /// The part after the `?`, as sent.
    pub query: String,
    pub body: Vec<u8>,
    /// What the client may do. The handler must check it.
    pub rights: Rights,
    pub token: Token,
    /// Set if another daemon has sent the request, to the note that it has added.
    pub forwarded: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    /// 200 to 599.
    pub status: u16,
    pub content_type: &'static str,
    pub body: Vec<u8>,
    /// The header `Allow`: with a 405, it tells the client which methods the path allows.
    pub allow: Option<String>,
}

impl Response {
    /// `body` is JSON, or empty.
    pub fn new(status: u16, body: Vec<u8>) -> Response {
        Response { status, content_type: "application/json", body, allow: None }
    }

    /// Refuses the client `peer`, and counts that.
    pub fn denied(peer: &str, why: &Denied) -> Response {
        crate::transport::note_denial(peer, why);
        Response::error(if matches!(why, Denied::Beyond { .. }) { 403 } else { 401 }, ApiCode::Denied, why.to_string())
    }

    /// Encodes `body` as JSON.
    pub fn json(status: u16, body: &impl Serialize) -> Response {
        // Encoding can only fail for maps whose keys are not text, and our answers contain none.
        let body = serde_json::to_vec(body)
            .unwrap_or_else(|error| format!("{{\"error\":{{\"code\":\"internal\",\"message\":\"{error}\"}}}}").into_bytes());
        Response::new(status, body)
    }

    pub fn error(status: u16, code: ApiCode, message: impl Into<String>) -> Response {
        Response::json(status, &Failure { error: FailureBody { code, message: message.into() } })
    }
}
