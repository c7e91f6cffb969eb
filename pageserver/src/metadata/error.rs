//! Why a change is refused, or why the journal cannot be used.

use ironpage_io::IoError;
use ironpage_layout::metadata::MetadataError as FormatError;
use ironpage_layout::{TenantId, TimelineId};
use std::path::PathBuf;
use std::rc::Rc;

/// A change that is not allowed in the present state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Invalid {
    #[error(
        "'{name}' cannot be a name: use 1 to 63 ASCII letters, digits, '_' and '-', with a letter or digit first. 32 hexadecimal digits are not allowed, because they could be an id"
    )]
    Name { name: String },
    #[error("there already is a tenant '{name}'")]
    TenantExists { name: String },
    #[error("tenant '{tenant}' already has a branch '{name}'")]
    BranchExists { tenant: String, name: String },
    #[error("there is no tenant {tenant}")]
    NoTenant { tenant: TenantId },
    #[error("tenant '{name}' is being deleted")]
    TenantDeleting { name: String },
    #[error("tenant {tenant} has branches: {branches}; delete them first")]
    TenantHasBranches { tenant: TenantId, branches: String },
    #[error("there is no branch {timeline} in tenant {tenant}")]
    NoBranch { tenant: TenantId, timeline: TimelineId },
    #[error("branch {timeline} cannot be based on {ancestor}, which does not exist or is not active")]
    NoAncestor { timeline: TimelineId, ancestor: TimelineId },
    #[error("branch '{name}' has children: {children}")]
    HasChildren { name: String, children: String },
    #[error("branch {timeline}: {what} must not change this way")]
    Fixed { timeline: TimelineId, what: &'static str },
    #[error("there can be at most {max} {what}: delete some first")]
    TooMany { what: &'static str, max: usize },
}

/// Why the journal cannot be used.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum MetadataError {
    #[error(transparent)]
    Invalid(#[from] Invalid),
    #[error(transparent)]
    Io(#[from] IoError),
    #[error("{}: {error}", path.display())]
    Format { path: PathBuf, error: FormatError },
    #[error("{}: damage at offset {offset}: a change there contradicts those before it: {error}", path.display())]
    Contradiction { path: PathBuf, offset: u64, error: Invalid },
    #[error(
        "{}: damage at offset {offset}: acknowledged changes of tenants or branches are missing from there on. To give up those changes and their branches in a cluster without a bucket, remove {}",
        path.display(), witness.display()
    )]
    Shortened { path: PathBuf, offset: u64, witness: PathBuf },
    /// The change has not happened, and a crash does not make it happen.
    #[error(
        "the change of tenants or branches could not be written to disk, so nothing was changed; \
         free up space or repair the disk, then try again: {reason}"
    )]
    Refused { reason: Rc<str> },
    /// If the pageserver restarts now, the change may have happened. The first write that succeeds undoes it.
    #[error(
        "the last change of tenants or branches may or may not be on disk, because writing it failed. If it deletes, \
         resets or restores a branch, do not write to that branch until the disk works again: that data may be lost. \
         Free up space or repair the disk, and restart the pageserver only if that does not help: {reason}"
    )]
    InDoubt { reason: Rc<str> },
}
