//! All timelines of a pageserver, and the directories they live in: `DIR/<tenant>/<timeline>/`.

use super::{Above, Import, OnDamage, Timeline, TimelineError};
use crate::layers::LayerCaches;
use crate::store::{Ancestor, MANIFEST_NAME, SharedLimits, Store, StoreConfig, StoreError, TimelineRecord};
use crate::worker::Worker;
use ironpage_daemon::{info, warn};
use ironpage_io::fs;
use ironpage_io::time::sleep;
use ironpage_layout::{TenantId, TimelineId};
use std::cell::RefCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// What all timelines share.
#[derive(Clone)]
pub struct TimelinesConfig {
    pub dir: PathBuf,
    pub store: StoreConfig,
}

pub(super) type Name = (TenantId, TimelineId);

/// The reason in the error if a shutdown interrupts an operation.
pub(super) const GOING_DOWN: &str = "the pageserver is going down";
/// Time between two looks whether a creation or a deletion has ended.
const CLAIM_PAUSE: Duration = Duration::from_millis(10);

/// The timelines that a start expects.
#[derive(Clone, Debug)]
pub enum Known {
    /// All timelines in the directory.
    All,
    /// All timelines of one tenant. Those of others are not opened.
    Of(TenantId),
    /// The timelines that the metadata names.
    These {
        keep: BTreeSet<(TenantId, TimelineId)>,
        /// These were being created or deleted when the last process ended, so they are removed unless others read them.
        remove: BTreeSet<(TenantId, TimelineId)>,
    },
}

impl Known {
    fn wants_gone(&self, name: &(TenantId, TimelineId)) -> bool {
        matches!(self, Known::These { remove, .. } if remove.contains(name))
    }

    fn names(&self, name: &(TenantId, TimelineId)) -> bool {
        matches!(self, Known::These { keep, .. } if keep.contains(name))
    }

    fn has(&self, name: &(TenantId, TimelineId)) -> bool {
        self.names(name) || matches!(self, Known::All | Known::Of(_))
    }
}

/// The timelines of this pageserver. This is a handle: clones refer to the same timelines.
#[derive(Clone)]
pub struct Timelines {
    shared: Rc<Shared>,
}

pub(super) struct Shared {
    pub config: TimelinesConfig,
    pub worker: Worker,
    /// Limits for all stores together.
    pub limits: SharedLimits,
    open: RefCell<BTreeMap<Name, Rc<Timeline>>>,
    /// Timelines that are being created or deleted. New branches have their ancestor here.
    claimed: RefCell<BTreeMap<Name, Option<TimelineId>>>,
}

impl Timelines {
    /// Opens the timelines in the directory, and removes what interrupted imports and creations of branches have left there.
    pub async fn open(config: TimelinesConfig, worker: Worker, known: Known) -> Result<Timelines, TimelineError> {
        let limits = SharedLimits::new(&config.store);
        let shared = Shared { config, worker, limits, open: RefCell::default(), claimed: RefCell::default() };
        let timelines = Timelines { shared: Rc::new(shared) };
        let dir = &timelines.shared.config.dir;
        for tenant in if let Known::Of(tenant) = known { vec![tenant] } else { ids(dir).await? } {
            timelines.open_tenant(tenant, &known).await?.into_iter().for_each(|timeline| timelines.add(timeline));
        }
        timelines.limits().grow_at_once();
        Ok(timelines)
    }

