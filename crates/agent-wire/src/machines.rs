//! Messages between the agents of several machines (docs/internals/machines-design.md).
//!
//! The agent of the pageserver host is the *scheduler*: it has all definitions, and assigns each wake-up to a machine. A [`Call`] is one
//! line of JSON on a new TLS connection to a machine's relay, which passes it to its agent. So is the [`crate::Answer`].
//!
//! Machines are upgraded one at a time, so a new field needs a default.

use crate::failover::{AlwaysOn, Event, FailoverSettings, Outlook, Readiness};
use crate::storage::{StorageApplication, StorageSettings, StorageState};
use crate::{Definition, EndpointId, Report, Request, Size};
use ipnet::IpNet;
pub use ironpage_failover::MachineId;
use ironpage_layout::TenantId;
use ironpage_layout::members::{Roster, Zone};
use ironpage_storage_api::text;
use ironpage_telemetry::log::Format;
use ironpage_telemetry::traces::Collector;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// The scheduler's answer to each call of such a machine.
pub const REMOVED: &str = "this machine has been removed from the cluster";
/// Its answer to the proxy of a failed machine.
pub const OUT_OF_SERVICE: &str = "the machine of this proxy is out of service after a failure";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Scheduler,
    Safekeeper,
    Pageserver,
    Compute,
    Proxy,
    Api,
}

impl Role {
    pub const OF_JOINED: [Role; 5] = [Role::Safekeeper, Role::Pageserver, Role::Compute, Role::Proxy, Role::Api];

    /// Only the certificate of a machine's daemons has these roles.
    pub fn is_storage(self) -> bool {
        matches!(self, Role::Safekeeper | Role::Pageserver)
    }

    pub fn name(self) -> &'static str {
        match self {
            Role::Scheduler => "scheduler",
            Role::Safekeeper => "safekeeper",
            Role::Pageserver => "pageserver",
            Role::Api => "api",
            Role::Compute => "compute",
            Role::Proxy => "proxy",
        }
    }

    pub fn in_certificate(self) -> String {
        format!("{}.role.ironpage.internal", self.name())
    }

    pub fn list(roles: &BTreeSet<Role>) -> String {
        Vec::from_iter(roles.iter().map(|role| role.name())).join(",")
    }
}

/// A key, a token or a ticket. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[derive(Serialize, Deserialize)]
pub struct Call<M = Message> {
    /// The relay passes the call on only if the client's certificate names this machine and this role.
    pub caller: Option<(MachineId, Role)>,
    pub message: M,
}

/// The first two need no certificate, the next six come from joined machines, and all others from the scheduler.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    Join(Box<Application>),
    /// After the answer, the connection leads to the endpoint's Postgres.
    Attach(Ticket),
    /// Passes a request of another machine's proxy on to the scheduler.
    Forward(Box<Request>),
    /// After the answer, the connection leads to the control plane.
    Api {
        client: IpAddr,
    },
    /// After the answer, the connection leads to the host's command line. A caller without storage needs an administrator's token.
    Administer {
        token: Option<Secret>,
    },
    /// Asks for the scheduler's report on the caller.
    Report,
    /// Asks a deputy for what its command line would otherwise get from the host. The token is as for `Administer`.
    Deputy {
        question: Question,
        token: Option<Secret>,
    },
    /// After the answer, the caller sends a line for each beat, and gets one for each reply. The host calls too.
    Heartbeats {
        host_since: u64,
    },

    Survey,
    Configure(Box<ClusterSettings>),
    /// Asks for the settings that the machine has.
    Settings,
    /// Asks for the assignments that the machine runs, and for its list of always-on endpoints.
    Awake,
    /// Starts an assignment once. A repetition updates it.
    Run(Box<Order>),
    Stop {
        id: EndpointId,
        serial: u64,
    },
    /// Deletes the files of all other stopped endpoints.
    Keep(BTreeSet<EndpointId>),
    Role {
        id: EndpointId,
        name: String,
    },
    Catalog {
        id: EndpointId,
    },
    Log {
        id: EndpointId,
    },
    /// Counts the transactions of clients that have begun at least this long ago.
    Transactions {
        id: EndpointId,
        age_ms: u64,
    },
    Outages {
        tenants: BTreeSet<String>,
    },
    /// Gives the scheduler's events, and asks for the machine's.
    Events(Vec<Event>),
    /// Gives a voter the list to keep.
    AlwaysOn(AlwaysOn),
    Runs,
    ForgetRuns {
        ids: Vec<String>,
    },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    Login,
    Machines,
}

