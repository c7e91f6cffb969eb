//! The errors of the command line, and how they are shown.

use ironpage_cluster::error::Error as ClusterError;
use ironpage_control_api::Code;
use ironpage_control_client::Error as ControlError;
use std::io;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    EnvFile(#[from] ironpage_env_file::Error),
    #[error("{0}")]
    Refused(String),
}

pub type Result<T> = std::result::Result<T, Error>;

/// Errors of the crates below the cluster manager are wrapped as its errors, so that callers match on only one form.
macro_rules! from_cluster {
    ($($source:ty),*) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Error {
                Error::Cluster(error.into())
            }
        }
    )*};
}

from_cluster!(
    ironpage_auth::Error,
    ironpage_endpoint::Error,
    ironpage_import::error::Error,
    ironpage_io::Error,
    ironpage_s3::Error
);

impl Error {
    /// For functions that the cluster manager calls.
    pub fn into_cluster(self) -> ClusterError {
        match self {
            Error::Cluster(error) => error,
            other => ClusterError::Refused(other.to_string()),
        }
    }
}

/// Turns a control plane's refusal with this code into `None`.
pub fn unless<T>(code: Code, result: std::result::Result<T, impl Into<Error>>) -> Result<Option<T>> {
    match result.map_err(Into::into) {
        Err(Error::Control(ControlError::Server { code: found, .. })) if found == code => Ok(None),
        result => result.map(Some),
    }
}

/// The error and its causes. Most of our errors quote their cause, which is then not repeated.
pub fn in_words(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    match error.root_cause().downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::StorageFull) => text + ". Free space on that disk, and run the command again",
        Some(io::ErrorKind::QuotaExceeded) => text + ". Raise the quota of that disk, and run the command again",
        _ => text,
    }
}

/// The error for an option that only projects have, in a command for a tenant.
pub fn needs_project(options: &str) -> Error {
    Error::Refused(format!(
        "only the projects of a control plane have {options}: add `--project PROJECT`, or run `ironpage login URL`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_endpoint::error::AtPath;
    use std::path::Path;

    #[test]
    fn a_full_disk_is_named_once_with_the_fix() {
        let error = std::fs::write("/dev/full", "x").at("write", Path::new("/data/cluster.json")).unwrap_err();
        assert_eq!(
            in_words(&anyhow::Error::from(Error::from(error)).context("cannot create the branch")),
            "cannot create the branch: cannot write /data/cluster.json: No space left on device (os error 28). Free space on that \
             disk, and run the command again"
        );
    }
}
