//! Fetches facts and adds them to the tables. One transaction stores what is added and how far each source is counted, and the
//! source deletes facts only afterwards. So a crash at any point neither loses nor repeats any.

use super::calendar::now;
use super::tally::{Counted, Handovers, Origin, Tally, storage_name};
use crate::app::App;
use crate::error::{Error, Result};
use crate::storage;
use crate::store::Session;
use ironpage_agent_wire::Runs;
use ironpage_storage_api::usage::{Reading, Readings};
use serde::Deserialize;
use serde_json::{json, to_value};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// After so many pages, the quotas get their turn.
const PAGES_MAX: usize = 200;
/// A busy pageserver always has another page.
const HANDOVER_PAUSE: Duration = Duration::from_millis(50);
const AGENT_PATIENCE: Duration = Duration::from_secs(20);
/// For so long, a run or a timeline that has ended is not counted again if its source shows it again.
const REMEMBERED_SECONDS: i64 = 35 * 86_400;

#[derive(Deserialize)]
struct Progress {
    cursor: Option<String>,
    has_baseline: bool,
    readings_until: i64,
    runs_until: i64,
}

/// The ids of branches, by the names of their tenant and of their timeline.
struct Owners(BTreeMap<(String, String), String>);

pub async fn readings(app: &App) -> Result<()> {
    let mut handovers = Handovers::default();
    for _ in 0..PAGES_MAX {
        let query = "SELECT cursor FROM usage_progress WHERE cursor IS NOT NULL";
        let after = app.store.session().await?.column::<String>(query, &[]).await?.pop();
        let cursor = after.clone();
        let mut page = storage::ask_cluster(app, move |api| api.take_readings(cursor.as_deref())).await?;
        if handovers.may_be_open_after(&page) && !std::mem::replace(&mut page.has_more, true) {
            sleep(HANDOVER_PAUSE).await;
        }
        if page.cursor.is_some() && page.cursor != after {
            add_readings(app.store.session().await?.begin().await?, after, &page).await?;
        }
        if !page.has_more {
            let failed = |why| Error::unavailable(format!("a pageserver cannot write or send its meter's log: {why}"));
            return page.failure.map(failed).map_or(Ok(()), Err);
        }
    }
    Err(Error::unavailable("older ones are still being collected"))
}

async fn add_readings(db: Session, after: Option<String>, page: &Readings) -> Result<()> {
    let owners = Owners::of(&db, page.readings.iter().map(|reading| (&*reading.tenant, &*reading.branch))).await?;
    let owned: Vec<_> = page.readings.iter().filter_map(|it| Some((it, owners.get(&it.tenant, &it.branch)?))).collect();
    // These tables are a tenant too. Storing the cursor would cause the next reading, and so on for ever.
    if owned.is_empty() && page.census_at.is_none() && !page.has_more {
        return Ok(());
    }
    let progress = lock_progress(&db).await?;
    // The commit of a killed control plane may arrive late.
    if progress.cursor != after {
        return Err(Error::unavailable("they were collected twice at the same time"));
    }
    let id = |reading: &Reading| format!("{}/{}", reading.tenant_id, reading.timeline);
    let ids: Vec<_> = owned.iter().map(|(reading, _)| id(reading)).collect();
    let query = "SELECT * FROM usage_timelines WHERE id = ANY ($1) OR $2 AND segment <> $3 AND data_bytes + history_bytes > 0";
    let rows: Vec<Counted> = db.all(query, &[&ids, &page.census_at.is_some(), &page.segment]).await?;
    let mut timelines: BTreeMap<_, _> = rows.into_iter().map(|row| (row.id.clone(), row)).collect();
    let (mut tally, mut until) = (Tally::new(progress.readings_until, now()), progress.readings_until.min(now()));
    let origin = Origin { pageserver: page.pageserver, placement: 0, segment: &page.segment };
    for (reading, branch_id) in owned {
        let wal_bytes = if progress.has_baseline { 0 } else { reading.wal_bytes.try_into().unwrap_or(0) };
        let counted = timelines.entry(id(reading)).or_insert(Counted { id: id(reading), wal_bytes, ..Counted::default() });
        let origin = Origin { placement: reading.placement, ..origin };
        // The new owner's readings have all WAL of the timeline too.
        if !origin.is_superseded_by(Origin::parse(&counted.segment)) {
            tally.add_reading(counted, reading, branch_id);
            counted.segment = origin.text();
        }
        until = until.max(tally.plausible(reading.time));
    }
    if let Some(time) = page.census_at {
        timelines
            .values_mut()
            .filter(|it| origin.misses(Origin::parse(&it.segment)))
            .for_each(|gone| tally.end_timeline(gone, time));
        let prune = "DELETE FROM usage_timelines WHERE data_bytes + history_bytes = 0 AND changed_at < $1";
        db.change(prune, &[&(until - REMEMBERED_SECONDS)]).await?;
    }
    db.change(
        "INSERT INTO usage_timelines SELECT * FROM jsonb_populate_recordset(NULL::usage_timelines, $1) ON CONFLICT (id) DO UPDATE \
        SET (branch_id, data_bytes, history_bytes, wal_bytes, changed_at, segment) = (excluded.branch_id, excluded.data_bytes, \
            excluded.history_bytes, excluded.wal_bytes, excluded.changed_at, excluded.segment)",
        &[&to_value(timelines.values().collect::<Vec<_>>())?],
    )
    .await?;
    add_hours(&db, &tally).await?;
    let statement = "UPDATE usage_progress SET cursor = $1, has_baseline = has_baseline OR $2, readings_until = $3";
    db.change(statement, &[&page.cursor, &page.census_at.is_some(), &until]).await?;
    db.commit().await
}

