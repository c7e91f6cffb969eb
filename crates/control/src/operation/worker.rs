//! Runs operations: one at a time in each project, in the order of their requests, and several projects at once.
//!
//! A copy can take hours. So an operation leaves its project's queue for that step, and waits in a second one with the other copies.

use super::{Row, Step};
use crate::app::App;
use crate::error::{Error, Result};
use ironpage_control_api::{Code, OperationState, Problem};
use ironpage_telemetry::log::{self, Level};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// How many steps run at once. An operation that waits for its next attempt does not count.
const STEPS_MAX: usize = 8;
const COPIES_MAX: usize = 4;
const QUEUES_MAX: i64 = 1024;
/// The name of an operation's queue.
const QUEUE: &str = "project_id || CASE WHEN state <> 'undoing' AND steps -> step ->> 'do' = 'copy' THEN '/copies' ELSE '' END";
/// The dispatcher also looks by itself, because a request may be dropped between its commit and its notice.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// About a quarter of an hour.
const UNAVAILABLE_RETRIES_MAX: u32 = 180;
const INTERNAL_RETRIES_MAX: u32 = 2;

/// Dropping this future stops all workers.
pub async fn dispatch(app: &Arc<App>) -> Infallible {
    let (mut workers, mut queues) = (JoinSet::new(), BTreeMap::new());
    let [for_steps, for_copies] = [STEPS_MAX, COPIES_MAX].map(|count| Arc::new(Semaphore::new(count)));
    loop {
        let query = &format!("SELECT {QUEUE} FROM unfinished GROUP BY 1 ORDER BY min(sequence) LIMIT $1");
        let waiting = async { app.db().await?.column::<String>(query, &[&QUEUES_MAX]).await };
        for queue in waiting.await.unwrap_or_default() {
            let slots = if queue.contains('/') { &for_copies } else { &for_steps };
            queues.entry(queue.clone()).or_insert_with(|| workers.spawn(work(app.clone(), queue, slots.clone())).id());
        }
        tokio::select! {
            () = app.has_work.notified() => {}
            () = sleep(LOOK_EVERY) => {}
            Some(ended) = workers.join_next_with_id() => {
                let id = ended.as_ref().map_or_else(|error| error.id(), |(id, ())| *id);
                queues.retain(|_, worker| *worker != id);
                if ended.is_err() {
                    sleep(LOOK_EVERY).await;
                }
            }
        }
    }
}

/// Returns when the queue has no unfinished operation.
async fn work(app: Arc<App>, queue: String, slots: Arc<Semaphore>) {
    let project_id = queue.split('/').next().unwrap_or_default();
    loop {
        let slot = slots.acquire().await;
        let next = async {
            let query = &format!("SELECT * FROM unfinished WHERE project_id = $1 AND {QUEUE} = $2 ORDER BY sequence LIMIT 1");
            let Some(operation) = app.db().await?.first::<Row>(query, &[&project_id, &queue]).await? else { return Ok(None) };
            advance(&app, &operation).await.map(Some)
        };
        let pause = match next.await {
            Ok(Some(pause)) => pause,
            Ok(None) => return,
            Err(error) => {
                log::write(Level::Warn, &format!("the operations of project {project_id} wait: {error}"));
                LOOK_EVERY
            }
        };
        drop(slot);
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

/// Tries the next step once, and records the outcome. Returns how long to pause.
async fn advance(app: &Arc<App>, operation: &Row) -> Result<Duration> {
    let Some(step) = operation.remaining().first() else {
        return record_success(app, operation, None).await.map(|()| Duration::ZERO);
    };
    let error = match step.run(app, operation).await {
        Ok(note) => return record_success(app, operation, note).await.map(|()| Duration::ZERO),
        Err(error) => error,
    };
    let retries_max = match error.code {
        _ if step.must_succeed() => u32::MAX,
        // These may have had their effect, and only an answer from the storage tells.
        Code::Unavailable if matches!(step, Step::Reset | Step::Restore { .. }) => u32::MAX,
        Code::Unavailable => UNAVAILABLE_RETRIES_MAX,
        Code::Internal => INTERNAL_RETRIES_MAX,
        _ => 0,
    };
    if operation.retries >= retries_max {
        return record_failure(app, operation, error).await.map(|()| Duration::ZERO);
    }
    app.counters.retries.fetch_add(1, Ordering::Relaxed);
    if operation.retries == 0 || operation.retries.is_power_of_two() {
        log::write(Level::Warn, &format!("operation {} tries {} again: {error}", operation.id, step.in_words()));
    }
    // An operation that is undone keeps the error that has made it fail.
    let statement = "UPDATE operations SET retries = retries + 1, \
        error = CASE state WHEN 'undoing' THEN error ELSE $2 END, state = CASE state WHEN 'undoing' THEN state ELSE 'running' END \
        WHERE id = $1 AND finished_at IS NULL";
    app.db().await?.change(statement, &[&operation.id, &serde_json::to_value(Problem::from(error))?]).await?;
    Ok(PAUSE_MAX.min(PAUSE_FIRST * (1 << operation.retries.min(10))))
}

async fn record_success(app: &App, operation: &Row, note: Option<String>) -> Result<()> {
    let (is_last, is_undoing) = (operation.remaining().len() <= 1, operation.state == OperationState::Undoing);
    let state = match (is_undoing, is_last) {
        (false, false) => "running",
        (false, true) => "succeeded",
        (true, false) => "undoing",
        (true, true) => "failed",
    };
    // The condition keeps a late statement of a lost connection from skipping a step.
    let statement = "UPDATE operations SET step = step + 1, state = $4, retries = 0, note = coalesce($5, note), \
        error = CASE WHEN $3 THEN error END, finished_at = CASE WHEN $6 THEN now() END \
        WHERE id = $1 AND step = $2::bigint AND (state = 'undoing') = $3 AND finished_at IS NULL";
    app.db().await?.change(statement, &[&operation.id, &(operation.step as i64), &is_undoing, &state, &note, &is_last]).await?;
    if is_last {
        (if is_undoing { &app.counters.failed } else { &app.counters.succeeded }).fetch_add(1, Ordering::Relaxed);
        let Row { id, kind, project_id, .. } = operation;
        log::write(Level::Info, &format!("operation {id} ({kind:?} in {project_id}) has {state}"));
        // Nobody may be waiting.
        let _ = app.ended.send(id.clone());
    }
    Ok(())
}

async fn record_failure(app: &App, operation: &Row, mut error: Error) -> Result<()> {
    // A client that repeats the request gets this error again, and must not be told to go on trying.
    if error.code == Code::Unavailable {
        error = Error::internal(format!("the operation was given up: {error}"));
    }
    if error.code == Code::Internal && matches!(operation.remaining().first(), Some(Step::ChangeSettings { .. })) {
        error.message = format!("some of the settings may be changed, so list them: {error}");
    }
    let mut done = operation.steps.iter().take(operation.step);
    if done.any(|step| matches!(step, Step::Reset | Step::Restore { .. })) {
        error.message = format!("the branch has its new data, but may have other passwords than before, so reset them: {error}");
    }
    log::write(Level::Warn, &format!("operation {} fails: {error}", operation.id));
    let statement = "UPDATE operations SET state = 'undoing', step = 0, retries = 0, error = $3 \
        WHERE id = $1 AND step = $2::bigint AND state IN ('pending', 'running')";
    let problem = serde_json::to_value(Problem::from(error))?;
    app.db().await?.change(statement, &[&operation.id, &(operation.step as i64), &problem]).await.map(drop)
}
