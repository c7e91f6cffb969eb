//! Requests to the agent, and its answers. Every request can be repeated without harm.

use crate::failover::{Absence, AlwaysOn, Event};
use crate::machines::{Awake, ClusterSettings, Freshness, MachineReport, Progress, Relay, Survey, Ticket};
use crate::{Definition, EndpointId, Pool};
use ironpage_storage_api::catalog::{Catalog, Role};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The proxy may send only the first seven.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Asks what the proxy needs to check a client. This wakes nothing.
    Admit {
        id: EndpointId,
        role: String,
        client: IpAddr,
    },
    /// Asks for a connection, on which nothing has been sent yet.
    Connect {
        id: EndpointId,
        target: Target,
    },
    /// Says that a connection has ended, and how long ago its client sent the last query.
    Used {
        id: EndpointId,
        idle_ms: u64,
    },
    /// Describes the endpoint's pool, says how long ago it last ran a query, and asks for its present limits.
    Pool {
        id: EndpointId,
        state: PoolState,
        idle_ms: u64,
    },
    /// Gives the proxy's counters, which also shows that it works.
    ProxyCounts(ProxyCounts),
    /// Gives the proxy's connections, and asks about the other proxies.
    Proxies(BTreeMap<EndpointId, Connections>),
    /// Asks whether the endpoint still runs under the assignment of a ticket.
    IsAssigned {
        id: EndpointId,
        serial: u64,
    },

    /// Asks with only the proxy's rights, for a user's SQL.
    AsProxy(Box<Request>),
    /// Creates or changes an endpoint, durably. This does not start it.
    Define(Definition),
    /// Asks for the number of a definition whose row is about to be read.
    Number,
    /// Defines an endpoint, unless it has got a definition with a later number, or has been removed since.
    DefineNumbered(Number, Definition),
    /// Waits for a connection that the API server of another machine passes on.
    AcceptClient,
    /// Stops an endpoint, and removes all its files.
    Remove {
        id: EndpointId,
    },
    /// Returns when the endpoint accepts connections.
    Wake {
        id: EndpointId,
    },
    /// Returns when no process of the endpoint is left.
    Suspend {
        id: EndpointId,
    },
    /// Asks about one endpoint, or about all.
    Report {
        id: Option<EndpointId>,
    },
    /// Asks for the roles and databases of an endpoint. This wakes nothing.
    Catalog {
        id: EndpointId,
    },
    /// Creates a tenant with a branch `main`, which has what initdb makes. `postgres` is a major version.
    CreateTenant {
        name: String,
        postgres: Option<u32>,
    },
    /// Adds a branch without a parent to a tenant. It has what initdb makes.
    CreateEmptyBranch {
        tenant: String,
        name: String,
        postgres: u32,
    },
    /// Asks for the end of an endpoint's log. This wakes nothing.
    Log {
        id: EndpointId,
    },
    /// Asks for how long the endpoints have run.
    Runs,
    /// Deletes runs that have ended and are counted, durably.
    ForgetRuns {
        ids: Vec<String>,
    },
    /// Asks for the counters of the agent and the proxy.
    Counts,
    /// Asks what makes logins or commits hang at the endpoints of these tenants. This wakes nothing, and may take seconds.
    Outages {
        tenants: BTreeSet<String>,
    },
    /// Asks about the follower of a tenant.
    Following {
        tenant: String,
    },
    /// Asks about the machines of the cluster.
    Machines(Freshness),
    /// Says that the agent has got the definitions of all rows that were read after this number.
    Reconciled(Number),
    /// Tells the other machines that this one is about to be silent.
    Announce(Absence),
    Events,
}

