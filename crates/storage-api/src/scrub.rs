//! What the scrubs of a daemon have found. Pageservers serve this at `/v1/scrub`, and safekeepers send it in a frame.

use serde::{Deserialize, Serialize};

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reports {
    pub scrubs: Vec<Report>,
    /// For each pageserver that has not answered, a sentence with the reason.
    pub silent: Vec<String>,
}

/// The files that a scrub reads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Area {
    /// On a pageserver's disk.
    Layers,
    /// The objects of a pageserver's tenants.
    Bucket,
    /// On a safekeeper's disk.
    Wal,
}

impl Area {
    pub fn name(self) -> &'static str {
        match self {
            Area::Layers => "layers",
            Area::Bucket => "bucket",
            Area::Wal => "wal",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The id of the pageserver or the safekeeper.
    pub node: u64,
    pub area: Area,
    pub running: Option<Pass>,
    /// The last pass that has reached its end.
    pub last: Option<Pass>,
    /// Number of files that are damaged now, and of those files or groups of files that could not be checked.
    pub damaged: u64,
    pub unchecked: u64,
    /// The first of both kinds. Damage comes first.
    pub findings: Vec<Finding>,
    /// A sentence for each of the first repairs that this process has made since the last pass.
    #[serde(default)]
    pub later_repairs: Vec<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pass {
    /// Unix time.
    pub began_ms: u64,
    pub ended_ms: Option<u64>,
    /// Whether an operator has asked for it. Only the others are paced.
    pub is_ordered: bool,
    /// Checked so far.
    pub files: u64,
    pub bytes: u64,
    /// An estimate of the bytes of the whole pass.
    pub expected_bytes: u64,
    pub repaired: u64,
    /// A sentence for each of the first repairs.
    pub repairs: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// Identifies the file within its area: the key of an object, or else `TENANT/TIMELINE/NAME`. For a group of files, it is the
    /// beginning of their names.
    #[serde(default)]
    pub file: String,
    /// False if the check was not possible.
    pub is_damage: bool,
    /// Names the file, what is wrong, and what to do.
    pub message: String,
    /// The tables and indexes with pages in the damaged part, if no other copy has them.
    pub tables: Vec<String>,
}

/// The damaged objects of a tenant, which its last owner passes on to the next.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Findings {
    pub findings: Vec<Finding>,
}
