//! Checks that the safekeepers continue the WAL that earlier generations have uploaded.
//!
//! A primary does not wait for a bucket that is away. If it starts on outdated copies of the safekeepers' disks meanwhile, it writes
//! other WAL at LSNs that the bucket has. Uploads would then mix two histories, and overwrite the only copy of the first
//! (docs/decisions/0031). Nothing is remembered on the disk, so the check also holds after a restart of the pageserver.

use super::contents::Contents;
use super::publish::Inherited;
use super::tenant::Mirror;
use super::verified_wal::first_record_end;
use super::{MirrorError, REQUESTS_MAX, in_parallel};
use crate::branches::Branches;
use crate::metadata::BranchRecord;
use crate::receiver::WalSource;
use crate::timeline::{Timeline, TimelineError};
use ironpage_bucket::{Error, Failure};
use ironpage_io::sync::Permits;
use ironpage_layout::bucket::{Item, WalPiece};
use ironpage_layout::crc::crc32c;
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use ironpage_layout::{Lsn, TimelineId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

/// Bytes that are compared at a time.
const WINDOW: u64 = 256 << 10;

#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "branch '{branch}' has two histories: the bucket has other commits at {at} than the safekeepers, because a primary has started on \
     outdated copies of their disks. The branch lacks the earlier commits, and a restore would lack the new ones, so nothing is \
     uploaded. To save the earlier commits, restore a copy of the bucket elsewhere. To go on, run `ironpage down`, move the objects \
     whose names begin with {first} or a later number out of {folder}, and run `ironpage up`"
)]
pub struct Fork {
    branch: String,
    at: Lsn,
    /// The first segment that may differ. The safekeepers still have it.
    first: String,
    folder: String,
}

/// The timelines whose archived WAL is not known to be the safekeepers' WAL.
#[derive(Default)]
pub(super) struct Forks {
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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Same,
    OtherAt(Lsn),
    /// The two have no intact records at the same place.
    Unknown,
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
        let Some((timeline, branch)) = self.written(branches, id).zip(branches.state().branch(self.tenant, id).cloned()) else {
            self.forks.forget(id);
            return Ok(());
        };
        if let Some(fork) = self.forks.found.borrow().get(&id) {
            return Err(fork.clone().into());
        }
        let end = unchecked.pieces.last().map_or(Lsn::INVALID, |piece| piece.end);
        let told = match timeline.committed_lsn() < end {
            true => branches.timelines().committed_covering(&timeline, &branches.keepers(&branch), end).await,
            false => Ok(end),
        };
        // After a fork, the advice for safekeepers that have only forgotten commits would lose the new ones.
        let head = timeline.committed_lsn().max(told.as_ref().copied().unwrap_or_default());
        if head.min(end) > unchecked.compared.get() {
            if let Some(at) = self.find_fork(&timeline, &branch, &unchecked, head).await? {
                let key = Item::Wal(id, WalPiece::segment_of(unchecked.flushed)).key(self.tenant);
                let (folder, first) = key.rsplit_once('/').expect("the WAL of a timeline is in a folder");
                let fork = Fork { branch: branch.name.clone(), at, first: first.into(), folder: self.url_of(folder) };
                self.forks.found.borrow_mut().insert(id, fork.clone());
                return Err(fork.into());
            }
            unchecked.compared.set(head);
        }
        told?;
        if head >= end {
            self.forks.forget(id);
        }
        Ok(())
    }

    /// Compares the last intact records before `head`. Two histories differ in all records after their fork, so no others are read.
    async fn find_fork(
        &self,
        timeline: &Timeline,
        branch: &BranchRecord,
        unchecked: &Unchecked,
        head: Lsn,
    ) -> Result<Option<Lsn>, MirrorError> {
        let (start, members) = (timeline.record().start_lsn, self.shared.pool.of(branch));
        for piece in unchecked.pieces.iter().rev() {
            let (first, mut to) = (piece.begin.max(unchecked.flushed.page_start()).max(start), piece.end.min(head));
            while to > first {
                let from = Lsn(to.0.saturating_sub(WINDOW)).page_start().max(first);
                let theirs = self.archived_records(timeline.id(), *piece, from..to).await?;
                // The safekeepers' records may begin and end elsewhere.
                let around = from.page_start().max(start)..head.min(to + WINDOW);
                to = from;
                if theirs.is_empty() {
                    continue;
                }
                let mut source = WalSource::new(timeline, &members, head).with_archive_below(Lsn::INVALID);
                let ours = match source.read_range(around.clone()).await {
                    // They delete only WAL before the bucket's layers.
                    Err(_) if source.is_trimmed() => return Ok(None),
                    read => records(around.start, &read?),
                };
                match compare(&ours, &theirs) {
                    Verdict::Same => return Ok(None),
                    Verdict::OtherAt(lsn) => return Ok(Some(lsn)),
                    Verdict::Unknown => {}
                }
            }
        }
        Ok(None)
    }

    /// An object that cannot be read has none. Otherwise it would end all uploads, although the safekeepers can replace it.
    async fn archived_records(&self, id: TimelineId, piece: WalPiece, wal: Range<Lsn>) -> Result<Vec<Seen>, MirrorError> {
        let (key, range) = (Item::Wal(id, piece).key(self.tenant), wal.start.since(piece.begin)..wal.end.since(piece.begin));
        match self.bucket().get_range(&key, range).await {
            Ok(Some(bytes)) => Ok(records(wal.start, &bytes)),
            Err(error @ Error { failure: Failure::Passing(_), .. }) => Err(error.into()),
            Ok(None) | Err(_) => Ok(Vec::new()),
        }
    }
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

/// Records are compared instead of bytes, because damage in the padding between two records must not look like another history.
fn compare(ours: &[Seen], theirs: &[Seen]) -> Verdict {
    let mut verdict = Verdict::Unknown;
    for their in theirs {
        match ours.get(ours.partition_point(|our| our.end <= their.start)).filter(|our| our.start < their.end) {
            Some(our) if our != their => return Verdict::OtherAt(their.start),
            Some(_) => verdict = Verdict::Same,
            None => {}
        }
    }
    verdict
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
        assert_eq!(compare(&ours, &seen(&[(40, 100, 9), (100, 200, 1)])), Verdict::Same);
        assert_eq!(compare(&ours, &seen(&[(300, 400, 3), (400, 500, 4)])), Verdict::Same);
        assert_eq!(compare(&ours, &seen(&[(100, 200, 1), (200, 300, 7)])), Verdict::OtherAt(Lsn(200)));
        assert_eq!(compare(&ours, &seen(&[(392, 500, 3)])), Verdict::OtherAt(Lsn(392)));
        assert_eq!(compare(&ours, &seen(&[(40, 100, 9), (400, 500, 4)])), Verdict::Unknown);
        assert_eq!(compare(&[], &ours), Verdict::Unknown);
    }
}
