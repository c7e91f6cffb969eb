//! Rebuilds the branches that have no manifest from the WAL of their ancestors, and finds out what cannot be reached.

use super::RecoveryError;
use super::files::{Findings, Suspicions};
use crate::metadata::{BranchKind, BranchRecord, BranchState, Record, Replacement, TenantRecord};
use crate::mirror::contents::Contents;
use crate::receiver::{Position, WalSource, positions, trim};
use crate::store::StoreError;
use crate::timeline::{IngestStop, NewBranch, Timeline, TimelineError, Timelines};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::FrameError;
use ironpage_io::backoff::Backoff;
use ironpage_io::fs;
use ironpage_io::futures::try_join_all;
use ironpage_layout::bucket::{Item, Name, WalPiece};
use ironpage_layout::wire::ErrorCode;
use ironpage_layout::{Lsn, TimelineId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// A replay waits out failures until its pause has doubled from the first to the second. Then the whole recovery begins again.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(16);

/// One tenant during its recovery.
pub struct Rebuild<'a> {
    pub tenant: &'a TenantRecord,
    pub contents: &'a Contents<'a>,
    pub findings: Findings,
    pub timelines: Timelines,
    /// Empty in a restore.
    pub safekeepers: Vec<Address>,
    /// Ancestors come first.
    pub branches: Vec<BranchRecord>,
    /// The timelines that cannot be read.
    pub lost: BTreeSet<TimelineId>,
    /// The timelines that take no WAL, because that would need a lost layer, each with the LSN at which it ends.
    pub cut: BTreeMap<TimelineId, Lsn>,
    /// The timelines that are given up because of a lost layer.
    pub dropped: BTreeSet<TimelineId>,
    /// The timeline that the present step is for.
    pub reader: TimelineId,
    /// What the operator has to accept.
    pub losses: Vec<String>,
    /// What is lost without any damage. It is only reported.
    pub notes: Vec<String>,
}

impl<'a> Rebuild<'a> {
    pub fn new(
        tenant: &'a TenantRecord,
        records: &[Record],
        contents: &'a Contents<'a>,
        findings: Findings,
        timelines: Timelines,
    ) -> Self {
        let branches: Vec<_> = records
            .iter()
            .filter_map(|record| if let Record::Branch(branch) = record { Some(branch.clone()) } else { None })
            .collect();
        let losses = findings.incomplete.keys().map(|id| lacks_layers(&branches, *id)).collect();
        Rebuild {
            tenant,
            contents,
            findings,
            timelines,
            safekeepers: Vec::new(),
            branches,
            lost: BTreeSet::new(),
            cut: BTreeMap::new(),
            dropped: BTreeSet::new(),
            reader: TimelineId::default(),
            losses,
            notes: Vec::new(),
        }
    }

    /// Ends each timeline that is to be cut at its last mark before its lost layers, where everything can be read. Without such a
    /// mark, it ends where its layers do.
    pub async fn avoid_lost_layers(&mut self, suspicions: &Suspicions) -> Result<(), TimelineError> {
        self.dropped = suspicions.dropped.clone();
        for id in &suspicions.cut {
            let Some(timeline) = self.get(*id) else { continue };
            self.reader = *id;
            let first = timeline.first_readable_lsn().max(timeline.record().start_lsn);
            let mark = match self.findings.incomplete.get(id).copied().flatten().filter(|lost| *lost > first) {
                Some(lost) => Some(timeline.last_mark(Lsn(lost.0 - 1)).await?.mark),
                None => None,
            };
            self.cut.insert(*id, mark.filter(|mark| *mark >= first).unwrap_or(timeline.store().last_record_lsn()));
        }
        Ok(())
    }

    /// How far a timeline can be read so far.
    pub fn end_of(&self, timeline: &Timeline) -> Lsn {
        self.cut.get(&timeline.id()).copied().unwrap_or(timeline.store().last_record_lsn())
    }

