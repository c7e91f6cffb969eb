//! The scheduler's orders for the storage daemons of a machine, and that machine's answers.

use crate::machines::Secret;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// The part of a request to join that only a machine with storage sends.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct StorageApplication {
    /// The key of its daemons. The relay has another one, and so lacks their rights.
    pub public_key: Vec<u8>,
    /// The ids in the configuration files that it has already.
    pub safekeeper: Option<u64>,
    pub pageserver: Option<u64>,
    pub has_etcd: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StorageSettings {
    pub certificate: String,
    /// Further files for the daemons' directory of credentials, by name.
    pub files: BTreeMap<String, Secret>,
    /// `None` leaves the daemon as it is.
    pub safekeeper: Option<DaemonSettings>,
    pub pageserver: Option<DaemonSettings>,
    /// `None` stops etcd, and deletes its data.
    pub etcd: Option<EtcdSettings>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DaemonSettings {
    pub id: u64,
    /// It has left the cluster, and must stop.
    pub is_retired: bool,
    /// A daemon gets this address when it gets its id, and serves HTTP at the next port.
    pub listen: SocketAddr,
    /// Settings of its file. `None` removes one.
    pub values: BTreeMap<String, Option<Value>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Value {
    Text(String),
    List(Vec<String>),
    Number(i64),
    Flag(bool),
    /// The name of one of [`StorageSettings::files`].
    File(String),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EtcdSettings {
    /// Tells this etcd cluster from the earlier ones.
    pub name: String,
    pub client: SocketAddr,
    pub peer: SocketAddr,
    /// The peer addresses of all members.
    pub members: Vec<SocketAddr>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StorageState {
    /// The id of its safekeeper, once that would refuse an empty disk.
    pub safekeeper: Option<u64>,
    pub problems: Vec<String>,
    /// The kinds of its daemons that do not work, like `etcd`.
    #[serde(default)]
    pub down: BTreeSet<String>,
}
