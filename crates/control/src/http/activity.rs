//! The routes of an endpoint's queries, log and load. None of them wakes it, or keeps it awake.

use super::call::Call;
use crate::error::Result;
use crate::sql::{self, Postgres};
use crate::{definitions, samples};
use axum::Json;
use ironpage_control_api::*;

const RUNNING: &str = "SELECT coalesce(jsonb_agg(it ORDER BY started_at), '[]')::text FROM (SELECT pid, usename AS role, \
        datname AS database, application_name AS application, state, left(query, 2000) AS query, \
        to_char(query_start AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"') AS started_at, \
        1000 * extract(epoch FROM clock_timestamp() - query_start) AS milliseconds, wait_event_type || ' ' || wait_event AS waits_for, \
        CASE wait_event_type WHEN 'Lock' THEN pg_blocking_pids(pid) ELSE '{}' END AS blocked_by \
    FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename <> current_user AND state <> 'idle' \
        AND query_start IS NOT NULL AND datname IS NOT NULL ORDER BY query_start LIMIT 200) it";
const HAS_STATEMENTS: &str = "SELECT name FROM pg_settings WHERE name = 'pg_stat_statements.max'";
/// Endpoints load the library if it is installed, but only the extension has a way to read it. The transaction is rolled back.
const WITH_STATEMENTS: &str =
    "BEGIN; CREATE SCHEMA ironpage_statements; CREATE EXTENSION IF NOT EXISTS pg_stat_statements SCHEMA ironpage_statements";
const SCHEMA_OF_STATEMENTS: &str =
    "SELECT extnamespace::regnamespace::text FROM pg_extension WHERE extname = 'pg_stat_statements'";

/// Get a branch's running and slow queries
///
/// They are those of its read-write endpoint, in all databases.
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/queries", tag = "branches", params(QueryChoice),
    responses((status = 200, description = "The queries.", body = Queries)))]
pub async fn get_queries(call: Call) -> Result<Json<Queries>> {
    let (QueryChoice { sort }, (_, branch)) = (call.query()?, call.branch().await?);
    let read = async |postgres: &Postgres| {
        Ok(Queries {
            is_running: true,
            running: postgres.json(RUNNING).await?,
            slow: slow(postgres, sort.unwrap_or_default()).await?,
        })
    };
    Ok(Json(sql::observe(&call.app, &definitions::agent_id(branch.writer()?)?, read).await?.unwrap_or_default()))
}

async fn slow(postgres: &Postgres, order: QueryOrder) -> Result<Option<Vec<SlowQuery>>> {
    if postgres.texts(HAS_STATEMENTS, &[]).await?.is_empty() {
        return Ok(None);
    }
    postgres.client().batch_execute(WITH_STATEMENTS).await.map_err(sql::failed)?;
    let schema = postgres.texts(SCHEMA_OF_STATEMENTS, &[]).await?.concat();
    let figure = match order {
        QueryOrder::TotalTime => "total_ms",
        QueryOrder::MeanTime => "mean_ms",
        QueryOrder::MaxTime => "max_ms",
        QueryOrder::Calls => "calls",
    };
    let query = format!(
        "SELECT coalesce(jsonb_agg(it ORDER BY {figure} DESC), '[]')::text FROM (SELECT rolname AS role, datname AS database, \
            coalesce(left(query, 2000), '') AS query, calls, rows, total_exec_time AS total_ms, mean_exec_time AS mean_ms, \
            max_exec_time AS max_ms FROM {schema}.pg_stat_statements JOIN pg_roles r ON r.oid = userid JOIN pg_database d ON d.oid = dbid \
        WHERE rolname <> current_user ORDER BY {figure} DESC LIMIT 100) it"
    );
    let slow = postgres.json(&query).await?;
    postgres.client().batch_execute("ROLLBACK").await.map(|()| Some(slow)).map_err(sql::failed)
}

/// Get the end of an endpoint's log
///
/// In a cluster of several machines, it is the log of the one on which the endpoint has run last.
#[utoipa::path(get, path = "/v1/projects/{project}/endpoints/{endpoint}/log", tag = "endpoints",
    responses((status = 200, description = "The lines.", body = EndpointLog)))]
pub async fn get_endpoint_log(call: Call) -> Result<Json<EndpointLog>> {
    let log = call.app.agent.log(&definitions::agent_id(call.named("endpoint"))?).await?;
    // The supervisor's lines begin with a time in RFC 3339, or are JSON. They are about the server, and only for its operator.
    let is_supervisors =
        |line: &&str| line.starts_with('{') || line.split(' ').next().is_some_and(|word| word.parse::<jiff::Timestamp>().is_ok());
    Ok(Json(EndpointLog { lines: log.lines().filter(|line| !is_supervisors(line)).map(String::from).collect() }))
}

/// Get an endpoint's past load
#[utoipa::path(get, path = "/v1/projects/{project}/endpoints/{endpoint}/samples", tag = "endpoints", params(SampleChoice),
    responses((status = 200, description = "The samples.", body = Samples)))]
pub async fn get_endpoint_samples(call: Call) -> Result<Json<Samples>> {
    let hours = call.query::<SampleChoice>()?.hours.unwrap_or(1);
    samples::read(&call.app.db().await?, call.named("endpoint"), hours).await.map(Json)
}
