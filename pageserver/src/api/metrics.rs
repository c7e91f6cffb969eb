//! `/metrics`.

use super::Call;
use crate::metadata::{BranchKind, BranchState};
use crate::placement::{Placements, budget};
use crate::service::Observed;
use ironpage_daemon::metrics::{Shown, durations};
use ironpage_map::Placement;
use ironpage_telemetry::metrics::{Metric, Page};
use std::cmp::Reverse;

const COUNTERS: &[Shown] = &[
    ("connections", Metric("pageserver_connections", "Open connections of endpoints and administrators.")),
    ("pages_served", Metric("pageserver_pages_total", "Pages sent to endpoints.")),
    ("store_pages_with_0_device_reads", Metric("pageserver_pages_from_memory_total", "Pages that needed no read from disk.")),
    ("store_index_cache_hits", Metric("pageserver_index_cache_hits_total", "Index blocks that were in the cache.")),
    ("store_index_reads", Metric("pageserver_index_cache_misses_total", "Index blocks that were read from disk.")),
    ("store_mapped_index_bytes", Metric("pageserver_mapped_index_bytes", "Indexes of hot layers that are locked in memory.")),
    ("store_fetches", Metric("pageserver_bucket_reads_total", "Reads of evicted layers from the bucket.")),
    ("ingest_bytes", Metric("pageserver_ingested_bytes_total", "WAL taken in.")),
    ("ingest_records", Metric("pageserver_ingested_records_total", "WAL records taken in.")),
    ("store_ingest_paused_us", Metric("pageserver_ingest_paused_seconds_total", "Time that ingest waited for compaction.")),
    ("store_memory_bytes", Metric("pageserver_memory_layer_bytes", "Changes that are in no layer file yet.")),
    ("store_frozen_layers", Metric("pageserver_queued_flushes", "Memory layers that wait to be written.")),
    ("store_layer_bytes", Metric("pageserver_layer_bytes", "Size of all layers.")),
    ("store_evicted_bytes", Metric("pageserver_evicted_bytes", "Size of the layers that only the bucket has.")),
    ("store_compactions", Metric("pageserver_compactions_total", "Steps of compaction.")),
    ("store_compaction_failures", Metric("pageserver_compaction_failures_total", "Steps of compaction that failed.")),
    ("worker_records", Metric("pageserver_redo_worker_records_total", "WAL records that Postgres's own redo applied.")),
    ("worker_failures", Metric("pageserver_redo_worker_failures_total", "Failures of the redo worker.")),
    ("bucket_requests", Metric("bucket_requests_total", "Requests to the bucket.")),
    ("bucket_failed_requests", Metric("bucket_failed_requests_total", "Requests to the bucket that failed.")),
    ("bucket_uploaded_bytes", Metric("bucket_uploaded_bytes_total", "Bytes sent to the bucket.")),
    ("bucket_lost_objects", Metric("bucket_lost_objects_total", "Objects that the bucket acknowledged and then lost.")),
];
const READS: Metric = Metric("pageserver_read_seconds", "Time to answer a request for pages, including any wait for WAL.");
const FAILURES: Metric = Metric("pageserver_read_errors_total", "Requests for pages that failed.");
const BRANCHES: Metric = Metric("pageserver_branches", "Number of branches.");
const BACKLOG: Metric = Metric("pageserver_compaction_backlog_bytes", "Size of the files that wait for compaction.");
const SLOWDOWN: Metric = Metric("pageserver_slowdown_ratio", "How much compaction slows the most affected branch, from 0 to 1.");
const LAG: Metric = Metric("pageserver_ingest_lag_bytes", "Committed WAL that is not ingested yet.");
const BRANCH_LAG: Metric = Metric("branch_ingest_lag_bytes", "Committed WAL of a branch that is not ingested yet.");
const BRANCH_SIZE: Metric = Metric("branch_live_bytes", "Size of a branch's relations, if it was used since the start.");
const BRANCH_DISK: Metric = Metric("branch_disk_bytes", "Size of a branch's own layers.");
const BUCKET_SECONDS: Metric = Metric("bucket_lag_seconds", "Age of the oldest commit that the bucket lacks.");
const BUCKET_BYTES: Metric = Metric("bucket_lag_bytes", "Committed WAL that the bucket lacks.");
const BUCKET_PROBLEMS: Metric =
    Metric("bucket_problems", "What keeps the pageserver from uploading. `ironpage status` names it.");
const MOVING: Metric = Metric("pageserver_moving_branches", "Branches that are not yet on their assigned safekeepers.");
const TENANTS: Metric = Metric("pageserver_tenants", "Tenants that this pageserver owns.");
const TENANT_MOVES: Metric = Metric("pageserver_moving_tenants", "Tenants that are on their way to this pageserver.");
const MAP_PROBLEMS: Metric = Metric("pageserver_map_problems", "1 while the pageserver cannot read or change the cluster map.");
const STUCK: Metric = Metric("pageserver_stuck_tenants", "Tenants whose attach, hand-over or download fails.");
const COLD: Metric = Metric("pageserver_cold_secondaries", "Secondaries whose layers are not downloaded yet.");
const SECONDARY_BYTES: Metric = Metric("pageserver_secondary_bytes", "Size of the layers that it keeps for other pageservers.");
const REPLAY: Metric =
    Metric("pageserver_replay_bytes", "WAL that successors would have to replay if it died now; 0 if it is the only pageserver.");
