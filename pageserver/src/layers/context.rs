//! What reads of layer files share: caches, counters, and the place of the files.

use super::cache::Cache;
use super::download::Downloads;
use super::files::OpenFiles;
use super::neighbours::Neighbours;
use super::remote::{CHUNK_CACHE_BYTES, ChunkKey, Fetches};
use super::residence::Residence;
use super::resident::Resident;
use crate::store::{StoreConfig, StoreId};
use ironpage_bucket::{Bucket, Bytes};
use ironpage_daemon::problems::{Ongoing, Problems};
use ironpage_io::IoBuf;
use ironpage_io::cores::{self, CoreId};
use ironpage_io::sched::Class;
use ironpage_io::sync::Notify;
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::layer::manifest::TimelineRecord;
use ironpage_layout::wire::admin::Trouble;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;

/// A store's number in its caches, and a layer's sequence and slot.
pub(super) type LayerKey = (u64, u64, u16);

/// Bytes of index blocks, bytes of fences and filters, and open files.
pub type CacheSizes = [usize; 3];

/// Caches that the layers of all stores on one core share. Each has one limit for all these stores together.
pub struct LayerCaches {
    /// Verified index blocks, by their numbers.
    pub(super) blocks: RefCell<Cache<(LayerKey, u32), IoBuf>>,
    pub(super) residents: RefCell<Cache<LayerKey, Resident>>,
    /// Layers whose fences and filter are being read, so that other reads wait instead of reading them too.
    pub(super) loading: RefCell<BTreeSet<LayerKey>>,
    pub(super) loaded: Notify,
    pub(super) files: RefCell<OpenFiles>,
    /// Whether a task watches the mapped files.
    pub(super) is_watched: Cell<bool>,
    /// Parts of objects, as the bucket sent them. Each read checks the bytes that it uses.
    pub(super) chunks: RefCell<Cache<ChunkKey, Bytes>>,
    pub(super) bucket: Option<Bucket>,
    pub downloads: Downloads,
    /// Number of stores that have used the caches so far.
    stores: Cell<u64>,
    pub(super) troubles: Problems,
}

/// What all layers of a store share.
pub struct LayerContext {
    pub(super) caches: Rc<LayerCaches>,
    /// The store's number in the caches. If a timeline is deleted and created again, it gets a new number.
    store: u64,
    pub(super) timeline: Rc<TimelineRecord>,
    dir: PathBuf,
    /// Set on other cores than the first. That store has the bucket, and knows which layers are remote.
    pub(super) main: Option<StoreId>,
    /// Files in which a read has found damage.
    pub(super) damaged: RefCell<BTreeMap<LayerKey, Ongoing>>,
    /// Remote layers whose objects are missing, or damaged at an offset.
    pub(super) lost: RefCell<BTreeMap<LayerKey, (Option<u64>, Ongoing)>>,
    pub(super) residence: RefCell<Residence>,
    pub(super) fetches: Fetches,
    /// Number of downloads and evictions that are changing the directory. `changed` is notified when one has ended.
    pub(super) changes: Cell<usize>,
    pub(super) changed: Notify,
    pub(super) is_closed: Cell<bool>,
    pub counters: LayerCounters,
}

/// What reads of layers have cost since the store was opened.
#[derive(Default)]
pub struct LayerCounters {
    pub index_hits: Cell<u64>,
    pub index_reads: Cell<u64>,
    pub run_reads: Cell<u64>,
    pub image_reads: Cell<u64>,
    pub device_bytes: Cell<u64>,
    pub filtered: Cell<u64>,
    pub fetches: Cell<u64>,
    pub bad_fetches: Cell<u64>,
    pub downloads: Cell<u64>,
    pub download_failures: Cell<u64>,
    pub evictions: Cell<u64>,
}

/// One use of layer files: how urgent it is, and how often it has read the device.
#[derive(Default)]
pub struct Access {
    pub class: Class,
    pub device_reads: Cell<u64>,
    /// Set if other pages of the same request are read at the same time.
    pub neighbours: Option<Rc<Neighbours>>,
}

impl Access {
    pub fn of_compaction() -> Access {
        Access { class: Class::Compaction, ..Access::default() }
    }
}

impl LayerCaches {
    /// Each core begins with an equal share of the limits.
    pub fn new(config: &StoreConfig) -> Rc<LayerCaches> {
        let [blocks, residents, files] = config.cache_limits().map(|limit| limit / cores::count());
        Rc::new(LayerCaches {
            blocks: RefCell::new(Cache::new(blocks)),
            residents: RefCell::new(Cache::new(residents)),
            loading: RefCell::default(),
            loaded: Notify::new(),
            files: RefCell::new(OpenFiles::new(files)),
            is_watched: Cell::new(false),
            chunks: RefCell::new(Cache::new(CHUNK_CACHE_BYTES)),
            bucket: config.bucket.as_ref().map(|config| config.bucket.clone()),
            downloads: Downloads::default(),
            stores: Cell::new(0),
            troubles: config.troubles.clone(),
        })
    }

