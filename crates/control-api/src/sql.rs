//! SQL that the server runs for a caller, and what an endpoint reports about its work.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Statements that run in a session of their own. Without BEGIN and COMMIT, they are one transaction.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Script {
    #[schema(min_length = 1, example = "select 1")]
    pub sql: String,
    /// Default: as for the route `connection`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub role: Option<String>,
    /// Default: as for the route `connection`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub database: Option<String>,
    /// The role's password. Needed only if the server has not generated it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 1024)]
    pub password: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ScriptResult {
    /// One for each statement that has succeeded, up to 100.
    pub results: Vec<StatementResult>,
    /// The error that ended the script.
    pub error: Option<SqlError>,
    /// Postgres's notices and warnings, and the server's own.
    pub notices: Vec<String>,
    pub milliseconds: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct StatementResult {
    /// Empty if the statement returns no rows.
    pub columns: Vec<String>,
    /// The first 1,000 rows, as text. All results together have at most 4 MiB.
    pub rows: Vec<Vec<Option<String>>>,
    /// How many rows it has returned or changed.
    pub row_count: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SqlError {
    /// The SQLSTATE.
    pub code: String,
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
    /// Counts characters of the script, from 1.
    pub position: Option<u32>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Schema {
    /// The output of `pg_dump --schema-only`, without subscriptions, the options of user mappings, and lines that differ between
    /// two dumps of one schema.
    pub sql: String,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct EndpointMetrics {
    /// Null unless the endpoint runs.
    pub postgres: Option<PostgresMetrics>,
}

/// Sums over the endpoint's databases. Counters last until Postgres resets its statistics.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PostgresMetrics {
    #[schema(format = DateTime)]
    pub started_at: String,
    pub connections: u64,
    /// The connections that run a statement now.
    pub active_connections: u64,
    pub commits: u64,
    pub rollbacks: u64,
    pub deadlocks: u64,
    /// Blocks that were found in shared buffers, and blocks that were not.
    pub blocks_hit: u64,
    pub blocks_read: u64,
    pub rows_returned: u64,
    pub rows_written: u64,
    pub temporary_bytes: u64,
}
