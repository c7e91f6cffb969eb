//! Endpoints, and the way to connect to them.

use crate::Operation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A Postgres server on a branch. It starts when a client connects, and is suspended when it runs no queries.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Endpoint {
    #[schema(example = "ep-9d2hx7k4wn")]
    pub id: String,
    pub project_id: String,
    pub branch_id: String,
    /// The name of its branch.
    pub branch: String,
    pub kind: EndpointKind,
    /// The point in time that a read-only endpoint shows.
    pub at_lsn: Option<String>,
    /// How far a running replica is behind, as of about a second ago.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<ReplicaLag>,
    pub state: EndpointState,
    /// Why it has failed, or what its start waits for.
    pub message: Option<String>,
    /// For example, what keeps it awake.
    pub warnings: Vec<String>,
    pub settings: EndpointSettings,
    /// How many CPUs it may use at present. Null while it sleeps, and on a server that cannot enforce sizes.
    pub cpu: Option<f64>,
    /// How much memory it may use at present. Null like `cpu`.
    pub memory_mib: Option<u32>,
    /// Null if it has not run since the server started.
    #[schema(format = DateTime)]
    pub last_used_at: Option<String>,
    /// Its connection pool, as of about a second ago. Null while that has neither clients nor backends.
    pub pool: Option<PoolState>,
    #[schema(format = DateTime)]
    pub created_at: String,
}

/// Committed WAL that a replica has not applied yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReplicaLag {
    /// The replica shows the commits up to here.
    pub applied_lsn: String,
    pub bytes: u64,
    /// The age of its oldest part.
    pub milliseconds: u64,
}

/// The clients of an endpoint's pooled address, and the backends of Postgres that they share.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PoolState {
    pub clients: u32,
    /// Clients whose login or query waits for a backend.
    pub waiting_clients: u32,
    pub backends: u32,
    /// Sessions that keep their backend between transactions.
    pub pinned_sessions: u32,
    /// How many sessions have each reason. A session may have several.
    pub pinned_by_reason: BTreeMap<String, u32>,
    /// The 100 sessions that are pinned longest.
    pub pinned: Vec<PinnedSession>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PinnedSession {
    /// The process id of its backend, as in `pg_stat_activity`.
    pub pid: u32,
    pub role: String,
    pub database: String,
    /// `advisory_lock`, `listen`, `temporary_objects`, `held_cursor`, `sql_prepare`, `library`, `random_seed`, `replication`,
    /// `large_state`, `long_transaction` or `session_mode`. Later releases may add others.
    pub reasons: Vec<String>,
    /// For how long it has had this backend.
    pub seconds: u64,
}

/// A branch has at most one read-write endpoint. A read-only endpoint shows one point in time, which never changes. A replica
/// is read-only too, and follows its branch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EndpointKind {
    ReadWrite,
    ReadOnly,
    Replica,
}

/// After `failed`, the next connection tries another start. `unknown` means that the server's agent does not answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EndpointState {
    Creating,
    Suspended,
    Starting,
    Running,
    Suspending,
    Failed,
    Deleting,
    Unknown,
}

/// An endpoint's size and limits. Between the minimum and the maximum, its size follows its load.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct EndpointSettings {
    pub min_cpu: f64,
    pub max_cpu: f64,
    pub min_memory_mib: u32,
    pub max_memory_mib: u32,
    /// It is suspended after so long without a query. 0 means never.
    pub suspend_seconds: u32,
    /// Clients must come from one of these networks. An empty list allows all.
    pub allowed_ips: Vec<String>,
    /// The limit of direct connections, and of the pool's backends beyond `pool_size`.
    pub max_connections: u32,
    pub pool_mode: PoolMode,
    /// The backends that pooled clients of one role and database share. Pinned sessions get further ones.
    pub pool_size: u32,
    /// The limit of connections to the pooled address.
    pub max_pooled_connections: u32,
}

/// How long a client of the pooled address keeps a connection to Postgres.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PoolMode {
    Transaction,
    Session,
}

/// Settings of an endpoint. Fields that are left out keep their values, except that a minimum or a maximum moves if the other
/// one passes it.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingsChange {
    /// In CPUs, with up to three decimals. Default: 0.5.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 0.1, maximum = 1024)]
    pub min_cpu: Option<f64>,
    /// Default: 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 0.1, maximum = 1024)]
    pub max_cpu: Option<f64>,
    /// New limits apply at once, and Postgres's memory settings at its next start. Default: 512.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 256, maximum = 4194304)]
    pub min_memory_mib: Option<u32>,
    /// Default: 2048.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 256, maximum = 4194304)]
    pub max_memory_mib: Option<u32>,
    /// It is suspended after so long without a query. 0 means never. Default: 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 315360000)]
    pub suspend_seconds: Option<u32>,
    /// Addresses or networks, like `203.0.113.7` and `10.0.0.0/8`. An empty list, the default, allows all clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 256)]
    pub allowed_ips: Option<Vec<String>>,
    /// The limit of direct connections, and of the pool's backends beyond `pool_size`. Default: 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 5000)]
    pub max_connections: Option<u32>,
    /// Default: `transaction`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool_mode: Option<PoolMode>,
    /// The backends that pooled clients of one role and database share. Pinned sessions get further ones. Default: 20.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1000)]
    pub pool_size: Option<u32>,
    /// The limit of connections to the pooled address. Default: 1000.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 100000)]
    pub max_pooled_connections: Option<u32>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewEndpoint {
    /// Default: `read_only` with `at_lsn` or `at_time`, otherwise `read_write`. A read-only endpoint without either shows the
    /// moment of its creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<EndpointKind>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$")]
    pub at_lsn: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub at_time: Option<String>,
    /// Where it differs from the project's defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<SettingsChange>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct EndpointCreated {
    pub endpoint: Endpoint,
    /// Null if the branch has no role or no database to connect to.
    pub connection: Option<Connection>,
    pub operation: Operation,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct EndpointChanged {
    pub endpoint: Endpoint,
    pub operation: Operation,
}

/// Endpoints, oldest first.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Endpoints {
    pub endpoints: Vec<Endpoint>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

/// How to connect to a database. It works at once: while an operation prepares the branch, the connection waits.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Connection {
    #[schema(example = "postgresql://app:PASSWORD@ep-9d2hx7k4wn.db.example.com:5432/app?sslmode=require")]
    pub uri: String,
    /// The same through the connection pool.
    pub pooled_uri: String,
    pub endpoint_id: String,
    pub host: String,
    pub pooled_host: String,
    pub port: u16,
    /// The connection option that names the endpoint. Null if the host name does that.
    pub options: Option<String>,
    pub pooled_options: Option<String>,
    pub database: String,
    pub role: String,
    /// Null if the server does not know the role's present password. The URIs then have none either.
    pub password: Option<String>,
    /// Why the password is missing, and what to do.
    pub note: Option<String>,
}
