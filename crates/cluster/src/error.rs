//! Errors of this crate. Each message says what failed, and what to do about it.

use ironpage_endpoint::Error as EndpointError;
use ironpage_endpoint::api::ApiCode;
use ironpage_layout::postgres::control::ControlError;
use ironpage_storage_client as client;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An error with files, processes, daemons or endpoints, which can also happen without a cluster's directory.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Bucket(#[from] ironpage_bucket::Error),
    #[error(transparent)]
    Store(#[from] ironpage_s3::Error),
    #[error(transparent)]
    Core(#[from] ironpage_io::Error),
    #[error("the pageserver's journal {path} cannot be read: {why}")]
    Journal { path: PathBuf, why: String },
    #[error("there is no cluster in {0}: `ironpage up` makes one, `--dir DIR` names another place")]
    NoCluster(PathBuf),
    #[error(
        "this command needs files or processes of the pageserver host, and this machine has only joined the cluster: run it there"
    )]
    Joined,
    #[error(
        "{dir} is a copy of the cluster in {from}: `ironpage --dir {dir} up` makes it a cluster of its own, with other ports (`--port-base N`) if both are to run"
    )]
    Copied { dir: PathBuf, from: PathBuf },
    #[error(
        "{0} has files but no cluster.json, so it is not an Ironpage cluster: choose another directory with `--dir DIR`. If a cluster has lost that file, put a copy back, or restore the cluster from its bucket"
    )]
    ForeignDirectory(PathBuf),
    #[error(
        "the cluster in {dir} belongs to {owner}, and files that another user creates there would lock {owner} out: run `sudo -u {owner} ironpage ...`"
    )]
    OtherOwner { dir: PathBuf, owner: String },
    #[error("another `ironpage` command is working on {0}: wait for it to finish")]
    Locked(PathBuf),
    #[error("the ports from {0} on do not fit below 65536: choose a smaller `--port-base`")]
    PortRange(u16),
    #[error("{name} is not ready after {seconds} s. The end of its log, {log}:\n{tail}")]
    NotReady { name: String, seconds: u64, log: PathBuf, tail: String },
    #[error("there is no endpoint '{name}'{known}")]
    NoEndpoint { name: String, known: String },
    #[error(
        "endpoint '{name}' is on {branch}, not {wanted}, and an endpoint stays on its branch: choose another name, or stop it and run `ironpage endpoint move`, which is only for read-write endpoints"
    )]
    OtherBranch { name: String, branch: String, wanted: String },
    #[error("endpoint '{endpoint}' runs on {on}: `ironpage endpoint stop {endpoint}` first")]
    EndpointRuns { endpoint: String, on: String },
    #[error(transparent)]
    Import(ironpage_import::error::Error),
    /// The daemons run, but lost safekeepers keep branches from committing.
    #[error("{0}")]
    MajorityLost(String),
    /// The daemons run, but some tenants have not come back from the bucket, or cannot read their layers there.
    #[error("{0}")]
    Unrecovered(String),

    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// Whether the same request may succeed soon, because the pageserver is only down or busy.
    pub(crate) fn may_pass(&self) -> bool {
        matches!(self, Error::Endpoint(error) if error.may_pass())
    }

    /// For functions that the agent or a supervisor calls.
    pub(crate) fn into_endpoint(self) -> EndpointError {
        match self {
            Error::Endpoint(error) => error,
            other => EndpointError::Endpoint(other.to_string()),
        }
    }

    /// Whether a file was missing.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Error::Endpoint(error) if error.is_not_found())
    }

    /// Whether the pageserver refused a request with this code.
    pub fn has_code(&self, wanted: ApiCode) -> bool {
        matches!(self, Error::Endpoint(EndpointError::Api { code, .. }) if *code == wanted)
    }
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Error {
        Error::Endpoint(error.into())
    }
}

impl From<ironpage_auth::Error> for Error {
    fn from(error: ironpage_auth::Error) -> Error {
        Error::Endpoint(error.into())
    }
}

impl From<ControlError> for Error {
    fn from(error: ControlError) -> Error {
        Error::Endpoint(error.into())
    }
}

pub type Result<T> = std::result::Result<T, Error>;

impl From<ironpage_import::error::Error> for Error {
    fn from(error: ironpage_import::error::Error) -> Error {
        match error {
            ironpage_import::error::Error::Endpoint(error) => Error::Endpoint(error),
            other => Error::Import(other),
        }
    }
}
