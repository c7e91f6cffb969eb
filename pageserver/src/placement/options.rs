//! The pageserver's options for the cluster map.

use super::{Placements, twins};
use ironpage_auth::ForeignTrust;
use ironpage_io::{IoError, fs};
use ironpage_layout::NodeId;
use ironpage_layout::bucket::Owner;
use ironpage_map::{FILE_NAME, Map, Pageserver};
use ironpage_map_store::etcd::{EtcdStore, Urls};
use ironpage_map_store::{FileStore, ReplicaError, Store};
use std::path::{Path, PathBuf};

/// The file in the data directory that has the id of the pageserver that last ran there with a map.
const ID_FILE: &str = "id";

#[derive(Clone, Debug)]
pub struct MapOptions {
    pub store: StoreOptions,
    /// This pageserver, with the addresses at which others reach it.
    pub own: Pageserver,
}

#[derive(Clone, Debug)]
pub enum StoreOptions {
    File(PathBuf),
    /// The cluster's name in the bucket is also its name in etcd.
    Etcd {
        urls: Urls,
        trust: Option<ForeignTrust>,
        cluster: Owner,
    },
}

/// Why a pageserver does not start with its map, or without one.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    #[error(transparent)]
    Io(#[from] IoError),
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error(
        "this pageserver has been part of a cluster with a map, and would take the tenants of the others for deleted: set `etcd` or `map` again. If it has all tenants, you can remove {} instead",
        .0.display()
    )]
    MapExpected(PathBuf),
    #[error(
        "pageserver {} runs already, at {}: give this one another id, and set advertise to this machine's address",
        .0.id, .0.address
    )]
    Twin(Pageserver),
    #[error(
        "this directory belongs to pageserver {id}, as {} says, and another one would discard its tenants: set `id` to {id} again, or give the new pageserver an empty directory",
        path.display()
    )]
    OtherId { id: NodeId, path: PathBuf },
}

impl MapOptions {
    pub async fn open(self, dir: &Path) -> Result<Placements, PlacementError> {
        twins::refuse_running_twin(self.own).await?;
        let (path, last_id) = (dir.join(ID_FILE), last_id(dir).await);
        if let Some(id) = last_id.filter(|id| *id != self.own.id) {
            return Err(PlacementError::OtherId { id, path });
        }
        let store: Box<dyn Store> = match self.store {
            StoreOptions::File(path) => Box::new(FileStore::new(path)),
            StoreOptions::Etcd { urls, trust, cluster } => Box::new(EtcdStore::new(urls, trust, &cluster.to_string())),
        };
        let placements = Placements::open(store, self.own, dir).await?;
        if last_id.is_none() {
            // A pageserver must start on a full disk too.
            let _ = fs::write_atomic(path, format!("{}\n", self.own.id).as_bytes()).await;
        }
        Ok(placements)
    }
}

/// `None` unless the directory's copy of the map lists that pageserver. So one that has never joined may still get another id.
async fn last_id(dir: &Path) -> Option<NodeId> {
    let id = NodeId(String::from_utf8(fs::read(dir.join(ID_FILE)).await.ok()?).ok()?.trim().parse().ok()?);
    Some(Map::decode(&fs::read(dir.join(FILE_NAME)).await.ok()?).ok()?.pageserver(id)?.id)
}

/// Call this before a start without a map.
pub async fn refuse_map_in(dir: &Path) -> Result<(), PlacementError> {
    let path = dir.join(FILE_NAME);
    if fs::exists(&path).await? { Err(PlacementError::MapExpected(path)) } else { Ok(()) }
}
