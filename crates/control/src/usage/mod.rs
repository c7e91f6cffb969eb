//! Usage, quotas and statements (docs/guides/usage.md, docs/decisions/0039).
//!
//! `collect` fetches the pageserver's readings and the agent's runs, which `tally` turns into hours. `report` adds hours up.
//! `quota` compares usage with each `limit`. A `statement` applies `prices` to a month.

pub mod calendar;
mod collect;
mod decimal;
pub mod largest;
mod limit;
pub mod prices;
pub mod quota;
pub mod report;
pub mod statement;
mod tally;

use crate::app::App;
use ironpage_control_api::QuotaState;
use ironpage_telemetry::log::{self, Level};
use ironpage_telemetry::metrics::{Metric, Page};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

const ROUND_EVERY: Duration = Duration::from_secs(10);
/// Requests can bring a round forward, but not keep the pageserver and the agent busy.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// How long a request waits for the latest usage.
const PATIENCE: Duration = Duration::from_secs(5);

const LAG: Metric = Metric("control_usage_lag_seconds", "Time since usage was last collected completely.");
const QUOTAS: Metric = Metric("control_quotas", "Quotas that warn or are in effect, by state.");

/// The state of the task that collects usage and reviews quotas.
pub struct Metering {
    wanted: Notify,
    last: watch::Sender<Round>,
}

#[derive(Clone)]
struct Round {
    began: Instant,
    /// When the last round without warnings began.
    complete: Instant,
    warnings: Vec<String>,
    states: Vec<QuotaState>,
}

impl Default for Metering {
    fn default() -> Metering {
        let round = Round { began: Instant::now(), complete: Instant::now(), warnings: Vec::new(), states: Vec::new() };
        Metering { wanted: Notify::new(), last: watch::Sender::new(round) }
    }
}

impl Metering {
    /// Brings usage and quotas up to this moment. Returns what prevents that. Do not hold a connection meanwhile.
    pub async fn refresh(&self) -> Vec<String> {
        let (asked, mut rounds) = (Instant::now(), self.last.subscribe());
        self.wanted.notify_one();
        match timeout(PATIENCE, rounds.wait_for(|round| round.began >= asked)).await {
            Ok(Ok(round)) => round.warnings.clone(),
            _ => vec!["the latest usage is still being collected".into()],
        }
    }

    pub fn add_metrics(&self, page: &mut Page) {
        let round = self.last.borrow();
        page.set(LAG, &[], round.complete.elapsed().as_secs_f64());
        for (state, name) in
            [(QuotaState::Warning, "warning"), (QuotaState::Exceeded, "exceeded"), (QuotaState::Enforced, "enforced")]
        {
            page.set(QUOTAS, &[("state", name)], round.states.iter().filter(|found| **found == state).count() as f64);
        }
    }
}

/// Turns the pageserver's meter on before the first project can be made. After a failure, the next round does that.
pub async fn begin(app: &App) {
    let _ = timeout(PATIENCE, collect::readings(app)).await;
}

/// Only one call may run at a time.
pub async fn keep_collecting(app: &Arc<App>) -> Infallible {
    loop {
        let (began, last) = (Instant::now(), app.metering.last.borrow().clone());
        let (readings, runs) = tokio::join!(collect::readings(app), collect::runs(app));
        let states = quota::review_all(app).await;
        let failures = [
            ("the latest stored bytes and WAL are not counted yet", readings.err()),
            ("the latest compute seconds are not counted yet", runs.err()),
            ("the quotas are not up to date", states.as_ref().err().cloned()),
        ];
        let warnings: Vec<_> = failures.into_iter().filter_map(|(what, error)| Some(format!("{what}: {}", error?))).collect();
        warnings.iter().filter(|it| !last.warnings.contains(it)).for_each(|warning| log::write(Level::Warn, warning));
        let complete = if warnings.is_empty() { began } else { last.complete };
        app.metering.last.send_replace(Round { began, complete, warnings, states: states.unwrap_or(last.states) });
        sleep(PAUSE_MIN).await;
        let _ = timeout(ROUND_EVERY, app.metering.wanted.notified()).await;
    }
}
