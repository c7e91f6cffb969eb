//! Keeps copies of the layers of other pageservers' tenants, so that these are served from this disk right after a move.
//!
//! The copies are in `DIR/secondary/TENANT/TIMELINE/layers`. They are only a cache: the bucket has them all, and nothing here
//! writes to it. The owners' heartbeats say when a tenant has new layers, so a sleeping tenant costs no requests.

use super::Placements;
use crate::branches::Branches;
use crate::layers::verify;
use crate::mirror::contents::{Contents, Loaded};
use crate::mirror::{BucketConfig, MirrorError};
use crate::room;
use ironpage_bucket::Bytes;
use ironpage_daemon::warn;
use ironpage_io::futures::{First, race};
use ironpage_io::sched::Class;
use ironpage_io::sync::{Notify, Permits};
use ironpage_io::time::{Instant, now, sleep, timeout};
use ironpage_io::{IoError, JoinHandle, fs, spawn};
use ironpage_layout::bucket::{Generation, Item, LayerName};
use ironpage_layout::layer::manifest::Manifest;
use ironpage_layout::layer::{LAYERS_NAME, LayerRecord, MANIFEST_NAME};
use ironpage_layout::{TenantId, TimelineId};
use ironpage_map::{Holding, Placement};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

const DIR_NAME: &str = "secondary";
/// Time between two reads of the heartbeats, and between two attempts for a tenant.
const PERIOD: Duration = Duration::from_secs(5);
/// Time between two downloads of a damaged layer, unless a move waits for it.
const DAMAGE_PAUSE: Duration = Duration::from_secs(60);
/// Time between two looks at the rows, and some more for each row.
const LOOK_PAUSE: Duration = Duration::from_millis(10);
const PAUSE_PER_TENANT: Duration = Duration::from_micros(50);
/// Number of tenants that are downloaded at the same time. As many more may be because a move waits for them.
const TENANTS_MAX: usize = 4;
/// Copies are deleted below the first multiple of the disk's reserve, which is before own layers are evicted. They are downloaded
/// only above the second.
const YIELD_RESERVES: u64 = 3;
const DOWNLOAD_RESERVES: u64 = 4;
/// The pageserver may be set to have no reserve.
const RESERVE_BYTES_MIN: u64 = 64 << 20;

/// The generation and the sequence of a tenant's newest inventory, if a heartbeat has named it.
type Heard = Option<(Generation, u64)>;

pub struct Secondaries {
    copies: RefCell<BTreeMap<TenantId, Rc<Cached>>>,
    permits: Permits,
    urgent_permits: Permits,
}

#[derive(Default)]
struct Cached {
    /// The inventory that the heartbeats named before the last complete download began.
    warm_for: Cell<Option<Heard>>,
    heard: Cell<Heard>,
    is_urgent: Cell<bool>,
    bytes: Cell<u64>,
    /// The layers of the last inventory that was read. Some may have no file.
    layers: RefCell<Vec<(TimelineId, LayerRecord)>>,
    obstacle: RefCell<Option<String>>,
    news: Notify,
}

impl Default for Secondaries {
    fn default() -> Secondaries {
        Secondaries { copies: RefCell::default(), permits: Permits::new(TENANTS_MAX), urgent_permits: Permits::new(TENANTS_MAX) }
    }
}

impl Secondaries {
    /// Whether a download has ended. A busy tenant always has newer layers, so a move does not wait for those.
    pub fn is_warm(&self, tenant: TenantId) -> bool {
        self.copies.borrow().get(&tenant).is_some_and(|copy| copy.warm_for.get().is_some())
    }

    pub fn warm_count(&self) -> usize {
        self.copies.borrow().values().filter(|copy| copy.warm_for.get().is_some()).count()
    }

    pub fn bytes(&self) -> u64 {
        self.copies.borrow().values().map(|copy| copy.bytes.get()).sum()
    }

    pub fn tenants(&self) -> Vec<TenantId> {
        self.copies.borrow().keys().copied().collect()
    }

    /// The layers of which this disk may have a copy.
    pub fn layers(&self, tenant: TenantId) -> Vec<(TimelineId, LayerRecord)> {
        self.copies.borrow().get(&tenant).map(|copy| copy.layers.borrow().clone()).unwrap_or_default()
    }

