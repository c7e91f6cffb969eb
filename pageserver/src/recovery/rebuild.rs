//! Rebuilds the branches that are newer than the inventory, from the WAL of their ancestors.

use super::RecoveryError;
use crate::metadata::{BranchRecord, BranchState, Record, TenantRecord};
use crate::receiver::WalSource;
use crate::store::StoreError;
use crate::timeline::{IngestStop, NewBranch, Timeline, TimelineError, Timelines};
use ironpage_api::bucket::Recovery;
use ironpage_daemon::cli::Address;
use ironpage_io::backoff::Backoff;
use ironpage_io::fs;
use ironpage_layout::{Lsn, TimelineId};
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// A replay waits out failures until its pause has doubled from the first to the second. Then the whole recovery begins again.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(16);

/// One tenant during its recovery.
pub struct Rebuild<'a> {
    pub tenant: &'a TenantRecord,
    pub timelines: Timelines,
    /// Empty in a restore.
    pub safekeepers: &'a [Address],
    /// Ancestors come first.
    pub branches: Vec<BranchRecord>,
    /// The timelines that cannot be read.
    pub lost: BTreeSet<TimelineId>,
    pub losses: Vec<String>,
}

impl<'a> Rebuild<'a> {
    pub fn new(
        tenant: &'a TenantRecord,
        records: &[Record],
        timelines: Timelines,
        safekeepers: &'a [Address],
        losses: Vec<String>,
    ) -> Self {
        let branches =
            records.iter().filter_map(|record| if let Record::Branch(branch) = record { Some(branch.clone()) } else { None });
        Rebuild { tenant, timelines, safekeepers, branches: branches.collect(), lost: BTreeSet::new(), losses }
    }

    /// Makes the missing timelines. Their own WAL stays at the safekeepers until the pageserver runs.
    pub async fn complete(&mut self) -> Result<(), TimelineError> {
        let missing = self.missing();
        for branch in self.branches.clone().iter().filter(|branch| missing.contains(&branch.timeline)) {
            if !self.make(branch).await? {
                self.lost.insert(branch.timeline);
                self.report_lost(branch);
            }
        }
        Ok(())
    }

    pub fn report_lost(&mut self, branch: &BranchRecord) {
        if branch.state == BranchState::Active {
            let what = if branch.ancestor.is_some() { "the state that it began with" } else { "its imported data" };
            self.losses.push(format!("branch '{}' is lost, because the bucket does not have {what}", branch.name));
        }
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
        let Some(ancestor) = branch.ancestor.and_then(|id| self.get(id)) else { return Ok(false) };
        if self.replay(&ancestor, branch.start_lsn).await? < branch.start_lsn {
            return Ok(false);
        }
        let point = match self.timelines.point_again(&ancestor, branch).await {
            Err(TimelineError::OutOfRange { .. } | TimelineError::Store(StoreError::Collected { .. })) => return Ok(false),
            point => point?,
        };
        let new = NewBranch { timeline: branch.timeline, name: branch.name.clone() };
        match self.timelines.branch(&ancestor, self.safekeepers, new, &point).await {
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
        while !timeline.is_deleted() && timeline.stopped().is_none() {
            let before = timeline.store().last_record_lsn();
            match timeline.replay(&mut WalSource::new(timeline, self.safekeepers, until)).await {
                Ok(()) | Err(TimelineError::WalGone { .. }) => break,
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
        Ok(timeline.store().last_record_lsn())
    }

    /// Closes the timelines, and makes them durable if `result` is good. Returns the records, or `None` if all branches are lost.
    pub async fn finish(
        mut self,
        mut result: Result<(), TimelineError>,
        dir: &Path,
        report: &mut Recovery,
    ) -> Result<Option<Vec<Record>>, RecoveryError> {
        self.branches.retain(|branch| !self.lost.contains(&branch.timeline));
        let kept: BTreeSet<TimelineId> = self.branches.iter().map(|branch| branch.timeline).collect();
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
        report.losses.extend(self.losses.iter().map(|loss| format!("tenant '{}': {loss}", self.tenant.name)));
        if !self.lost.is_empty() && self.branches.iter().all(|branch| branch.state != BranchState::Active) {
            fs::remove_dir_all(dir).await?;
            return Ok(None);
        }
        let branches = self.branches.iter().map(|branch| {
            let [parent, ancestor] = [branch.parent, branch.ancestor].map(|id| id.filter(|id| kept.contains(id)));
            // A rebuilt branch may have come off an earlier mark than at first.
            let made = self.get(branch.timeline).and_then(|timeline| timeline.record().ancestor);
            let mark = ancestor.and_then(|id| made.filter(|made| made.timeline == id).map(|made| made.lsn).or(branch.mark));
            Record::Branch(BranchRecord { parent, ancestor, mark, ..branch.clone() })
        });
        Ok(Some(std::iter::once(Record::Tenant(self.tenant.clone())).chain(branches).collect()))
    }
}
