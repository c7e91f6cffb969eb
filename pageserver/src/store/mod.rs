//! One timeline's versioned key-value store: memory layers in front of layer files, and the manifest that names these.
//!
//! Values are put into the open memory layer. At a record boundary, that layer is frozen, written as layer files by slot, and
//! dropped once the manifest names these files. Values that a crash destroys are ingested again, from the manifest's
//! `disk_consistent_lsn` on.
//!
//! The store of a branch has only versions from its branch point on. If a read does not find a whole state there, it continues in
//! the store's base, and so on through all bases.
//!
//! `collection` moves the cutoff, below which only `pins` stay readable. `compaction` rewrites files without what nobody can read
//! any more. Both change the files through `publish`, as `flush` does. docs/operations/store.md explains the whole.
//!
//! A store may be spread over several cores: `placement` says which core holds which pages, and `parts` keeps the cores in step.
//!
//! On disk, a timeline is a directory with the file `manifest`, and with `layers/` for the files that the manifest names. Other
//! files in `layers/` are left over from interrupted work, and are removed when the store is opened. If there is a bucket, layers
//! without a file are read from there.

mod base;
mod collection;
mod compaction;
mod config;
mod counters;
mod delay;
mod error;
mod flush;
mod growth;
mod new_files;
mod parts;
mod pins;
mod placement;
mod publish;
mod read;
mod residence;
mod scan;
mod shared_limits;
mod stamps;
#[cfg(test)]
mod tests;
mod upload;

pub use compaction::{Backlog, Fold, Progress};
pub use config::StoreConfig;
pub use error::StoreError;
pub use ironpage_layout::layer::MANIFEST_NAME;
pub use ironpage_layout::layer::manifest::{Ancestor, Inherited, Retained, Stamp, TimelineRecord};
pub use parts::{Routed, StoreId, divide_caches, work_of_this_core};
pub use pins::{Hold, Pin};
pub use placement::Placement;
pub use read::{Explanation, PageVersions, Read, Source};
pub use shared_limits::SharedLimits;
pub use upload::KeptFile;

use crate::layers::{LayerCaches, LayerContext, LayerSet, Piece};
use crate::memory::MemoryLayer;
use base::Below;
use counters::Counters;
use delay::Delay;
use ironpage_io::cores::{self, CoreId};
use ironpage_io::sync::{Notify, Permits};
use ironpage_io::time::Instant;
use ironpage_io::{fs, spawn, time};
use ironpage_layout::layer::manifest::{Manifest, Past};
use ironpage_layout::layer::{LAYERS_NAME, LayerError, LayerRecord};
use ironpage_layout::{Key, Lsn, Value};
use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

/// A new timeline has 2^2 slots. It gets more together with more cores, and never fewer.
const SLOT_BITS: u8 = 2;

/// One version of a key, encoded as [`Value::decode`] reads it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Version {
    /// End of the record that made it.
    pub lsn: Lsn,
    pub bytes: Vec<u8>,
}

/// A version that is borrowed from where it lies in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionRef<'a> {
    pub lsn: Lsn,
    pub bytes: &'a [u8],
    /// Sequence of the layer that has it. Of two versions with the same LSN, the one with the higher sequence is newer.
    sequence: u64,
}

impl From<Piece> for Version {
    fn from(piece: Piece) -> Version {
        Version { lsn: piece.lsn, bytes: piece.content.into_bytes() }
    }
}

impl Version {
    pub fn is_state(&self) -> bool {
        Value::encoded_is_state(&self.bytes)
    }

    pub fn borrowed(&self) -> VersionRef<'_> {
        VersionRef { lsn: self.lsn, bytes: &self.bytes, sequence: 0 }
    }
}

/// Versions of one key, newest first, up to and including the newest state (see [`Value::is_state`]).
pub type Values = Vec<Version>;

/// Called synchronously just before a memory layer is frozen, at a record boundary. Values that it puts at
/// [`Store::last_record_lsn`] go into that layer. It must not own the store, which would then never be dropped.
pub type FreezeHook = Rc<dyn Fn(&Store)>;

/// One timeline's versioned key-value store. This is a handle: clones refer to the same store.
#[derive(Clone)]
pub struct Store {
    inner: Rc<Inner>,
}

