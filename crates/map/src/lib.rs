//! The cluster map says which pageserver has each tenant. docs/internals/map-design.md explains the whole.
//!
//! This file has the map and its format. `placement` has a tenant's row, and the steps of a move. Nothing here does I/O.

mod node;
mod placement;

pub use placement::{Holding, Placement, PlacementNumber};

use ironpage_layout::{NodeId, TenantId};
use ironpage_storage_api::text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;

const FORMAT: u32 = 1;

/// The pageservers of a cluster, and their tenants.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Map {
    pub pageservers: Vec<Pageserver>,
    pub tenants: Vec<Tenant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pageserver {
    #[serde(with = "node")]
    pub id: NodeId,
    /// Where it serves pages.
    pub address: SocketAddr,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tenant {
    #[serde(with = "text")]
    pub id: TenantId,
    pub name: String,
    /// One for each range of slots. So far a tenant has a single range, with all slots.
    pub ranges: [Placement; 1],
}

/// Why a text is no map.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MapError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it has format {0}, and this release reads format {FORMAT}")]
    Format(u32),
    #[error("it has {0} twice")]
    Twice(String),
    #[error("tenant '{tenant}' is placed on pageserver {pageserver}, which the map does not have")]
    NoPageserver { tenant: String, pageserver: NodeId },
}

#[derive(Serialize, Deserialize)]
struct File<T> {
    format: u32,
    #[serde(flatten)]
    map: T,
}

impl Map {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&File { format: FORMAT, map: self }).expect("a map has only numbers and text")
    }

    pub fn decode(bytes: &[u8]) -> Result<Map, MapError> {
        let file: File<serde_json::Value> = serde_json::from_slice(bytes)?;
        if file.format != FORMAT {
            return Err(MapError::Format(file.format));
        }
        let map: Map = serde_json::from_value(file.map)?;
        map.check().map(|()| map)
    }

    pub fn pageserver(&self, id: NodeId) -> Option<&Pageserver> {
        self.pageservers.iter().find(|pageserver| pageserver.id == id)
    }

    fn check(&self) -> Result<(), MapError> {
        let pageservers = self.pageservers.iter().map(|pageserver| format!("pageserver {}", pageserver.id));
        let tenants =
            self.tenants.iter().flat_map(|tenant| [format!("tenant {}", tenant.id), format!("tenant '{}'", tenant.name)]);
        let mut seen = BTreeSet::new();
        if let Some(twice) = pageservers.chain(tenants).find(|name| !seen.insert(name.clone())) {
            return Err(MapError::Twice(twice));
        }
        for tenant in &self.tenants {
            if let Some(pageserver) = tenant.placement().pageservers().find(|id| self.pageserver(*id).is_none()) {
                return Err(MapError::NoPageserver { tenant: tenant.name.clone(), pageserver });
            }
        }
        Ok(())
    }
}

impl Tenant {
    pub fn placement(&self) -> Placement {
        self.ranges[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"{"format":1,"pageservers":[{"id":1,"address":"127.0.0.1:1"},{"id":2,"address":"127.0.0.1:2"}],
        "tenants":[{"id":"01010101010101010101010101010101","name":"main","ranges":[{"number":3,"owner":2,"former":1}]}]}"#;

    #[test]
    fn a_map_survives_its_file() {
        let map = Map::decode(TEXT.as_bytes()).unwrap();
        let expected = Placement { number: PlacementNumber(3), owner: NodeId(2), next: None, former: Some(NodeId(1)) };
        assert_eq!(map.tenants[0].placement(), expected);
        assert_eq!(Map::decode(&map.encode()).unwrap(), map);
    }

    #[test]
    fn refuses_a_map_that_is_too_new_or_contradicts_itself() {
        for (old, new, why) in [
            (r#""format":1"#, r#""format":2"#, "it has format 2"),
            (r#"{"id":2"#, r#"{"id":1"#, "pageserver 1 twice"),
            (r#""owner":2"#, r#""owner":7"#, "placed on pageserver 7"),
            (r#""number":3"#, r#""number":65536"#, "65536"),
            ("]}]}", "]}", "EOF"),
        ] {
            let error = Map::decode(TEXT.replace(old, new).as_bytes()).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
