//! Loads the head of a timeline when it is needed, and stores the marks from which it can be loaded.

use super::{Timeline, WaitError};
use crate::ingest::{Head, IngestError, put_mark};
use crate::store::{Store, StoreError};
use ironpage_layout::Major;
use ironpage_layout::history::{History, bucket_of};
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::{Key, KeyKind, Lsn, Value};
use ironpage_redo::Postgres;
use std::cell::Ref;

/// Why a timeline's head cannot be loaded.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum HeadError {
    /// An ancestor has not ingested its WAL up to the branch point yet, or never will.
    #[error(transparent)]
    Ancestor(#[from] WaitError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Stored(#[from] IngestError),
    #[error("the timeline is of PG_VERSION_NUM {found}, which this version does not know")]
    PostgresVersion { found: u32 },
}

/// The contents of a mark, as of the last complete record. They stay valid while a record is being ingested, and after one
/// failed.
#[derive(Clone, Copy)]
pub struct Whole {
    pub control: ControlFile,
    pub history: History,
}

impl Whole {
    pub fn of(head: &Head) -> Result<Whole, IngestError> {
        Ok(Whole { control: *head.control()?, history: *head.history() })
    }

    /// Like [`Whole::of`], but with fewer copies, because ingest does this after each record.
    pub fn update(whole: &mut Option<Whole>, head: &Head) -> Result<(), IngestError> {
        match whole {
            Some(whole) => {
                whole.control = *head.control()?;
                whole.history = *head.history();
            }
            None => *whole = Some(Whole::of(head)?),
        }
        Ok(())
    }

    /// Stores a mark, from which a head can be loaded. pg_control changes with most records, so it is stored only at marks.
    pub fn put_mark(&self, store: &Store) {
        let mut sink = |key: Key, lsn: Lsn, value: Value<'_>| store.put(key, lsn, &value);
        put_mark(store.last_record_lsn(), &self.control, &self.history, &mut sink);
    }
}

/// Loads the head at `lsn`, where a mark must be. `prev` is the start of the record that ends there.
pub async fn read_head(store: &Store, lsn: Lsn, prev: Lsn) -> Result<Head, HeadError> {
    let found = store.timeline().postgres_version;
    let postgres = Major::of(found).map(Postgres::of).ok_or(HeadError::PostgresVersion { found })?;
    let _pin = store.pin(lsn)?;
    let mut stored = Vec::new();
    for kind in KeyKind::ALL {
        match kind {
            KeyKind::Page => {}
            KeyKind::Slru => {
                let keys = store.live_keys(Key::kind_range(kind), lsn).await?;
                stored.extend(keys.into_iter().map(|key| (key, Vec::new())));
            }
            KeyKind::File => {
                let heads = store.scan(Key::file_heads(), lsn).await?;
                stored.extend(heads.into_iter().map(|(key, version)| (key, version.bytes)));
            }
            KeyKind::History => {
                let key = Key::history(bucket_of(lsn));
                let newest = store.values(key, lsn, Lsn::INVALID).await?.into_iter().next();
                stored.extend(newest.map(|version| (key, version.bytes)));
            }
            _ => {
                let values = store.scan(Key::kind_range(kind), lsn).await?;
                stored.extend(values.into_iter().map(|(key, version)| (key, version.bytes)));
            }
        }
    }
    let mut head = Head::load(postgres, lsn, prev, stored)?;
    head.set_consistent_from(store.consistent_from());
    Ok(head)
}

/// pg_control as of the last mark at or before `lsn`.
pub async fn read_control(store: &Store, lsn: Lsn) -> Result<ControlFile, HeadError> {
    let versions = store.values(Key::control(), lsn, Lsn::INVALID).await?;
    let Some(Ok(Value::Blob(control))) = versions.first().map(|version| Value::decode(&version.bytes)) else {
        return Err(IngestError::NoControl.into());
    };
    Ok(ControlFile::read(&control).map_err(IngestError::from)?)
}

impl Timeline {
    /// The head, or `None` before [`Timeline::load_head`], and while another core decodes records with it.
    pub fn head(&self) -> Option<Ref<'_, Head>> {
        Ref::filter_map(self.head.borrow(), Option::as_ref).ok()
    }

    /// Loads the head if it is not loaded yet. This way, unused branches cost neither memory nor time. After a restart, this
    /// waits until the ancestors have ingested their WAL up to the branch points. It can be given up at any time.
    pub async fn load_head(&self) -> Result<(), HeadError> {
        while self.head.borrow().is_none() {
            let moved = self.moved.notified();
            if self.loading.replace(true) {
                moved.await;
                continue;
            }
            let _end = EndOfLoading(self);
            self.bases_there().await?;
            let head = read_head(&self.store, self.store.last_record_lsn(), self.store.prev_record_lsn()).await?;
            self.learn_format(head.control()?);
            self.whole.replace(Some(Whole::of(&head)?));
            *self.head.borrow_mut() = Some(head);
        }
        Ok(())
    }

    /// Takes the head away. Others wait for it until the second result is dropped; put it back before that.
    pub(super) fn lend_head(&self) -> Option<(Head, impl Sized)> {
        self.logical_size_at_start.set(self.logical_size());
        let head = self.head.take()?;
        self.loading.set(true);
        Some((head, EndOfLoading(self)))
    }

    /// Drops a head that has a mark in the store. It is loaded again when it is needed.
    pub(super) fn forget_head(&self) {
        self.logical_size_at_start.set(self.logical_size());
        *self.head.borrow_mut() = None;
        self.whole.take();
    }

    /// Bytes of all relations at the head. `None` if the head was never needed.
    pub fn logical_size(&self) -> Option<u64> {
        self.head.borrow().as_ref().map_or(self.logical_size_at_start.get(), |head| Some(head.logical_size()))
    }
}

/// Ends a load, whether it succeeded or not, so that other tasks can load.
struct EndOfLoading<'a>(&'a Timeline);

impl Drop for EndOfLoading<'_> {
    fn drop(&mut self) {
        self.0.loading.set(false);
        self.0.moved.notify_all();
    }
}
