//! The machines that run endpoints and proxies.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Machines {
    /// The pageserver host comes first.
    pub machines: Vec<Machine>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Machine {
    pub name: String,
    /// `active`, `draining`, `drained`, or `silent` if it does not answer.
    pub state: String,
    /// `scheduler`, `safekeeper`, `pageserver`, `compute`, `proxy` and `api`.
    pub roles: Vec<String>,
    /// The address of its SQL proxy.
    pub proxy: Option<String>,
    /// The address at which it serves this API.
    pub api: Option<String>,
    pub zone: Option<String>,
    /// Its storage daemons, like `safekeeper-2`, `pageserver-2` and `etcd`.
    pub daemons: Vec<String>,
    /// The sum of the minimums of its endpoints.
    pub promised: MachineResources,
    /// The most that it promises. Null while it is silent.
    pub capacity: Option<MachineResources>,
    /// The part of its hardware that no process uses. Null while it is silent.
    pub idle: Option<MachineResources>,
    /// The endpoints of projects that are awake there.
    pub endpoints: Vec<PlacedEndpoint>,
    pub problems: Vec<String>,
    /// Why SQL would not come back by itself if this machine failed now. Empty if it would.
    #[serde(default)]
    pub failover_obstacles: Vec<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterEvents {
    /// The newest comes first.
    pub events: Vec<ClusterEvent>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterEvent {
    /// In RFC 3339.
    pub at: String,
    /// Like `machine_dead` or `endpoint_moved`.
    pub kind: String,
    /// The name of the machine that it concerns.
    pub machine: String,
    pub message: String,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MachineResources {
    pub cpu: f64,
    pub memory_mib: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PlacedEndpoint {
    pub id: String,
    pub project_id: String,
    /// The project's name.
    pub project: String,
    pub branch_id: String,
    /// The branch's name.
    pub branch: String,
}