const SPANS: Metric = Metric("dropped_spans_total", "Spans that did not reach the collector.");

/// Only the branches with the most data of their own get series, so thousands of small ones cost Prometheus nothing.
const BRANCHES_SHOWN_MAX: usize = 100;

impl Call<'_> {
    pub(super) async fn metrics(&self) -> Page {
        let mut page = self.api.exporter.page(&self.service.status().await, COUNTERS).await;
        let mut observed = Observed::of_all_cores().await;
        for (class, times) in Observed::CLASSES.into_iter().zip(&observed.times) {
            page.histogram(READS, &[("class", class)], &durations(times));
        }
        // An alert only notices the first failure if its series was there before.
        ["corrupt", "storage", "unavailable"].into_iter().for_each(|code| _ = observed.failures.entry(code.into()).or_default());
        observed.failures.iter().for_each(|(code, count)| page.set(FAILURES, &[("code", code)], *count as f64));
        self.add_branches(&mut page);
        self.add_placements(&mut page);
        let branches = self.service.branches();
        branches.scrubs().all().for_each(|scrub| scrub.add_metrics(&mut page));
        page.set(MOVING, &[], branches.moves().branches.len() as f64);
        page.set(SPANS, &[], ironpage_telemetry::traces::dropped() as f64);
        if let Some(bucket) = branches.mirrors().status(branches).await {
            let all = bucket.tenants.iter().flat_map(|tenant| &tenant.branches);
            let uploaded = all.clone().filter(|branch| branch.uploaded_lsn.is_valid());
            page.set(BUCKET_BYTES, &[], uploaded.map(|it| it.committed_lsn.since(it.uploaded_lsn)).sum::<u64>() as f64);
            page.set(BUCKET_SECONDS, &[], all.map(|branch| branch.lag_seconds).max().unwrap_or(0) as f64);
            page.set(BUCKET_PROBLEMS, &[], (bucket.problems.len() + usize::from(bucket.taken_by.is_some())) as f64);
        }
        page
    }

    /// A pageserver without a map has these series too, so that dashboards and alerts need not differ.
    fn add_placements(&self, page: &mut Page) {
        let (branches, own) = (self.service.branches(), self.service.node());
        let (placements, state) = (branches.placements(), branches.state());
        let map = placements.map(Placements::map).unwrap_or_default();
        let count = |counts: &dyn Fn(Placement) -> bool| map.tenants().filter(|tenant| counts(tenant.placement())).count();
        let (warm, bytes) = placements.map_or((0, 0), |it| (it.secondaries().warm_count(), it.secondaries().bytes()));
        page.set(TENANTS, &[], state.tenants().filter(|tenant| !branches.is_elsewhere(tenant.id)).count() as f64);
        page.set(TENANT_MOVES, &[], count(&|row| !row.is_settled() && row.destination() == own) as f64);
        page.set(MAP_PROBLEMS, &[], placements.and_then(Placements::problem).iter().count() as f64);
        page.set(STUCK, &[], branches.placement_obstacles().len() as f64);
        page.set(COLD, &[], count(&|row| row.secondary == Some(own)).saturating_sub(warm) as f64);
        page.set(SECONDARY_BYTES, &[], bytes as f64);
        page.set(REPLAY, &[], budget::replay_bytes(branches).unwrap_or(0) as f64);
    }

    fn add_branches(&self, page: &mut Page) {
        let (branches, state) = (self.service.branches(), self.service.branches().state());
        let active = state.branches().filter(|it| it.state == BranchState::Active && it.kind != BranchKind::Archive);
        let mut open: Vec<_> = active.filter_map(|branch| Some((branch, branches.timeline(branch).ok()?))).collect();
        open.sort_by_cached_key(|(_, timeline)| Reverse(timeline.store().disk_bytes()));
        let (mut backlog, mut slowdown, mut lag) = (0, 0, 0);
        for (rank, (branch, timeline)) in open.iter().enumerate() {
            let (work, behind) = (timeline.store().backlog(), timeline.committed_lsn().since(timeline.store().last_record_lsn()));
            (backlog, slowdown, lag) =
                (backlog + work.merge_bytes + work.sweep_bytes, work.slowdown_percent.max(slowdown), lag + behind);
            if let Some(tenant) = state.tenant(branch.tenant).filter(|_| rank < BRANCHES_SHOWN_MAX) {
                let labels = &[("tenant", tenant.name.as_str()), ("branch", &branch.name)];
                page.set(BRANCH_LAG, labels, behind as f64);
                page.set(BRANCH_DISK, labels, timeline.store().disk_bytes() as f64);
                timeline.logical_size().inspect(|size| page.set(BRANCH_SIZE, labels, *size as f64));
            }
        }
        page.set(BRANCHES, &[], open.len() as f64);
        page.set(BACKLOG, &[], backlog as f64);
        page.set(SLOWDOWN, &[], slowdown as f64 / 100.0);
        page.set(LAG, &[], lag as f64);
    }
}
