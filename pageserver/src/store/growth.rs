//! Gives each tenant its cores: one at first, and more as it grows. All its stores have the same ones, because a branch reads the
//! same keys in its bases.

use super::{Placement, SharedLimits, Store};
use ironpage_daemon::info;
use ironpage_io::cores::{self, CoreId};
use ironpage_io::yield_now;
use ironpage_layout::TenantId;
use std::collections::BTreeMap;

impl SharedLimits {
    /// The placement of the store's tenant. A new tenant goes to the core that is the home of the fewest. The first core comes
    /// last, because it also works for all tenants.
    pub(super) fn placement_of(&self, store: &Store) -> Placement {
        if cores::count() == 1 {
            return Placement::FIRST;
        }
        let (mut placements, tenant) = (self.placements.borrow_mut(), store.timeline().tenant);
        if let Some(placement) = placements.get(&tenant) {
            return *placement;
        }
        let tenants = |core: &CoreId| (placements.values().filter(|of| of.home() == *core).count(), *core == CoreId::FIRST);
        let small = Placement::new(cores::all().min_by_key(tenants).unwrap_or(CoreId::FIRST), 1, cores::count());
        *placements.entry(tenant).or_insert(small.grown(0, store.inner.config.bytes_per_core))
    }

    /// Gives more cores to the tenants that have grown, as far as that needs no flush. Returns the stores that need one.
    pub fn grow_at_once(&self) -> Vec<Store> {
        let (mut stores, mut sizes) = (self.stores(), BTreeMap::<TenantId, (u64, u64)>::new());
        for store in &stores {
            let size = sizes.entry(store.timeline().tenant).or_insert((0, store.inner.config.bytes_per_core));
            size.0 += store.disk_bytes() + store.memory_bytes() as u64;
        }
        self.placements.borrow_mut().retain(|tenant, placement| {
            let Some((bytes, bytes_per_core)) = sizes.get(tenant) else { return false };
            let grown = placement.grown(*bytes, *bytes_per_core);
            if std::mem::replace(placement, grown) != grown {
                info!("tenant {tenant} has {} MiB, and gets {} cores", bytes >> 20, grown.count());
            }
            true
        });
        stores.retain(|store| !store.try_to_place(self.placement_of(store)));
        stores
    }

    /// Gives more cores to the tenants that have grown. A store that cannot be flushed keeps its cores until a later call.
    pub async fn grow(&self) {
        for store in self.grow_at_once() {
            store.move_to(self.placement_of(&store)).await;
            yield_now().await;
        }
    }
}