struct Inner {
    id: StoreId,
    /// The first core for a main store, and any other for a part.
    core: CoreId,
    timeline: Rc<TimelineRecord>,
    /// The LSN for the next manifest.
    readable_lsn: Cell<Lsn>,
    pins: Rc<pins::Pins>,
    /// The LSN for which collection last looked up a mark, and that mark.
    last_mark: Cell<(Lsn, Lsn)>,
    /// Number of stores whose base this one is.
    readers: Cell<usize>,
    /// Number of tasks that are writing files.
    writers: Cell<usize>,
    /// One permit, for replacing the manifest.
    publisher: Permits,
    /// One permit, for changing or removing files that the set has. Flushes only add files, and need none.
    editor: Permits,
    config: StoreConfig,
    layers_dir: PathBuf,
    manifest_path: PathBuf,
    state: RefCell<State>,
    freeze_hook: RefCell<Option<FreezeHook>>,
    /// The caches for reading layers. A store has its own, unless it shares limits with others.
    context: OnceCell<Rc<LayerContext>>,
    /// The layers that had no file when the store was opened, until the context takes them.
    absent: Cell<Vec<LayerRecord>>,
    counters: Counters,
    /// The limits that it shares with other stores, if it does.
    shared_limits: OnceCell<SharedLimits>,
    /// Size of the open layer in bytes when the shared limits were last checked.
    looked_at: Cell<usize>,
    /// Notified when a layer was frozen or flushed, when the open layer gets its first change, and when the store is dropped.
    changed: Notify,
}

/// The parts of a store that change. Never borrowed across an await.
struct State {
    placement: Placement,
    /// New files have 2^`slot_bits` slots.
    slot_bits: u8,
    parts: Vec<parts::Part>,
    forks: parts::Forks,
    /// Whether ingest waits for a change of the placement.
    is_paused: bool,
    open: MemoryLayer,
    /// Oldest first.
    frozen: VecDeque<Rc<Frozen>>,
    layers: Arc<LayerSet>,
    /// Earlier sets that may still have readers, oldest first.
    replaced: VecDeque<publish::Replaced>,
    below: Below,
    /// The base of a manifest that may or may not have replaced the old one. A restart may need it, so it stays pinned.
    possibly_below: Option<Below>,
    /// What is retained is durable. The stamps may be newer than the manifest's.
    past: Past,
    /// The last stamp of the manifest.
    stamped_lsn: Lsn,
    /// What reads may ask for. This shrinks before `past.retained` does, so that nobody pins an LSN that is being given up.
    readable: Retained,
    compaction: compaction::Compaction,
    /// Set from a failed collection until one succeeds.
    collection_delay: Option<Delay>,
    last_record_lsn: Lsn,
    prev_record_lsn: Lsn,
    disk_consistent_lsn: Lsn,
    /// Start of the record that ends at `disk_consistent_lsn`.
    disk_prev_record_lsn: Lsn,
    put_lsn_max: Lsn,
    /// When the open layer got its first change from WAL.
    changed_at: Option<Instant>,
    freeze_wanted: bool,
    /// Whether flushes write a manifest. They do from the first call of [`Store::flush`] on, which makes the timeline complete.
    publish: bool,
    /// Whether a manifest is on disk.
    published: bool,
    /// How many layers were frozen, and how many of them flushed.
    freezes: u64,
    flushes: u64,
    next_sequence: u64,
    /// Why the store will never flush again.
    failure: Option<StoreError>,
    /// Set from a failed flush until one succeeds.
    delay: Option<Delay>,
    flush_failures: u64,
    /// Files that nobody needs, and that are not removed yet.
    strays: Vec<PathBuf>,
    /// Files that stay until they are uploaded.
    kept: BTreeSet<PathBuf>,
    scratch: Vec<u8>,
}

/// A memory layer that no longer changes.
struct Frozen {
    memory: MemoryLayer,
    /// The same on all cores.
    number: u64,
    /// The cores whose parts have frozen something too, and about how many bytes.
    parts: Vec<(CoreId, usize)>,
    last_record_lsn: Lsn,
    prev_record_lsn: Lsn,
}

impl Store {
    /// Creates a timeline in `dir`, which must not have one yet. Values are put from `start_lsn` on. The timeline only survives a
    /// restart once the first [`Store::flush`] has returned.
    pub async fn create(dir: &Path, timeline: TimelineRecord, config: StoreConfig) -> Result<Store, StoreError> {
        let begin = (timeline.start_lsn, timeline.prev_record_lsn);
        Store::create_at(dir, timeline, begin, config).await
    }

