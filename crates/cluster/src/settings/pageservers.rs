//! The pageservers of a cluster that has a map, if the command line runs them. The first one has fixed ports and no entry.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The first pageserver. Commands, endpoints and the control plane go there first.
pub const FIRST: u64 = 1;
/// The cluster map in the cluster's directory, unless etcd keeps it. The pageservers lock a file beside it.
pub(crate) const MAP_FILES: [&str; 3] = ["map.json", "map.json.lock", "map.json.tmp"];

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pageservers {
    /// The URLs of etcd's members, with commas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<String>,
    /// No id is given out twice.
    pub highest_id: u64,
    pub added: Vec<Entry>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub id: u64,
    pub port_offset: u16,
    pub http_offset: u16,
    /// Its directory, if that is not in the cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outside: Option<PathBuf>,
}

impl Default for Pageservers {
    fn default() -> Pageservers {
        Pageservers { etcd: None, highest_id: FIRST, added: Vec::new() }
    }
}

pub fn name(id: u64) -> String {
    format!("pageserver-{id}")
}
