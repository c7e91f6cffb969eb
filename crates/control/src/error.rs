//! The one error of this crate. Its code decides the HTTP status, and whether a worker tries again.

use ironpage_agent_wire as wire;
use ironpage_control_api::{Code, Problem};

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: Code,
    pub message: String,
}

impl Error {
    pub fn new(code: Code, message: impl Into<String>) -> Error {
        Error { code, message: message.into() }
    }

    pub fn bad_request(message: impl Into<String>) -> Error {
        Error::new(Code::BadRequest, message)
    }

    pub fn invalid(message: impl Into<String>) -> Error {
        Error::new(Code::Invalid, message)
    }

    pub fn not_found(message: impl Into<String>) -> Error {
        Error::new(Code::NotFound, message)
    }

    pub fn conflict(message: impl Into<String>) -> Error {
        Error::new(Code::Conflict, message)
    }

    pub fn unavailable(message: impl Into<String>) -> Error {
        Error::new(Code::Unavailable, message)
    }

    pub fn internal(message: impl Into<String>) -> Error {
        Error::new(Code::Internal, message)
    }
}

/// Turns "not found" into `None`.
pub fn found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error { code: Code::NotFound, .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// A client's text in a message: quoted, shortened, and without characters that a terminal or a log would act on.
pub fn quoted(text: &str) -> String {
    const SHOWN_MAX: usize = 130;
    let mut shown = String::from("'");
    for character in text.chars().take(SHOWN_MAX) {
        match crate::names::is_printable(character) {
            true => shown.push(character),
            false => shown.extend(character.escape_default()),
        }
    }
    shown + if text.chars().nth(SHOWN_MAX).is_some() { "...'" } else { "'" }
}

/// An error with its causes. tokio-postgres only says "db error" at the top.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

impl From<Error> for Problem {
    fn from(Error { code, message }: Error) -> Problem {
        Problem { code, message }
    }
}

impl From<Problem> for Error {
    fn from(Problem { code, message }: Problem) -> Error {
        Error { code, message }
    }
}

impl From<wire::Error> for Error {
    fn from(error: wire::Error) -> Error {
        match error.code() {
            // Reconciliation defines an endpoint that the agent lacks.
            wire::Code::Unavailable | wire::Code::NoEndpoint | wire::Code::NoAgent | wire::Code::CutOff => {
                Error::unavailable(error.to_string())
            }
            wire::Code::Denied | wire::Code::OverQuota | wire::Code::Failed => Error::internal(error.to_string()),
        }
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Error {
        Error::internal(format!("a row of the control plane's tables has an unexpected form: {error}"))
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Error {
        Error::internal(format!("a task of the control plane failed: {error}"))
    }
}