    /// Like [`Store::create`], but for a branch. `begin` has the end and the start of the record after which the store begins.
    /// The records from there to `start_lsn` are put before the first flush.
    pub async fn create_at(
        dir: &Path,
        timeline: TimelineRecord,
        begin: (Lsn, Lsn),
        config: StoreConfig,
    ) -> Result<Store, StoreError> {
        if fs::exists(dir.join(MANIFEST_NAME)).await? {
            return Err(StoreError::Exists { dir: dir.into() });
        }
        fs::create_dir_all(dir.join(LAYERS_NAME)).await?;
        let layers_dir = dir.join(LAYERS_NAME);
        // An interrupted creation may have left files.
        for name in fs::read_dir(&layers_dir).await? {
            fs::remove_file(layers_dir.join(name)).await?;
        }
        let manifest = Manifest {
            slot_bits: SLOT_BITS,
            disk_consistent_lsn: begin.0,
            prev_record_lsn: begin.1,
            next_sequence: config.first_sequence,
            base: timeline.ancestor,
            past: Past::default(),
            layers: Vec::new(),
            timeline,
        };
        Store::start(dir, manifest, config, Published::No)
    }

    /// Opens the timeline whose manifest is in `dir`, and removes files there that the manifest does not name. Returns
    /// [`StoreError::NoManifest`] if the timeline's creation was never finished. Its directory may then be removed.
    pub async fn open(dir: &Path, config: StoreConfig) -> Result<Store, StoreError> {
        let path = dir.join(MANIFEST_NAME);
        if !fs::exists(&path).await? {
            return Err(StoreError::NoManifest { dir: dir.into() });
        }
        let bytes = fs::read(&path).await?;
        let manifest = Manifest::decode(&bytes).map_err(|source| StoreError::Layer { path, source })?;
        let layers_dir = dir.join(LAYERS_NAME);
        let present: BTreeSet<String> = fs::read_dir(&layers_dir).await?.into_iter().collect();
        let named: BTreeSet<String> = manifest.layers.iter().map(|layer| layer.file_name()).collect();
        let absent: Vec<_> = manifest.layers.iter().filter(|layer| !present.contains(&layer.file_name())).copied().collect();
        if let Some(missing) = absent.first().filter(|_| config.bucket.is_none()) {
            return Err(StoreError::MissingLayer { path: layers_dir.join(missing.file_name()) });
        }
        // The last process may have ended before this manifest was durable. Then a power loss would bring back the one before,
        // which may need the files that are removed now, or an ancestor that is removed later.
        if !present.is_subset(&named) || manifest.base != manifest.timeline.ancestor {
            fs::sync_dir_anew(dir).await?;
        }
        for unnamed in present.difference(&named) {
            fs::remove_file(layers_dir.join(unnamed)).await?;
        }
        Store::start(dir, manifest, config, Published::Yes).inspect(|store| store.inner.absent.set(absent))
    }

    fn start(dir: &Path, manifest: Manifest, config: StoreConfig, published: Published) -> Result<Store, StoreError> {
        let store = Store::assemble(StoreId::new(), dir, manifest, config, published)?;
        assert!(!store.is_part(), "stores are opened on the first core");
        spawn(flush::flusher(Rc::downgrade(&store.inner), store.inner.changed.clone()));
        Ok(store)
    }

