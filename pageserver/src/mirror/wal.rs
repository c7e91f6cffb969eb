//! Archives a tenant's WAL. It comes from the safekeepers, so the archive does not wait for ingest.

use super::contents::Contents;
use super::disputed_wal::dispute;
use super::problems::Task;
use super::publish::{Facts, Inherited};
use super::tenant::{Mirror, RETRY_MAX};
use super::{MirrorError, REQUESTS_MAX, TRANSFERS_MAX, in_parallel, verified_wal};
use crate::branches::{Branches, has_heir};
use crate::metadata::{BranchKind, BranchState, State};
use crate::receiver::{Position, positions};
use crate::timeline::{Timeline, TimelineError};
use ironpage_bucket::archive::{Archive, Job, Needs};
use ironpage_bucket::owner::Head;
use ironpage_bucket::{Bytes, Finding, Put};
use ironpage_daemon::cli::Address;
use ironpage_daemon::warn;
use ironpage_io::cores::on_helper;
use ironpage_io::futures::race;
use ironpage_io::sync::Notify;
use ironpage_io::time::{Instant, now, sleep};
use ironpage_layout::bucket::{Item, WalPiece};
use ironpage_layout::crc::crc32c;
use ironpage_layout::{Lsn, TimelineId};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;

/// New WAL is uploaded this often.
const WAL_PERIOD: Duration = Duration::from_secs(3);
/// Most moments that a timeline remembers of WAL that the bucket lacks.
const MOMENTS_MAX: usize = 2000;

/// The archives of a tenant's timelines.
#[derive(Default)]
pub(super) struct Wal {
    timelines: RefCell<BTreeMap<TimelineId, Archived>>,
    /// The timeline of the last job. Timelines take turns.
    last: Cell<TimelineId>,
    /// Notified when there may be new jobs.
    work: Notify,
}

struct Archived {
    archive: Archive,
    /// WAL up to here is to be uploaded. `None` if no WAL is wanted.
    head: Option<Lsn>,
    /// Set together with `head`. It outlasts the files of a deleted branch.
    timeline: Option<Rc<Timeline>>,
    /// The heads that are not confirmed yet, each with the time when it was seen.
    moments: VecDeque<(Lsn, Instant)>,
    /// The jobs under way, by their lane and the beginning of their piece.
    busy: BTreeSet<(Lane, Lsn)>,
    /// Inventories with a higher sequence were made after the branch was gone.
    deleted_by: Option<u64>,
}

/// Small pieces have workers of their own, so that the newest commits do not wait for other branches' segments.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Segments,
    Pieces,
}

impl Lane {
    fn of(piece: WalPiece) -> Lane {
        if piece.is_segment() { Lane::Segments } else { Lane::Pieces }
    }
}

impl Archived {
    fn new(archive: Archive) -> Archived {
        Archived { archive, head: None, timeline: None, moments: VecDeque::new(), busy: BTreeSet::new(), deleted_by: None }
    }

    /// Where the first WAL begins that the bucket lacks.
    fn first_gap(&self) -> Option<Lsn> {
        let mut uploads = self.archive.jobs(self.head?, now()).filter(|(_, job)| matches!(job, Job::Upload(_)));
        uploads.next().map(|(piece, _)| self.archive.stored_from(piece.begin))
    }

    fn stored_lsn(&self) -> Option<Lsn> {
        self.first_gap().or(self.head)
    }
}

/// The WAL that a timeline's window needs, and the records between mark and start of the snapshots that branches can be made from.
pub(super) fn needs_of(state: &State, timeline: &Timeline) -> Needs {
    let from = timeline.store().retained().cutoff.max(timeline.record().start_lsn);
    let readers = state.readers(timeline.tenant(), timeline.id());
    let readers = readers.filter(|reader| reader.kind == BranchKind::Snapshot || reader.state == BranchState::Creating);
    let pinned = readers.filter_map(|reader| Some(reader.mark?..reader.start_lsn));
    Needs { from, pinned: pinned.filter(|range| range.start < range.end.min(from)).collect() }
}

impl Wal {
    pub fn with<T>(&self, id: TimelineId, look: impl FnOnce(&mut Archive) -> T) -> Option<T> {
        self.timelines.borrow_mut().get_mut(&id).map(|archived| look(&mut archived.archive))
    }

    pub fn is_empty(&self) -> bool {
        self.timelines.borrow().is_empty()
    }

    pub fn bytes(&self) -> u64 {
        self.timelines.borrow().values().map(|archived| archived.archive.bytes()).sum()
    }

    pub fn stored_lsn(&self, id: TimelineId) -> Option<Lsn> {
        self.timelines.borrow().get(&id)?.stored_lsn()
    }

