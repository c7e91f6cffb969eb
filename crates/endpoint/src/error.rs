//! Errors of this crate. Each says what it is about, and what the reader can do.

use crate::api::ApiCode;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("cannot {action} {path}: {source}")]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error(
        "{path} is damaged: {why}. Only `ironpage` writes this file: restore it from a copy. As a last resort, `ironpage --dir NEW \
         restore` rebuilds the cluster from its bucket"
    )]
    Damaged { path: PathBuf, why: String },
    #[error(
        "port {port} on 127.0.0.1 is taken{holder}, and {wanted_by} wants it: free it, or move the whole cluster with `ironpage up --port-base N`. For a restore, give that option to `restore`"
    )]
    PortBusy { port: u16, holder: String, wanted_by: String },
    #[error("cannot run {program}: {source}")]
    Program { program: PathBuf, source: io::Error },
    #[error("{name} ended while it started ({status}). The end of its log, {log}:\n{tail}")]
    DiedAtStart { name: String, status: String, log: PathBuf, tail: String },
    #[error("{name} (pid {pid}) did not end within {seconds} s of being asked to; its log is {log}")]
    DoesNotEnd { name: String, pid: i32, seconds: u64, log: PathBuf },
    #[error("cannot listen at {address}, which {wanted_by} wants: {source}")]
    Port { address: SocketAddr, wanted_by: String, source: io::Error },
    /// The error that a daemon sent, or why it sent nothing.
    #[error(transparent)]
    Daemon(#[from] ironpage_storage_client::Error),
    #[error("{peer} ({address}) did not answer {request}: {why}. `ironpage up` starts it, `ironpage status` names its log")]
    ApiUnreachable { peer: String, address: SocketAddr, request: String, why: String },
    #[error("{peer} ({address}) gave an unusable answer to {request}: {why}. Does another program use its port?")]
    ApiStrange { peer: String, address: SocketAddr, request: String, why: String },
    #[error("{message}")]
    Api { peer: String, code: ApiCode, message: String },
    #[error(transparent)]
    Credentials(#[from] ironpage_auth::Error),
    #[error("{0}")]
    Postgres(#[from] ironpage_layout::postgres::control::ControlError),
    #[error(transparent)]
    Version(#[from] ironpage_layout::postgres::version::Unsupported),
    #[error(
        "no quorum for an election of branch '{branch}': {answered} of {members} safekeepers answered, {}. {reasons}",
        if answered < needed { format!("{needed} are needed") } else { format!("but fewer than {needed} are ready") }
    )]
    NoQuorum { branch: String, answered: usize, members: usize, needed: usize, reasons: String },
    #[error(
        "branch '{0}' is gone: it was deleted, or its time to live ran out; `ironpage branch list` shows what there is, and `ironpage endpoint start NAME --branch B` starts on another"
    )]
    BranchGone(String),
    #[error("fenced: {0}")]
    Fenced(String),
    #[error("the branch has been given to another machine since, under placement number {0}")]
    LaterPlacement(u32),
    #[error("{0}")]
    Endpoint(String),
    #[error("{what} is missing: {way_out}")]
    Missing { what: String, way_out: String },
    #[error("{0}")]
    Refused(String),
    #[error("'{0}' cannot be a name: use 1 to 63 ASCII letters, digits, '-' and '_', with a letter or digit first")]
    BadName(String),
    #[error("interrupted")]
    Interrupted,
}

impl Error {
    /// Whether a file was missing.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Error::File { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Whether the same request may succeed soon, because the pageserver is only down or busy, or a token is being renewed.
    pub fn may_pass(&self) -> bool {
        match self {
            Error::ApiUnreachable { .. } | Error::ApiStrange { .. } => true,
            Error::Api { code, .. } => matches!(code, ApiCode::Unavailable | ApiCode::Internal | ApiCode::Denied),
            _ => false,
        }
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// Adds the path, and what was tried with it, to an error.
pub trait AtPath<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T>;
}

impl<T> AtPath<T> for io::Result<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T> {
        self.map_err(|source| Error::File { action, path: path.to_path_buf(), source })
    }
}

/// The last lines of a log, for an error that names the log.
pub fn log_tail(log: &Path) -> String {
    let Ok(text) = crate::files::read_untrusted(log, 8192) else { return String::new() };
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    let tail = &lines[lines.len().saturating_sub(12)..];
    tail.iter().map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n")
}
