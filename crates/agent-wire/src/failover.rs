//! The settings, reports and events of automatic failover (docs/internals/failover-design.md).

use crate::machines::{MachineId, Secret, Software};
use crate::{Definition, EndpointId};
pub use ironpage_failover::Absence;
use ironpage_failover::{Group, Term};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// A joined machine sends this to take part in failover.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Readiness {
    /// Only with the roles of a deputy: the public half of the key with which it would sign tokens.
    pub token_key: Option<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailoverSettings {
    pub group: Group,
    /// Tells the present pageserver host from a deposed one, which has the same id.
    pub host_since: u64,
    pub contacts: BTreeMap<MachineId, Contact>,
    /// Only for a deputy: a machine that can be the scheduler while the host is away.
    pub deputy: Option<DeputySettings>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Contact {
    pub name: String,
    pub relay: SocketAddr,
    pub proxy: Option<SocketAddr>,
    /// Where its pageserver serves pages.
    pub pageserver: Option<SocketAddr>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeputySettings {
    /// The endpoint with the control plane's tables, which have all other definitions.
    pub metadata: Definition,
    pub domain: Option<String>,
    /// Files for the control plane's directory, by name.
    pub files: BTreeMap<String, Secret>,
    /// `None` from a host of an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Baseline>,
}

/// The properties of the pageserver host that every compute machine must share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Baseline {
    pub software: Software,
    pub is_isolated: bool,
}

/// The endpoints that start without waiting for a client, as the scheduler of this tenure has last known them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AlwaysOn {
    pub tenure: Term,
    pub ids: BTreeSet<EndpointId>,
}

/// The field `failover` of a machine's report. Scripts rely on it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Outlook {
    /// `dead` or `cut_off`, until it is back in service.
    pub verdict: Option<String>,
    pub is_scheduler: bool,
    /// Whether SQL would come back by itself if this machine failed now.
    pub survives_loss: bool,
    /// Why it would not.
    pub obstacles: Vec<String>,
}

/// A row of `ironpage events --json`. Scripts rely on it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Event {
    /// Microseconds since 1970 UTC, by the scheduler's clock.
    pub time_us: i64,
    /// docs/operations/failover.md lists the kinds. They are text, so that an earlier release can keep a later one's events.
    pub kind: String,
    /// The name of the machine that it concerns.
    pub machine: String,
    pub message: String,
}