    /// Opens one tenant's timelines. Nobody else finds them before [`Timelines::add`].
    pub(crate) async fn open_tenant(&self, tenant: TenantId, known: &Known) -> Result<Vec<Rc<Timeline>>, TimelineError> {
        let tenant_dir = self.shared.config.dir.join(tenant.to_string());
        let (mut stores, mut going) = (BTreeMap::new(), BTreeSet::new());
        for timeline in ids::<TimelineId>(&tenant_dir).await? {
            let timeline_dir = tenant_dir.join(timeline.to_string());
            if known.wants_gone(&(tenant, timeline)) {
                going.insert(timeline);
                continue;
            }
            // A complete timeline is never removed only because the metadata does not name it. The metadata itself may have
            // been lost.
            if !known.has(&(tenant, timeline)) && fs::exists(timeline_dir.join(MANIFEST_NAME)).await? {
                return Err(TimelineError::Unknown { path: timeline_dir.join(MANIFEST_NAME) });
            }
            // A timeline that the metadata names was complete once, so it is not the result of an interrupted creation.
            if known.names(&(tenant, timeline)) && !fs::exists(timeline_dir.join(MANIFEST_NAME)).await? {
                return Err(StoreError::NoManifest { dir: timeline_dir }.into());
            }
            if let Some(store) = self.open_store(&timeline_dir).await? {
                stores.insert(timeline, store);
            }
        }
        let mut bases: Vec<Ancestor> = stores.values().filter_map(Store::base).collect();
        while let Some(Ancestor { timeline, .. }) = bases.pop() {
            if going.remove(&timeline) {
                let store = self.open_complete_store(&self.dir_of((tenant, timeline))).await?;
                bases.extend(store.base());
                stores.insert(timeline, store);
            }
        }
        for dir in going.into_iter().map(|timeline| self.dir_of((tenant, timeline))) {
            warn!("{}: it was being made or deleted when the process ended; removing it", dir.display());
            remove_dir(&dir).await?;
        }
        self.open_stores(stores, if let Known::These { .. } = known { OnDamage::Open } else { OnDamage::Fail }).await
    }

    async fn open_complete_store(&self, dir: &Path) -> Result<Store, StoreError> {
        let store = Store::open(dir, self.shared.config.store.clone()).await?;
        store.share_limits(&self.shared.limits);
        Ok(store)
    }