    /// Makes the missing timelines. Their own WAL stays at the safekeepers until the pageserver runs, unless those have deleted some.
    pub async fn complete(&mut self, safekeepers: &[Address]) -> Result<(), TimelineError> {
        let (missing, mut successors) = (self.missing(), BTreeMap::new());
        for branch in self.branches.clone() {
            self.safekeepers = safekeepers.to_vec();
            let is_made = missing.contains(&branch.timeline);
            let is_there = !is_made || self.make(&branch).await?;
            let reach = match self.get(branch.timeline).filter(|_| branch.state == BranchState::Active) {
                Some(timeline) => self.reach_safekeepers(&branch, &timeline, is_made).await?.map(|gap| (timeline, gap)),
                None if is_there => continue,
                None => {
                    self.report_lost(&branch);
                    continue;
                }
            };
            match reach {
                None => {}
                Some((timeline, gap)) if gap.start >= timeline.first_readable_lsn() => {
                    let (successor, _) = self.succeed(&branch, &timeline, gap.start).await?;
                    let (name, end) = (&branch.name, successor.start_lsn);
                    self.losses.push(format!("branch '{name}' goes back to {end}, and loses its commits up to {}", gap.end));
                    successors.insert(branch.timeline, successor);
                }
                Some(_) => self.report_lost(&branch),
            }
        }
        // The deletion of its WAL also ends an endpoint that still writes to a replaced timeline.
        for branch in self.branches.iter_mut().filter(|branch| successors.contains_key(&branch.timeline)) {
            branch.state = BranchState::Deleting;
        }
        self.branches.extend(successors.values().cloned());
        for branch in &mut self.branches {
            branch.parent = branch.parent.map(|parent| successors.get(&parent).map_or(parent, |successor| successor.timeline));
        }
        Ok(())
    }

    /// Replays the WAL that the safekeepers have deleted, which a manifest needs if it is older than the one that they have trusted.
    /// Returns the committed WAL that cannot be reached. It begins at `Lsn::INVALID` if a base ends too early.
    async fn reach_safekeepers(
        &mut self,
        branch: &BranchRecord,
        timeline: &Rc<Timeline>,
        is_made: bool,
    ) -> Result<Option<Range<Lsn>>, TimelineError> {
        let (id, end) = (branch.timeline, timeline.store().last_record_lsn());
        let is_doubtful = !self.findings.damage.is_empty() || !self.findings.has_inventory;
        if is_doubtful && !self.replay(timeline, end).await?.is_valid() {
            return Ok(Some(Lsn::INVALID..end));
        }
        // The archive always has the segment in which a timeline ends.
        let has_later = self.contents.wal_of(id).into_keys().any(|piece| piece.begin.segment_start() > end);
        if branch.safekeepers.is_empty() || !(is_doubtful || is_made || has_later) {
            return Ok(None);
        }
        // One safekeeper that has all further WAL is enough, so its answer ends the other questions.
        let ask = async |address: &Address| match trim(address, branch.tenant, id, Lsn::INVALID).await {
            Ok(begin) if begin <= end => Err(()),
            answer => Ok((address.clone(), answer)),
        };
        let Ok(answers) = try_join_all(self.safekeepers.iter().map(ask)).await else { return Ok(None) };
        let Some(begin) = answers.iter().filter_map(|(_, begin)| begin.as_ref().ok().copied()).min() else {
            let is_unknown =
                |error: &FrameError| matches!(error, FrameError::Remote { error, .. } if error.code == ErrorCode::NotFound);
            let failure = answers.iter().filter_map(|(_, begin)| begin.as_ref().err()).find(|error| !is_unknown(error));
            return failure.map_or(Ok(None), |error| Err(TimelineError::Unavailable { timeline: id, why: error.to_string() }));
        };
        // A replay would wait for a dead safekeeper.
        self.safekeepers = answers.into_iter().filter_map(|(address, begin)| begin.ok().map(|_| address)).collect();
        let positions = positions(&self.safekeepers, self.safekeepers.len(), &timeline.hello()).await;
        let commits = positions.iter().filter_map(|it| if let Position::At(at) = it { Some(at.commit_lsn) } else { None });
        let silent = || TimelineError::Unavailable { timeline: id, why: "no safekeeper says where its WAL ends".into() };
        let until = commits.max().ok_or_else(silent)?;
        let reached = self.replay(timeline, until).await?;
        if reached.is_valid() && reached < begin {
            self.note_missing_wal(id, reached, begin);
        }
        Ok((reached < begin).then_some(reached..until))
    }

