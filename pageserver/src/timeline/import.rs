//! Creates a timeline from the items of a base backup.

use super::registry::{new_dir, remove_dir};
use super::{Above, OnDamage, Timeline, TimelineError, Timelines};
use crate::ingest::Head;
use crate::store::{Store, StoreError, TimelineRecord};
use ironpage_daemon::info;
use ironpage_io::fs;
use ironpage_io::time::sleep;
use ironpage_layout::Major;
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::{Key, Lsn, TenantId, TimelineId, Value};
use ironpage_redo::Postgres;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// How long an import waits on a full disk.
const ROOM_WAIT: Duration = Duration::from_secs(60);
const ROOM_TRY: Duration = Duration::from_millis(200);

/// An import in progress. Nobody sees the timeline before [`Import::finish`]. An import that is not finished must be given up
/// with [`Import::abandon`]. If the process ends before that, the next start removes the files.
pub struct Import {
    timelines: Timelines,
    name: (TenantId, TimelineId),
    dir: PathBuf,
    store: Store,
    head: Head,
    items: u64,
}

impl Import {
    pub(super) async fn begin(timelines: Timelines, record: TimelineRecord) -> Result<Import, TimelineError> {
        let found = record.postgres_version;
        let postgres = Major::of(found).map(Postgres::of).ok_or(TimelineError::PostgresVersion { found })?;
        let checked = timelines.worker().for_major(postgres.major).check_installed().await;
        checked.map_err(|error| TimelineError::NoWorker(Box::new(error)))?;
        let (start_lsn, prev_record_lsn) = (record.start_lsn, record.prev_record_lsn);
        let too_far = start_lsn.max(record.readable_lsn) > Lsn::LIMIT;
        if too_far || prev_record_lsn >= start_lsn || start_lsn.align_up() != start_lsn {
            return Err(TimelineError::StartLsn { start_lsn, prev_record_lsn });
        }
        let name = (record.tenant, record.timeline);
        timelines.claim(name, None)?;
        let dir = timelines.dir_of(name);
        match start(&timelines, &dir, record).await {
            Ok(store) => {
                let head = Head::new(postgres, start_lsn, prev_record_lsn);
                Ok(Import { timelines, name, dir, store, head, items: 0 })
            }
            Err(error) => {
                timelines.release(name);
                Err(error)
            }
        }
    }

    /// Takes the next item. Waits up to a minute on a full disk, so that somebody can free space and a long import need not begin
    /// again.
    pub async fn item(&mut self, item: &Item<'_>) -> Result<(), TimelineError> {
        while let Err(error) = self.store.ready_for_writes().await {
            self.wait_for_room(error).await?;
        }
        self.items += 1;
        let mut sink = |key: Key, lsn: Lsn, value: Value<'_>| self.store.put(key, lsn, &value);
        let result = self.head.import(item, self.store.timeline().start_lsn, &mut sink);
        result.map_err(|error| TimelineError::Item { item: self.items, why: error.to_string() })
    }

    /// Makes the timeline durable, and then visible. `readable_lsn` counts if it is higher than the one with which the import
    /// began.
    pub async fn finish(&mut self, items_sent: u64, readable_lsn: Lsn) -> Result<Rc<Timeline>, TimelineError> {
        if items_sent != self.items {
            return Err(TimelineError::Incomplete { sent: items_sent, received: self.items });
        }
        let mut sink = |key: Key, lsn: Lsn, value: Value<'_>| self.store.put(key, lsn, &value);
        self.head.finish_import(&mut sink)?;
        if readable_lsn > self.store.timeline().readable_lsn {
            self.store.set_readable_lsn(readable_lsn);
            self.flush().await?;
            // Opens the store again, because the timeline's record never changes while a store is open.
            self.store = Store::open(&self.dir, self.timelines.shared().config.store.clone()).await?;
            self.store.share_limits(&self.timelines.shared().limits);
        }
        self.flush().await?;
        let worker = self.timelines.worker().clone();
        let timeline = Timeline::open(self.store.clone(), worker, Above::default(), OnDamage::Fail).await?;
        info!("timeline {} ({}) is imported at {}", self.name.1, timeline.record().name, timeline.store().last_record_lsn());
        self.timelines.add(timeline.clone());
        self.timelines.release(self.name);
        Ok(timeline)
    }

    async fn flush(&self) -> Result<(), StoreError> {
        while let Err(error) = self.store.flush().await {
            self.wait_for_room(error).await?;
        }
        Ok(())
    }

    /// Pauses before the next attempt, or gives up with `error`. Giving up removes the import's files, which frees space for
    /// others.
    async fn wait_for_room(&self, error: StoreError) -> Result<(), StoreError> {
        match self.store.delayed_since() {
            Some(since) if since.elapsed() < ROOM_WAIT => {
                sleep(ROOM_TRY).await;
                Ok(())
            }
            _ => Err(error),
        }
    }

    /// Removes the files of a timeline that will not be finished. After an error, some of them are left.
    pub async fn abandon(self) -> Result<(), TimelineError> {
        let Import { timelines, name, dir, store, .. } = self;
        store.close().await;
        drop(store);
        let removed = remove_dir(&dir).await;
        timelines.release(name);
        removed
    }
}

async fn start(timelines: &Timelines, dir: &Path, record: TimelineRecord) -> Result<Store, TimelineError> {
    new_dir(dir).await?;
    // The tenant's directory may be new, or an earlier process may have failed to make it durable.
    fs::sync_dir_anew(&timelines.shared().config.dir).await?;
    let store = Store::create(dir, record, timelines.shared().config.store.clone()).await?;
    store.share_limits(&timelines.shared().limits);
    Ok(store)
}
