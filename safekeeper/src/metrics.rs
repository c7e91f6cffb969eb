//! Serves `/metrics`. A scrape only looks at timelines that are in memory.

use crate::registry::Registry;
use crate::{home, scrub, status};
use ironpage_daemon::http::{Handler, Method, Request, Response};
use ironpage_daemon::metrics::{Exporter, Shown};
use ironpage_layout::wire::admin::{Status, TimelineStatus};
use ironpage_storage_api::ApiCode;
use ironpage_telemetry::metrics::{Metric, Page};
use std::rc::Rc;

const COUNTERS: &[Shown] = &[
    ("appended_bytes", Metric("safekeeper_appended_bytes_total", "WAL taken in.")),
    ("appends", Metric("safekeeper_appends_total", "Appends, including heartbeats.")),
    ("flushes", Metric("safekeeper_flushes_total", "Flushes of WAL.")),
    ("streamed_bytes", Metric("safekeeper_streamed_bytes_total", "WAL sent to readers.")),
    ("recovered_bytes", Metric("safekeeper_recovered_bytes_total", "WAL pulled from peers.")),
    ("trimmed_bytes", Metric("safekeeper_trimmed_bytes_total", "WAL freed because the bucket has it.")),
    ("connections", Metric("safekeeper_connections_total", "Connections that were welcomed.")),
    ("connections_refused", Metric("safekeeper_connection_errors_total", "Connections that ended with an error.")),
];
const LOADED: Metric = Metric("safekeeper_loaded_timelines", "Timelines in memory.");

pub fn handler(registry: Rc<Registry>) -> Handler {
    let exporter = Exporter::start("safekeeper", &registry.dir);
    Rc::new(move |request: Request| {
        let (registry, exporter) = (registry.clone(), exporter.clone());
        Box::pin(async move {
            if request.method != Method::GET || request.path != "/metrics" {
                return Response::error(404, ApiCode::NotFound, "a safekeeper only has GET /metrics");
            }
            Exporter::answer(&request, page(&registry, &exporter)).await
        })
    })
}

async fn page(registry: &Registry, exporter: &Exporter) -> Page {
    let mut status = status::collect(registry, Status::WITHOUT_TIMELINES).await.expect("only a list of timelines can fail");
    let loaded = home::visit_all(async |registry| {
        let stopped = registry.loaded().into_iter().map(|timeline| timeline.stopped().or_else(|| timeline.held_up()));
        let shown = |error: Option<_>| error.as_ref().map(ToString::to_string).unwrap_or_default();
        stopped.map(|error| TimelineStatus { stopped: shown(error), ..TimelineStatus::default() }).collect::<Vec<_>>()
    });
    status.timelines = loaded.await.concat();
    let mut page = exporter.page(&status, COUNTERS).await;
    page.set(LOADED, &[], status.timelines.len() as f64);
    scrub::schedule().add_metrics(&mut page);
    page
}
