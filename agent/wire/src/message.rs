//! Requests to the agent, and its answers. Every request can be repeated without harm.

use crate::{Definition, EndpointId};
use ironpage_api::catalog::{Catalog, Role};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The proxy may send only the first three.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Asks what the proxy needs to check a client. This wakes nothing.
    Admit { id: EndpointId, role: String, client: IpAddr },
    /// Asks for a connection, on which nothing has been sent yet.
    Connect { id: EndpointId, target: Target },
    /// Says that a connection has ended, and how long ago its client sent the last query.
    Used { id: EndpointId, idle_ms: u64 },

    /// Asks with only the proxy's rights, for a user's SQL.
    AsProxy(Box<Request>),
    /// Creates or changes an endpoint, durably. This does not start it.
    Define(Definition),
    /// Stops an endpoint, and removes all its files.
    Remove { id: EndpointId },
    /// Returns when the endpoint accepts connections.
    Wake { id: EndpointId },
    /// Returns when no process of the endpoint is left.
    Suspend { id: EndpointId },
    /// Asks about one endpoint, or about all.
    Report { id: Option<EndpointId> },
    /// Asks for the roles and databases of an endpoint. This wakes nothing.
    Catalog { id: EndpointId },
    /// Creates a tenant with a branch `main`, which has what initdb makes. `postgres` is a major version.
    CreateTenant { name: String, postgres: Option<u32> },
    /// Asks for how long the endpoints have run.
    Runs,
    /// Deletes runs that have ended and are counted, durably.
    ForgetRuns { ids: Vec<String> },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// Wakes the endpoint if it sleeps.
    Postgres,
    /// Also starts its PgBouncer.
    Pool,
    /// For a cancel request, which wakes nothing and does not count as use.
    RunningPostgres,
    RunningPool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Done,
    /// The socket comes with the first byte of the answer.
    Connected,
    Admission(Admission),
    Reports(Vec<Report>),
    Catalog(Catalog),
    Runs(Runs),
    Refused(Refusal),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Admission {
    /// The role as it is at this moment; `None` if there is none of that name.
    pub role: Option<Role>,
    pub connections_max: u32,
    pub pooled_connections_max: u32,
    pub pool_keeps: Keeps,
    /// The messages of quotas. The client gets them once it has proved its password.
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Runs {
    pub runs: Vec<Run>,
    /// Whether some were left out. They come once these are forgotten.
    pub has_more: bool,
    /// Why a run could not be read.
    pub failure: Option<String>,
}

/// The time from a start of an endpoint's Postgres to its end, or until now.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Run {
    pub id: String,
    /// The names that the pageserver knows.
    pub tenant: String,
    pub branch: String,
    /// Seconds since 1970 UTC.
    pub started_at: i64,
    pub seconds: u64,
    pub has_ended: bool,
}

/// What the endpoint's PgBouncer keeps for a client from one transaction to the next, besides a few settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Keeps {
    Nothing,
    /// The protocol's prepared statements.
    Statements,
    Session,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    pub definition: Definition,
    pub state: State,
    /// Why it has failed, or what its start waits for.
    pub message: Option<String>,
    /// For example, what keeps it awake.
    pub warnings: Vec<String>,
    /// Its present size. `None` while it sleeps, and where sizes cannot be enforced.
    pub millicpus: Option<u32>,
    pub memory_mib: Option<u32>,
    /// Microseconds since 1970. `None` if it has not run since the agent started.
    pub last_used_at_us: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Suspended,
    Starting,
    Running,
    Suspending,
    /// The last start failed. The next connection tries again.
    Failed,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    pub code: Code,
    pub message: String,
}

impl Refusal {
    pub fn new(code: Code, message: impl ToString) -> Refusal {
        Refusal { code, message: message.to_string() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    NoEndpoint,
    /// The client's address is not on the allow list, the service may not ask this, or the wanted Postgres is not installed.
    Denied,
    /// A quota keeps clients out.
    OverQuota,
    /// Ask again soon: the gate is held, or the storage does not answer.
    Unavailable,
    /// Asking again will not help until somebody does what the message says.
    Failed,
}
