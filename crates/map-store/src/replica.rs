//! A pageserver's copy of the map, in memory and on its disk. It follows the store, and only ever moves forward.

use crate::{Found, Store, StoreError};
use ironpage_daemon::{info, warn};
use ironpage_io::fs;
use ironpage_io::sync::{Notified, Notify, Permits};
use ironpage_io::time::{now, sleep};
use ironpage_map::{EDITS_MAX, Edit, FILE_NAME, Map, Pageserver, Version};
use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// Pause after the store has failed.
const RETRY: Duration = Duration::from_millis(500);
/// Changes that follow each other within this time share a read, and a write of the copy.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// That write takes time for each tenant.
const PAUSE_PER_TENANT: Duration = Duration::from_micros(100);
/// A change gives up if rivals keep coming first for this long.
const CONTENTION_MAX: Duration = Duration::from_secs(20);

pub struct Replica {
    store: Box<dyn Store>,
    own: Pageserver,
    path: PathBuf,
    map: RefCell<Option<Rc<Map>>>,
    /// Whether the disk lacks the present map.
    is_unsaved: Cell<bool>,
    /// How many reads have begun, and the number and the result of the last one that has ended.
    reads: Cell<u64>,
    last_read: RefCell<(u64, Result<(), ReplicaError>)>,
    reading: Permits,
    writing: Permits,
    changed: Notify,
}

/// Why the map cannot be read or changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    #[error(
        "the cluster map in {store} cannot be reached: {why}. Pageservers go on with their copies, but no tenant can be created or moved until it is back"
    )]
    Unreachable { store: String, why: String },
    #[error(
        "the cluster map in {store} cannot be reached, and this pageserver has no copy of it: {why}. Tenants that its disk lacks are not served until the map is back"
    )]
    NoCopy { store: String, why: String },
    #[error(
        "the cluster map in {store} is lost: {why}. Pageservers go on with their copies, but no tenant can be created or moved. `ironpage pageserver rebuild-map` repairs it"
    )]
    Lost { store: String, why: String },
    #[error("a newer release of Ironpage has written the cluster map in {store}: {why}")]
    TooNew { store: String, why: String },
    #[error(
        "the cluster map has a pageserver {id} at {address} already: give this one another id. If that one is gone, run `ironpage pageserver drain {id} --force` and `ironpage pageserver remove {id}` afterwards",
        id = .0.id, address = .0.address
    )]
    IdTaken(Box<Pageserver>),
    #[error("the cluster map has pageserver {} at this one's address {}: set advertise to this machine's address, or take that id", .0.id, .0.address)]
    AddressTaken(Box<Pageserver>),
    #[error("the cluster map was not changed: {0}")]
    Refused(String),
}

impl Replica {
    /// Reads the copy in `dir`, if there is one. `own` is the pageserver that keeps it.
    pub async fn open(store: Box<dyn Store>, own: Pageserver, dir: &Path) -> Replica {
        let (path, reading, writing) = (dir.join(FILE_NAME), Permits::new(1), Permits::new(1));
        let copy = fs::read(&path).await.ok().and_then(|bytes| {
            Map::decode(&bytes).inspect_err(|error| warn!("{} is ignored, because it is no map: {error}", path.display())).ok()
        });
        let (map, last_read, changed) = (RefCell::new(copy.map(Rc::new)), RefCell::new((0, Ok(()))), Notify::new());
        Replica { store, own, path, map, is_unsaved: Cell::new(false), reads: Cell::new(0), last_read, reading, writing, changed }
    }

    pub fn own(&self) -> Pageserver {
        self.own
    }

    pub fn store_name(&self) -> String {
        self.store.name()
    }

    /// It may be out of date. `None` if this pageserver has never seen a map.
    pub fn map(&self) -> Option<Rc<Map>> {
        self.map.borrow().clone()
    }

    /// Ready once the map has changed after this call.
    pub fn changed(&self) -> Notified {
        self.changed.notified()
    }

    /// Why the last read of the store has failed.
    pub fn failure(&self) -> Option<ReplicaError> {
        self.last_read.borrow().1.clone().err()
    }

    /// Keeps the copy up to date, for ever.
    pub async fn follow(&self) {
        loop {
            let has_failed = self.refresh().await.is_err() || self.store.watch().await.is_err();
            let tenants = self.map().map_or(0, |map| map.tenants().count() as u32);
            sleep(if has_failed { RETRY } else { PAUSE_MIN.max(PAUSE_PER_TENANT * tenants) }).await;
        }
    }