    /// Why downloads fail.
    pub fn obstacles(&self) -> Vec<(TenantId, String)> {
        self.copies.borrow().iter().filter_map(|(tenant, copy)| Some((*tenant, copy.obstacle.borrow().clone()?))).collect()
    }
}

fn dir_of(data_dir: &Path, tenant: TenantId) -> PathBuf {
    data_dir.join(DIR_NAME).join(tenant.to_string())
}

/// Where the copy of a layer is, if there is one.
pub fn path_of(data_dir: &Path, (tenant, timeline): (TenantId, TimelineId), layer: &LayerRecord) -> PathBuf {
    dir_of(data_dir, tenant).join(timeline.to_string()).join(LAYERS_NAME).join(layer.file_name())
}

/// Turns the directory of a detached tenant into its copy. The next download removes all but the layers that the bucket has.
pub async fn keep(data_dir: &Path, tenant: TenantId) -> Result<(), IoError> {
    fs::create_dir_all(data_dir.join(DIR_NAME)).await?;
    remove(data_dir, tenant).await?;
    fs::rename(data_dir.join(tenant.to_string()), dir_of(data_dir, tenant)).await
}

/// Moves the copies into the directory of a tenant that was just recovered, and is not open yet. A layer that does not get there
/// is read from the bucket.
pub async fn adopt(data_dir: &Path, tenant: TenantId) -> Result<(), IoError> {
    for timeline in names_in(&dir_of(data_dir, tenant)).await?.iter().filter_map(|name| name.parse::<TimelineId>().ok()) {
        let dir = data_dir.join(tenant.to_string()).join(timeline.to_string());
        let manifest = fs::read(dir.join(MANIFEST_NAME)).await.ok().and_then(|bytes| Manifest::decode(&bytes).ok());
        for layer in manifest.iter().flat_map(|manifest| &manifest.layers) {
            let (copy, path) = (path_of(data_dir, (tenant, timeline), layer), dir.join(LAYERS_NAME).join(layer.file_name()));
            if has_length(&copy, layer).await && !fs::exists(&path).await? {
                fs::rename(copy, path).await?;
            }
        }
    }
    remove(data_dir, tenant).await
}

async fn remove(data_dir: &Path, tenant: TenantId) -> Result<(), IoError> {
    let dir = dir_of(data_dir, tenant);
    if fs::exists(&dir).await? { fs::remove_dir_all(dir).await } else { Ok(()) }
}

async fn has_length(path: &Path, layer: &LayerRecord) -> bool {
    fs::stat(path).await.is_ok_and(|stat| stat.length == layer.file_length)
}

/// Empty if the directory does not exist.
async fn names_in(dir: &Path) -> Result<Vec<String>, IoError> {
    fs::read_dir(dir).await.or_else(|error| if error.is_not_found() { Ok(Vec::new()) } else { Err(error) })
}

/// Gives each tenant whose secondary this is a task, and removes the other copies, for ever.
pub async fn run(branches: Branches, placements: Placements) {
    let Some(bucket) = branches.timelines().store_config().bucket.clone() else { return };
    let keeper = Rc::new(Keeper { branches, placements, bucket });
    let (mut tasks, mut tended_at) = (BTreeMap::new(), None::<Instant>);
    let looks = async {
        loop {
            let changed = keeper.placements.changed();
            let is_waiting = keeper.assign(&mut tasks);
            if tended_at.is_none_or(|at| at.elapsed() >= PERIOD) {
                if let Err(error) = keeper.make_room().await {
                    warn!("cannot remove the layers of a secondary: {error}");
                }
                tended_at = Some(now());
            }
            let _ = timeout(if is_waiting { PERIOD / 50 } else { PERIOD }, changed).await;
            sleep(LOOK_PAUSE + PAUSE_PER_TENANT * keeper.placements.map().tenants().count() as u32).await;
        }
    };
    race(looks, keeper.listen()).await;
}

struct Keeper {
    branches: Branches,
    placements: Placements,
    bucket: BucketConfig,
}