    fn assemble(
        id: StoreId,
        dir: &Path,
        manifest: Manifest,
        config: StoreConfig,
        published: Published,
    ) -> Result<Store, StoreError> {
        let layers_dir = dir.join(LAYERS_NAME);
        let manifest_readable_lsn = manifest.timeline.readable_lsn;
        let timeline = Rc::new(manifest.timeline);
        let layers = LayerSet::of(manifest.layers).ok_or_else(|| StoreError::Layer {
            path: dir.join(MANIFEST_NAME),
            source: LayerError::Malformed { what: "manifest", offset: 0, why: "it names a layer twice, or layers that overlap" },
        })?;
        let state = State {
            placement: Placement::FIRST,
            slot_bits: manifest.slot_bits,
            parts: Vec::new(),
            forks: parts::Forks::after(manifest.disk_consistent_lsn),
            is_paused: false,
            open: MemoryLayer::default(),
            frozen: VecDeque::new(),
            layers: Arc::new(layers),
            replaced: VecDeque::new(),
            below: manifest.base.map_or(Below::Nothing, Below::Named),
            possibly_below: None,
            stamped_lsn: manifest.past.stamps.last().map_or(Lsn::INVALID, |stamp| stamp.lsn),
            readable: manifest.past.retained.clone(),
            past: manifest.past,
            compaction: compaction::Compaction::default(),
            collection_delay: None,
            disk_prev_record_lsn: manifest.prev_record_lsn,
            last_record_lsn: manifest.disk_consistent_lsn,
            prev_record_lsn: manifest.prev_record_lsn,
            disk_consistent_lsn: manifest.disk_consistent_lsn,
            put_lsn_max: Lsn::INVALID,
            changed_at: None,
            freeze_wanted: false,
            publish: published == Published::Yes,
            published: published == Published::Yes,
            freezes: 0,
            flushes: 0,
            next_sequence: manifest.next_sequence,
            failure: None,
            delay: None,
            flush_failures: 0,
            strays: Vec::new(),
            kept: BTreeSet::new(),
            scratch: Vec::new(),
        };
        let inner = Rc::new(Inner {
            id,
            core: cores::current(),
            timeline,
            readable_lsn: Cell::new(manifest_readable_lsn),
            pins: Rc::default(),
            last_mark: Cell::default(),
            readers: Cell::new(0),
            writers: Cell::new(0),
            publisher: Permits::new(1),
            editor: Permits::new(1),
            layers_dir,
            manifest_path: dir.join(MANIFEST_NAME),
            state: RefCell::new(state),
            freeze_hook: RefCell::new(None),
            context: OnceCell::new(),
            absent: Cell::default(),
            config,
            counters: Counters::default(),
            shared_limits: OnceCell::new(),
            looked_at: Cell::new(0),
            changed: Notify::new(),
        });
        Ok(Store { inner })
    }

    /// The store's files. They stay on disk as long as somebody holds the result.
    pub fn layers(&self) -> Arc<LayerSet> {
        self.inner.state.borrow().layers.clone()
    }

    pub(crate) fn dir(&self) -> &Path {
        self.inner.manifest_path.parent().expect("the manifest is in the timeline's directory")
    }

    pub fn timeline(&self) -> &TimelineRecord {
        &self.inner.timeline
    }

    /// Sets the LSN for the manifest, from the next flush on. [`Store::timeline`] only has it once the store is opened again.
    pub fn set_readable_lsn(&self, lsn: Lsn) {
        self.inner.readable_lsn.set(lsn);
    }

    pub fn set_freeze_hook(&self, hook: FreezeHook) {
        *self.inner.freeze_hook.borrow_mut() = Some(hook);
    }

    /// Adds a version. `lsn` is the end of the last record, or of the record that is being ingested.
    pub fn put(&self, key: Key, lsn: Lsn, value: &Value<'_>) {
        let mut state = self.inner.state.borrow_mut();
        let mut encoded = std::mem::take(&mut state.scratch);
        encoded.clear();
        value.encode(&mut encoded);
        state.put(key, lsn, &encoded);
        state.scratch = encoded;
        self.begin_to_age(&mut state);
        if state.has_full_batch() {
            drop(state);
            self.send_values();
        }
    }

    /// Called once a whole record has been put. `lsn` is its end, and `prev` its start. Flushes may include it from now on.
    pub fn set_last_record(&self, lsn: Lsn, prev: Lsn) {
        {
            let state = &mut *self.inner.state.borrow_mut();
            assert!(lsn >= state.last_record_lsn, "the last record went back from {} to {lsn}", state.last_record_lsn);
            state.last_record_lsn = lsn;
            state.prev_record_lsn = prev;
            self.begin_to_age(state);
        }
        self.freeze_if_due();
    }

    fn begin_to_age(&self, state: &mut State) {
        if state.changed_at.is_none() {
            state.changed_at = Some(time::now());
            self.inner.changed.notify_all();
        }
    }

    /// End of the last whole record.
    pub fn last_record_lsn(&self) -> Lsn {
        self.inner.state.borrow().last_record_lsn
    }