    /// Notes the first archived WAL between `from` and `until` that is missing or cut short.
    pub fn note_missing_wal(&mut self, id: TimelineId, from: Lsn, until: Lsn) {
        let (pieces, mut covered) = (self.contents.wal_of(id), from);
        for (piece, length) in &pieces {
            if piece.begin <= covered && piece.length() == *length {
                covered = covered.max(piece.end);
            }
        }
        if covered < until {
            let segment = WalPiece::segment_of(covered);
            let end = pieces.keys().map(|piece| piece.begin).find(|begin| *begin > covered).unwrap_or(until).min(segment.end);
            let missing = if end == segment.end { segment } else { WalPiece { begin: covered, end } };
            let cut = pieces.into_keys().find(|piece| (piece.begin..piece.end).contains(&covered));
            self.findings.damage.insert(Item::Wal(id, cut.unwrap_or(missing)));
        }
    }

    pub fn report_lost(&mut self, branch: &BranchRecord) {
        self.lost.insert(branch.timeline);
        if branch.state != BranchState::Active {
            return;
        }
        let is_written = !branch.safekeepers.is_empty() || !self.contents.wal_of(branch.timeline).is_empty();
        let folder = folder_of(self.contents, branch.timeline);
        let what = match branch.ancestor {
            Some(_) => "the state that it began with".into(),
            None if is_written || !self.findings.damage.is_empty() => format!("its imported data in {folder}"),
            None => format!(
                "its imported data in {folder} (if its first upload never finished, there is nothing to put back: accept the \
                 loss, and import or create it again)"
            ),
        };
        // Snapshots and unwritten branches have no data of their own. An import always has, and a first upload that never ended
        // looks the same as one whose objects were removed.
        let has_data = branch.ancestor.is_none() || is_written;
        let is_intact = self.findings.damage.is_empty() && self.findings.has_inventory;
        let list = if branch.kind == BranchKind::Snapshot || is_intact && !has_data { &mut self.notes } else { &mut self.losses };
        list.push(format!("branch '{}' is lost, because the bucket does not have {what}", branch.name));
    }

    pub fn get(&self, id: TimelineId) -> Option<Rc<Timeline>> {
        self.timelines.get(self.tenant.id, id).filter(|_| !self.lost.contains(&id))
    }

    /// The active branches without a timeline, and the deleted ones from which these must be made.
    pub fn missing(&self) -> BTreeSet<TimelineId> {
        let (mut wanted, mut missing) = (BTreeSet::new(), BTreeSet::new());
        for branch in self.branches.iter().rev().filter(|branch| self.get(branch.timeline).is_none()) {
            if branch.state == BranchState::Active || wanted.contains(&branch.timeline) {
                missing.insert(branch.timeline);
                wanted.extend(branch.ancestor);
            }
        }
        missing
    }

