//! Errors of this crate. None of them shows the content of a key or a token.

use std::path::PathBuf;

#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("cannot read {}: {why}", path.display())]
    Read { path: PathBuf, why: String },
    #[error("{} is missing: copy the directory that `ironpage certs issue` has made", path.display())]
    Missing { path: PathBuf },
    #[error("{} cannot be used: {why}", path.display())]
    Unusable { path: PathBuf, why: String },
    #[error("cannot make {what}: {why}")]
    Make { what: &'static str, why: String },
}

/// Why a client may not do what it asks for. The client gets this text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    #[error(
        "this port only takes TLS: give the client credentials, which `ironpage certs issue` or `ironpage tokens issue` makes"
    )]
    Unencrypted,
    #[error("a token is needed, and the client sent none: `ironpage tokens issue` makes one")]
    NoToken,
    #[error("the token is damaged, or was signed with a key that is not in this server's token-keys.pub")]
    Forged,
    #[error(
        "the token expired at {at}: `ironpage tokens renew` renews those of endpoints, and `ironpage tokens issue` makes others"
    )]
    Expired { at: String },
    #[error("the client's machine has been removed from the cluster: run `ironpage destroy` or `ironpage join` there")]
    Removed,
    #[error("the token is for {scope}, and does not allow {what}")]
    Beyond { scope: String, what: String },
}
