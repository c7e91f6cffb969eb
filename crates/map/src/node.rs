//! Writes the id of a pageserver as a JSON number.

use ironpage_layout::NodeId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub fn serialize<S: Serializer>(id: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
    id.0.serialize(serializer)
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<NodeId, D::Error> {
    u64::deserialize(deserializer).map(NodeId)
}

/// The same, or null.
pub mod option {
    use super::{Deserialize, Deserializer, NodeId, Serialize, Serializer};

    pub fn serialize<S: Serializer>(id: &Option<NodeId>, serializer: S) -> Result<S::Ok, S::Error> {
        id.map(|id| id.0).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<NodeId>, D::Error> {
        Ok(Option::<u64>::deserialize(deserializer)?.map(NodeId))
    }
}