    /// Start of the last whole record.
    pub fn prev_record_lsn(&self) -> Lsn {
        self.inner.state.borrow().prev_record_lsn
    }

    /// Everything up to here is in layer files, and survives a crash.
    pub fn disk_consistent_lsn(&self) -> Lsn {
        self.inner.state.borrow().disk_consistent_lsn
    }

    /// Adds the page that a read at `lsn` produced, so that later reads need not redo it. When the values were read, `lsn` must
    /// not have been beyond the last record. Does nothing if memory is short, or if another core holds the key.
    ///
    /// The page goes into the store to which `lsn` belongs. In the store of a branch that begins later, the page would hide newer
    /// versions of the ancestor.
    pub fn materialise(&self, key: Key, lsn: Lsn, page: &[u8]) {
        let owner = self.owner_of(lsn);
        // Collection may have dropped the tombstone that would hide the page from later reads.
        if owner.holds(key) && owner.check_readable(lsn).is_ok() {
            owner.materialise_here(key, lsn, page);
        }
    }

    fn materialise_here(&self, key: Key, lsn: Lsn, page: &[u8]) {
        let before = self.inner.state.borrow().open.bytes();
        {
            let state = &mut *self.inner.state.borrow_mut();
            // The read may have been forwarded, before the key moved to a part that is behind.
            let is_behind = lsn > state.last_record_lsn;
            assert!(!is_behind || self.is_part(), "{key} made at {lsn}, beyond the last record {}", state.last_record_lsn);
            // If the layer is larger than its limit, it cannot be frozen, because a record is being put, or was being put when
            // ingest stopped.
            let is_full = state.open_bytes() > self.inner.config.memory_bytes_max;
            if is_behind || is_full || state.frozen.len() >= flush::FROZEN_MAX || state.failure.is_some() {
                return;
            }
            state.scratch.clear();
            Value::Image(Cow::Borrowed(page)).encode(&mut state.scratch);
            state.open.insert(key, lsn, &state.scratch);
        }
        crate::layers::count(&self.inner.counters.materialised, 1);
        if self.is_part() { self.report_memory(before) } else { self.limit_memory() }
    }

    fn limit_memory(&self) {
        self.freeze_if_due();
        // Reads need not wait for room, because the pages that they add are left out once a store is full.
        drop(self.make_room());
    }

    /// Why the store can no longer flush; `None` while it can. Reads go on.
    pub fn failure(&self) -> Option<StoreError> {
        self.inner.state.borrow().failure.clone()
    }

    /// Why the last flush failed; `None` if it succeeded.
    pub fn delay(&self) -> Option<StoreError> {
        self.inner.state.borrow().delay.as_ref().map(Delay::error)
    }

    /// When flushes began to fail; `None` if the last one succeeded.
    pub fn delayed_since(&self) -> Option<Instant> {
        self.inner.state.borrow().delay.as_ref().map(Delay::since)
    }

    /// The open memory layer is frozen once it has more bytes than this.
    pub fn memory_bytes_max(&self) -> usize {
        self.inner.config.memory_bytes_max
    }

    /// Whether the open memory layer is above its limit, because it could not be frozen.
    pub fn is_full(&self) -> bool {
        self.inner.state.borrow().open_bytes() > self.inner.config.memory_bytes_max
    }

    /// Bytes of all memory layers, on all cores.
    pub fn memory_bytes(&self) -> usize {
        let state = self.inner.state.borrow();
        state.open_bytes() + state.frozen_bytes()
    }

    /// Bytes of the store's own layers, without those of its ancestors. Evicted layers count too.
    pub fn disk_bytes(&self) -> u64 {
        self.layers().bytes()
    }
}

impl Inner {
    fn context(&self) -> &Rc<LayerContext> {
        self.context.get_or_init(|| self.context_with(LayerCaches::new(&self.config)))
    }

    fn context_with(&self, caches: Rc<LayerCaches>) -> Rc<LayerContext> {
        let main = (self.core != CoreId::FIRST).then_some(self.id);
        let context = LayerContext::new(caches, self.timeline.clone(), self.layers_dir.clone(), main);
        self.absent.take().iter().for_each(|layer| context.note_absence(layer));
        Rc::new(context)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.drop_parts();
        // The flusher finds the store gone and ends.
        self.changed.notify_all();
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Published {
    Yes,
    No,
}
