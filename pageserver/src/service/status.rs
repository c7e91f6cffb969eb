//! The daemon's status.

use super::Service;
use crate::store::work_of_this_core;
use crate::timeline::native_deltas_of_parts;
use crate::worker::{Worker, WorkerCounters};
use ironpage_io::cores;
use ironpage_layout::wire::admin::{StatusReply, TimelineStatus};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Counters of the port on one core, since the start.
#[derive(Default)]
pub struct Counters {
    /// GetPages requests.
    pub getpages: Cell<u64>,
    /// Those of them that another core has answered.
    pub forwarded: Cell<u64>,
    /// Pages in the replies to these requests.
    pub pages_served: Cell<u64>,
    /// Requests that were refused because a higher term is known.
    pub fenced: Cell<u64>,
}

impl Counters {
    pub fn of_this_core() -> Rc<Counters> {
        cores::local_or_default()
    }
}

/// The counters of the current core, beside those of main stores and timelines.
fn work(worker: WorkerCounters) -> Vec<(&'static str, u64)> {
    let own = Counters::of_this_core();
    let counters = [
        ("getpages", own.getpages.get()),
        ("getpages_forwarded", own.forwarded.get()),
        ("pages_served", own.pages_served.get()),
        ("fenced", own.fenced.get()),
        ("native_deltas", native_deltas_of_parts()),
        ("worker_batches", worker.batches),
        ("worker_records", worker.records),
        ("worker_failures", worker.failures),
        ("worker_starts", worker.starts),
    ];
    counters.into_iter().chain(work_of_this_core()).collect()
}

impl Service {
    pub async fn status(&self) -> StatusReply {
        let of_another = async || work(cores::local::<Worker>().map(|worker| worker.counters()).unwrap_or_default());
        let others = cores::call_each(cores::all().skip(1), of_another).await;
        let mut counters: BTreeMap<String, u64> = ironpage_io::metrics::snapshot_of_all().await.counters().into_iter().collect();
        counters.insert("connections".into(), self.shared.connections.get() as u64);
        counters.extend(self.shared.branches.timelines().caches().counters().map(|(name, value)| (name.to_string(), value)));
        counters.extend(self.shared.branches.mirrors().counters().map(|(name, value)| (name.to_string(), value)));
        for (name, value) in others.into_iter().flatten().chain(work(self.shared.branches.timelines().worker().counters())) {
            *counters.entry(name.to_string()).or_default() += value;
        }
        let mut timelines = Vec::new();
        for timeline in self.shared.branches.timelines().all() {
            let (store, record) = (timeline.store(), timeline.record());
            let share = timeline.redo_share();
            let sums = [
                ("ingest_records", timeline.ingest_records()),
                ("ingest_bytes", timeline.ingest_bytes()),
                ("ingest_deltas", share.deltas),
                ("ingest_images", share.images),
                ("ingest_native_records", share.native_records),
                ("ingest_native_bytes", share.native_bytes),
                ("ingest_worker_records", share.worker_records),
                ("ingest_worker_bytes", share.worker_bytes),
                ("native_deltas", timeline.native_deltas()),
            ];
            let sums = sums.map(|(name, value)| (name.to_string(), value));
            for (name, value) in store.counters().into_iter().chain(sums) {
                *counters.entry(name).or_default() += value;
            }
            if timeline.is_deleted() {
                continue;
            }
            timelines.push(TimelineStatus {
                tenant: record.tenant,
                timeline: record.timeline,
                name: record.name.clone(),
                term: timeline.term(),
                last_record_lsn: store.last_record_lsn(),
                disk_consistent_lsn: store.disk_consistent_lsn(),
                logical_size: timeline.logical_size().unwrap_or_default(),
                stopped: timeline.hindrance().map(|stopped| stopped.why).unwrap_or_default(),
                ..TimelineStatus::default()
            });
        }
        // Timelines with a problem come first, because a reply may not have room for all.
        timelines.sort_by_key(|timeline| timeline.stopped.is_empty());
        StatusReply {
            node: self.shared.node,
            timelines,
            counters: counters.into_iter().collect(),
            troubles: self.shared.branches.troubles().all(),
        }
    }
}
