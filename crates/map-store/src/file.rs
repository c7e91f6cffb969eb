//! The map in a file that the pageservers of one machine share. Writers lock `FILE.lock`, and replace the file as a whole.

use crate::{Found, Pending, Store, StoreError};
use ironpage_io::fs;
use ironpage_io::time::{now, sleep};
use ironpage_map::{Change, Map, Version};
use std::cell::RefCell;
use std::fs::TryLockError;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// Time between two looks at the file's first bytes, which have the version.
const LOOK_PERIOD: Duration = Duration::from_millis(50);
const HEAD_BYTES: usize = 128;
/// A watch ends after this time even if the first bytes stay, so that damage behind them is found.
const WATCH_MAX: Duration = Duration::from_secs(5);
const LOCK_WAIT: Duration = Duration::from_secs(3);
const LOCK_PAUSE: Duration = Duration::from_millis(2);

pub struct FileStore {
    path: PathBuf,
    /// The bytes of the last read, and their map. Comparing them is much cheaper than parsing them again.
    last: RefCell<Option<(Vec<u8>, Rc<Map>)>>,
}

impl FileStore {
    pub fn new(path: PathBuf) -> FileStore {
        FileStore { path, last: RefCell::default() }
    }

    async fn map(&self) -> Result<Option<Rc<Map>>, StoreError> {
        let read = fs::read(&self.path).await;
        let last = self.last.take();
        let bytes = match read {
            Err(error) if error.is_not_found() => return Ok(None),
            read => read?,
        };
        let map = match last {
            Some((same, map)) if same == bytes => map,
            _ => Rc::new(Map::decode(&bytes)?),
        };
        self.last.replace(Some((bytes, map.clone())));
        Ok(Some(map))
    }

    /// Empty if the file cannot be read.
    async fn head(&self) -> Vec<u8> {
        let Ok(file) = fs::File::open(&self.path, fs::Options { read: true, ..fs::Options::default() }).await else {
            return Vec::new();
        };
        let (count, bytes) = file.read_at(ironpage_io::IoBuf::zeroed(HEAD_BYTES), 0).await;
        bytes[..count.unwrap_or(0)].to_vec()
    }

    /// The lock lasts until the file is dropped.
    #[allow(clippy::disallowed_methods, reason = "io_uring has no flock, and the simulator has its own store")]
    async fn lock(&self) -> Result<std::fs::File, StoreError> {
        let (path, began) = (self.path.with_added_extension("lock"), now());
        let failed = |why: &dyn std::fmt::Display| StoreError::Unreachable(format!("cannot lock {}: {why}", path.display()));
        let file = std::fs::File::options().write(true).create(true).truncate(false).open(&path).map_err(|it| failed(&it))?;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) if began.elapsed() < LOCK_WAIT => sleep(LOCK_PAUSE).await,
                Err(TryLockError::WouldBlock) => return Err(failed(&"another pageserver holds it, and may be frozen")),
                Err(TryLockError::Error(error)) => return Err(failed(&error)),
            }
        }
    }
}

impl Store for FileStore {
    fn name(&self) -> String {
        self.path.display().to_string()
    }

    fn read(&self, known: Option<Version>) -> Pending<'_, Found> {
        Box::pin(async move {
            Ok(match self.map().await? {
                None => Found::Nothing,
                Some(map) if Some(map.version) == known => Found::Changes(Vec::new()),
                Some(map) => Found::Whole(Map::clone(&map)),
            })
        })
    }

    fn swap<'a>(&'a self, change: &'a Change) -> Pending<'a, bool> {
        Box::pin(async move {
            let _lock = self.lock().await?;
            let Some(map) = self.map().await?.filter(|map| map.version == change.base) else { return Ok(false) };
            fs::write_atomic(&self.path, &map.after(std::slice::from_ref(change))?.encode()).await?;
            Ok(true)
        })
    }

    fn replace<'a>(&'a self, map: &'a Map) -> Pending<'a, bool> {
        Box::pin(async move {
            let _lock = self.lock().await?;
            match self.map().await {
                Ok(Some(there)) if there.version.epoch >= map.version.epoch => return Ok(false),
                Ok(_) | Err(StoreError::Damaged(_)) => fs::write_atomic(&self.path, &map.encode()).await?,
                Err(error) => return Err(error),
            }
            Ok(true)
        })
    }

    fn watch(&self) -> Pending<'_, ()> {
        let seen =
            self.last.borrow().as_ref().map(|(bytes, _)| bytes[..HEAD_BYTES.min(bytes.len())].to_vec()).unwrap_or_default();
        Box::pin(async move {
            let began = now();
            while self.head().await == seen && began.elapsed() < WATCH_MAX {
                sleep(LOOK_PERIOD).await;
            }
            Ok(())
        })
    }
}
