//! What the control plane says about an endpoint. The agent keeps it on disk, so endpoints wake while the control plane is down.

use crate::PoolLimits;
use ipnet::IpNet;
use ironpage_layout::{Lsn, TimelineId};
use ironpage_storage_api::text;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Names an endpoint in host names, paths and logs: `ep-` and up to 20 lower-case letters or digits, or [`crate::METADATA`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct EndpointId(String);

impl EndpointId {
    pub fn of_metadata() -> EndpointId {
        EndpointId(crate::METADATA.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for EndpointId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<EndpointId, &'static str> {
        let is_plain = |rest: &str| rest.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        let fits = text.strip_prefix("ep-").is_some_and(|rest| (1..=20).contains(&rest.len()) && is_plain(rest));
        if fits || text == crate::METADATA { Ok(EndpointId(text)) } else { Err("an endpoint's id looks like ep-k3x9q2w7hd") }
    }
}

impl FromStr for EndpointId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<EndpointId, &'static str> {
        text.to_string().try_into()
    }
}

impl fmt::Display for EndpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Definition {
    pub id: EndpointId,
    /// The names that the pageserver knows.
    pub tenant: String,
    pub branch: String,
    /// `None` if the endpoint writes to its branch. It never changes.
    pub at: Option<View>,
    pub gate: Gate,
    /// New limits apply at once, and Postgres's memory settings at the next start.
    pub size: Size,
    /// How long it may run no query before it is suspended; for ever if `None`.
    pub suspend_after_seconds: Option<u32>,
    /// Clients must come from one of these networks, unless there is none.
    pub allowed_networks: Vec<IpNet>,
    /// How many direct connections the proxy allows at once.
    pub connections_max: u32,
    pub pool: Pool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restrictions: Vec<Restriction>,
    /// `None` for the control plane's own database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ownership: Option<Ownership>,
}

/// Names the role that owns the branch, and the extensions that an owner may create.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ownership {
    /// Becomes a member of [`crate::OWNER_ROLE`] at the first login to a branch that lacks that role.
    pub first_role: String,
    /// A running endpoint applies a changed list without a restart.
    pub allowed_extensions: Vec<String>,
    /// `None` unless the branch descends from an imported or followed server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Adoption>,
}

/// Makes the endpoint turn that server's superusers into ordinary roles (`compute-ext/shim/owner_adoption.c`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Adoption {
    /// The id of the branch that was imported or follows. The endpoint stores it in the data when the work is done.
    pub source_id: String,
    pub first_database: String,
    /// True if the source's database `postgres` is meant to become the first database.
    pub first_database_is_new: bool,
    /// False if an ordinary role of the source is meant to become the first role.
    pub first_role_is_new: bool,
}

impl Definition {
    pub fn pool_limits(&self) -> PoolLimits {
        PoolLimits {
            pool: self.pool,
            connections_max: self.connections_max,
            suspend_after_seconds: self.suspend_after_seconds,
            is_moving: false,
        }
    }

    /// The restrictions that apply at `now`, in seconds since 1970 UTC.
    pub fn restrictions_at(&self, now: i64) -> impl Iterator<Item = &Restriction> {
        self.restrictions.iter().filter(move |restriction| restriction.until.is_none_or(|until| now < until))
    }
}

/// The effect of a quota on an endpoint, if the quota is used up or nearly so.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restriction {
    pub access: Access,
    /// For the endpoint's clients.
    pub message: String,
    /// When it ends even if the control plane is down, in seconds since 1970 UTC.
    pub until: Option<i64>,
}

/// The rights of the proxy's clients under a quota. Later variants are stricter.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Access {
    #[default]
    Full,
    /// Transactions are read-only unless they ask for more, as they must in order to free space.
    ReadOnly,
    Closed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PointInTime {
    #[serde(with = "text")]
    pub timeline: TimelineId,
    #[serde(with = "text")]
    pub lsn: Lsn,
}

/// The state of its branch that a read-only endpoint shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum View {
    /// The newest state of its branch: it is a read replica.
    Head,
    #[serde(untagged)]
    At(PointInTime),
}

impl View {
    pub fn point(self) -> Option<PointInTime> {
        if let View::At(point) = self { Some(point) } else { None }
    }
}

/// Whether the proxy's clients get in. The control plane always does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Gate {
    Open,
    /// An operation is at work, and clients wait for its end. The branch need not exist.
    Held,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Size {
    /// Thousandths of a CPU.
    pub millicpus: Range,
    pub memory_mib: Range,
}

impl Size {
    /// The bounds of every size. Postgres does not run well with less.
    pub const LIMITS: Size = Size { millicpus: Range { min: 100, max: 1_024_000 }, memory_mib: Range { min: 256, max: 4 << 20 } };
    pub const DEFAULT: Size = Size { millicpus: Range { min: 500, max: 2000 }, memory_mib: Range { min: 512, max: 2048 } };
}

/// Both ends are included.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Range {
    pub min: u32,
    pub max: u32,
}

/// The settings of the endpoint's connection pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pool {
    pub mode: PoolMode,
    /// Connections to Postgres for each pair of role and database.
    pub size: u32,
    /// How many pooled connections the proxy allows at once.
    pub clients_max: u32,
}

impl Pool {
    pub const DEFAULT: Pool = Pool { mode: PoolMode::Transaction, size: 20, clients_max: 1000 };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PoolMode {
    Transaction,
    Session,
}
