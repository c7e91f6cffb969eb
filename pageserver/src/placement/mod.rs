//! This pageserver's part in a cluster with several (docs/internals/map-design.md).
//!
//! [`Placements`] says what the cluster map says. `step` decides what to do about a tenant's row, and `branches::placing` does it.
//! `coordinating` changes the rows, and `rebuild` makes a whole map. For a quick takeover, `secondary` downloads the layers of other
//! pageservers' tenants, and `budget` limits the WAL that a successor has to replay. `twins` finds a second process with the same id.
//! `safekeepers` shares the safekeeper list, and `reach` checks that this pageserver could serve a tenant.
//!
//! The map may be out of date, because safety does not depend on it. A pageserver without a map has all tenants.

pub(crate) mod budget;
pub(crate) mod coordinating;
mod options;
mod reach;
pub mod rebuild;
mod safekeepers;
pub(crate) mod secondary;
pub(crate) mod step;
mod twins;

pub use options::{MapOptions, PlacementError, StoreOptions, refuse_map_in};

use crate::branches::Branches;
use ironpage_io::spawn;
use ironpage_io::sync::{Notified, Watch};
use ironpage_io::time::{now, timeout};
use ironpage_layout::bucket::Generation;
use ironpage_layout::members::Roster;
use ironpage_layout::{NodeId, TenantId};
use ironpage_map::{Map, Pageserver, Placement, PlacementNumber, Tenant};
use ironpage_map_store::{Replica, ReplicaError, Store};
use secondary::Secondaries;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// How long a start, or a connection for an unknown tenant, waits for the newest map.
const REFRESH_WAIT: Duration = Duration::from_secs(1);

/// This is a handle: clones refer to the same map.
#[derive(Clone)]
pub struct Placements {
    shared: Rc<Shared>,
}

struct Shared {
    replica: Replica,
    /// The epoch of the map in which this process has entered its addresses. It does not do so again, so a removal lasts.
    registered_in: Cell<Option<u32>>,
    /// Whether it has seen its removal. It then stays out of a rebuilt map too.
    was_removed: Cell<bool>,
    /// Why the coordinator's last attempt has failed.
    obstacle: RefCell<Option<String>>,
    secondaries: Secondaries,
    claims: twins::Claims,
    reach: reach::Reach,
    /// The safekeeper list in this pageserver's file, unless all pageservers read that file.
    own_roster: Watch<Option<Rc<Roster>>>,
}

impl Placements {
    /// Follows the map in `store`. It begins with the copy in `dir` if the store is away.
    pub async fn open(store: Box<dyn Store>, own: Pageserver, dir: &Path) -> Result<Placements, PlacementError> {
        ironpage_io::fs::create_durable_dir(dir).await?;
        let (registered_in, was_removed, obstacle, secondaries, claims, reach) = Default::default();
        let (replica, own_roster) = (Replica::open(store, own, dir).await, Watch::new(None));
        let placements = Placements {
            shared: Rc::new(Shared { replica, registered_in, was_removed, obstacle, secondaries, claims, reach, own_roster }),
        };
        if let Ok(Err(error @ (ReplicaError::IdTaken(_) | ReplicaError::AddressTaken(_) | ReplicaError::TooNew { .. }))) =
            timeout(REFRESH_WAIT, placements.replica().refresh()).await
        {
            return Err(error.into());
        }
        let followed = placements.clone();
        drop(spawn(async move { followed.replica().follow().await }));
        Ok(placements)
    }

    /// Starts the background work of a pageserver that has a map.
    pub(crate) fn start(&self, branches: &Branches) {
        drop(spawn(coordinating::run(branches.clone(), self.clone())));
        drop(spawn(secondary::run(branches.clone(), self.clone())));
        drop(spawn(reach::run(branches.clone(), self.clone())));
        drop(spawn(budget::run(branches.clone(), self.clone())));
    }

    pub fn node(&self) -> NodeId {
        self.replica().own().id
    }