    async fn open_store(&self, dir: &Path) -> Result<Option<Store>, TimelineError> {
        match self.open_complete_store(dir).await {
            Ok(store) => Ok(Some(store)),
            Err(StoreError::NoManifest { .. }) => {
                warn!("{}: its creation never ended, or its deletion did not; removing it", dir.display());
                remove_dir(dir).await?;
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Opens the timelines of a tenant's stores, ancestors first.
    async fn open_stores(
        &self,
        mut stores: BTreeMap<TimelineId, Store>,
        on_damage: OnDamage,
    ) -> Result<Vec<Rc<Timeline>>, TimelineError> {
        let opened = RefCell::new(BTreeMap::<TimelineId, Rc<Timeline>>::new());
        while !stores.is_empty() {
            let open = |ancestor: Option<Ancestor>| opened.borrow().get(&ancestor?.timeline).cloned();
            let is_next = |store: &Store| {
                let waits_for_parent = store.timeline().ancestor.is_some_and(|parent| stores.contains_key(&parent.timeline));
                !waits_for_parent && (store.base().is_none() || open(store.base()).is_some())
            };
            let next: Vec<TimelineId> = stores.iter().filter(|(_, store)| is_next(store)).map(|(id, _)| *id).collect();
            if next.is_empty() {
                // The ancestors of the remaining stores are missing, or form a circle.
                let (timeline, store) = stores.pop_first().unwrap_or_else(|| unreachable!("the loop's condition"));
                let ancestor = store.base().map_or(timeline, |base| base.timeline);
                return Err(StoreError::NoAncestor { timeline, ancestor }.into());
            }
            for id in next {
                let Some(store) = stores.remove(&id) else { continue };
                let above = Above { parent: open(store.timeline().ancestor), base: open(store.base()) };
                if let Some(base) = &above.base {
                    store.set_base(base.store().clone())?;
                }
                let timeline = Timeline::open(store, self.shared.worker.clone(), above, on_damage).await?;
                info!("timeline {id} ({}) is open at {}", timeline.record().name, timeline.store().last_record_lsn());
                opened.borrow_mut().insert(id, timeline);
            }
        }
        Ok(opened.into_inner().into_values().collect())
    }

    pub(crate) fn add(&self, timeline: Rc<Timeline>) {
        self.shared.open.borrow_mut().insert((timeline.tenant(), timeline.id()), timeline);
    }

    /// Takes back [`Timelines::add`]. The files stay.
    pub(crate) async fn close(&self, timeline: &Timeline) {
        self.shared.open.borrow_mut().remove(&(timeline.tenant(), timeline.id()));
        timeline.store().close().await;
    }

    /// Closes the timelines of a tenant that moves away. Their files stay, and nothing writes to them once this has returned.
    pub(crate) async fn close_tenant(&self, tenant: TenantId) {
        while self.shared.claimed.borrow().keys().any(|name| name.0 == tenant) {
            sleep(CLAIM_PAUSE).await;
        }
        let timelines = self.of_tenant(tenant);
        for timeline in &timelines {
            self.shared.open.borrow_mut().remove(&(tenant, timeline.id()));
            timeline.set_detached();
        }
        for timeline in &timelines {
            timeline.store().close().await;
        }
        for timeline in &timelines {
            timeline.store().release();
            timeline.wait_for_parts().await;
        }
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Prevents others from creating or deleting this timeline until [`Timelines::release`].
    pub(super) fn claim(&self, name: Name, ancestor: Option<TimelineId>) -> Result<(), TimelineError> {
        match self.shared.claimed.borrow_mut().entry(name) {
            Entry::Occupied(_) => Err(TimelineError::Busy { timeline: name.1 }),
            Entry::Vacant(vacant) => {
                vacant.insert(ancestor);
                Ok(())
            }
        }
    }

    pub(super) fn release(&self, name: Name) {
        self.shared.claimed.borrow_mut().remove(&name);
    }

    pub(super) fn dir_of(&self, (tenant, timeline): Name) -> PathBuf {
        self.shared.config.dir.join(tenant.to_string()).join(timeline.to_string())
    }

    pub fn get(&self, tenant: TenantId, timeline: TimelineId) -> Option<Rc<Timeline>> {
        self.shared.open.borrow().get(&(tenant, timeline)).cloned()
    }

    /// Whether the timeline is open, or is being created or deleted.
    pub fn is_there(&self, tenant: TenantId, timeline: TimelineId) -> bool {
        let name = (tenant, timeline);
        self.shared.open.borrow().contains_key(&name) || self.shared.claimed.borrow().contains_key(&name)
    }

    pub fn all(&self) -> Vec<Rc<Timeline>> {
        self.shared.open.borrow().values().cloned().collect()
    }

    pub fn of_tenant(&self, tenant: TenantId) -> Vec<Rc<Timeline>> {
        let range = (tenant, TimelineId([0; 16]))..=(tenant, TimelineId([0xff; 16]));
        self.shared.open.borrow().range(range).map(|(_, timeline)| timeline.clone()).collect()
    }

    pub fn worker(&self) -> &Worker {
        &self.shared.worker
    }

    pub fn config(&self) -> &TimelinesConfig {
        &self.shared.config
    }

    pub fn store_config(&self) -> &StoreConfig {
        &self.shared.config.store
    }

    pub fn limits(&self) -> &SharedLimits {
        &self.shared.limits
    }

    pub fn caches(&self) -> &LayerCaches {
        self.shared.limits.caches()
    }

    /// The branches whose base is this timeline, in order, including those that are being created.
    pub fn children(&self, tenant: TenantId, timeline: TimelineId) -> Vec<TimelineId> {
        let claimed = self.shared.claimed.borrow();
        let open = self.shared.open.borrow();
        let being_made = claimed.iter().filter(|(name, ancestor)| name.0 == tenant && **ancestor == Some(timeline));
        let there = open
            .values()
            .filter(|child| child.tenant() == tenant && child.store().base().is_some_and(|base| base.timeline == timeline));
        let children: BTreeSet<TimelineId> = being_made.map(|(name, _)| name.1).chain(there.map(|child| child.id())).collect();
        children.into_iter().collect()
    }

    /// Begins an import. `None` if the timeline exists already with the same properties.
    pub async fn import(&self, record: TimelineRecord) -> Result<Option<Import>, TimelineError> {
        if let Some(there) = self.get(record.tenant, record.timeline) {
            return match difference(there.record(), &record) {
                None => Ok(None),
                Some(what) => Err(TimelineError::Exists { tenant: record.tenant, timeline: record.timeline, what }),
            };
        }
        Import::begin(self.clone(), record).await.map(Some)
    }

    /// Deletes a timeline, and its directory durably. Waits and reads in progress fail, and the timeline's receiver stops. It is
    /// no error if there is no such timeline, so that a deletion can be repeated. Refused while the timeline is the base of
    /// others.
    pub async fn delete(&self, tenant: TenantId, timeline: TimelineId) -> Result<(), TimelineError> {
        let name = (tenant, timeline);
        let children = self.children(tenant, timeline);
        if !children.is_empty() {
            return Err(TimelineError::HasChildren { timeline, children });
        }
        self.claim(name, None)?;
        // This runs in a task of its own, so that the deletion does not stop half-way if the caller is dropped.
        let timelines = self.clone();
        let deletion = ironpage_io::spawn(async move {
            let result = timelines.delete_claimed(name).await;
            timelines.release(name);
            result
        });
        deletion.await.unwrap_or_else(|_| Err(TimelineError::Unavailable { timeline, why: GOING_DOWN.into() }))
    }

    async fn delete_claimed(&self, name: Name) -> Result<(), TimelineError> {
        let there = self.shared.open.borrow_mut().remove(&name);
        if let Some(timeline) = &there {
            timeline.set_deleted();
            timeline.store().close().await;
            timeline.store().release();
            timeline.wait_for_parts().await;
            info!("timeline {} ({}) is deleted", name.1, timeline.record().name);
        }
        let dir = self.dir_of(name);
        if fs::exists(&dir).await? {
            remove_dir(&dir).await?;
        }
        Ok(())
    }
}

/// Removes a timeline's directory durably. The manifest goes first, so that after a crash the next start removes the rest.
pub(super) async fn remove_dir(dir: &Path) -> Result<(), TimelineError> {
    let manifest = dir.join(MANIFEST_NAME);
    if fs::exists(&manifest).await? {
        fs::remove_file(&manifest).await?;
        fs::sync_dir(dir).await?;
    }
    fs::remove_dir_all(dir).await?;
    if let Some(tenant) = dir.parent() {
        fs::sync_dir(tenant).await?;
    }
    Ok(())
}

/// Makes an empty directory for a timeline's store, and removes what an interrupted creation has left there. The store makes the
/// directory durable in the tenant's directory. The caller must make the tenant's directory durable.
pub(super) async fn new_dir(dir: &Path) -> Result<(), TimelineError> {
    if fs::exists(dir).await? {
        remove_dir(dir).await?;
    }
    Ok(fs::create_dir_all(dir).await?)
}

/// The entries of a directory that are ids. Other entries are ignored.
async fn ids<T: std::str::FromStr>(dir: &Path) -> Result<Vec<T>, TimelineError> {
    Ok(fs::read_dir(dir).await?.iter().filter_map(|name| name.parse().ok()).collect())
}

/// The first property in which two timelines differ.
fn difference(one: &TimelineRecord, other: &TimelineRecord) -> Option<&'static str> {
    [
        ("name", one.name != other.name),
        ("system identifier", one.system_id != other.system_id),
        ("Postgres version", one.postgres_version / 10_000 != other.postgres_version / 10_000),
        ("start LSN", one.start_lsn != other.start_lsn),
    ]
    .into_iter()
    .find_map(|(what, differs)| differs.then_some(what))
}