impl Keeper {
    /// Returns whether a tenant waits for its detach, after which this pageserver is its secondary.
    fn assign(self: &Rc<Self>, tasks: &mut BTreeMap<TenantId, JoinHandle<()>>) -> bool {
        let (map, own, mut wanted, mut is_waiting) = (self.placements.map(), self.placements.node(), BTreeMap::new(), false);
        for tenant in map.tenants().filter(|tenant| tenant.placement().secondary == Some(own)) {
            match self.branches.holding(tenant.id) {
                Holding::Nothing | Holding::Warm => _ = wanted.insert(tenant.id, tenant.placement().is_ordered),
                _ => is_waiting = true,
            }
        }
        let copies = &mut *self.placements.secondaries().copies.borrow_mut();
        tasks.extract_if(.., |tenant, _| !wanted.contains_key(tenant)).for_each(|(_, task)| task.abort());
        copies.retain(|tenant, _| wanted.contains_key(tenant));
        for (tenant, is_ordered) in wanted {
            let copy = copies.entry(tenant).or_default();
            if copy.is_urgent.replace(is_ordered) != is_ordered {
                copy.news.notify_all();
            }
            tasks.entry(tenant).or_insert_with(|| spawn(self.clone().keep_warm(tenant, copy.clone())));
        }
        is_waiting
    }

    /// Passes on what the owners' heartbeats say, for ever.
    async fn listen(&self) {
        loop {
            sleep(PERIOD).await;
            let copies = &self.placements.secondaries().copies;
            if copies.borrow().is_empty() || !self.is_useful() {
                continue;
            }
            // The owners report a bucket that fails.
            let Ok(Some(heartbeat)) = self.bucket.bucket.heartbeat(self.bucket.owner).await else { continue };
            for published in heartbeat.inventories {
                let heard = Some((published.generation, published.sequence));
                if let Some(copy) = copies.borrow().get(&published.tenant).filter(|copy| copy.heard.replace(heard) != heard) {
                    copy.news.notify_all();
                }
            }
        }
    }

    /// A copy on the bucket's own disk would be of no use.
    fn is_useful(&self) -> bool {
        room::evicts(self.branches.timelines().store_config())
    }

    async fn keep_warm(self: Rc<Self>, tenant: TenantId, copy: Rc<Cached>) {
        let secondaries = self.placements.secondaries();
        loop {
            let (news, heard) = (copy.news.notified(), copy.heard.get());
            if copy.warm_for.get() == Some(heard) {
                news.await;
                continue;
            }
            let permits = if copy.is_urgent.get() { &secondaries.urgent_permits } else { &secondaries.permits };
            let First::Left(permit) = race(permits.take(), news).await else { continue };
            let result = Box::pin(self.download_all(tenant, &copy)).await;
            drop(permit);
            copy.obstacle.replace(result.as_ref().err().map(|error| format!("its layers cannot be downloaded: {error}")));
            match result {
                Ok(()) => copy.warm_for.set(Some(heard)),
                // The owner may have the only intact copy, so no planned move may begin.
                Err(MirrorError::DamagedObject { .. }) => {
                    copy.warm_for.take();
                    let _ = timeout(if copy.is_urgent.get() { PERIOD } else { DAMAGE_PAUSE }, copy.news.notified()).await;
                }
                Err(_) => sleep(PERIOD).await,
            }
        }
    }

