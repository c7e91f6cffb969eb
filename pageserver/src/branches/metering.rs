//! Tells the meter which timelines exist, what they are called, and how much WAL they have. Stores report their sizes themselves.

use super::Branches;
use crate::metadata::{BranchKind, BranchRecord, BranchState, State};
use crate::meter::{Cursor, Ledger, Meter, Seen, Sizes};
use crate::timeline::Timeline;
use ironpage_io::IoError;
use ironpage_io::futures::{race, try_join_all};
use ironpage_io::time::{sleep, timeout};
use ironpage_storage_api::usage::Readings;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

const SECOND_US: i64 = 1_000_000;
/// WAL is noted whenever the time of day is a multiple of this, and so also at the end of each hour.
const WAL_PERIOD_US: i64 = 10 * SECOND_US;
/// How long a deletion waits for the last WAL of its branches.
const LAST_WAL_WAIT: Duration = Duration::from_secs(3);
/// Each look at the metadata goes through all branches. With this pause, many changes in a row share one look.
const PAUSE_PER_BRANCH: Duration = Duration::from_micros(20);
const LAST_WALS_AT_ONCE: usize = 32;

impl Branches {
    /// Returns the meter's readings up to this moment, or the first page of them. The first call turns the meter on for good.
    pub async fn take_readings(&self, after: Option<Cursor>) -> Result<Readings, IoError> {
        if !self.meter().is_on() {
            self.start_meter(None);
        }
        self.read_meters(self.meter().now_us());
        self.meter().write().await;
        self.meter().take(after).await
    }

    pub(super) fn meter(&self) -> &Meter {
        &self.timelines().store_config().meter
    }

    pub(super) fn start_meter(&self, last: Option<Ledger>) {
        let state = self.state();
        let present = self.metered(&state).map(|(seen, timeline)| (seen, Sizes::of(&timeline.store().layers())));
        self.meter().start(self.dir(), last, present.collect());
        let (for_metadata, for_wal) = (self.clone(), self.clone());
        drop(ironpage_io::spawn(async move { race(for_metadata.meter_metadata(), for_wal.meter_wal()).await }));
    }

    /// Records the WAL of branches that are about to be deleted, including what the pageserver has not received yet.
    pub(super) async fn meter_last_wal(&self, branches: &[Rc<BranchRecord>]) {
        if !self.meter().is_on() {
            return;
        }
        // A parked receiver has everything that the safekeepers know to be committed.
        let written = branches.iter().filter(|branch| !branch.safekeepers.is_empty());
        let written = written.filter_map(|branch| Some((branch, self.timeline(branch).ok().filter(|it| !it.is_parked())?)));
        let written: Vec<_> = written.collect();
        let catch_up = async |(branch, timeline): &(&Rc<BranchRecord>, Rc<Timeline>)| {
            // A branch can be deleted without its safekeepers too.
            let _ = self.timelines().acknowledged_head(timeline, self.keepers(branch)).await;
            Ok::<_, Infallible>(())
        };
        let all = async {
            for some in written.chunks(LAST_WALS_AT_ONCE) {
                let Ok(_) = try_join_all(some.iter().map(catch_up)).await;
            }
        };
        let _ = timeout(LAST_WAL_WAIT, Box::pin(all)).await;
        self.read_meters(self.meter().now_us());
        self.meter().write().await;
    }

    /// Records the last reading of a branch whose files are about to be removed.
    pub(super) async fn meter_end(&self, branch: &BranchRecord) {
        if let Some((seen, _)) = self.seen(&self.state(), branch) {
            self.meter().see(&seen, Sizes::default, self.meter().now_us() / SECOND_US);
        }
        self.meter().end((branch.tenant, branch.timeline)).await;
    }

    async fn meter_metadata(&self) {
        loop {
            let changed = self.changed();
            self.read_meters(self.meter().now_us());
            self.meter().write().await;
            sleep(PAUSE_PER_BRANCH * self.state().branches().count() as u32).await;
            changed.await;
        }
    }

    async fn meter_wal(&self) {
        loop {
            sleep(Duration::from_micros((WAL_PERIOD_US - self.meter().now_us().rem_euclid(WAL_PERIOD_US)).unsigned_abs())).await;
            // This WAL was written before the period ended.
            self.read_meters(self.meter().now_us() - SECOND_US / 2);
            self.meter().write().await;
        }
    }

    fn read_meters(&self, time_us: i64) {
        for (seen, timeline) in self.metered(&self.state()) {
            self.meter().see(&seen, || Sizes::of(&timeline.store().layers()), time_us / SECOND_US);
        }
    }

    /// Snapshots belong to read-only endpoints and exports, and do not count.
    fn metered<'a>(&'a self, state: &'a State) -> impl Iterator<Item = (Seen<'a>, Rc<Timeline>)> {
        let counted = state.branches().filter(|it| it.state != BranchState::Creating && it.kind != BranchKind::Snapshot);
        counted.filter_map(|branch| self.seen(state, branch))
    }

    fn seen<'a>(&self, state: &'a State, branch: &'a BranchRecord) -> Option<(Seen<'a>, Rc<Timeline>)> {
        // The owner of a tenant that has moved counts it.
        let timeline = self.timelines().get(branch.tenant, branch.timeline).filter(|_| !self.is_elsewhere(branch.tenant))?;
        let placement = self.placements().and_then(|placements| placements.of(branch.tenant)).map_or(0, |row| row.number.0);
        // The former owner has counted the time before the move.
        let since_us = if placement > 0 { self.meter().now_us() } else { branch.created_at_us };
        let seen = Seen {
            placement,
            name: (branch.tenant, branch.timeline),
            tenant: &state.tenant(branch.tenant)?.name,
            branch: &branch.name,
            created_at: (branch.state == BranchState::Active).then_some(since_us / SECOND_US),
            wal_bytes: timeline.committed_lsn().0.saturating_sub(branch.start_lsn.0),
        };
        Some((seen, timeline))
    }
}
