//! Collects the daemon's status from all cores.

use crate::control::Control;
use crate::error::Result;
use crate::home;
use crate::registry::{Id, Registry};
use ironpage_io::cores;
use ironpage_layout::wire::admin::{DISK_FREE_BYTES, DISK_TOTAL_BYTES, HTTP_PORT, Status, StatusReply, TimelineStatus, Trouble};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// Maximum number of timelines in one `StatusReply`, which must fit a frame.
const STATUS_TIMELINES_MAX: usize = 4096;

/// What one core reports.
struct Part {
    timelines: Vec<TimelineStatus>,
    loaded: usize,
    counters: Vec<(String, u64)>,
    troubles: Vec<Trouble>,
}

pub async fn collect(registry: &Registry, request: Status) -> Result<StatusReply> {
    let ids = if request == Status::WITHOUT_TIMELINES {
        Vec::new()
    } else if request == Status::OF_LOADED {
        home::visit_all(async |registry| loaded_ids(&registry)).await.concat()
    } else {
        registry.list().await?
    };
    let ids: Arc<[Id]> = ids.into_iter().take(STATUS_TIMELINES_MAX).collect();
    let parts = home::visit_all(|registry| part(registry, ids)).await;
    let mut counters = counters(&parts);
    // The rest of the status matters most when the disk fails.
    if let Ok(space) = registry.space().await {
        counters.extend([(DISK_FREE_BYTES.to_string(), space.free_bytes), (DISK_TOTAL_BYTES.to_string(), space.total_bytes)]);
    }
    counters.extend(ironpage_io::metrics::snapshot_of_all().await.counters());
    counters.extend(registry.context.http_port.get().map(|port| (HTTP_PORT.to_string(), port.into())));
    let troubles = troubles(&parts);
    let mut timelines: Vec<_> = parts.into_iter().flat_map(|part| part.timelines).collect();
    timelines.sort_by_key(|status| (status.tenant, status.timeline));
    Ok(StatusReply { node: registry.context.node, timelines, counters, troubles })
}

pub fn loaded_ids(registry: &Registry) -> Vec<Id> {
    registry.loaded().iter().map(|timeline| (timeline.properties.tenant, timeline.properties.timeline)).collect()
}

/// This reads no file.
pub async fn all_troubles() -> Vec<Trouble> {
    troubles(&home::visit_all(|registry| part(registry, Arc::default())).await)
}

/// The sums over all cores, and the number of timelines that each has loaded.
fn counters(parts: &[Part]) -> Vec<(String, u64)> {
    let mut sums = BTreeMap::<String, u64>::new();
    for (name, value) in parts.iter().flat_map(|part| &part.counters) {
        let sum = sums.entry(name.clone()).or_default();
        *sum = sum.wrapping_add(*value);
    }
    let loaded = cores::all().zip(parts).map(|(core, part)| (format!("core_{core}_timelines"), part.loaded as u64));
    sums.into_iter().chain(loaded).collect()
}

/// Oldest first. A trouble that several cores have is listed once, with its earliest beginning.
fn troubles(parts: &[Part]) -> Vec<Trouble> {
    let mut all: Vec<Trouble> = parts.iter().flat_map(|part| part.troubles.clone()).collect();
    all.sort_by(|a, b| (&a.what, a.since).cmp(&(&b.what, b.since)));
    all.dedup_by(|later, first| later.what == first.what);
    all.sort_by_key(|trouble| trouble.since);
    all
}

async fn part(registry: Rc<Registry>, ids: Arc<[Id]>) -> Part {
    let mut timelines = Vec::new();
    for id in ids.iter().filter(|id| home::of(**id).is_current()) {
        timelines.push(timeline_status(&registry, *id).await);
    }
    let context = &registry.context;
    Part { timelines, loaded: registry.loaded().len(), counters: context.counters.all(), troubles: context.troubles.all() }
}

async fn timeline_status(registry: &Registry, (tenant, id): Id) -> TimelineStatus {
    let status = TimelineStatus { tenant, timeline: id, ..TimelineStatus::default() };
    let Some(timeline) = registry.loaded_one(tenant, id) else {
        // Nobody uses this timeline, so its control file is enough. It would take long to load all of them.
        return match registry.read_control(tenant, id).await {
            Ok(Control { properties, state, .. }) => TimelineStatus {
                name: properties.name,
                term: state.term,
                flush_lsn: state.commit_lsn,
                commit_lsn: state.commit_lsn,
                ..status
            },
            Err(error) => TimelineStatus { stopped: error.to_string(), ..status },
        };
    };
    let position = timeline.position();
    TimelineStatus {
        name: timeline.properties.name.clone(),
        term: timeline.term(),
        flush_lsn: position.flush_lsn,
        commit_lsn: position.commit_lsn,
        stopped: timeline.hindrance().unwrap_or_default(),
        ..status
    }
}