    /// Returns a condition that holds once the bucket has all WAL that is due now.
    pub fn caught_up(&self) -> impl Fn() -> bool {
        let heads = Vec::from_iter(self.timelines.borrow().iter().filter_map(|(id, archived)| Some((*id, archived.head?))));
        move || {
            heads
                .iter()
                .all(|(id, head)| self.timelines.borrow().get(id).and_then(Archived::first_gap).is_none_or(|gap| gap >= *head))
        }
    }

    /// The age of the oldest commit that the bucket lacks, for each timeline that has one.
    pub fn lags(&self) -> BTreeMap<TimelineId, Duration> {
        let lag = |archived: &Archived| {
            let gap = archived.first_gap()?;
            archived.moments.iter().find(|(head, _)| *head > gap).map(|(_, since)| since.elapsed())
        };
        self.timelines.borrow().iter().filter_map(|(id, archived)| Some((*id, lag(archived)?))).collect()
    }

    fn take_job(&self, lane: Lane) -> Option<(TimelineId, WalPiece, Job)> {
        let (mut timelines, last) = (self.timelines.borrow_mut(), self.last.get());
        let mut in_turn = timelines.range((Bound::Excluded(last), Bound::Unbounded)).chain(timelines.range(..=last));
        let (id, (piece, job)) = in_turn.find_map(|(id, archived)| {
            let is_free =
                |(piece, _): &(WalPiece, Job)| Lane::of(*piece) == lane && !archived.busy.contains(&(lane, piece.begin));
            Some((*id, archived.archive.jobs(archived.head?, now()).find(is_free)?))
        })?;
        timelines.get_mut(&id)?.busy.insert((lane, piece.begin));
        self.last.set(id);
        Some((id, piece, job))
    }
}

impl Mirror {
    /// Runs for ever.
    pub async fn archive(&self, branches: &Branches) {
        let look = async {
            loop {
                self.look_at_heads(branches).await;
                sleep(WAL_PERIOD).await;
            }
        };
        let lanes = [Lane::Segments; TRANSFERS_MAX].into_iter().chain([Lane::Pieces; REQUESTS_MAX]);
        race(look, in_parallel(lanes, usize::MAX, async |lane| self.work(branches, lane).await)).await;
    }

    /// Gives each new timeline its archive. The WAL after an inherited manifest is needed until a newer one is confirmed.
    pub fn open_archives(&self, branches: &Branches, inherited: &Inherited) {
        let (state, mut archives) = (branches.state(), self.wal.timelines.borrow_mut());
        for branch in state.branches_of(self.tenant).filter(|branch| branch.state != BranchState::Creating) {
            archives.entry(branch.timeline).or_insert_with(|| {
                let timeline = branches.timelines().get(self.tenant, branch.timeline);
                let mut needs = timeline.map_or(Needs::NOTHING, |timeline| needs_of(&state, &timeline));
                if let Some((_, manifest)) = inherited.get(&branch.timeline) {
                    // With this cutoff, the files of a deleted branch have all that others read, and its WAL may be gone already.
                    if manifest.past.retained.cutoff != Lsn::MAX {
                        needs.from = needs.from.min(manifest.disk_consistent_lsn);
                    }
                } else if branch.ancestor.is_some() && self.tracker.borrow().complete().is_some() {
                    needs.from = branch.start_lsn;
                }
                Archived::new(Archive::new(branch.start_lsn, needs, self.shared.config.grace))
            });
        }
    }

    /// The timeline, if the safekeepers have WAL of it that may be needed. Heirs need that of a deleted one until an inventory has them.
    pub fn written(&self, branches: &Branches, id: TimelineId) -> Option<Rc<Timeline>> {
        let (state, archives) = (branches.state(), self.wal.timelines.borrow());
        let (branch, archived) = (state.branch(self.tenant, id)?, archives.get(&id)?);
        let is_needed =
            branch.state == BranchState::Active || archived.archive.done() != Lsn::MAX && has_heir(&state, branch, |_| true);
        let timeline = branches.timelines().get(self.tenant, id).or_else(|| archived.timeline.clone());
        timeline.filter(|_| is_needed && branch.kind != BranchKind::Archive)
    }