/// An amount of CPU and memory.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Resources {
    pub millicpus: u64,
    pub memory_mib: u64,
}

impl Resources {
    pub fn minimum_of(size: Size) -> Resources {
        Resources { millicpus: size.millicpus.min.into(), memory_mib: size.memory_mib.min.into() }
    }

    pub fn plus(self, other: Resources) -> Resources {
        Resources { millicpus: self.millicpus + other.millicpus, memory_mib: self.memory_mib + other.memory_mib }
    }

    /// Stops at zero.
    pub fn minus(self, other: Resources) -> Resources {
        let (millicpus, memory_mib) =
            (self.millicpus.saturating_sub(other.millicpus), self.memory_mib.saturating_sub(other.memory_mib));
        Resources { millicpus, memory_mib }
    }

    pub fn fits(self, room: Resources) -> bool {
        self.millicpus <= room.millicpus && self.memory_mib <= room.memory_mib
    }
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} CPUs and {} MiB", self.millicpus as f64 / 1000.0, self.memory_mib)
    }
}

/// The software that decides whether a branch works alike on two machines.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Software {
    pub ironpage: String,
    pub architecture: String,
    pub glibc: String,
    pub locales: BTreeSet<String>,
    /// By major version.
    pub postgres: BTreeMap<u32, Postgres>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Postgres {
    /// Like 170004.
    pub version: u32,
    /// The major version of ICU, which decides its collations. `None` for a server without ICU.
    pub icu: Option<String>,
    /// The loadable modules, which include those of extensions.
    pub libraries: BTreeSet<String>,
}

/// A machine's request to join.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Application {
    pub token: Secret,
    pub name: String,
    pub roles: BTreeSet<Role>,
    pub relay: SocketAddr,
    pub proxy: Option<SocketAddr>,
    pub public_key: Vec<u8>,
    /// A hash of its private key. Only the same machine can repeat a join, because every handshake shows the public key.
    pub receipt: Secret,
    pub software: Software,
    pub api: Option<SocketAddr>,
    #[serde(default, with = "text::option")]
    pub zone: Option<Zone>,
    pub storage: Option<StorageApplication>,
}

/// All that a joined machine knows of its cluster. It has no key that signs. Only a pageserver gets the keys of the bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterSettings {
    pub id: MachineId,
    pub certificate: String,
    pub authority: String,
    pub token_keys: String,
    pub scheduler: SocketAddr,
    /// The machines whose tickets count.
    pub machines: BTreeSet<MachineId>,
    #[serde(with = "text")]
    pub main_tenant: TenantId,
    pub copy: Option<u32>,
    #[serde(with = "text")]
    pub roster: Roster,
    pub pageserver_name: String,
    pub pageserver: SocketAddr,
    pub pageserver_http: SocketAddr,
    #[serde(with = "text")]
    pub log_format: Format,
    #[serde(with = "text::option")]
    pub collector: Option<Collector>,
    /// Only for a machine with a proxy.
    pub proxy: Option<ProxySettings>,
    /// Only for an API server: the certificate that clients see, with its key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<Secret>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageSettings>,
    /// Whether the cluster still waits for its first `ironpage up`.
    #[serde(default)]
    pub is_new: bool,
    /// `None` before `ironpage init`.
    pub edition: Option<Edition>,
    /// Only for a machine with storage: the scheduler's registry without its secrets, for the next host.
    pub registry: Option<serde_json::Value>,
    /// `None` unless the machine takes part in failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<FailoverSettings>,
}

/// Orders the states of the scheduler's registry. A machine takes no settings that were made from an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Edition {
    pub host_since: u64,
    pub serial: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProxySettings {
    pub domain: Option<String>,
    pub load_balancers: Vec<IpNet>,
    /// The certificate that clients see, with its key.
    pub identity: Secret,
    /// All proxies must make the same salt for a role that does not exist, or a stranger could tell.
    pub name_key: Vec<u8>,
    /// The relays of the joined compute machines.
    #[serde(default)]
    pub relays: Vec<SocketAddr>,
}

