//! The work that no request asks for: claiming the database, running the workers, imports, expiry, purges, reconciliation and pruning.

use crate::accounts::{self, preferences::Preferences};
use crate::app::App;
use crate::error::{Error, Result, found};
use crate::operation::{Plan, worker};
use crate::store::{Session, rows, schema};
use crate::{backups, check, deadlines, definitions, deleted, fault, imports, plain_text, samples, storage, usage};
use ironpage_control_api::{BranchState, OperationKind};
use ironpage_telemetry::log::{self, Level};
use ironpage_telemetry::notice::{self, Notice};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const CLAIM_PAUSE_FIRST: Duration = Duration::from_millis(20);
const CLAIM_PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often the lock's connection is tried, and expired branches are looked for.
const TICK: Duration = Duration::from_secs(1);
const RECONCILE_EVERY: Duration = Duration::from_secs(30);
const CHECK_EVERY: Duration = Duration::from_secs(3600);
/// A branch remembers so many passwords of each role. Older ones matter only to a restore.
const PASSWORDS_MAX: i64 = 1000;

pub async fn run(app: &Arc<App>) -> Infallible {
    let (mut cluster, mut pause) = (app.settings.cluster.clone(), CLAIM_PAUSE_FIRST);
    loop {
        let error = match claim(app, &mut cluster).await {
            Err(error) => error,
            Ok(lock) => {
                // Ready means that the endpoints are defined, if the agent is there at all.
                let is_reconciled = tokio::time::timeout(RECONCILE_EVERY, reconcile(app)).await == Ok(true);
                fault::of_usage(usage::begin(app)).await;
                app.obstacle.send_replace(None);
                log::write(Level::Info, "the control plane is ready");
                notice::send(Notice::Status, "ready");
                pause = CLAIM_PAUSE_FIRST;
                tokio::select! {
                    error = watch(&lock) => error,
                    never = worker::dispatch(app) => match never {},
                    never = imports::keep_completing(app) => match never {},
                    never = follow_deadlines(app) => match never {},
                    never = keep_reconciled(app, is_reconciled) => match never {},
                    never = fault::of_usage(usage::keep_collecting(app)) => match never {},
                    never = samples::keep_taking(app) => match never {},
                    never = tidy(app) => match never {},
                }
            }
        };
        if app.obstacle.send_replace(Some(error.message.clone())).as_ref() != Some(&error.message) {
            log::write(Level::Warn, &format!("the control plane is not ready: {error}"));
            notice::send(Notice::Status, &error.message);
        }
        app.store.forget_idle();
        sleep(pause).await;
        pause = CLAIM_PAUSE_MAX.min(pause * 2);
    }
}

async fn claim(app: &App, cluster: &mut Option<String>) -> Result<Session> {
    let cluster = match cluster {
        Some(cluster) => cluster,
        None => cluster.insert(storage::ask_cluster(app, |api| api.tenant(storage::MAIN)).await?.id.to_string()),
    };
    let lock = schema::claim(&app.store, cluster).await?;
    plain_text::remove(app).await?;
    app.preferences.send_replace(Preferences::read(&lock).await?);
    Ok(lock)
}

/// Returns when the lock may be lost.
async fn watch(lock: &Session) -> Error {
    loop {
        sleep(TICK).await;
        if let Err(error) = lock.script("SELECT").await {
            return error;
        }
    }
}

/// A backup gets the deadlines of its branch.
async fn follow_deadlines(app: &App) -> Infallible {
    deadlines::wait_until_valid(app).await;
    tokio::select! {
        never = backups::adopt_all(app) => never,
        never = expire(app) => never,
        never = deleted::keep_purging(app) => never,
    }
}

async fn expire(app: &App) -> Infallible {
    loop {
        let query = "SELECT * FROM branch_states WHERE expires_at <= now() AND state <> 'deleting' ORDER BY expires_at LIMIT 100";
        let expired = async { app.db().await?.all::<rows::Branch>(query, &[]).await };
        for branch in expired.await.unwrap_or_default() {
            if let Err(error) = found(delete_expired(app, &branch).await) {
                log::write(Level::Warn, &format!("cannot delete the expired branch {}: {error}", branch.id));
            }
        }
        sleep(TICK).await;
    }
}

async fn delete_expired(app: &App, seen: &rows::Branch) -> Result<()> {
    let db = app.db().await?.begin().await?;
    db.lock_project(&seen.project_id).await?;
    let query = "SELECT * FROM branch_states WHERE id = $1 AND expires_at <= now()";
    let expired = db.first::<rows::Branch>(query, &[&seen.id]).await?;
    let Some(branch) = expired.filter(|branch| branch.state != BranchState::Deleting) else { return Ok(()) };
    let plan = Plan::deletion(OperationKind::DeleteBranch, &branch.project_id, vec![branch.id.clone()]);
    let plan = plan.keeping(Vec::from_iter(branch.is_kept_when_deleted().then(|| branch.id.clone())), deleted::purge_time(app));
    let operation = Plan { branch_id: Some(branch.id.clone()), ..plan }.submit(db, None).await?;
    log::write(Level::Info, &format!("branch {} has expired, and operation {} deletes it", branch.id, operation.id));
    app.has_work.notify_one();
    Ok(())
}

async fn keep_reconciled(app: &Arc<App>, mut is_reconciled: bool) -> Infallible {
    let series = async || app.agent.number().await.ok().flatten().map(|number| number.series);
    let mut known = series().await;
    loop {
        if is_reconciled && let Err(error) = definitions::remove_deleted(app).await {
            log::write(Level::Warn, &format!("cannot remove deleted endpoints from the agent: {error}"));
        }
        // An agent that has restarted may have found old or damaged records.
        let restart = async {
            while series().await.is_none_or(|now| known.replace(now) == Some(now)) {
                sleep(TICK).await;
            }
        };
        let _ = tokio::time::timeout(if is_reconciled { RECONCILE_EVERY } else { 5 * TICK }, restart).await;
        is_reconciled = reconcile(app).await;
    }
}

async fn reconcile(app: &Arc<App>) -> bool {
    let result = definitions::reconcile(app).await;
    match &result {
        Ok(0) => {}
        Ok(count) => log::write(Level::Info, &format!("sent the agent {count} definitions of endpoints that it did not have")),
        Err(error) => log::write(Level::Warn, &format!("cannot compare the endpoints with the agent's: {error}")),
    }
    result.is_ok()
}

/// Prunes old rows, and logs what the checker finds.
async fn tidy(app: &App) -> Infallible {
    let prune = format!(
        "DELETE FROM operations WHERE finished_at < now() - interval '7 days'; \
        DELETE FROM passwords WHERE (branch_id, role, verifier) IN (SELECT branch_id, role, verifier FROM ( \
            SELECT *, row_number() OVER (PARTITION BY branch_id, role, is_own ORDER BY set_at DESC NULLS LAST) AS age FROM passwords \
            WHERE set_at IS NOT NULL) ranked WHERE age > {PASSWORDS_MAX})"
    );
    loop {
        let round = async {
            app.db().await?.script(&prune).await?;
            app.db().await?.script(accounts::PRUNING).await?;
            app.db().await?.script(samples::PRUNING).await?;
            check::run(app).await
        };
        match round.await {
            Ok(check) => check.differences.iter().for_each(|difference| log::write(Level::Warn, &difference.message)),
            Err(error) => log::write(Level::Warn, &format!("cannot prune and check the tables: {error}")),
        }
        sleep(CHECK_EVERY).await;
    }
}