    /// Creates a branch's timeline again. Returns false if its start cannot be reached.
    pub async fn make(&mut self, branch: &BranchRecord) -> Result<bool, TimelineError> {
        // A deleted ancestor has kept only the pages that its heirs read, and takes no more WAL.
        let Some(ancestor) = branch.ancestor.and_then(|id| self.get(id)).filter(|it| !it.is_deleted()) else { return Ok(false) };
        // An ancestor goes only after a confirmed inventory has its heirs, so a newer branch still has its first one.
        let is_doubtful = self.findings.left_out.contains(&branch.timeline) && !has_its_first_ancestor(branch);
        if is_doubtful
            || self.dropped.contains(&branch.timeline)
            || self.replay(&ancestor, branch.start_lsn).await? < branch.start_lsn
        {
            return Ok(false);
        }
        self.reader = branch.timeline;
        let point = match self.timelines.point_again(&ancestor, branch).await {
            Err(TimelineError::OutOfRange { .. } | TimelineError::Store(StoreError::Collected { .. })) => return Ok(false),
            point => point?,
        };
        let new = NewBranch { timeline: branch.timeline, name: branch.name.clone() };
        match self.timelines.branch(&ancestor, &self.safekeepers, new, &point).await {
            Err(TimelineError::WalGone { .. }) => Ok(false),
            made => made.map(|_| true),
        }
    }

    /// Ingests a timeline's WAL up to `until`, or as far as it exists, after that of its bases. Returns how far the timeline can
    /// be read, which is `Lsn::INVALID` if a base ends too early.
    pub async fn replay(&mut self, timeline: &Rc<Timeline>, until: Lsn) -> Result<Lsn, TimelineError> {
        let chain: Vec<_> = std::iter::once(timeline.clone()).chain(timeline.bases()).collect();
        for [reader, base] in chain.array_windows().rev() {
            let needed = reader.store().base().map_or(Lsn::INVALID, |base| base.lsn);
            if self.replay_own(base, needed).await? < needed {
                return Ok(Lsn::INVALID);
            }
        }
        self.replay_own(timeline, until).await
    }

    async fn replay_own(&mut self, timeline: &Timeline, until: Lsn) -> Result<Lsn, TimelineError> {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        self.reader = timeline.id();
        while !timeline.is_deleted() && timeline.stopped().is_none() && !self.cut.contains_key(&timeline.id()) {
            let before = timeline.store().last_record_lsn();
            let mut source = WalSource::new(timeline, &self.safekeepers, until);
            match timeline.replay(&mut source).await {
                Ok(()) => break,
                Err(TimelineError::WalGone { .. }) => {
                    // The damaged record may lie in several objects.
                    let (id, from) = (timeline.id(), timeline.store().last_record_lsn());
                    let is_damaged =
                        |piece: &WalPiece| source.archive_damaged_at().is_some_and(|at| piece.begin <= at && from < piece.end);
                    self.findings
                        .damage
                        .extend(self.contents.wal_of(id).into_keys().filter(is_damaged).map(|it| Item::Wal(id, it)));
                    break;
                }
                Err(TimelineError::Ingest(error @ IngestStop::Record(_))) => {
                    timeline.stop(&error);
                    let (name, end) = (&timeline.record().name, timeline.store().last_record_lsn());
                    self.losses.push(format!("the WAL of branch '{name}' cannot be replayed beyond {end}: {error}"));
                }
                Err(TimelineError::Unavailable { .. }) if timeline.store().last_record_lsn() > before => backoff.reset(),
                Err(TimelineError::Unavailable { .. }) if backoff.pause() < RETRY_MAX => backoff.wait().await,
                Err(error) => return Err(error),
            }
        }
        Ok(self.end_of(timeline))
    }

    /// An earlier manifest may read a base that the metadata has forgotten since. That base is deleted again once nothing reads it.
    fn add_forgotten_bases(&mut self) {
        for reader in self.branches.clone() {
            for base in self.get(reader.timeline).iter().flat_map(|timeline| timeline.bases()) {
                if self.branches.iter().all(|branch| branch.timeline != base.id()) {
                    let own = base.record();
                    self.branches.push(BranchRecord {
                        timeline: base.id(),
                        name: own.name.to_string(),
                        kind: BranchKind::Branch,
                        state: BranchState::Deleting,
                        parent: None,
                        ancestor: None,
                        mark: None,
                        start_lsn: own.start_lsn,
                        readable_lsn: own.readable_lsn,
                        expires_at_us: None,
                        safekeepers: Vec::new(),
                        assignment: None,
                        formers: Vec::new(),
                        ..reader.clone()
                    });
                }
            }
        }
    }