/// After an upgrade, a proxy of an earlier release may still ask for its PgBouncer. It gets Postgres.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// Wakes the endpoint if it sleeps.
    #[serde(alias = "pool")]
    Postgres,
    /// For a cancel request, which wakes nothing and does not count as use.
    #[serde(alias = "running_pool")]
    RunningPostgres,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Done,
    /// The socket comes with the first byte of the answer.
    Connected,
    /// The endpoint runs on another machine.
    Elsewhere(Relay, Ticket),
    Admission(Admission),
    PoolLimits(PoolLimits),
    Reports(Vec<Report>),
    Catalog(Catalog),
    Log(LogEnd),
    Runs(Runs),
    Counts(Counts),
    Outages(Vec<String>),
    Following(Option<Following>),
    Proxies(Proxies),
    IsAssigned(bool),
    Machines(Vec<MachineReport>),
    Number(Number),
    Events(Vec<Event>),
    /// The socket comes as for `Connected`.
    Client(IpAddr),
    Refused(Refusal),

    Joined(Box<ClusterSettings>),
    Survey(Box<Survey>),
    Awake(Vec<Awake>, Option<AlwaysOn>),
    /// `None` if the machine does not have that assignment.
    Progress(Option<Box<Progress>>),
    Role(Option<Role>),
    Transactions(u64),
    Login(serde_json::Value),
}

/// Each start of the agent begins another series.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Number {
    pub series: u64,
    pub value: u64,
}

/// The connections that count against an endpoint's limits.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Connections {
    pub direct: u32,
    pub pooled: u32,
}

/// The other proxies of the cluster.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Proxies {
    pub addresses: Vec<SocketAddr>,
    pub connections: BTreeMap<EndpointId, Connections>,
    /// Whether load balancers should send their clients to those.
    pub is_draining: bool,
}

impl Proxies {
    pub const EVERY: Duration = Duration::from_secs(1);
}

/// A follower. It may have a replication slot at its source, whether it runs or not.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Following {
    /// The name that the pageserver knows.
    pub branch: String,
    /// Why the branch may lack recent commits of the source.
    pub why_behind: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Admission {
    /// The role as it is at this moment; `None` if there is none of that name.
    pub role: Option<Role>,
    pub connections_max: u32,
    pub pooled_connections_max: u32,
    /// `None` from an agent of an earlier release.
    #[serde(default)]
    pub pool: Option<PoolLimits>,
    /// A proxy of an earlier release needs this field.
    #[serde(default, skip_deserializing)]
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

/// The agent's counters since its start.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Counts {
    /// Wake-ups that have succeeded, and the sum of their durations.
    pub wakes: u64,
    pub wake_us: u64,
    /// Endpoints that did not start, or ended with an error.
    pub failures: u64,
    /// `None` if the proxy has not been heard for three times [`ProxyCounts::EVERY`].
    pub proxy: Option<ProxyCounts>,
}

/// The proxy's counters since its start.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProxyCounts {
    pub accepted: u64,
    /// The connections that are open now.
    pub open: u64,
    pub refusals: u64,
}

impl ProxyCounts {
    pub const EVERY: Duration = Duration::from_secs(5);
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

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Keeps {
    #[default]
    Session,
}

/// The part of a [`Definition`] that its pool needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PoolLimits {
    pub pool: Pool,
    /// Backends beyond the pool's size count against this limit.
    pub connections_max: u32,
    pub suspend_after_seconds: Option<u32>,
    /// The endpoint waits for the end of its transactions, so each backend must close after its present one.
    #[serde(default)]
    pub is_moving: bool,
}

/// An endpoint's pool, as the proxy last described it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PoolState {
    pub clients: u32,
    pub waiting_clients: u32,
    pub backends: u32,
    pub state_bytes: u64,
    pub pinned_sessions: u32,
    /// A session may have several reasons.
    pub pinned_by_reason: BTreeMap<String, u32>,
    /// Those that are pinned longest, up to [`PoolState::LISTED_MAX`].
    pub pinned: Vec<PinnedSession>,
    /// Confirms [`PoolLimits::is_moving`].
    #[serde(default)]
    pub is_moving: bool,
}

impl PoolState {
    pub const LISTED_MAX: usize = 100;
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PinnedSession {
    pub pid: u32,
    pub role: String,
    pub database: String,
    pub reasons: Vec<String>,
    /// For how long it has had this backend.
    pub seconds: u64,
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
    /// `None` while the pool has neither clients nor backends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolState>,
    /// The name of the machine on which it is awake. `None` in a cluster of one machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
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

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogEnd {
    pub text: String,
    /// The time of the last line, in seconds and nanoseconds since 1970.
    pub written_at: (i64, i64),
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
    /// The same from a relay, whose agent may have got the call or not.
    NoAgent,
    /// This machine has not reached the scheduler for a while, so a new client should try another proxy.
    CutOff,
    /// Asking again will not help until somebody does what the message says.
    Failed,
}