pub async fn runs(app: &App) -> Result<()> {
    let silent = |_| Error::unavailable("the agent does not answer");
    for _ in 0..PAGES_MAX {
        let asked_at = now();
        let page = timeout(AGENT_PATIENCE, app.agent.runs()).await.map_err(silent)??;
        if !page.runs.is_empty() {
            add_runs(app.store.session().await?.begin().await?, &page, asked_at).await?;
        }
        let ended: Vec<_> = page.runs.into_iter().filter(|run| run.has_ended).map(|run| run.id).collect();
        if !ended.is_empty() {
            let prune = "DELETE FROM usage_runs WHERE has_ended AND counted_at < $1 AND id <> ALL ($2)";
            timeout(AGENT_PATIENCE, app.agent.forget_runs(ended.clone())).await.map_err(silent)??;
            if !page.has_more {
                app.store.session().await?.change(prune, &[&(asked_at - REMEMBERED_SECONDS), &ended]).await?;
            }
        }
        if !page.has_more {
            return page.failure.map_or(Ok(()), |why| Err(Error::unavailable(why)));
        }
    }
    Err(Error::unavailable("older ones are still being collected"))
}

async fn add_runs(db: Session, page: &Runs, asked_at: i64) -> Result<()> {
    let mut tally = Tally::new(lock_progress(&db).await?.runs_until, now());
    let owners = Owners::of(&db, page.runs.iter().map(|run| (&*run.tenant, &*run.branch))).await?;
    let ids: Vec<_> = page.runs.iter().map(|run| &run.id).collect();
    let query = "SELECT jsonb_build_array(id, seconds) FROM usage_runs WHERE id = ANY ($1)";
    let counted: BTreeMap<String, u64> = db.column(query, &[&ids]).await?.into_iter().collect();
    let mut rows = Vec::new();
    for (run, branch_id) in page.runs.iter().filter_map(|run| Some((run, owners.get(&run.tenant, &run.branch)?))) {
        let before = counted.get(&run.id).copied().unwrap_or(0);
        tally.add_run(run, before, branch_id);
        // A power loss may have taken back seconds that are counted.
        let seconds = run.seconds.max(before).min(u32::MAX.into());
        rows.push(json!({ "id": run.id, "seconds": seconds, "has_ended": run.has_ended, "counted_at": asked_at }));
    }
    db.change(
        "INSERT INTO usage_runs SELECT * FROM jsonb_populate_recordset(NULL::usage_runs, $1) ON CONFLICT (id) DO UPDATE \
        SET (seconds, has_ended, counted_at) = (excluded.seconds, excluded.has_ended, excluded.counted_at)",
        &[&to_value(rows)?],
    )
    .await?;
    add_hours(&db, &tally).await?;
    if !page.has_more && page.failure.is_none() {
        db.change("UPDATE usage_progress SET runs_until = $1", &[&asked_at]).await?;
    }
    db.commit().await
}

async fn add_hours(db: &Session, tally: &Tally) -> Result<()> {
    let columns = ["compute_seconds", "wal_bytes", "data_change", "history_change", "data_delay", "history_delay"];
    let sums = columns.map(|column| format!("{column} = sums.{column} + excluded.{column}")).join(", ");
    let statement = format!(
        "INSERT INTO usage_hours AS sums SELECT * FROM jsonb_populate_recordset(NULL::usage_hours, $1) \
        ON CONFLICT (branch_id, hour) DO UPDATE SET {sums}"
    );
    db.change(&statement, &[&to_value(tally.hours())?]).await.map(drop)
}

async fn lock_progress(db: &Session) -> Result<Progress> {
    let found = db.first("SELECT * FROM usage_progress FOR UPDATE", &[]).await?;
    found.ok_or_else(|| Error::internal("the table `usage_progress` is empty"))
}

impl Owners {
    async fn of(db: &Session, names: impl Iterator<Item = (&str, &str)>) -> Result<Owners> {
        let (tenants, branches): (Vec<_>, Vec<_>) = names.map(|(tenant, branch)| (tenant, storage_name(branch))).unzip();
        let query = "SELECT jsonb_build_array(jsonb_build_array(project_id, storage_name), id) FROM usage_branches \
            WHERE (project_id, storage_name) IN (SELECT * FROM unnest($1::text[], $2::text[]))";
        Ok(Owners(db.column(query, &[&tenants, &branches]).await?.into_iter().collect()))
    }

    /// `None` for a tenant that is no project.
    fn get(&self, tenant: &str, branch: &str) -> Option<&str> {
        self.0.get(&(tenant.into(), storage_name(branch).into())).map(String::as_str)
    }
}