    /// Returns a map with all changes that were made before the call. Concurrent callers share a read.
    pub async fn refresh(&self) -> Result<Rc<Map>, ReplicaError> {
        let before = self.reads.get();
        let _turn = self.reading.take().await;
        if self.last_read.borrow().0 <= before {
            self.reads.update(|reads| reads + 1);
            let result = self.read().await;
            match (self.last_read.replace((self.reads.get(), result.clone())).1, &result) {
                (Ok(()), Err(error)) if self.map().is_some() || matches!(error, ReplicaError::NoCopy { .. }) => warn!("{error}"),
                (Err(_), Ok(())) => info!("this pageserver follows the cluster map in {}", self.store.name()),
                _ => {}
            }
        }
        self.failure().map_or_else(|| Ok(self.map().expect("a read has succeeded")), Err)
    }

    /// Makes the edits that `decide` chooses for the newest map, and returns the map after them. It asks again if a rival came first,
    /// and until it gets no more edits. So `decide` must choose only what the map still lacks.
    pub async fn change<E: From<ReplicaError>>(
        &self,
        mut decide: impl FnMut(&Map) -> Result<Vec<Edit>, E>,
    ) -> Result<Rc<Map>, E> {
        // While the store hangs, each caller in the queue would wait for it anew.
        if self.failure().is_some() {
            self.refresh().await?;
        }
        let (_turn, mut progress_at) = (self.writing.take().await, now());
        loop {
            let map = self.refresh().await?;
            let mut edits = decide(&map)?;
            if edits.is_empty() {
                return Ok(map);
            }
            edits.truncate(EDITS_MAX);
            let change = [map.change(edits, ironpage_io::random() as u32)];
            map.after(&change).map_err(|error| ReplicaError::Refused(error.to_string()))?;
            if self.store.swap(&change[0]).await.map_err(|error| self.explain(error))? {
                progress_at = now();
            } else if progress_at.elapsed() > CONTENTION_MAX {
                return Err(ReplicaError::Refused("other pageservers keep changing it; try again".into()).into());
            }
        }
    }

    /// Makes `map` the first one of a new epoch. Returns false if a rival has done so first.
    pub async fn replace(&self, mut map: Map) -> Result<bool, ReplicaError> {
        let _turn = self.writing.take().await;
        map.version = Version { epoch: map.version.epoch + 1, serial: 0, stamp: ironpage_io::random() as u32 };
        let is_replaced = self.store.replace(&map).await.map_err(|error| self.explain(error))?;
        self.refresh().await.map(|_| is_replaced)
    }

    async fn read(&self) -> Result<(), ReplicaError> {
        let known = self.map();
        let lost = |why: String| ReplicaError::Lost { store: self.store.name(), why };
        let map = match (self.store.read(known.as_ref().map(|map| map.version)).await.map_err(|it| self.explain(it))?, known) {
            (Found::Changes(changes), Some(_)) if changes.is_empty() && !self.is_unsaved.get() => return Ok(()),
            (Found::Changes(changes), Some(known)) => known.after(&changes).map_err(|error| lost(error.to_string()))?,
            (Found::Nothing | Found::Changes(_), _) => return Err(lost("there is none".into())),
            (Found::Whole(map), Some(known)) if map.version.is_behind(known.version) => {
                return Err(lost(format!("it has version {}, and this pageserver has seen {}", map.version, known.version)));
            }
            (Found::Whole(map), None) => self.check_first(&map).map(|()| map)?,
            // A new pageserver host without a copy may have rebuilt the map with the list of an old backup.
            (Found::Whole(map), Some(known)) => match map.safekeepers().zip(known.safekeepers()) {
                Some((new, seen)) if new.roster.serial < seen.roster.serial => {
                    return Err(lost(format!("its safekeeper list is older than this pageserver's ({})", seen.in_words())));
                }
                _ => map,
            },
        };
        // A restart without the store must find the map that this process has acted on. But a full disk must be able to give
        // tenants away.
        let saved = fs::write_atomic(&self.path, &map.encode()).await;
        if let (false, Err(error)) = (self.is_unsaved.replace(saved.is_err()), saved) {
            warn!("this pageserver cannot save its copy of the cluster map: {error}");
        }
        self.map.replace(Some(Rc::new(map)));
        self.changed.notify_all();
        Ok(())
    }

    /// Two pageservers with one id would take the same tenants from each other for ever. Of two with one address, one gets no request.
    fn check_first(&self, map: &Map) -> Result<(), ReplicaError> {
        match (map.pageserver(self.own.id), map.pageservers().find(|other| other.address == self.own.address)) {
            (Some(other), _) if other.address != self.own.address => Err(ReplicaError::IdTaken(Box::new(*other))),
            (None, Some(other)) => Err(ReplicaError::AddressTaken(Box::new(*other))),
            _ => Ok(()),
        }
    }

    fn explain(&self, error: StoreError) -> ReplicaError {
        let store = self.store.name();
        match error {
            StoreError::Unreachable(why) if self.map().is_none() => ReplicaError::NoCopy { store, why },
            StoreError::Unreachable(why) => ReplicaError::Unreachable { store, why },
            StoreError::Damaged(why) => ReplicaError::Lost { store, why },
            StoreError::TooNew(why) => ReplicaError::TooNew { store, why },
        }
    }
}
