//! The metrics of an endpoint.

use super::Observed;
use super::report::Numbers;
use crate::replica::Lag;
use crate::specification::View;
use crate::state::Phase;
use ironpage_auth::Credentials;
use ironpage_telemetry::metrics::{Metric, Page};
use ironpage_telemetry::traces;
use std::time::{SystemTime, UNIX_EPOCH};

const INFO: Metric = Metric("endpoint_info", "Always 1. The labels say what the endpoint serves.");
const UP: Metric = Metric("endpoint_up", "1 while Postgres accepts connections.");
const RESTARTS: Metric = Metric("endpoint_restarts_total", "Times that the supervisor has started Postgres again.");
const REPORT_AGE: Metric = Metric("endpoint_report_age_seconds", "Age of the numbers that come from Postgres.");
const TOKEN: Metric = Metric("endpoint_token_expiry_timestamp_seconds", "When the endpoint's token expires.");
const CERTIFICATE: Metric = Metric("certificate_expiry_timestamp_seconds", "When the certificate or its CA expires.");
const SPANS: Metric = Metric("dropped_spans_total", "Spans that did not reach the collector.");
const THROTTLED: Metric = Metric("endpoint_throttled_seconds_total", "Time that writers were paused, by what they waited for.");
const CONNECTED: Metric = Metric("endpoint_safekeeper_connected", "1 while the endpoint is connected to the safekeeper.");
const LAG_BYTES: Metric = Metric("endpoint_safekeeper_lag_bytes", "Flushed WAL that the safekeeper lacks.");
const LAG_SECONDS: Metric = Metric("endpoint_safekeeper_lag_seconds", "Age of the oldest WAL that the safekeeper lacks.");
const REPLICA_BYTES: Metric = Metric("endpoint_replica_lag_bytes", "Committed WAL that the replica has not applied.");
const REPLICA_SECONDS: Metric = Metric(
    "endpoint_replica_lag_seconds",
    "Age of the oldest WAL that the replica has not applied, or of its last news from a majority of the safekeepers.",
);

/// The names in a report, and the metrics that show them. A name that ends with `_ms` is shown in seconds.
const VALUES: &[(&str, Metric)] = &[
    ("hits", Metric("endpoint_cache_hits_total", "Pages that were read from the local cache.")),
    ("fetched_pages", Metric("endpoint_fetched_pages_total", "Pages that queries fetched from the pageserver.")),
    ("punches", Metric("endpoint_cache_evictions_total", "Pages that were dropped from the local cache.")),
    ("crc_mismatches", Metric("endpoint_cache_damaged_pages_total", "Pages in the local cache with a wrong checksum.")),
    ("cache_bytes", Metric("endpoint_cache_bytes", "Size of the pages in the local cache.")),
    ("cache_limit_bytes", Metric("endpoint_cache_limit_bytes", "The size that the local cache should keep to.")),
    ("read_errors", Metric("endpoint_read_errors_total", "Reads of pages that ended with an error.")),
    ("reconnects", Metric("endpoint_reconnects_total", "Connections to daemons that failed or were lost.")),
    ("commits", Metric("endpoint_commits_total", "Transactions that wrote and committed.")),
    ("wal_bytes", Metric("endpoint_wal_bytes_total", "WAL written.")),
    ("quorum_lag_bytes", Metric("endpoint_quorum_lag_bytes", "Flushed WAL that no quorum of safekeepers has.")),
    ("quorum_lag_ms", Metric("endpoint_quorum_lag_seconds", "Age of the oldest WAL that no quorum has.")),
    ("quorum_silence_ms", Metric("endpoint_quorum_silence_seconds", "Time since a quorum last answered.")),
    ("ingest_lag_bytes", Metric("endpoint_ingest_lag_bytes", "Committed WAL that the pageserver has not ingested.")),
    ("ingest_lag_ms", Metric("endpoint_ingest_lag_seconds", "Age of the oldest committed WAL that is not ingested.")),
    ("pageserver_silence_ms", Metric("endpoint_pageserver_silence_seconds", "Time since the pageserver last answered.")),
];
const HISTOGRAMS: [(&str, Metric); 2] = [
    ("reads", Metric("endpoint_read_seconds", "Time that a process waited for pages from the pageserver.")),
    ("commits", Metric("endpoint_commit_seconds", "Time from the beginning of a commit until a quorum had it.")),
];
const THROTTLES: [&str; 4] = ["quorum", "ingest", "bucket", "cache"];

pub fn text(observed: &Observed, credentials: Option<&Credentials>) -> String {
    let (mut page, endpoint) = (Page::default(), &observed.endpoint);
    let name = ("endpoint", endpoint.name.as_str());
    let mode = match endpoint.at {
        None => "primary",
        Some(View::At(_)) => "read-only",
        Some(View::Head) => "replica",
    };
    let version = env!("CARGO_PKG_VERSION");
    page.set(
        INFO,
        &[name, ("tenant", &endpoint.tenant), ("branch", &endpoint.branch), ("mode", mode), ("version", version)],
        1.0,
    );
    page.set(UP, &[name], f64::from(observed.phase == Phase::Running));
    page.set(RESTARTS, &[name], observed.starts.saturating_sub(1) as f64);
    let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    if let Some(claims) = credentials.and_then(Credentials::claims) {
        page.set(TOKEN, &[name], seconds(claims.expires));
    }
    if let Some(expiry) = credentials.and_then(Credentials::expiry) {
        page.set(CERTIFICATE, &[name], seconds(expiry));
    }
    if let Some(Lag { bytes, time }) = observed.replica.as_ref().map(|progress| progress.lag()) {
        page.set(REPLICA_BYTES, &[name], bytes as f64);
        page.set(REPLICA_SECONDS, &[name], time.as_secs_f64());
    }
    let mut dropped = traces::dropped();
    if let (Some((numbers, came)), Phase::Running | Phase::Stopping) = (&observed.numbers, observed.phase) {
        page.set(REPORT_AGE, &[name], came.elapsed().as_secs_f64());
        add_numbers(&mut page, name, numbers);
        dropped = dropped.saturating_add(numbers.values.get("dropped_spans").copied().unwrap_or(0));
    }
    page.set(SPANS, &[name], dropped as f64);
    page.text()
}

fn add_numbers(page: &mut Page, endpoint: (&str, &str), numbers: &Numbers) {
    for (name, metric) in VALUES {
        if let Some(value) = numbers.values.get(*name) {
            page.set(*metric, &[endpoint], *value as f64 / if name.ends_with("_ms") { 1e3 } else { 1.0 });
        }
    }
    for (name, metric) in HISTOGRAMS {
        if let Some(durations) = numbers.histograms.get(name) {
            page.histogram(metric, &[endpoint], durations);
        }
    }
    for reason in THROTTLES {
        if let Some(us) = numbers.values.get(&format!("{reason}_throttled_us")) {
            page.set(THROTTLED, &[endpoint, ("reason", reason)], *us as f64 / 1e6);
        }
    }
    for (address, safekeeper) in &numbers.safekeepers {
        let labels = &[endpoint, ("safekeeper", address)];
        page.set(CONNECTED, labels, f64::from(safekeeper.is_connected));
        page.set(LAG_BYTES, labels, safekeeper.lag_bytes as f64);
        page.set(LAG_SECONDS, labels, safekeeper.lag.as_secs_f64());
    }
}
