//! Errors in Neon's form.

use crate::error::Error;
use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ironpage_control_api::Code;
use serde_json::json;

/// Our API's advice names its own fields.
const ADVICE: [(&str, &str); 6] = [
    ("recursive=true deletes them too, and keep_children=true keeps them", "Delete them first"),
    ("\"recursive\": true deletes them too", "Delete them first, or give preserve_under_name"),
    ("To restore it, repeat its name in \"confirm\"", "Set protected to false first, or use `ironpage branch restore`"),
    (
        "you are in several organisations: say which one with `organisation`",
        "org_id is required, because you are in several organisations",
    ),
    ("Choose another default_branch first", "Make another branch the default first"),
    ("Add it to the URI, or change the role with reset_password", "Reset it"),
];

pub struct Failure {
    status: StatusCode,
    error: Error,
}

impl Failure {
    pub fn with_status(status: StatusCode, error: Error) -> Failure {
        Failure { status, error }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let status = match error.code {
            // Neon's clients try again after this status.
            Code::Busy => StatusCode::LOCKED,
            // neonctl asks for the organisation after this status.
            Code::Invalid => StatusCode::BAD_REQUEST,
            code => StatusCode::from_u16(code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        };
        Failure { status, error }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Failure { status, error: Error { code, message } } = self;
        let message = ADVICE.iter().fold(message, |text, (ours, neons)| text.replace(ours, neons));
        let mut response = (status, Json(json!({ "code": code, "message": message }))).into_response();
        if matches!(code, Code::Unavailable | Code::Busy | Code::RateLimited) {
            // The limit on requests counts a minute.
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(if code == Code::RateLimited { 60 } else { 1 }));
        }
        response
    }
}