    pub fn replica(&self) -> &Replica {
        &self.shared.replica
    }

    pub(crate) fn secondaries(&self) -> &Secondaries {
        &self.shared.secondaries
    }

    pub(crate) fn reach(&self) -> &reach::Reach {
        &self.shared.reach
    }

    /// It is empty if this pageserver has not seen a map yet.
    pub fn map(&self) -> Rc<Map> {
        self.replica().map().unwrap_or_default()
    }

    pub fn has_map(&self) -> bool {
        self.replica().map().is_some()
    }

    /// Ready once the map has changed after this call.
    pub fn changed(&self) -> Notified {
        self.replica().changed()
    }

    /// Reads the newest map, unless that is slow or has just failed.
    pub(crate) async fn try_refresh(&self) {
        if self.replica().failure().is_none() {
            let _ = timeout(REFRESH_WAIT, self.replica().refresh()).await;
        }
    }

    /// `None` if the tenant has no row.
    pub fn of(&self, tenant: TenantId) -> Option<Placement> {
        self.replica().map()?.tenant(tenant).map(Tenant::placement)
    }

    /// Finds a row by the tenant's name, or else by its id.
    pub fn find(&self, name_or_id: &str) -> Option<Tenant> {
        self.replica().map()?.find(name_or_id).cloned()
    }

    /// The other pageservers that own a tenant.
    pub fn other_owners(&self) -> BTreeSet<NodeId> {
        self.map().tenants().map(|tenant| tenant.placement().owner).filter(|owner| *owner != self.node()).collect()
    }

    /// The number and the address of a pageserver, for messages.
    pub fn in_words(&self, node: NodeId) -> String {
        let address = self.map().pageserver(node).map(|it| format!(" at {}", it.address));
        format!("pageserver {node}{}", address.unwrap_or_default())
    }

    /// The message of a pageserver that finds no map, and cannot make the first one.
    fn no_map_in_words(&self) -> String {
        format!(
            "{} has no cluster map, and this pageserver does not have the cluster's tenants. Check that bucket_owner is that of \
             the pageserver that has them, and give that one the same setting for the map. If the map is lost, run `ironpage pageserver rebuild-map`",
            self.replica().store_name()
        )
    }

    fn has_registered_in(&self, map: &Map) -> bool {
        self.shared.registered_in.get() == Some(map.version.epoch) || self.shared.was_removed.get()
    }

    fn is_removed_from(&self, map: &Map) -> bool {
        self.has_registered_in(map) && map.pageserver(self.node()).is_none()
    }

    /// Call this whenever this process has got a tenant's generation.
    pub(crate) fn note_claim(&self, tenant: TenantId, generation: Generation) {
        self.shared.claims.note(tenant, PlacementNumber::of(generation), now());
    }

    /// Set while another process keeps taking this pageserver's tenants.
    pub(crate) fn twin_problem(&self) -> Option<String> {
        self.shared.claims.show_a_twin(now()).then(|| {
            format!(
                "another process keeps taking this pageserver's tenants. Look for a second pageserver with id {}, or one without the \
                 setting `etcd`. Stop that one and empty its directory, and leave this one's directory alone",
                self.node()
            )
        })
    }

    /// Why this pageserver cannot read or change the map.
    pub(crate) fn problem(&self) -> Option<String> {
        let of_store = self.replica().failure().filter(|it| self.has_map() || !matches!(it, ReplicaError::Lost { .. }));
        let is_removed = self.is_removed_from(&self.map());
        let removed = || "this pageserver was removed from the cluster map. Stop it, or restart it to add it again".to_string();
        of_store.map(|error| error.to_string()).or_else(|| self.shared.obstacle.borrow().clone()).or(is_removed.then(removed))
    }
}

/// A claim under this placement gets a generation above the first, and at most the second. Without a map it may get any.
pub(crate) fn generations(placement: Option<PlacementNumber>) -> (Generation, Generation) {
    placement.map_or((Generation(0), Generation(u32::MAX)), PlacementNumber::generations)
}
