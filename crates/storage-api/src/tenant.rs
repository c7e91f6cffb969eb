//! Tenants.

use crate::{BranchState, text};
use ironpage_layout::TenantId;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tenant {
    #[serde(with = "text")]
    pub id: TenantId,
    pub name: String,
    pub state: BranchState,
    /// How many branches it has.
    pub branches: u64,
    /// How long the past of its branches stays readable. A pageserver of an earlier release has no limit.
    #[serde(default)]
    pub history_seconds: Option<u64>,
    /// The major versions of Postgres that its branches have, in ascending order. Only imports give a tenant more than one.
    #[serde(default)]
    pub postgres_versions: Vec<u32>,
    /// The pageserver that has it. `None` from an earlier release.
    #[serde(default)]
    pub pageserver: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tenants {
    pub tenants: Vec<Tenant>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewTenant {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PatchTenant {
    pub history_seconds: Option<u32>,
}