/// A machine's state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Survey {
    /// A hash of its [`ClusterSettings`].
    pub settings: String,
    pub software: Software,
    pub total: Resources,
    /// The part that no process uses at present.
    pub idle: Resources,
    /// Whether each endpoint gets a user of its own.
    pub is_isolated: bool,
    /// Why it can start no endpoint.
    pub problem: Option<String>,
    /// The relays to which its proxy cannot connect.
    #[serde(default)]
    pub unreached: Vec<SocketAddr>,
    /// The serials of the assignments that it runs.
    pub awake: BTreeMap<EndpointId, u64>,
    /// The number of runs that the control plane has not finished counting.
    pub runs: usize,
    /// `None` without storage daemons, and until its agent has looked at them.
    pub storage: Option<StorageState>,
    pub api_problem: Option<String>,
    /// `None` from a release without failover.
    pub readiness: Option<Readiness>,
    /// Hashes of its list of always-on endpoints, and of its events.
    pub always_on: Option<String>,
    pub events: Option<String>,
}

/// One wake-up of an endpoint, until its suspension.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Assignment {
    pub machine: MachineId,
    /// Later assignments of the endpoint have greater serials.
    pub serial: u64,
    /// Signs its tickets.
    pub key: Secret,
}

/// An assignment that a machine runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Awake {
    pub definition: Definition,
    pub assignment: Assignment,
    pub placement: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    pub definition: Definition,
    pub assignment: Assignment,
    /// The upper half of its terms.
    pub placement: u32,
    pub token: Secret,
    pub stays_awake: bool,
    /// Whether only an operation has used it so far.
    pub is_unvisited: bool,
    /// How long ago the proxies have last seen a query.
    pub idle_ms: u64,
}

/// The state of an assignment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Progress {
    pub report: Report,
    pub idle_ms: Option<u64>,
    pub stays_awake: bool,
    pub ending: Ending,
}

/// How an endpoint's last run has ended.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ending {
    pub failure: Option<String>,
    /// Whether that failure may pass by itself.
    pub may_pass: bool,
    pub warning: Option<String>,
    /// The start was given up, because the safekeepers know this placement number.
    pub later_placement: Option<u32>,
    /// The machine has had a later assignment, with this serial. So the scheduler has an old record, or its clock has gone back.
    pub later_serial: Option<u64>,
    /// Only this machine has its unlogged tables, because the pageserver has not taken them.
    pub has_only_copy: bool,
    /// The scheduler sets this if the start has failed, because another machine may do better.
    #[serde(skip)]
    pub was_never_ready: bool,
}

/// How to reach a machine's relay.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Relay {
    pub machine: MachineId,
    pub name: String,
    pub address: SocketAddr,
    /// The cluster's CA, in PEM format.
    pub authority: String,
}

impl fmt::Display for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.machine {
            MachineId::HOST => write!(f, "the pageserver host at {}", self.address),
            _ => write!(f, "machine {} at {}", self.name, self.address),
        }
    }
}

/// Lets the services of one machine connect to an endpoint during one assignment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ticket {
    pub id: EndpointId,
    pub serial: u64,
    pub holder: MachineId,
    pub signature: Vec<u8>,
    /// Whether the connection counts as use of the endpoint.
    pub is_use: bool,
}

/// A row of `ironpage machine list --json`. Scripts rely on it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MachineReport {
    pub name: String,
    pub roles: BTreeSet<Role>,
    pub relay: Option<SocketAddr>,
    pub proxy: Option<SocketAddr>,
    pub api: Option<SocketAddr>,
    #[serde(default, with = "text::option")]
    pub zone: Option<Zone>,
    /// Like `safekeeper-2`, `pageserver-2` and `etcd`.
    #[serde(default)]
    pub daemons: Vec<String>,
    pub is_draining: bool,
    /// `None` while it does not answer.
    pub load: Option<MachineLoad>,
    /// The sum of the minimums of its endpoints.
    pub promised: Resources,
    /// The endpoints that are awake there.
    pub endpoints: Vec<EndpointId>,
    /// The first sentence of each names the problem, and the rest the fix.
    pub problems: Vec<String>,
    #[serde(default)]
    pub failover: Outlook,
}

impl MachineReport {
    /// The endpoints that a drain must move. The control plane's own stays.
    pub fn movable(&self) -> usize {
        self.endpoints.iter().filter(|id| **id != EndpointId::of_metadata()).count()
    }

    pub fn state(&self) -> &'static str {
        match (self.load.is_some(), self.is_draining, self.movable()) {
            (false, ..) => "silent",
            (true, false, _) => "active",
            (true, true, 0) => "drained",
            (true, true, _) => "draining",
        }
    }
}

/// Whether the scheduler asks the machines before it reports on them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Freshness {
    Now,
    LastKnown,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MachineLoad {
    /// The most that its endpoints are promised.
    pub capacity: Resources,
    pub idle: Resources,
    pub ironpage: String,
    /// Like 170004.
    pub postgres: Vec<u32>,
    pub uncounted_runs: usize,
}
