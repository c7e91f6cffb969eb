//! Errors of this crate. Each message says what failed, and what to do about it.

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A failure on this machine, such as a file that cannot be read.
    #[error(transparent)]
    Local(#[from] ironpage_endpoint::Error),
    /// A control plane has refused a request.
    #[error("{message}")]
    Server { code: ironpage_control_api::Code, message: String },
    #[error("{0}")]
    Refused(String),
}

pub type Result<T> = std::result::Result<T, Error>;
