//! The queries, the log and the past load of an endpoint.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct QueryChoice {
    /// The figure by which `slow` is chosen and sorted. Default: `total_time`.
    #[param(inline)]
    pub sort: Option<QueryOrder>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum QueryOrder {
    #[default]
    TotalTime,
    MeanTime,
    MaxTime,
    Calls,
}

/// The server's own sessions are left out, and texts are cut after 2,000 characters.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Queries {
    /// Whether the endpoint runs. Otherwise there are no queries.
    pub is_running: bool,
    /// Up to 200 sessions that run a query or have an open transaction, oldest query first.
    pub running: Vec<RunningQuery>,
    /// Up to 100 entries of pg_stat_statements. Null if Postgres lacks that.
    pub slow: Option<Vec<SlowQuery>>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunningQuery {
    pub pid: u32,
    pub role: String,
    pub database: String,
    pub application: String,
    /// As in pg_stat_activity. Unless it is `active`, `query` is the session's last one.
    pub state: String,
    pub query: String,
    #[schema(format = DateTime)]
    pub started_at: String,
    pub milliseconds: f64,
    /// Postgres's wait event, with its type.
    pub waits_for: Option<String>,
    /// The sessions that have a lock which this one needs.
    pub blocked_by: Vec<u32>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SlowQuery {
    pub role: String,
    pub database: String,
    pub query: String,
    pub calls: u64,
    pub rows: u64,
    pub total_ms: f64,
    pub mean_ms: f64,
    pub max_ms: f64,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct EndpointLog {
    /// Postgres's lines among the last 256 KiB, oldest first.
    pub lines: Vec<String>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SampleChoice {
    /// How far back the samples go. Default: 1.
    #[param(minimum = 1, maximum = 72)]
    pub hours: Option<u32>,
}

/// An endpoint's load in `steps` periods from `from` on, of which the last one is the present.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Samples {
    #[schema(format = DateTime)]
    pub from: String,
    pub step_seconds: u32,
    pub steps: u32,
    /// Oldest first. The server looks every 30 seconds, and a period in which it did not see the endpoint run has none.
    pub samples: Vec<Sample>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Sample {
    /// The start of its period.
    #[schema(format = DateTime)]
    pub at: String,
    /// The mean number of CPUs that Postgres has kept busy.
    pub cpu: f64,
    /// The most private and shared memory of its processes, without the kernel's page cache.
    pub memory_bytes: u64,
    /// The most connections of clients.
    pub connections: u64,
    /// Blocks that were found in shared buffers, and blocks that were not.
    pub blocks_hit: u64,
    pub blocks_read: u64,
}
