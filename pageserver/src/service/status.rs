//! The daemon's status.

use super::Service;
use ironpage_layout::wire::admin::{StatusReply, TimelineStatus};
use std::cell::Cell;
use std::collections::BTreeMap;

/// Counters of the port, since the start.
#[derive(Default)]
pub struct Counters {
    /// GetPages requests.
    pub getpages: Cell<u64>,
    /// Pages in the replies to these requests.
    pub pages_served: Cell<u64>,
    /// Requests that were refused because a higher term is known.
    pub fenced: Cell<u64>,
}

impl Service {
    pub fn status(&self) -> StatusReply {
        let own = &self.shared.counters;
        let worker = self.shared.branches.timelines().worker().counters();
        let mut counters: BTreeMap<String, u64> = [
            ("getpages", own.getpages.get()),
            ("pages_served", own.pages_served.get()),
            ("fenced", own.fenced.get()),
            ("connections", self.shared.connections.get() as u64),
            ("worker_batches", worker.batches),
            ("worker_records", worker.records),
            ("worker_failures", worker.failures),
            ("worker_starts", worker.starts),
        ]
        .map(|(name, value)| (name.to_string(), value))
        .into();
        counters.extend(ironpage_io::metrics::snapshot().counters());
        counters.extend(self.shared.branches.timelines().caches().counters().map(|(name, value)| (name.to_string(), value)));
        counters.extend(self.shared.branches.mirrors().counters().map(|(name, value)| (name.to_string(), value)));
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
