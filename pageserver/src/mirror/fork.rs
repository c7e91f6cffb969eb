//! Checks that the safekeepers continue the WAL that earlier generations have uploaded.
//!
//! A primary does not wait for a bucket that is away. If it starts meanwhile on outdated copies of the disks of both safekeepers and
//! pageserver, it writes other WAL at LSNs that the bucket has. Uploads would then mix two histories, and overwrite the only copy of
//! the first (docs/decisions/0031). The check needs no file, so it also holds after a restart of the pageserver.

use super::compared_wal::{Compared, compare_wal};
use super::contents::Contents;
use super::publish::Inherited;
use super::tenant::Mirror;
use super::{MirrorError, Mirrors, REQUESTS_MAX, in_parallel};
use crate::branches::Branches;
use crate::metadata::BranchRecord;
use crate::receiver::{Position, positions};
use crate::timeline::{Timeline, TimelineError};
use ironpage_daemon::cli::Address;
use ironpage_io::sync::Permits;
use ironpage_io::time::timeout;
use ironpage_layout::bucket::{Item, WalPiece};
use ironpage_layout::{Lsn, TimelineId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const LOOK_MAX: Duration = Duration::from_secs(8);

#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "branch '{branch}' has two histories: the bucket has other commits at {at} than the safekeepers, because a primary has started on \
     outdated copies of their disks. The branch lacks the earlier commits, and a restore would lack the new ones, so nothing is \
     uploaded. To save the earlier commits, restore a copy of the bucket elsewhere. To go on, run `ironpage down`, move the objects \
     whose names begin with {first} or a later number out of {folder}, and run `ironpage up`{children}"
)]
pub struct Fork {
    branch: String,
    at: Lsn,
    /// The first segment that may differ. The safekeepers still have it.
    first: String,
    folder: String,
    /// A sentence about the branches that came off after `at`, if there are any.
    children: String,
}

/// The timelines whose archived WAL is not known to be the safekeepers' WAL.
#[derive(Default)]
pub(super) struct Forks {
    is_listed: Cell<bool>,
    unchecked: RefCell<BTreeMap<TimelineId, Rc<Unchecked>>>,
    found: RefCell<BTreeMap<TimelineId, Fork>>,
}

struct Unchecked {
    /// The bucket's layers reach up to here. No primary can have started before that.
    flushed: Lsn,
    /// The objects with later WAL, by their ends. There is at least one.
    pieces: Vec<WalPiece>,
    /// No difference was found up to here.
    compared: Cell<Lsn>,
    turn: Permits,
}

impl Forks {
    /// Takes the first listing of a mirror.
    pub fn inherit<'a>(&self, branches: impl Iterator<Item = &'a BranchRecord>, contents: &Contents<'_>, inherited: &Inherited) {
        let unchecked = branches.filter_map(|branch| {
            let flushed = inherited.get(&branch.timeline).map(|(_, manifest)| manifest.disk_consistent_lsn);
            let flushed = flushed.unwrap_or_default().max(branch.start_lsn);
            let mut pieces = Vec::from_iter(contents.wal_of(branch.timeline).into_keys().filter(|piece| piece.end > flushed));
            pieces.sort_by_key(|piece| piece.end);
            let unchecked = Unchecked { flushed, pieces, compared: Cell::new(flushed), turn: Permits::new(1) };
            (!unchecked.pieces.is_empty()).then(|| (branch.timeline, Rc::new(unchecked)))
        });
        self.unchecked.replace(unchecked.collect());
        self.is_listed.set(true);
    }

    /// Fails if a timeline has two histories.
    pub fn check(&self) -> Result<(), MirrorError> {
        self.found.borrow().values().next().map_or(Ok(()), |fork| Err(fork.clone().into()))
    }

    fn forget(&self, id: TimelineId) {
        self.unchecked.borrow_mut().remove(&id);
        self.found.borrow_mut().remove(&id);
    }
}

impl Mirrors {
    /// Why the timeline must not take WAL from the bucket, if it is known to have two histories.
    pub fn fork_of(&self, timeline: &Timeline) -> Option<Fork> {
        self.get(timeline.tenant())?.forks.found.borrow().get(&timeline.id()).cloned()
    }

    /// Lets a timeline go on from its survivor's WAL, even if the bucket has once listed more.
    pub fn accept_end(&self, timeline: &Timeline) {
        self.get(timeline.tenant()).inspect(|mirror| mirror.forks.forget(timeline.id()));
        timeline.disregard_other_commits();
    }

    /// Whether a timeline's WAL up to `lsn` is found within a few seconds to be another history than the bucket's.
    pub async fn finds_fork(&self, branches: &Branches, timeline: &Timeline, lsn: Lsn) -> bool {
        let Some(mirror) = self.started(branches, timeline.tenant()) else { return false };
        let look = async {
            let _ = timeline.wait_for(lsn, LOOK_MAX / 2).await;
            mirror.wait_until(|| mirror.forks.is_listed.get()).await;
            mirror.check_history(branches, timeline.id()).await
        };
        matches!(timeout(LOOK_MAX, Box::pin(look)).await, Ok(Err(MirrorError::Fork(_))))
    }
}

