//! The pageserver's options for the cluster map.

use super::{Placements, twins};
use ironpage_auth::ForeignTrust;
use ironpage_io::{IoError, fs};
use ironpage_layout::bucket::Owner;
use ironpage_map::{FILE_NAME, Pageserver};
use ironpage_map_store::etcd::{EtcdStore, Url};
use ironpage_map_store::{FileStore, ReplicaError, Store};
use std::path::{Path, PathBuf};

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
        urls: Vec<Url>,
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
}

impl MapOptions {
    pub async fn open(self, dir: &Path) -> Result<Placements, PlacementError> {
        twins::refuse_running_twin(self.own).await?;
        let store: Box<dyn Store> = match self.store {
            StoreOptions::File(path) => Box::new(FileStore::new(path)),
            StoreOptions::Etcd { urls, trust, cluster } => Box::new(EtcdStore::new(urls, trust, &cluster.to_string())),
        };
        Placements::open(store, self.own, dir).await
    }
}

/// Call this before a start without a map.
pub async fn refuse_map_in(dir: &Path) -> Result<(), PlacementError> {
    let path = dir.join(FILE_NAME);
    if fs::exists(&path).await? { Err(PlacementError::MapExpected(path)) } else { Ok(()) }
}