    async fn look_at_heads(&self, branches: &Branches) {
        self.open_archives(branches, &Inherited::new());
        let ids: Vec<TimelineId> = self.wal.timelines.borrow().keys().copied().collect();
        let look = async |id| {
            let timeline = self.written(branches, id);
            if let Some(timeline) = &timeline {
                self.ask_for_head(branches, timeline).await;
            }
            if let Some(archived) = self.wal.timelines.borrow_mut().get_mut(&id) {
                (archived.head, archived.timeline) = (timeline.as_ref().map(|timeline| timeline.committed_lsn()), timeline);
                let confirmed = archived.archive.confirmed();
                archived.moments.retain(|(head, _)| *head > confirmed);
                if let Some(head) = archived.head.filter(|head| *head > archived.moments.back().map_or(confirmed, |last| last.0))
                {
                    let is_full = archived.moments.len() == MOMENTS_MAX;
                    let merged = archived.moments.pop_back_if(|_| is_full);
                    archived.moments.push_back((head, merged.map_or(now(), |(_, since)| since)));
                }
                if archived.head.is_none_or(|head| archived.archive.jobs(head, now()).next().is_none()) {
                    self.problems.end(Task::Wal(id));
                } else {
                    self.wal.work.notify_all();
                }
            }
            Ok::<_, Infallible>(())
        };
        let Ok(()) = in_parallel(ids, REQUESTS_MAX, look).await;
    }

    /// The receiver hears of no new commits while ingest waits, or while it is parked. And before a stop, the very last ones count.
    async fn ask_for_head(&self, branches: &Branches, timeline: &Timeline) {
        let is_behind = timeline.store().last_record_lsn() < timeline.committed_lsn();
        if is_behind || self.shared.is_stopping.get() && (timeline.ingest_bytes() > 0 || timeline.is_parked()) {
            let Some(branch) = branches.state().branch(self.tenant, timeline.id()).cloned() else { return };
            let pool = branches.pool();
            for position in positions(&pool.of(&branch), pool.majority(&branch), &timeline.hello()).await {
                if let Position::At(at) = position {
                    timeline.hear(timeline.heard().safekeeper, at.term, at.commit_lsn);
                }
            }
            if !timeline.may_park() {
                timeline.unpark();
            }
        }
    }

    /// Waits until the bucket has the present WAL and metadata, or uploads fail. Returns whether it has.
    pub async fn drain(&self, branches: &Branches) -> bool {
        let number = self.metadata(branches).number;
        self.wake.notify_all();
        self.wait_until(|| self.is_failing() || self.metadata_in_bucket().number >= number).await;
        if self.metadata_in_bucket().number >= number {
            self.look_at_heads(branches).await;
        }
        let has_all = || self.tracker.borrow().complete().is_some_and(|facts| facts.metadata.number >= number);
        let is_drained = || has_all() && self.wal.lags().is_empty() && self.bundles.are_uploaded();
        self.wait_until(|| self.is_failing() || is_drained()).await;
        is_drained()
    }

    /// The ends of the timelines whose WAL is not all confirmed, or not yet said to be in a confirmed inventory. So a restore
    /// learns of every commit from the heartbeat or from the inventory.
    pub fn unconfirmed_heads(&self, branches: &Branches) -> Vec<Head> {
        let head = |(id, archived): (&TimelineId, &Archived)| {
            let lsn = self.written(branches, *id)?.committed_lsn();
            let said = self.tracker.borrow().confirmed().and_then(|facts| Some(facts.timelines.get(id)?.wal_confirmed));
            let said = said.unwrap_or(self.written(branches, *id)?.record().start_lsn);
            let stored_lsn = archived.stored_lsn().unwrap_or_default();
            (lsn > archived.archive.confirmed().min(said)).then_some(Head { tenant: self.tenant, timeline: *id, lsn, stored_lsn })
        };
        self.wal.timelines.borrow().iter().filter_map(head).collect()
    }

    /// Returns the number of lost objects.
    pub fn compare_wal(&self, branches: &Branches, contents: &Contents<'_>, begun: Instant) -> usize {
        self.open_archives(branches, &Inherited::new());
        let mut archives = self.wal.timelines.borrow_mut();
        for item in contents.lengths.keys() {
            if let Item::Wal(id, _) = item {
                archives.entry(*id).or_insert_with(|| Archived::new(Archive::new(Lsn::INVALID, Needs::NOTHING, Duration::ZERO)));
            }
        }
        let compare = |(id, Archived { archive, .. }): (&TimelineId, &mut Archived)| {
            let listing = contents.wal_of(*id);
            let is_stored = |archive: &Archive, piece: &WalPiece| archive.stored_from(piece.begin) >= piece.end;
            let mut suspects = archive.needed();
            suspects.retain(|piece| listing.get(piece) != Some(&piece.length()) && is_stored(archive, piece));
            let lost = archive.listed(&listing, (begun, now()));
            self.note_listed_losses(suspects.into_iter().filter(|it| !is_stored(archive, it)).map(|it| Item::Wal(*id, it)));
            lost
        };
        archives.iter_mut().map(compare).sum()
    }

