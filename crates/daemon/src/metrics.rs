//! The metrics that both daemons have. docs/operations/monitoring.md says how to use them.

use crate::http::{Request, Response};
use crate::{settings, transport, unauthenticated};
use ironpage_io::fs;
use ironpage_io::metrics::Histogram;
use ironpage_io::sched::Class;
use ironpage_io::time::sleep;
use ironpage_layout::wire::admin::StatusReply;
use ironpage_telemetry::forecast::{self, Forecast};
use ironpage_telemetry::metrics::{self, Durations, Metric, Page, Ratchet};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

const BUILD: Metric = Metric("build_info", "Always 1. The labels say which program this is.");
const TROUBLES: Metric = Metric("troubles", "Problems that block work now. `ironpage status` names them.");
const STOPPED: Metric = Metric("stopped_timelines", "Timelines that take no more WAL. `ironpage status` says why.");
const CPU: Metric = Metric("core_cpu_seconds_total", "CPU time of a core.");
const STALLS: Metric = Metric("core_stalls_total", "Times that a task held its core for too long.");
const QUEUED: Metric = Metric("io_queued", "Disk operations that wait in the scheduler.");
const IN_FLIGHT: Metric = Metric("io_in_flight", "Disk operations in the device.");
const IO_BYTES: Metric = Metric("io_bytes_total", "Bytes read from and written to the disk.");
const IO_WAIT: Metric = Metric("io_wait_seconds", "Time of a disk operation in the scheduler.");
const IO_DEVICE: Metric = Metric("io_device_seconds", "Time of a disk operation in the device.");
const DISK_FREE: Metric = Metric("disk_free_bytes", "Free space on the disk of the data directory.");
const DISK_SIZE: Metric = Metric("disk_size_bytes", "Size of the disk of the data directory.");
const DISK_DAYS: Metric = Metric("disk_full_in_days", "When the disk is full at the rate of the last six hours.");
const DENIED: Metric = Metric("denied_total", "Connections and requests that were refused for their TLS or their token.");
const EVICTED: Metric = Metric("evicted_connections_total", "Silent connections that were closed to admit new ones.");
const EXPIRY: Metric = Metric("certificate_expiry_timestamp_seconds", "When the certificate or its CA expires.");
const RELOAD: Metric =
    Metric("reload_failed", "1 if the present settings or credentials are unusable, so that older ones apply.");

/// A counter of a daemon's status, and the metric that shows it. A counter whose name ends with `_us` is shown in seconds.
pub type Shown = (&'static str, Metric);

pub fn durations(histogram: &Histogram) -> Durations {
    let below = metrics::bounds().map(|bound| histogram.count_below(bound)).collect();
    Durations { below, count: histogram.count(), sum: histogram.sum() }
}

/// What a daemon remembers between scrapes.
pub struct Exporter {
    daemon: &'static str,
    dir: PathBuf,
    forecast: RefCell<Forecast>,
    ratchet: RefCell<Ratchet>,
}

impl Exporter {
    /// Begins to watch the disk of `dir`.
    pub fn start(daemon: &'static str, dir: &Path) -> Rc<Exporter> {
        let exporter = Rc::new(Exporter { daemon, dir: dir.into(), forecast: RefCell::default(), ratchet: RefCell::default() });
        let watching = exporter.clone();
        drop(ironpage_io::spawn(async move {
            loop {
                if let Ok(space) = fs::space(&watching.dir).await {
                    watching.forecast.borrow_mut().sample(space.free_bytes);
                }
                sleep(forecast::PERIOD).await;
            }
        }));
        exporter
    }

    /// Answers a scrape with the page that `collect` makes, if the client may have it.
    pub async fn answer(request: &Request, collect: impl Future<Output = Page>) -> Response {
        match request.rights.check_metrics() {
            Ok(()) => Response { content_type: metrics::CONTENT_TYPE, ..Response::new(200, collect.await.text().into()) },
            Err(why) => Response::denied(&request.peer, &why),
        }
    }

    /// The common metrics, and those counters of `status` that are `shown`.
    pub async fn page(&self, status: &StatusReply, shown: &[Shown]) -> Page {
        let mut page = Page::default();
        page.set(
            BUILD,
            &[("daemon", self.daemon), ("version", env!("CARGO_PKG_VERSION")), ("id", &status.node.to_string())],
            1.0,
        );
        page.set(TROUBLES, &[], status.troubles.len() as f64);
        page.set(STOPPED, &[], status.timelines.iter().filter(|timeline| !timeline.stopped.is_empty()).count() as f64);
        for (counter, metric) in shown {
            let value = status.counters.iter().find(|(name, _)| name == counter).map_or(0, |(_, value)| *value);
            let value = if metric.0.ends_with("_total") { self.ratchet.borrow_mut().turn(counter, value) } else { value };
            page.set(*metric, &[], value as f64 / if counter.ends_with("_us") { 1e6 } else { 1.0 });
        }
        add_cores(&mut page).await;
        if let Ok(space) = fs::space(&self.dir).await {
            page.set(DISK_FREE, &[], space.free_bytes as f64);
            page.set(DISK_SIZE, &[], space.total_bytes as f64);
            page.set(DISK_DAYS, &[], self.forecast.borrow().days_until_full(space.free_bytes));
        }
        page.set(DENIED, &[], transport::DENIED.load(Ordering::Relaxed) as f64);
        page.set(EVICTED, &[], unauthenticated::EVICTED.load(Ordering::Relaxed) as f64);
        page.set(RELOAD, &[], f64::from(settings::has_reload_failed()));
        if let Some(expiry) = transport::keyring().and_then(|keyring| keyring.current().expiry()) {
            page.set(EXPIRY, &[], expiry.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64());
        }
        page
    }
}

async fn add_cores(page: &mut Page) {
    let snapshot = ironpage_io::metrics::snapshot_of_all().await;
    for (number, core) in snapshot.cores.iter().enumerate() {
        page.set(CPU, &[("core", &number.to_string())], core.cpu.as_secs_f64());
    }
    page.set(STALLS, &[], snapshot.stalls.iter().map(|stall| stall.count).sum::<u64>() as f64);
    for ((class, of), (waited, took)) in Class::ALL.into_iter().zip(&snapshot.classes).zip(&snapshot.times) {
        let labels = &[("class", &*class.to_string())];
        page.set(QUEUED, labels, of.queued as f64);
        page.set(IN_FLIGHT, labels, of.in_flight as f64);
        page.set(IO_BYTES, labels, of.bytes as f64);
        page.histogram(IO_WAIT, labels, &durations(waited));
        page.histogram(IO_DEVICE, labels, &durations(took));
    }
}
