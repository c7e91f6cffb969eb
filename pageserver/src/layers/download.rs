//! Brings remote layers back to the disk in the background, if clients keep reading them or after a recovery. No read waits for this.

use super::residence::Remote;
use super::writer::Sink;
use super::{LayerContext, count, verify};
use crate::store::StoreError;
use ironpage_bucket::{Bucket, Bytes};
use ironpage_daemon::debug;
use ironpage_io::cores::{self, CoreId};
use ironpage_io::sched::Class;
use ironpage_io::time::sleep;
use ironpage_io::{IoError, fs, spawn};
use ironpage_layout::bucket::LayerName;
use ironpage_layout::layer::LayerRecord;
use std::cell::Cell;
use std::error::Error;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// A layer is downloaded after so many reads of its values, plus one for each `BYTES_PER_READ` of its length. By then the
/// requests for its parts have taken about as long as the download will.
const READS_MIN: u64 = 4;
const BYTES_PER_READ: u64 = 512 << 10;
/// Number and bytes of the layers that all stores together have in memory. A larger layer is downloaded alone.
const DOWNLOADS_MAX: usize = 4;
const DOWNLOAD_BYTES_MAX: u64 = 128 << 20;
/// Time after a failed download in which the layer is not downloaded again.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// The downloads of all stores, and the disk space that eviction has granted them. There is none before its first round.
#[derive(Default)]
pub struct Downloads {
    count: Cell<usize>,
    bytes: Cell<u64>,
    room_bytes: Cell<u64>,
    refused_bytes: Cell<u64>,
    rounds: Cell<u64>,
}

impl Downloads {
    /// Begins a round of eviction, in which downloads may add `room_bytes` to the disk. Those under way count too.
    pub fn begin_round(&self, room_bytes: u64) {
        self.room_bytes.set(room_bytes.saturating_sub(self.bytes.get()));
        self.refused_bytes.set(0);
        count(&self.rounds, 1);
    }

    /// The number of the present round, from 1 on.
    pub fn round(&self) -> u64 {
        self.rounds.get() + 1
    }

    /// The length of the largest layer that found no room in this round.
    pub fn refused_bytes(&self) -> u64 {
        self.refused_bytes.get()
    }

    fn admit(&self, length: u64) -> bool {
        if length > self.room_bytes.get() {
            self.refused_bytes.update(|bytes| bytes.max(length));
            return false;
        }
        if self.count.get() >= DOWNLOADS_MAX || self.count.get() > 0 && self.bytes.get() + length > DOWNLOAD_BYTES_MAX {
            return false;
        }
        self.room_bytes.update(|bytes| bytes - length);
        self.bytes.update(|bytes| bytes + length);
        self.count.update(|count| count + 1);
        true
    }

    fn release(&self, length: u64) {
        self.bytes.update(|bytes| bytes - length);
        self.count.update(|count| count - 1);
    }
}

impl LayerContext {
    /// Counts a client's read of a value from the bucket, and begins a download if that is due and possible.
    pub(super) fn note_remote_read(self: &Rc<Self>, record: &LayerRecord) {
        if let Some(main) = self.main {
            let record = *record;
            let note = move || main.here().iter().for_each(|store| store.layer_context().note_remote_read(&record));
            return cores::post(CoreId::FIRST, 0, note);
        }
        let mut residence = self.residence.borrow_mut();
        let Some((remote, bucket)) = residence.remote.get_mut(&self.key(record)).zip(self.caches.bucket.clone()) else { return };
        let Remote::Settled { reads } = remote else { return };
        *reads += 1;
        if *reads < READS_MIN + record.file_length / BYTES_PER_READ || !self.caches.downloads.admit(record.file_length) {
            return;
        }
        *remote = Remote::Moving;
        let (context, record) = (self.clone(), *record);
        drop(spawn(async move { context.download_admitted(&bucket, &record).await }));
    }

    /// Downloads a layer that nobody has asked for, if that displaces nothing and leaves as much room again. Returns false if it
    /// should be tried again later.
    pub async fn fetch_back(&self, record: &LayerRecord) -> bool {
        let (downloads, key) = (&self.caches.downloads, self.key(record));
        let remote = self.residence.borrow().remote.get(&key).copied();
        let Some((remote, bucket)) = remote.zip(self.caches.bucket.clone()) else { return true };
        if downloads.room_bytes.get() < 2 * record.file_length {
            return true;
        }
        if remote == Remote::Moving || !downloads.admit(record.file_length) {
            return false;
        }
        self.residence.borrow_mut().remote.insert(key, Remote::Moving);
        self.download_admitted(&bucket, record).await
    }

    async fn download_admitted(&self, bucket: &Bucket, record: &LayerRecord) -> bool {
        let result = self.download(bucket, record).await;
        self.caches.downloads.release(record.file_length);
        let Err(error) = result else { return true };
        // If the cause matters, reads and flushes report it.
        debug!("{} stays in the bucket: {error}", self.path(record).display());
        count(&self.counters.download_failures, 1);
        sleep(FAILURE_PAUSE).await;
        self.settle(record);
        !error.is::<ironpage_bucket::Error>()
    }

    async fn download(&self, bucket: &Bucket, record: &LayerRecord) -> Result<(), Box<dyn Error>> {
        let check = async |bytes: Bytes| verify(&bytes, LayerName::of(record)).await.map(|()| bytes);
        let bytes =
            bucket.get_checked(&self.object(record), record.file_length, check).await?.ok_or("its object is missing")??;
        let Some(_change) = self.begin_change() else { return Ok(()) };
        let path = self.path(record);
        // The name need not be durable: without it, the layer is remote again.
        put_in_place(&path.with_extension("tmp"), &path, &bytes).await?;
        if self.note_presence(record) {
            count(&self.counters.downloads, 1);
        } else {
            fs::remove_file(&path).await?;
        }
        Ok(())
    }

    /// Durably replaces a damaged file with these verified bytes. The caller must hold a set that has the layer.
    pub async fn replace_file(&self, record: &LayerRecord, bytes: &[u8]) -> Result<(), StoreError> {
        let (_change, path) = (self.begin_change().ok_or(StoreError::Closed)?, self.path(record));
        put_in_place(&path.with_extension("repair"), &path, bytes).await?;
        // A read may have missed the file meanwhile.
        if matches!(self.residence.borrow().remote.get(&self.key(record)), Some(Remote::Settled { .. })) {
            self.note_presence(record);
        }
        Ok(fs::sync_dir(path.parent().unwrap_or(&path)).await?)
    }
}

/// Writes and flushes `temporary`, and renames it. The new name is not durable yet.
pub async fn put_in_place(temporary: &Path, path: &Path, bytes: &[u8]) -> Result<(), IoError> {
    let write = async {
        let mut sink = Sink::create(temporary, 0, Class::Flush).await?;
        sink.write(bytes).await?;
        sink.file.sync_data().await?;
        fs::rename(temporary, path).await
    };
    let written = write.await;
    if written.is_err() {
        let _ = fs::remove_file(temporary).await;
    }
    written
}