    /// The WAL that neither this inventory nor a later one needs.
    pub fn wal_garbage(&self, branches: &Branches, confirmed: &Facts) -> Vec<Item> {
        let (state, mut garbage) = (branches.state(), Vec::new());
        let is_up_to_date = confirmed.metadata.number == self.metadata(branches).number;
        self.wal.timelines.borrow_mut().retain(|id, archived| {
            let is_known = state.branch(self.tenant, *id).is_some();
            let deleted_by = if is_known { u64::MAX } else { *archived.deleted_by.get_or_insert(self.sequence.get()) };
            match confirmed.timelines.get(id) {
                Some(facts) => archived.archive.set_needs(facts.needs.clone()),
                None if is_up_to_date || confirmed.sequence > deleted_by => archived.archive.set_needs(Needs::NOTHING),
                // A later inventory may have the timeline.
                None => return true,
            }
            garbage.extend(archived.archive.garbage().map(|piece| Item::Wal(*id, piece)));
            let stays = is_known || !archived.archive.is_empty() || !archived.busy.is_empty();
            if !stays {
                self.problems.end(Task::Wal(*id));
            }
            stays
        });
        garbage
    }

    /// Does the jobs of a lane, for ever.
    async fn work(&self, branches: &Branches, lane: Lane) -> Result<(), Infallible> {
        let permits = if lane == Lane::Segments { &self.shared.segments } else { &self.shared.pieces };
        loop {
            self.shared.ownership.wait().await;
            let Some((id, piece, job)) = self.wal.take_job(lane) else {
                self.wal.work.notified().await;
                continue;
            };
            let done = async {
                let (_permit, timeline) = (permits.take().await, self.written(branches, id)?);
                self.attempt(Task::Wal(id), Box::pin(self.do_job(branches, &timeline, piece, job))).await
            };
            if !matches!(done.await, Some(Finding::Intact | Finding::AwaitsKey)) {
                sleep(RETRY_MAX).await;
            }
            self.wal.timelines.borrow_mut().entry(id).and_modify(|archived| _ = archived.busy.remove(&(lane, piece.begin)));
            // Otherwise this worker would take the permit again before any other tenant.
            ironpage_io::yield_now().await;
        }
    }

    async fn do_job(&self, branches: &Branches, timeline: &Timeline, piece: WalPiece, job: Job) -> Result<Finding, MirrorError> {
        Box::pin(self.check_history(branches, timeline.id())).await?;
        let (id, item, sent) = (timeline.id(), Item::Wal(timeline.id(), piece), now());
        let finding = if let Job::Check(Some(crc)) = job {
            self.examine(branches, (item, piece.length()), async |bytes| on_helper(async move || crc32c(&bytes)).await == crc)
                .await?
        } else {
            let members = branches.state().branch(self.tenant, id).map_or(Vec::new(), |branch| self.shared.pool.of(branch));
            let Some((crc, ours)) = verified_wal::read_unconfirmed(timeline, members.clone(), piece).await? else {
                self.wal.with(id, |archive| archive.trimmed(piece));
                return Ok(Finding::Intact);
            };
            if let Job::Upload(how) = job {
                self.upload_wal((timeline, members), piece, ours.into(), how).await?;
                self.wal.with(id, |archive| archive.stored(piece, crc, now()));
                return Ok(Finding::Intact);
            }
            // Safekeepers may differ in the bytes before a timeline's start.
            let own = timeline.record().start_lsn.since(piece.begin) as usize..;
            self.examine(branches, (item, piece.length()), async |theirs| theirs.get(own.clone()) == ours.get(own.clone()))
                .await?
        };
        if self.wal.with(id, |archive| archive.read_back(piece, finding, (sent, now()))) == Some(true) {
            self.report(item, finding).await;
        }
        Ok(finding)
    }

    /// An object with other content stays if it may be the right one. Otherwise it is put aside first, for an operator to look at.
    pub async fn upload_wal(
        &self,
        (timeline, members): (&Timeline, Vec<Address>),
        piece: WalPiece,
        bytes: Bytes,
        how: Put,
    ) -> Result<(), MirrorError> {
        let key = Item::Wal(timeline.id(), piece).key(self.tenant);
        if how == Put::Replace {
            self.may_delete().await?;
            if let Some(other) = self.bucket().get(&key, bytes.len() as u64).await?.filter(|other| !bytes.starts_with(other)) {
                if let Some(why) = dispute(timeline, members, piece, bytes.clone(), Some(other.clone())).await {
                    return Err(TimelineError::Unavailable { timeline: timeline.id(), why }.into());
                }
                self.bucket().put(&format!("damaged/{key}"), other, Put::New).await?;
                warn!("{key} differs from the safekeepers' WAL, and is replaced; damaged/{key} keeps it until you delete that");
            }
        }
        self.may_write()?;
        Ok(self.bucket().put(&key, bytes, how).await?)
    }
}
