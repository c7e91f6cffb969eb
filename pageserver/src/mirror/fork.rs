//! Checks that the safekeepers continue the WAL that earlier generations have uploaded.
//!
//! A primary does not wait for a bucket that is away. If it starts meanwhile on outdated copies of the disks of both safekeepers and
//! pageserver, it writes other WAL at LSNs that the bucket has. Uploads would then mix two histories, and overwrite the only copy of
//! the first (docs/decisions/0031). The check needs no file, so it also holds after a restart of the pageserver.

use super::contents::Contents;
use super::publish::Inherited;
use super::tenant::Mirror;
use super::verified_wal::first_record_end;
use super::{MirrorError, Mirrors, REQUESTS_MAX, in_parallel};
use crate::branches::Branches;
use crate::metadata::BranchRecord;
use crate::receiver::{Origin, Position, WalSource, positions};
use crate::timeline::{Timeline, TimelineError};
use ironpage_bucket::{Error, Failure};
use ironpage_daemon::cli::Address;
use ironpage_io::cores::on_helper;
use ironpage_io::sync::Permits;
use ironpage_io::time::timeout;
use ironpage_layout::bucket::{Item, WalPiece};
use ironpage_layout::crc::crc32c;
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use ironpage_layout::{Lsn, TimelineId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// So much more is read from the safekeepers, because their records may end elsewhere.
const OVERHANG: u64 = 256 << 10;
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

/// A record with a good CRC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Seen {
    start: Lsn,
    end: Lsn,
    crc: u32,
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
                let found = self.fork_in(timeline, &members, *piece, wal, head).await?;
                fork.update(|fork| fork.min(found.unwrap_or(Lsn::MAX)));
            }
            Ok::<_, MirrorError>(())
        };
        in_parallel(&unchecked.pieces, REQUESTS_MAX, compare).await?;
        Ok(Some(fork.get()).filter(|lsn| *lsn != Lsn::MAX))
    }

    /// The same for a part of one object.
    async fn fork_in(
        &self,
        timeline: &Timeline,
        members: &[Address],
        piece: WalPiece,
        wal: Range<Lsn>,
        head: Lsn,
    ) -> Result<Option<Lsn>, MirrorError> {
        let key = Item::Wal(timeline.id(), piece).key(self.tenant);
        let theirs = match self.bucket().get_range(&key, wal.start.since(piece.begin)..wal.end.since(piece.begin)).await {
            Ok(Some(bytes)) => bytes,
            Err(error @ Error { failure: Failure::Passing(_), .. }) => return Err(error.into()),
            // An object that cannot be read must not end all uploads, because the safekeepers can replace it.
            Ok(None) | Err(_) => return Ok(None),
        };
        let (origin, members) = (Origin::of(timeline), members.to_vec());
        let compare = async move || {
            let around = wal.start.page_start().max(origin.start_lsn)..head.min(wal.end + OVERHANG);
            let mut source = WalSource::of(origin.into(), &members, head).with_archive_below(Lsn::INVALID);
            let ours = match source.read_range(around.clone()).await {
                // They delete only WAL before the bucket's layers.
                Err(_) if source.is_trimmed() => return Ok(None),
                read => read?,
            };
            if ours[wal.start.since(around.start) as usize..].starts_with(&theirs) {
                return Ok(None);
            }
            Ok(first_difference(&records(around.start, &ours), &records(wal.start, &theirs)))
        };
        on_helper(compare).await.map_err(MirrorError::Wal)
    }
}

/// Whether a primary may have started at or after `lsn`. Otherwise a restart under load would read much WAL in vain.
async fn has_term_since(timeline: &Timeline, (members, majority): (&[Address], usize), lsn: Lsn) -> bool {
    let start_of = |position| if let Position::At(at) = position { Some(at.term_start) } else { None };
    let starts = Vec::from_iter(positions(members, majority, &timeline.hello()).await.into_iter().filter_map(start_of));
    starts.len() < majority || starts.iter().any(|start| *start >= lsn)
}

/// The whole records in `bytes`, up to the first damage. `begin` is the start of a page or the end of a record.
fn records(begin: Lsn, bytes: &[u8]) -> Vec<Seen> {
    let first = if begin.page_offset() == 0 { first_record_end(begin, bytes).ok().flatten() } else { Some(begin) };
    let Some(mut stream) = first.map(|first| WalStream::new(first, Verify::Crc)) else { return Vec::new() };
    let (rest, mut seen) = (bytes.get(stream.position().since(begin) as usize..).unwrap_or_default(), Vec::new());
    if stream.position() >= begin && stream.feed(stream.position(), rest).is_ok() {
        while let Ok(Next::Record(record)) = stream.next_record() {
            seen.push(Seen { start: record.start, end: record.end, crc: crc32c(record.bytes) });
        }
    }
    seen
}

/// Where the two have different intact records. Other differences, such as in the padding between records, are only damage.
fn first_difference(ours: &[Seen], theirs: &[Seen]) -> Option<Lsn> {
    let differs = |their: &&Seen| {
        ours.get(ours.partition_point(|our| our.end <= their.start)).is_some_and(|our| our.start < their.end && our != *their)
    };
    theirs.iter().find(differs).map(|their| their.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(records: &[(u64, u64, u32)]) -> Vec<Seen> {
        records.iter().map(|&(start, end, crc)| Seen { start: Lsn(start), end: Lsn(end), crc }).collect()
    }

    #[test]
    fn only_different_records_at_one_place_are_another_history() {
        let ours = seen(&[(100, 200, 1), (200, 300, 2), (300, 400, 3)]);
        assert_eq!(first_difference(&ours, &seen(&[(40, 100, 9), (100, 200, 1)])), None);
        assert_eq!(first_difference(&ours, &seen(&[(300, 400, 3), (400, 500, 4)])), None);
        assert_eq!(first_difference(&ours, &seen(&[(100, 200, 1), (200, 300, 7)])), Some(Lsn(200)));
        assert_eq!(first_difference(&ours, &seen(&[(392, 500, 3)])), Some(Lsn(392)));
        assert_eq!(first_difference(&ours, &seen(&[(40, 100, 9), (400, 500, 4)])), None);
        assert_eq!(first_difference(&[], &ours), None);
    }
}
