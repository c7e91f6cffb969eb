//! Records the load of running endpoints, for their graphs. A look neither wakes an endpoint nor keeps it awake.

use crate::app::App;
use crate::error::Result;
use crate::sql::{self, Postgres};
use crate::store::Session;
use futures_util::StreamExt;
use ironpage_agent_wire::{EndpointId, State};
use ironpage_control_api::{PostgresMetrics, Samples};
use jiff::Timestamp;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(30);
const LOOKS_AT_ONCE: usize = 16;
const STEPS: u32 = 60;
pub const PRUNING: &str = "DELETE FROM samples WHERE at < now() - interval '73 hours'";

/// Postgres reads /proc itself, so this works on every machine, also without cgroups. The fields of `stat` after the name are the
/// state, the parent, and from the 12th on the CPU times of the process and of its ended children, in 1/100 s (proc_pid_stat(5)).
/// All processes map the same shared memory, so only the largest part counts.
const PROCESSES: &str = r"WITH postmaster AS (SELECT split_part(pg_read_file('postmaster.pid'), E'\n', 1) AS pid),
    pids AS (SELECT pid FROM postmaster UNION SELECT pid::text FROM pg_stat_activity UNION
        SELECT string_to_table(btrim(pg_read_file(format('/proc/%s/task/%1$s/children', pid), 0, 1000000, true)), ' ') FROM postmaster),
    files AS MATERIALIZED (SELECT pg_read_file(format('/proc/%s/status', pid), 0, 10000, true) AS status,
        string_to_array(split_part(pg_read_file(format('/proc/%s/stat', pid), 0, 10000, true), ') ', 2), ' ') AS stat FROM pids)
    SELECT jsonb_build_object('cpu_seconds', sum(stat[12]::int8 + stat[13]::int8 + stat[14]::int8 + stat[15]::int8) / 100.0,
        'memory_bytes', 1024 * (sum(substring(status, 'RssAnon:\s*(\d+)')::int8) + max(substring(status, 'RssShmem:\s*(\d+)')::int8)),
        'uptime_seconds', extract(epoch FROM clock_timestamp() - pg_postmaster_start_time()))::text FROM files";

#[derive(Deserialize)]
struct Processes {
    cpu_seconds: f64,
    memory_bytes: i64,
    uptime_seconds: f64,
}

struct Look {
    postgres: PostgresMetrics,
    processes: Processes,
}

pub async fn keep_taking(app: &App) -> Infallible {
    let mut last = BTreeMap::new();
    loop {
        tokio::time::sleep(EVERY).await;
        let reports = app.agent.report(None).await.unwrap_or_default().into_iter();
        let running = reports.filter(|it| it.state == State::Running && it.definition.id != EndpointId::of_metadata());
        let ids = Vec::from_iter(running.map(|report| report.definition.id));
        last.retain(|id, _| ids.contains(id));
        let mut looks = futures_util::stream::iter(ids).map(|id| look(app, id)).buffer_unordered(LOOKS_AT_ONCE);
        while let Some(found) = looks.next().await {
            // A look or a row that is lost leaves a gap in a graph. `status` reports the causes.
            let Ok(Some((id, now))) = found else { continue };
            let _ = record(app, &id, last.get(&id), &now).await;
            last.insert(id, now);
        }
    }
}

async fn look(app: &App, id: EndpointId) -> Result<Option<(EndpointId, Look)>> {
    let read = async |it: &Postgres| Ok(Look { postgres: it.metrics().await?, processes: it.json(PROCESSES).await? });
    Ok(sql::observe(app, &id, read).await?.map(|look| (id, look)))
}

/// Without an earlier look at the same run, the CPU is the mean since its start. Counts of blocks outlast a stop, so they need two looks.
async fn record(app: &App, id: &EndpointId, before: Option<&Look>, now: &Look) -> Result<()> {
    let before = before.filter(|before| before.postgres.started_at == now.postgres.started_at);
    let grown = |figure: fn(&Processes) -> f64| figure(&now.processes) - before.map_or(0.0, |before| figure(&before.processes));
    let cpu = (grown(|it| it.cpu_seconds) / grown(|it| it.uptime_seconds).max(1.0)).max(0.0);
    let blocks = |count: fn(&PostgresMetrics) -> u64| {
        before.map_or(0, |it| count(&now.postgres).saturating_sub(count(&it.postgres))) as i64
    };
    let (hit, read, connections) = (blocks(|it| it.blocks_hit), blocks(|it| it.blocks_read), now.postgres.connections as i64);
    let statement = "INSERT INTO samples VALUES ($1, DEFAULT, $2, $3, $4, $5, $6)";
    app.db()
        .await?
        .change(statement, &[&id.as_str(), &cpu, &now.processes.memory_bytes, &connections, &hit, &read])
        .await
        .map(drop)
}

pub async fn read(db: &Session, endpoint_id: &str, hours: u32) -> Result<Samples> {
    let step_seconds = hours * 3600 / STEPS;
    let step = i64::from(step_seconds);
    let first = (Timestamp::now().as_second() / step + 1 - i64::from(STEPS)) * step;
    let from = Timestamp::from_second(first).unwrap_or_default().to_string();
    let query = "SELECT to_char(start AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"') AS at, avg(cpu) AS cpu, \
            max(memory_bytes) AS memory_bytes, max(connections) AS connections, sum(blocks_hit) AS blocks_hit, sum(blocks_read) AS blocks_read \
        FROM samples, to_timestamp(floor(extract(epoch FROM at) / $3::int8) * $3::int8) start \
        WHERE endpoint_id = $1 AND at >= $2::text::timestamptz GROUP BY start ORDER BY start";
    Ok(Samples { samples: db.all(query, &[&endpoint_id, &from, &step]).await?, from, step_seconds, steps: STEPS })
}