    async fn download_all(&self, tenant: TenantId, copy: &Cached) -> Result<(), MirrorError> {
        if !self.is_useful() {
            return Ok(remove(self.branches.dir(), tenant).await?);
        }
        let contents = Contents::list(&self.bucket.bucket, tenant).await?;
        let Some(newest) = contents.inventories().next() else { return Ok(()) };
        // If the inventory is gone or damaged, a later heartbeat names a better one.
        let Some(loaded) = contents.load(newest).await? else { return Ok(()) };
        copy.layers.replace(loaded.layers().map(|(entry, layer)| (entry.timeline, *layer)).collect());
        self.prune(tenant, &loaded).await?;
        let (mut missing, mut bytes) = (Vec::new(), 0);
        for (entry, layer) in loaded.layers() {
            match has_length(&path_of(self.branches.dir(), (tenant, entry.timeline), layer), layer).await {
                true => bytes += layer.file_length,
                false => missing.push((entry.timeline, layer)),
            }
        }
        copy.bytes.set(bytes);
        // History comes last.
        missing.sort_by_key(|(_, layer)| layer.tier().is_none());
        let mut result = Ok(());
        for (timeline, layer) in missing {
            if !self.has_room(DOWNLOAD_RESERVES, layer.file_length).await {
                break;
            }
            let check = async |bytes: Bytes| verify(&bytes, LayerName::of(layer)).await.map(|()| bytes);
            let key = Item::layer(timeline, layer).key(tenant);
            match self.bucket.bucket.get_checked(&key, layer.file_length, check).await? {
                Some(Ok(bytes)) => {
                    let path = path_of(self.branches.dir(), (tenant, timeline), layer);
                    fs::create_dir_all(path.parent().expect("a layer is in a directory")).await?;
                    fs::write_atomic_as(Class::Flush, path, &bytes).await?;
                    copy.bytes.update(|bytes| bytes + layer.file_length);
                }
                Some(Err(_)) => {
                    let path = [&tenant.to_string(), &timeline.to_string(), LAYERS_NAME, &layer.file_name()].iter().collect();
                    let key = format!("{}/{key}", self.bucket.bucket.url().trim_end_matches('/'));
                    result = Err(MirrorError::DamagedObject { path, key });
                }
                // A compaction has replaced the layer meanwhile.
                None => {}
            }
        }
        result
    }

    /// Removes all but the layers of this inventory.
    async fn prune(&self, tenant: TenantId, loaded: &Loaded) -> Result<(), IoError> {
        let root = dir_of(self.branches.dir(), tenant);
        for name in names_in(&root).await? {
            let dir = root.join(&name);
            let Some((_, manifest)) = name.parse().ok().and_then(|id| loaded.manifests.get(&id)) else {
                fs::remove_dir_all(dir).await?;
                continue;
            };
            let wanted: BTreeSet<_> = manifest.layers.iter().map(LayerRecord::file_name).collect();
            let beside = names_in(&dir).await?.into_iter().filter(|name| name != LAYERS_NAME).map(|name| dir.join(name));
            let layers = names_in(&dir.join(LAYERS_NAME)).await?.into_iter().filter(|name| !wanted.contains(name));
            for path in beside.chain(layers.map(|name| dir.join(LAYERS_NAME).join(name))) {
                fs::remove_file(path).await?;
            }
        }
        Ok(())
    }

    /// Whether so many reserves stay free after `more_bytes`. With a limit on own layers, the copies may take as much again.
    async fn has_room(&self, reserves: u64, more_bytes: u64) -> bool {
        let config = self.branches.timelines().store_config();
        let space = fs::space(self.branches.dir()).await.ok().filter(|space| space.total_bytes > 0);
        let needed = |space| reserves.saturating_mul(room::reserve(config, space).max(RESERVE_BYTES_MIN)) + more_bytes;
        space.is_none_or(|space| space.free_bytes >= needed(space))
            && config.layer_bytes_max.is_none_or(|max| self.placements.secondaries().bytes() + more_bytes <= max)
    }

    /// Removes the copies that no row asks for. Then removes the largest ones, until the disk has room.
    async fn make_room(&self) -> Result<(), IoError> {
        let (dir, own) = (self.branches.dir(), self.placements.node());
        for tenant in names_in(&dir.join(DIR_NAME)).await?.iter().filter_map(|name| name.parse().ok()) {
            let is_wanted = |row: Placement| row.secondary == Some(own) || self.branches.is_arriving(tenant);
            if self.placements.has_map() && !self.placements.of(tenant).is_some_and(is_wanted) {
                remove(dir, tenant).await?;
            }
        }
        while !self.has_room(YIELD_RESERVES, 0).await {
            let largest =
                self.placements.secondaries().copies.borrow().clone().into_iter().max_by_key(|(_, copy)| copy.bytes.get());
            let Some((tenant, _)) = largest.filter(|(_, copy)| copy.bytes.take() > 0) else { break };
            remove(dir, tenant).await?;
        }
        Ok(())
    }
}