    /// Closes the timelines, and makes them durable if `result` is good. Returns the tenant's records.
    pub async fn finish(&mut self, mut result: Result<(), TimelineError>, dir: &Path) -> Result<Vec<Record>, RecoveryError> {
        self.add_forgotten_bases();
        let (lost, branches): (Vec<_>, Vec<_>) = self.branches.iter().partition(|branch| self.lost.contains(&branch.timeline));
        let kept: BTreeSet<TimelineId> = branches.iter().map(|branch| branch.timeline).collect();
        for timeline in self.timelines.all() {
            if result.is_ok() && kept.contains(&timeline.id()) {
                result = timeline.store().flush().await.map_err(TimelineError::from);
            }
            timeline.store().close().await;
        }
        result?;
        for name in fs::read_dir(dir).await?.iter().filter(|name| !name.parse().is_ok_and(|id| kept.contains(&id))) {
            fs::remove_dir_all(dir.join(name)).await?;
        }
        fs::sync_dir(dir).await?;
        let branches = branches.into_iter().map(|branch| {
            let [parent, ancestor] = [branch.parent, branch.ancestor].map(|id| id.filter(|id| kept.contains(id)));
            // A rebuilt branch may have come off an earlier mark than at first.
            let made = self.get(branch.timeline).and_then(|timeline| timeline.record().ancestor);
            let mark = ancestor.and_then(|id| made.filter(|made| made.timeline == id).map(|made| made.lsn).or(branch.mark));
            BranchRecord { parent, ancestor, mark, ..branch.clone() }
        });
        // The safekeepers must not go on taking commits for a lost branch.
        let lost = lost.into_iter().filter(|branch| !branch.safekeepers.is_empty());
        let lost =
            lost.map(|it| BranchRecord { state: BranchState::Deleting, parent: None, ancestor: None, mark: None, ..it.clone() });
        Ok(std::iter::once(Record::Tenant(self.tenant.clone())).chain(branches.chain(lost).map(Record::Branch)).collect())
    }
}

/// The URL of a timeline's objects, with a slash at its end.
pub fn folder_of(contents: &Contents<'_>, timeline: TimelineId) -> String {
    format!("{}/{}{timeline}/", contents.bucket.url().trim_end_matches('/'), Name::prefix_of(contents.tenant))
}

/// Says what it costs to keep a timeline without some of its layers.
fn lacks_layers(branches: &[BranchRecord], id: TimelineId) -> String {
    let name = branches.iter().find(|it| it.timeline == id).map_or(id.to_string(), |it| it.name.clone());
    // Users do not know the names of archives.
    let successor = branches.iter().find(|it| it.formers.iter().any(|former| former.timeline == id));
    let role = successor.map(|it| format!(" (the earlier data of '{}')", it.name)).unwrap_or_default();
    format!(
        "branch '{name}'{role} lacks layers, whose reads fail until they are put back. If they have catalog pages, no endpoint \
         can start until then, on this branch or on those that read it"
    )
}

/// Whether a branch is certain to begin in its present ancestor's WAL. Once a deleted ancestor is gone, that one's ancestor takes its
/// place in the record, and has other commits before the same LSN. The record does not say whether that has happened.
fn has_its_first_ancestor(branch: &BranchRecord) -> bool {
    let expected = branch.formers.last().filter(|former| former.by == Replacement::Restore).map(|former| former.timeline);
    branch.ancestor == expected.or(branch.parent) || branch.mark == Some(branch.start_lsn)
}
