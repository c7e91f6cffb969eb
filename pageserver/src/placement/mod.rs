//! What the cluster map says about this pageserver's tenants. `step` decides what to do about it, and `branches::placing` does it.
//!
//! The map may be out of date, because safety does not depend on it (docs/internals/map-design.md). A pageserver without a map has
//! all tenants. One with a map also keeps the tenants that have no row, so it loses nothing if the map does.

pub(crate) mod step;

use ironpage_daemon::warn;
use ironpage_io::sync::{Notified, Notify};
use ironpage_io::time::sleep;
use ironpage_io::{IoError, fs};
use ironpage_layout::bucket::Generation;
use ironpage_layout::{NodeId, TenantId};
use ironpage_map::{Map, MapError, Pageserver, Placement, PlacementNumber, Tenant};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// Time between two reads of the map's file.
const READ_PERIOD: Duration = Duration::from_millis(250);

/// This is a handle: clones refer to the same map.
#[derive(Clone)]
pub struct Placements {
    node: NodeId,
    shared: Rc<Shared>,
}

#[derive(Default)]
struct Shared {
    pageservers: RefCell<Vec<Pageserver>>,
    tenants: RefCell<BTreeMap<TenantId, Tenant>>,
    names: RefCell<BTreeMap<String, TenantId>>,
    changed: Notify,
}

/// Why the map's file cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    #[error("cannot read the cluster map: {0}")]
    Io(#[from] IoError),
    #[error("the cluster map {} is wrong: {error}", path.display())]
    Wrong { path: PathBuf, error: MapError },
}

impl Placements {
    /// An empty map, for the pageserver `node`.
    pub fn new(node: NodeId) -> Placements {
        Placements { node, shared: Rc::default() }
    }

    /// Reads the map in `path`, now and whenever it changes. If a later read fails, the last good map stays.
    pub async fn watch(node: NodeId, path: &Path) -> Result<Placements, PlacementError> {
        let (placements, path, mut last) = (Placements::new(node), path.to_path_buf(), None);
        placements.read(&path, &mut last).await?;
        let watched = placements.clone();
        drop(ironpage_io::spawn(async move {
            let mut said = String::new();
            loop {
                sleep(READ_PERIOD).await;
                match watched.read(&path, &mut last).await {
                    Ok(()) => said.clear(),
                    Err(error) if std::mem::replace(&mut said, error.to_string()) != said => warn!("{error}; the last one stays"),
                    Err(_) => {}
                }
            }
        }));
        Ok(placements)
    }

    /// `last` has the bytes of the present map.
    async fn read(&self, path: &Path, last: &mut Option<Vec<u8>>) -> Result<(), PlacementError> {
        let bytes = fs::read(path).await?;
        if last.as_ref() != Some(&bytes) {
            self.set(Map::decode(&bytes).map_err(|error| PlacementError::Wrong { path: path.into(), error })?);
            *last = Some(bytes);
        }
        Ok(())
    }

    pub fn set(&self, Map { pageservers, tenants }: Map) {
        self.shared.pageservers.replace(pageservers);
        self.shared.names.replace(tenants.iter().map(|tenant| (tenant.name.clone(), tenant.id)).collect());
        self.shared.tenants.replace(tenants.into_iter().map(|tenant| (tenant.id, tenant)).collect());
        self.shared.changed.notify_all();
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Ready once the map has been replaced after this call.
    pub fn changed(&self) -> Notified {
        self.shared.changed.notified()
    }

    /// `None` if the tenant has no row.
    pub fn of(&self, tenant: TenantId) -> Option<Placement> {
        self.shared.tenants.borrow().get(&tenant).map(Tenant::placement)
    }

    /// Finds a row by the tenant's name, or else by its id.
    pub fn find(&self, name_or_id: &str) -> Option<Tenant> {
        let id = self.shared.names.borrow().get(name_or_id).copied().or_else(|| name_or_id.parse().ok())?;
        self.shared.tenants.borrow().get(&id).cloned()
    }

    /// The tenants that have a row.
    pub fn tenants(&self) -> BTreeSet<TenantId> {
        self.shared.tenants.borrow().keys().copied().collect()
    }

    /// The other pageservers that own a tenant.
    pub fn other_owners(&self) -> BTreeSet<NodeId> {
        self.shared.tenants.borrow().values().map(|tenant| tenant.placement().owner).filter(|owner| *owner != self.node).collect()
    }

    /// The number and the address of a pageserver, for messages.
    pub fn in_words(&self, node: NodeId) -> String {
        let address = self.shared.pageservers.borrow().iter().find(|it| it.id == node).map(|it| format!(" at {}", it.address));
        format!("pageserver {node}{}", address.unwrap_or_default())
    }
}

/// A claim under this placement gets a generation above the first, and at most the second. Without a map it may get any.
pub(crate) fn generations(placement: Option<PlacementNumber>) -> (Generation, Generation) {
    placement.map_or((Generation(0), Generation(u32::MAX)), PlacementNumber::generations)
}