impl Mirror {
    /// Must be called before layers or metadata are uploaded. A timeline whose safekeepers do not answer holds up no other.
    pub async fn check_histories(&self, branches: &Branches) -> Result<(), MirrorError> {
        let (ids, failure) = (Vec::from_iter(self.forks.unchecked.borrow().keys().copied()), Cell::new(None));
        let check = async |id| {
            match Box::pin(self.check_history(branches, id)).await {
                Err(error @ (MirrorError::Fork(_) | MirrorError::Wal(TimelineError::Forgotten { .. }))) => {
                    failure.set(Some(error));
                }
                Ok(()) | Err(MirrorError::Wal(_)) => {}
                Err(error) => return Err(error),
            }
            Ok(())
        };
        in_parallel(ids, REQUESTS_MAX, check).await?;
        failure.take().map_or(Ok(()), Err)
    }

    /// Must be called before a WAL object is uploaded or replaced. Succeeds if the WAL that is committed now fits the bucket's.
    pub async fn check_history(&self, branches: &Branches, id: TimelineId) -> Result<(), MirrorError> {
        let Some(unchecked) = self.forks.unchecked.borrow().get(&id).cloned() else { return Ok(()) };
        let _turn = unchecked.turn.take().await;
        if !self.forks.unchecked.borrow().contains_key(&id) {
            return Ok(());
        }
        let Some((timeline, branch)) = self.written(branches, id).zip(branches.state().branch(self.tenant, id).cloned()) else {
            self.forks.forget(id);
            return Ok(());
        };
        let found = self.forks.found.borrow().get(&id).map(|fork| fork.at);
        if let Some(at) = found {
            return Err(self.note_fork(branches, &branch, &unchecked, at));
        }
        let end = unchecked.pieces.last().map_or(Lsn::INVALID, |piece| piece.end);
        timeline.note_commits(end);
        let told = match timeline.committed_lsn() < end {
            true => branches.timelines().committed_covering(&timeline, &branches.keepers(&branch), end).await,
            false => Ok(end),
        };
        // After a fork, the advice for safekeepers that have only forgotten commits would lose the new ones.
        let head = timeline.committed_lsn().max(told.as_ref().copied().unwrap_or_default());
        if head.min(end) > unchecked.compared.get() {
            if let Some(at) = self.find_fork(&timeline, &branch, &unchecked, head).await? {
                // The operator needs endpoints to save the rows of the running history.
                timeline.disregard_other_commits();
                return Err(self.note_fork(branches, &branch, &unchecked, at));
            }
            unchecked.compared.set(head);
        }
        told?;
        if head >= end {
            self.forks.forget(id);
        }
        Ok(())
    }

    /// Describes a fork with the present names of the branches.
    fn note_fork(&self, branches: &Branches, branch: &BranchRecord, unchecked: &Unchecked, at: Lsn) -> MirrorError {
        let key = Item::Wal(branch.timeline, WalPiece::segment_of(unchecked.flushed)).key(self.tenant);
        let (folder, first) = key.rsplit_once('/').expect("the WAL of a timeline is in a folder");
        let state = branches.state();
        let later = state.readers(self.tenant, branch.timeline).filter(|child| child.start_lsn > at);
        let children = Vec::from_iter(later.map(|child| format!("'{}'", child.name))).join(", ");
        let children = match children.is_empty() {
            true => children,
            false => {
                format!(". First delete those of {children} that were made from the earlier commits, because they would mix both")
            }
        };
        let fork = Fork { branch: branch.name.clone(), at, first: first.into(), folder: self.url_of(folder), children };
        self.forks.found.borrow_mut().insert(branch.timeline, fork.clone());
        fork.into()
    }

    /// Compares the bucket's WAL before `head` with the safekeepers'. All of it is read, because a job that is run again may write
    /// the same records at the same LSNs, so that two histories can end alike.
    async fn find_fork(
        &self,
        timeline: &Timeline,
        branch: &BranchRecord,
        unchecked: &Unchecked,
        head: Lsn,
    ) -> Result<Option<Lsn>, MirrorError> {
        let members = self.shared.pool.of(branch);
        if !has_term_since(timeline, (&members, self.shared.pool.majority(branch)), unchecked.flushed).await {
            return Ok(None);
        }
        let (first, fork) = (unchecked.flushed.page_start().max(timeline.record().start_lsn), Cell::new(Lsn::MAX));
        let compare = async |piece: &WalPiece| {
            let wal = piece.begin.max(first)..piece.end.min(head);
            if piece.end > unchecked.compared.get() && wal.start < wal.end.min(fork.get()) {
                let _permit = self.shared.comparisons.take().await;
                if let Compared::OtherAt(at) = compare_wal(self.bucket(), timeline, (&members, head), *piece, wal).await? {
                    fork.update(|fork| fork.min(at));
                }
            }
            Ok::<_, MirrorError>(())
        };
        in_parallel(&unchecked.pieces, REQUESTS_MAX, compare).await?;
        Ok(Some(fork.get()).filter(|lsn| *lsn != Lsn::MAX))
    }
}

/// Whether a primary may have started at or after `lsn`. Otherwise a restart under load would read much WAL in vain.
async fn has_term_since(timeline: &Timeline, (members, majority): (&[Address], usize), lsn: Lsn) -> bool {
    let start_of = |position| if let Position::At(at) = position { Some(at.term_start) } else { None };
    let starts = Vec::from_iter(positions(members, majority, &timeline.hello()).await.into_iter().filter_map(start_of));
    starts.len() < majority || starts.iter().any(|start| *start >= lsn)
}
