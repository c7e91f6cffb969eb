//! `/v1/pageservers`, and the moves of tenants between them.

use crate::text;
use ironpage_layout::TenantId;
use serde::{Deserialize, Serialize};

/// How the refusal of a request ends if it only has to wait longer for its tenant's attach.
pub const ATTACHING: &str = "it is being attached; try again";
/// The end of the message with which the removal of a pageserver is put off.
pub const PURGING: &str = "still removes deleted tenants from the bucket";

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pageservers {
    /// Where the cluster map is kept. `None` if the only pageserver runs without a map.
    pub map: Option<String>,
    pub pageservers: Vec<Pageserver>,
    /// The tenants that are on their way, or wait for their turn.
    pub moves: Vec<TenantMove>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pageserver {
    pub id: u64,
    /// Where it serves pages, and this API.
    pub address: String,
    pub http: String,
    /// A draining pageserver gets no tenants.
    pub is_draining: bool,
    /// Number of tenants that the map gives it, and of those for which it keeps a copy of the layers.
    pub tenants: usize,
    pub secondaries: usize,
    /// `None` if it does not answer.
    pub load: Option<Load>,
    /// Why it does not answer, or what keeps it from following the map.
    pub problems: Vec<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Load {
    pub cores: u64,
    /// Number of tenants with a running endpoint.
    pub awake_tenants: usize,
    /// Bytes of its tenants' layers, also of those that only the bucket has.
    pub layer_bytes: u64,
    /// Free bytes of its disk. Copies for secondaries count as free, because they make way.
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// Number of secondaries whose layers are all on its disk, as far as they fit.
    pub warm_secondaries: usize,
    /// The WAL that successors would have to replay if it died now.
    pub replay_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TenantMove {
    #[serde(with = "text")]
    pub id: TenantId,
    pub name: String,
    pub from: u64,
    pub to: u64,
    pub step: MoveStep,
    /// Why the move does not get on. The pageservers keep trying.
    pub obstacle: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStep {
    /// The destination downloads the layers, or waits for its turn.
    Downloading,
    /// The owner flushes and uploads the rest.
    Uploading,
    /// The destination claims the tenant.
    Attaching,
}

/// The body of `POST /v1/tenants/{tenant}/move`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MoveTenant {
    /// `None` chooses by free space and load. The present owner calls a move off.
    pub to: Option<u64>,
    /// Do not wait for the owner.
    pub force: bool,
}

/// The body of `POST /v1/pageservers/{id}/drain`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Drain {
    /// Do not wait for the pageserver.
    pub force: bool,
}

/// The body of `POST /v1/pageservers/rebalance`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rebalance {
    /// Only say which tenants would move.
    pub dry_run: bool,
}

/// The moves that a request has ordered.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ordered {
    pub moves: Vec<TenantMove>,
    /// The moves to a pageserver that its drain has called off.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub called_off: Vec<TenantMove>,
}

/// The answer to `POST /v1/pageservers/rebuild-map`.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rebuilt {
    /// False if the map was intact, and nothing was changed.
    pub was_lost: bool,
    pub pageservers: usize,
    pub tenants: usize,
    /// The pageservers whose copies of the map could not be read, and why.
    pub warnings: Vec<String>,
}