    /// Closes the files that nobody has used since the last call.
    pub fn close_unused_files(&self) {
        self.files.borrow_mut().close_unused();
    }

    pub fn sizes(&self) -> CacheSizes {
        [self.blocks.borrow().bytes(), self.residents.borrow().bytes(), self.files.borrow().count()]
    }

    pub fn limit_to(&self, [blocks, residents, files]: CacheSizes) {
        self.blocks.borrow_mut().limit_to(blocks);
        self.residents.borrow_mut().limit_to(residents);
        self.files.borrow_mut().limit_to(files);
    }

    /// Counters by name, for the status.
    pub fn counters(&self) -> [(&'static str, u64); 4] {
        let [blocks, residents, files] = self.sizes().map(|size| size as u64);
        [
            ("store_resident_bytes", residents),
            ("store_index_cache_bytes", blocks),
            ("store_open_files", files),
            ("store_mapped_index_bytes", self.files.borrow().mapped_bytes() as u64),
        ]
    }
}

impl LayerContext {
    /// For the layers of `timeline` in `dir`.
    pub fn new(caches: Rc<LayerCaches>, timeline: Rc<TimelineRecord>, dir: PathBuf, main: Option<StoreId>) -> LayerContext {
        let store = caches.stores.get();
        caches.stores.set(store + 1);
        LayerContext {
            caches,
            store,
            timeline,
            dir,
            main,
            damaged: RefCell::default(),
            lost: RefCell::default(),
            residence: RefCell::default(),
            fetches: Fetches::default(),
            changes: Cell::new(0),
            changed: Notify::new(),
            is_closed: Cell::new(false),
            counters: LayerCounters::default(),
        }
    }

    pub fn path(&self, record: &LayerRecord) -> PathBuf {
        self.dir.join(record.file_name())
    }

    /// Identifies the layer in the caches. This works because no sequence is used twice in a slot.
    pub(super) fn key(&self, record: &LayerRecord) -> LayerKey {
        (self.store, record.sequence, record.slot.0)
    }

    /// Shows in the daemon's status that a file is damaged, until it is repaired or removed. `branches::damage` carries this over a restart.
    pub fn note_damage(&self, record: &LayerRecord) {
        if let Some(main) = self.main {
            let record = *record;
            let note = move || main.here().iter().for_each(|store| store.note_damage(&record));
            return cores::post(CoreId::FIRST, 0, note);
        }
        if self.is_local(record) {
            self.damaged
                .borrow_mut()
                .entry(self.key(record))
                .or_insert_with(|| self.caches.troubles.begin(Trouble::DAMAGED_LAYER));
        }
    }

    pub fn is_damaged(&self, record: &LayerRecord) -> bool {
        self.damaged.borrow().contains_key(&self.key(record))
    }

    /// Notes that the file is intact.
    pub fn end_damage(&self, record: &LayerRecord) {
        self.damaged.borrow_mut().remove(&self.key(record));
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    pub fn damaged_among<'a>(&self, layers: impl Iterator<Item = &'a LayerRecord>) -> Vec<LayerRecord> {
        let damaged = self.damaged.borrow();
        layers.filter(|layer| damaged.contains_key(&self.key(layer))).take(damaged.len()).copied().collect()
    }

    /// Takes layers that nobody reads any more out of the caches. A removed file occupies disk space as long as it is open.
    pub fn forget(&self, records: &[LayerRecord]) {
        let keys: BTreeSet<LayerKey> = records.iter().map(|record| self.key(record)).collect();
        self.caches.files.borrow_mut().close_if(|key| keys.contains(key));
        self.damaged.borrow_mut().retain(|key, _| !keys.contains(key));
        self.lost.borrow_mut().retain(|key, _| !keys.contains(key));
        keys.iter().for_each(|key| self.residence.borrow_mut().forget(key));
        self.caches.residents.borrow_mut().remove_if(|key| keys.contains(key));
        self.caches.blocks.borrow_mut().remove_if(|(key, _)| keys.contains(key));
    }

    #[cfg(test)]
    pub fn mapped_bytes(&self) -> usize {
        self.caches.files.borrow().mapped_bytes()
    }

    pub fn close_file(&self, record: &LayerRecord) {
        self.caches.files.borrow_mut().close_if(|key| *key == self.key(record));
    }

    /// Closes all files of the store. Its indexes can stay until the caches need their room.
    pub fn close_files(&self) {
        self.damaged.borrow_mut().clear();
        self.lost.borrow_mut().clear();
        self.caches.files.borrow_mut().close_if(|key| key.0 == self.store);
    }
}

impl Drop for LayerContext {
    fn drop(&mut self) {
        self.close_files();
    }
}
