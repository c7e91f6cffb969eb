//! What can go wrong in a store.

use ironpage_io::IoError;
use ironpage_layout::layer::LayerError;
use ironpage_layout::{Lsn, TimelineId};
use std::path::PathBuf;
use std::sync::Arc;

/// Error of a store's operation, naming file and place.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    #[error(
        "{} has no manifest. Do not remove it, because other branches may read it. Put the manifest back from a copy, or move the \
         pageserver's whole directory away, so that it recovers from the bucket",
        dir.display()
    )]
    NoManifest { dir: PathBuf },
    #[error("{} already has a timeline", dir.display())]
    Exists { dir: PathBuf },
    #[error("layer {} is listed in the manifest, but missing: restore it, or the timeline from another pageserver", path.display())]
    MissingLayer { path: PathBuf },
    #[error("the data is only in the bucket, which fails at the moment; `ironpage status` says more: {0}")]
    Unreachable(Arc<ironpage_bucket::Error>),
    #[error("layer {} is not on the disk, and its object {url} is {state}. Put the object back from a copy, or delete the branch; `ironpage scrub` names the tables concerned", path.display())]
    LostLayer { path: PathBuf, url: String, state: String },
    #[error("{}: {source}", path.display())]
    Layer { path: PathBuf, source: LayerError },
    #[error(
        "timeline {timeline} was made from timeline {ancestor}, which is not open: its directory is gone, or was never restored"
    )]
    NoAncestor { timeline: TimelineId, ancestor: TimelineId },
    /// Occurs after a restart, until the ancestor has ingested its WAL again.
    #[error("timeline {ancestor} is ingested up to {last}, its branch {timeline} needs it up to {needed}")]
    AncestorBehind { timeline: TimelineId, ancestor: TimelineId, last: Lsn, needed: Lsn },
    #[error(
        "timeline {timeline} no longer has its state at {lsn}: its history reaches from {first} to {last}. `ironpage tenant set NAME --history DURATION` keeps more from now on"
    )]
    Collected { timeline: TimelineId, lsn: Lsn, first: Lsn, last: Lsn },
    #[error("the store is closed: its timeline is being deleted")]
    Closed,
    #[error(transparent)]
    Io(#[from] IoError),
    /// The store tries again by itself.
    #[error("the disk cannot be written to at the moment; free up space or repair it, a restart is not needed: {reason}")]
    Delayed { reason: Arc<StoreError> },
    /// The manifest on disk may be the old or the new one.
    #[error("this timeline can no longer be flushed, its pages are still served; repair the disk, then restart: {reason}")]
    Poisoned { reason: Arc<StoreError> },
}

impl StoreError {
    /// Whether a file's bytes are wrong or unreadable. A file of a later release is not damaged.
    pub fn is_damage(&self) -> bool {
        match self {
            StoreError::Layer { source, .. } => !matches!(source, LayerError::BadVersion { .. }),
            StoreError::Io(error) => error.is_damage(),
            _ => false,
        }
    }

    /// Whether the same read may succeed later. It may if the kernel or the bucket refused the read, or once an object is put
    /// back, but not if the file is damaged or cut short.
    pub fn may_pass(&self) -> bool {
        matches!(
            self,
            StoreError::Io(IoError::Path { .. } | IoError::File { .. })
                | StoreError::Unreachable(_)
                | StoreError::LostLayer { .. }
        )
    }
}
