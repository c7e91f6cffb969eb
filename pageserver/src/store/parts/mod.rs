//! A store on several cores.
//!
//! The *main* store is on the first core. It alone has the manifest, the pins that last, and all keys that are not pages. Each
//! other core of the tenant has a *part*: a `Store` with the memory layers for that core's pages, and with copies of what a read
//! needs to know. The main store sends every change to its parts, and they apply the changes in that order. So a part is always
//! in a state that the main store once had.
//!
//! `values` sends new versions and positions, `forks` caches the sizes of relations, `reads` forwards a read to the core that holds
//! its key, `moving` changes the placement, and `caches` looks after the caches and counters of the other cores.

mod caches;
mod forks;
mod moving;
mod reads;
mod values;

pub use caches::{divide_caches, work_of_this_core};
pub(super) use forks::Forks;
pub use values::Routed;

use super::base::{Base, Below};
use super::publish::Change;
use super::{Ancestor, Inner, Pin, Published, Store, StoreConfig, StoreError};
use crate::layers::{LayerCaches, LayerSet};
use crate::planted::planted;
use ironpage_io::collections::Map;
use ironpage_io::cores::{self, CoreId, Kept};
use ironpage_layout::Lsn;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use values::Batch;

/// Names a store and its parts on all cores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StoreId(u64);

/// What the main store knows of one of its parts.
pub(super) struct Part {
    pub core: CoreId,
    /// Values that are not sent yet, oldest first.
    pending: Vec<Batch>,
    /// The end of the last record, as the part knows it.
    sent_lsn: Lsn,
    /// About how much memory its open layer takes.
    pub open_bytes: usize,
}

/// The stores of one core.
#[derive(Default)]
struct Registry {
    next_id: Cell<u64>,
    mains: RefCell<Map<StoreId, Weak<Inner>>>,
    parts: RefCell<BTreeMap<StoreId, Store>>,
    /// Shared by all parts.
    caches: OnceCell<Rc<LayerCaches>>,
}

/// A base on its way to a part.
pub(super) enum PartBelow {
    Nothing,
    Named(Ancestor),
    Base(StoreId, Lsn, Kept<Rc<Base>>),
}

impl StoreId {
    pub(super) fn new() -> StoreId {
        let registry = cores::local_or_default::<Registry>();
        StoreId(registry.next_id.replace(registry.next_id.get() + 1))
    }

    /// The main store or the part on the current core. `None` if the store was dropped.
    pub fn here(self) -> Option<Store> {
        let registry = cores::local::<Registry>()?;
        let part = registry.parts.borrow().get(&self).cloned();
        part.or_else(|| Some(Store { inner: registry.mains.borrow().get(&self)?.upgrade()? }))
    }
}

impl Store {
    pub fn id(&self) -> StoreId {
        self.inner.id
    }

    pub fn is_part(&self) -> bool {
        self.inner.core != CoreId::FIRST
    }

    /// Gives the store, and each of its bases, a part on `core`. A new part holds no pages until the placement says so.
    pub fn add_part(&self, core: CoreId) {
        assert!(!self.is_part(), "only the main store has parts");
        let (id, has_it) = (self.id(), self.part_cores().contains(&core));
        if has_it || core == CoreId::FIRST {
            return;
        }
        cores::local_or_default::<Registry>().mains.borrow_mut().insert(id, Rc::downgrade(&self.inner));
        let (manifest, below) = (self.manifest(&LayerSet::default(), &Change::default()), self.below_for(core));
        let (dir, limits, files) = (self.dir().to_path_buf(), self.inner.config.limits(), self.files_for_parts());
        let state = &mut *self.inner.state.borrow_mut();
        let (readable, failure, placement) = (state.readable.clone(), state.failure.clone(), state.placement);
        let (last, freezes, put_lsn_max) = (state.last_record_lsn, state.freezes, state.put_lsn_max);
        state.parts.push(Part { core, pending: Vec::new(), sent_lsn: last, open_bytes: 0 });
        cores::post(core, 0, move || {
            let (registry, config) = (cores::local_or_default::<Registry>(), StoreConfig::with_limits(limits));
            let caches = registry.caches.get_or_init(|| LayerCaches::new(&config)).clone();
            let part = Store::assemble(id, &dir, manifest, config, Published::Yes).expect("an empty layer set is valid");
            part.inner.context.get_or_init(|| part.inner.context_with(caches));
            files(&part);
            part.take_below(below);
            let state = &mut *part.inner.state.borrow_mut();
            (state.readable, state.failure, state.placement) = (readable, failure, placement);
            (state.last_record_lsn, state.freezes, state.forks) = (last, freezes, Forks::after(last.max(put_lsn_max)));
            registry.parts.borrow_mut().insert(id, part.clone());
        });
        // Other parts may forward reads as soon as they hear of this one.
        cores::send_now(core);
    }

    fn part_cores(&self) -> Vec<CoreId> {
        self.inner.state.borrow().parts.iter().map(|part| part.core).collect()
    }

