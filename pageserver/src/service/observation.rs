//! What operators learn about each page read: its time in a histogram, and if wanted a line in the log and a span of its trace.

use super::error::Failure;
use ironpage_daemon::log::{self, Level};
use ironpage_io::cores;
use ironpage_io::metrics::Histogram;
use ironpage_io::time::wall_clock;
use ironpage_layout::TimelineId;
use ironpage_layout::wire::pages::GetPages;
use ironpage_layout::wire::statement::StatementId;
use ironpage_telemetry::traces::{self, Span};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

static SLOW_US: AtomicU64 = AtomicU64::new(u64::MAX);

/// From now on, reads that take at least this long are logged.
pub fn log_reads_from(slow: Duration) {
    SLOW_US.store(slow.as_micros() as u64, Ordering::Relaxed);
}

/// The reads since the start.
#[derive(Clone, Default)]
pub struct Observed {
    /// By [`Observed::CLASSES`].
    pub times: [Histogram; 3],
    /// By the name of the error's code.
    pub failures: BTreeMap<String, u64>,
}

impl Observed {
    pub const CLASSES: [&str; 3] = ["normal", "prefetch", "background"];

    pub async fn of_all_cores() -> Observed {
        let parts =
            cores::call_each(cores::all(), async || Box::new(cores::local_or_default::<RefCell<Observed>>().borrow().clone()));
        let mut all = Observed::default();
        for part in parts.await {
            all.times.iter_mut().zip(&part.times).for_each(|(sum, more)| sum.merge(more));
            part.failures.into_iter().for_each(|(code, count)| *all.failures.entry(code).or_default() += count);
        }
        all
    }
}

/// Notes a request that was answered after `took`.
pub fn observe(timeline: TimelineId, (frame, request): (u64, &GetPages), took: Duration, failure: Option<&Failure>) {
    let observed = cores::local_or_default::<RefCell<Observed>>();
    observed.borrow_mut().times[usize::from(request.class).min(2)].record(took);
    if let Some(failure) = failure {
        *observed.borrow_mut().failures.entry(format!("{:?}", failure.code()).to_lowercase()).or_default() += 1;
    }
    let statement = StatementId::of_frame(frame).filter(|_| request.reserved[0] & GetPages::OF_STATEMENT != 0);
    let relation = || format!("{}/{}/{}", request.tablespace, request.database, request.relation);
    if took.as_micros() as u64 >= SLOW_US.load(Ordering::Relaxed) && log::enabled(Level::Info) {
        let (count, block, ms) = (request.count, request.block, took.as_secs_f64() * 1e3);
        let outcome = failure.map(|failure| format!(", and failed: {}", failure.message())).unwrap_or_default();
        let what = format_args!(
            "timeline {timeline}: reading {count} pages of {} from block {block} took {ms:.3} ms{outcome}",
            relation()
        );
        log::write_about(statement.map(|id| id.to_string()).as_deref(), Level::Info, what);
    }
    if let Some(statement) = statement.filter(|_| request.reserved[0] & GetPages::TRACED != 0) {
        traces::record(|| Span {
            name: "read pages",
            trace: statement.trace(timeline),
            id: ironpage_io::random() | 1 << 63,
            parent: Some(statement.0),
            start: wall_clock() - took,
            took,
            attributes: vec![
                ("ironpage.request_id", statement.to_string()),
                ("ironpage.relation", relation()),
                ("ironpage.block", request.block.to_string()),
                ("ironpage.pages", request.count.to_string()),
            ],
            error: failure.map(|failure| failure.message().into()),
        });
    }
}
