//! What keeps a mirror from its work.

use super::fork::Fork;
use crate::timeline::TimelineError;
use ironpage_bucket::generation::Refusal;
use ironpage_bucket::{Error, Failure};
use ironpage_layout::bucket::{InventoryError, Owner, Version};
use ironpage_map::PlacementNumber;
use std::path::PathBuf;

/// The holder in [`MirrorError::Outdated`] if a claim has found that.
pub(super) const SAFEKEEPERS_HAVE: &str = "the safekeepers have";
/// The holder if the audit has found it.
pub(super) const BUCKET_HAS: &str = "the bucket has";

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MirrorError {
    #[error(transparent)]
    Bucket(#[from] Error),
    #[error(transparent)]
    Io(#[from] ironpage_io::IoError),
    #[error(transparent)]
    Wal(#[from] TimelineError),
    #[error(transparent)]
    Fork(#[from] Fork),
    #[error("no majority of the safekeepers confirms this pageserver's generation: {why}")]
    NoQuorum { why: String },
    #[error("no majority of the safekeepers says which tenants exist, and new ones cannot know: {why}")]
    Unlisted { why: String },
    #[error(
        "the safekeepers that answer have no intact copy of its newest metadata, which is {file} in their directories. Start \
         those that are down, or put that file back from a copy"
    )]
    DamagedCopies { file: String, version: Version },
    #[error("its generation record cannot move to the listed safekeepers yet: {why}")]
    NotMoved { why: String },
    #[error(
        "another pageserver has claimed the tenant, so this one neither uploads nor deletes anything of it. Stop one of the two, and restart the other"
    )]
    Superseded,
    #[error(
        "a safekeeper holds an unfinished claim of another pageserver, and so does not count for this one. Restart the pageserver"
    )]
    Contested,
    #[error(
        "the pageserver's directory is older than what {holder} of the tenant, so nothing is uploaded or deleted. If the safekeepers' directories are current, stop the pageserver and move its directory away: it then recovers from the bucket. If they are old copies too, move nothing: `ironpage restore` gives the bucket's commits without those made since the copies were put back, and `ironpage up --bucket NEW --abandon-bucket` keeps only the latter"
    )]
    Outdated { holder: &'static str },
    #[error(
        "the safekeepers have newer metadata of it than this pageserver's directory, so the pageserver discards its copy, and follows the cluster map"
    )]
    Discarded,
    #[error(
        "another cluster ({owner}) has taken it over, so this one neither uploads nor deletes anything. If that cluster was restored from this one, stop this one"
    )]
    Taken { owner: Owner },
    #[error("the safekeepers know a later placement than number {} of this pageserver's cluster map", .0.0)]
    Reassigned(PlacementNumber),
    #[error("the bucket cannot be reached, or lacks the object that names its owner: `ironpage status` shows the cause")]
    OwnerUnknown,
    #[error("{key}: {error}")]
    Inventory { key: String, error: InventoryError },
    #[error(
        "{key} is damaged in the bucket. Put it back from a copy, like the file {} below the directory of the tenant's pageserver", path.display()
    )]
    DamagedObject { path: PathBuf, key: String },
    /// Skipping the layer would let the safekeepers trim the WAL from which a recovery may still rebuild it.
    #[error(
        "{} is {state}, and the bucket has no intact copy ({key}). So the tenant's layers are not uploaded, and the safekeepers keep all its new WAL until their disks are full. Put the file or the object back from a copy, and run `ironpage scrub`, which also names the tables concerned. Without a copy, save what can be read, and delete the branch with its children", path.display()
    )]
    LostLayer { path: PathBuf, key: String, state: String },
}

impl From<Refusal> for MirrorError {
    fn from(refusal: Refusal) -> MirrorError {
        match refusal {
            Refusal::NoQuorum { why } => MirrorError::NoQuorum { why },
            Refusal::Superseded => MirrorError::Superseded,
            Refusal::Contested => MirrorError::Contested,
            Refusal::Outdated => MirrorError::Outdated { holder: SAFEKEEPERS_HAVE },
            Refusal::Exceeded => MirrorError::Reassigned(PlacementNumber(u16::MAX)),
            Refusal::NotMoved { why } => MirrorError::NotMoved { why },
        }
    }
}

impl MirrorError {
    /// The error of a claim under this placement.
    pub(crate) fn of_claim(refusal: Refusal, placement: Option<PlacementNumber>) -> MirrorError {
        match (refusal, placement) {
            (Refusal::Exceeded, Some(number)) => MirrorError::Reassigned(number),
            (refusal, _) => refusal.into(),
        }
    }

    pub(super) fn lacks_key(&self) -> bool {
        matches!(self, MirrorError::Bucket(Error { failure: Failure::NoKey(_), .. }))
    }

    /// Whether this mirror must never write for the tenant again.
    pub(super) fn is_final(&self) -> bool {
        matches!(
            self,
            MirrorError::Superseded | MirrorError::Outdated { .. } | MirrorError::Discarded | MirrorError::Reassigned(_)
        )
    }
}