    /// Makes each part run `change`, after all values that were put so far.
    pub(super) fn tell_parts(&self, change: impl FnOnce(&Store) + Clone + Send + 'static) {
        self.part_cores().into_iter().for_each(|core| self.tell(core, change.clone()));
    }

    fn tell(&self, core: CoreId, change: impl FnOnce(&Store) + Send + 'static) {
        let id = self.id();
        self.send_position(core);
        cores::post(core, 0, move || id.here().map_or((), |store| change(&store)));
    }

    /// Makes the main store run `change`. For parts.
    fn tell_main(&self, change: impl FnOnce(&Store) + Send + 'static) {
        self.tell(CoreId::FIRST, change);
    }

    /// Runs `work` with this store's part on `core`, or with its main store.
    pub(super) fn ask<T, F, W>(&self, core: CoreId, work: W) -> impl Future<Output = Result<T, StoreError>> + use<T, F, W>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, StoreError>> + 'static,
        W: FnOnce(Store) -> F + Send + 'static,
    {
        let id = self.id();
        self.send_position(core);
        cores::call(core, async move || work(id.here().ok_or(StoreError::Closed)?).await)
    }

    /// Waits until all parts have applied what they were told so far.
    pub async fn wait_for_parts(&self) {
        cores::call_each(self.part_cores(), async || ()).await;
    }

    /// The change that gives a part the present files.
    fn files_for_parts(&self) -> impl FnOnce(&Store) + Clone + Send + use<> {
        let state = self.inner.state.borrow();
        let (mut layers, retained, flushed) = (state.layers.clone(), state.past.retained.clone(), state.disk_consistent_lsn);
        if planted("unlinked-under-another-core") {
            layers = Arc::new(layers.with(&Default::default()));
        }
        move |part: &Store| {
            let state = &mut *part.inner.state.borrow_mut();
            (state.layers, state.past.retained, state.disk_consistent_lsn) = (layers, retained, flushed);
        }
    }

    /// Gives the parts the present files, and the present base with them.
    pub(super) fn send_files_and_base(&self) {
        for core in self.part_cores() {
            let (files, below) = (self.files_for_parts(), self.below_for(core));
            self.tell(core, move |part| {
                files(part);
                part.take_below(below);
            });
        }
    }

    /// The part's base keeps the main one, so the base stays pinned and on disk until the part's last read of it has ended.
    fn below_for(&self, core: CoreId) -> PartBelow {
        let below = self.inner.state.borrow().below.clone();
        match below {
            Below::Nothing => PartBelow::Nothing,
            Below::Named(named) => PartBelow::Named(named),
            Below::Base(base) => {
                base.store.add_part(core);
                PartBelow::Base(base.store.id(), base.lsn, Kept::new(base))
            }
        }
    }

    fn take_below(&self, below: PartBelow) {
        let below = match below {
            PartBelow::Nothing => Below::Nothing,
            PartBelow::Named(named) => Below::Named(named),
            PartBelow::Base(id, lsn, main) => Below::Base(Base::of_part(id.here().expect("the base is kept"), lsn, main)),
        };
        let before = std::mem::replace(&mut self.inner.state.borrow_mut().below, below);
        drop(before);
    }

    /// Pins what the parts are reading. They learn the present position first, so later reads of the newest state are not older.
    pub(super) async fn pin_for_parts(&self) -> Vec<Pin> {
        let ask = |core| self.ask(core, async |part| Ok(part.inner.pins.all()));
        let mut pins = Vec::new();
        for answer in self.part_cores().into_iter().map(ask).collect::<Vec<_>>() {
            pins.extend(answer.await.into_iter().flatten().filter_map(|lsn| self.pin(lsn).ok()));
        }
        pins
    }

    /// Waits until all parts refuse the reads that the main store refuses.
    pub(super) async fn send_readable(&self) {
        let readable = self.inner.state.borrow().readable.clone();
        for core in self.part_cores().into_iter().skip(planted("cutoff-unknown-to-a-core").into()) {
            let readable = readable.clone();
            self.tell(core, move |part| part.inner.state.borrow_mut().readable = readable);
        }
        self.wait_for_parts().await;
    }

    /// Makes the parts give up the files that they are writing, because the store has failed or is closed.
    pub(super) fn send_failure(&self) {
        let failure = self.failure();
        self.tell_parts(move |part| part.inner.state.borrow_mut().failure = failure);
    }
}

impl Inner {
    /// Called when a main store is dropped.
    pub(super) fn drop_parts(&mut self) {
        let (id, parts) = (self.id, std::mem::take(&mut self.state.get_mut().parts));
        if let Some(registry) = cores::local::<Registry>().filter(|_| !parts.is_empty()) {
            registry.mains.borrow_mut().remove(&id);
            let remove = move || drop(cores::local::<Registry>().and_then(|registry| registry.parts.borrow_mut().remove(&id)));
            parts.iter().for_each(|part| cores::post(part.core, 0, remove));
        }
    }
}
