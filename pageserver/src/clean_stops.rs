//! Stores what the last clean stop of each timeline kept, as one opaque file: `DIR/clean-stops/<tenant>-<timeline>`.
//!
//! These bundles are no part of a timeline's history, so branches do not inherit them. The host that reads a bundle verifies its
//! checksum, and decides whether it still fits the WAL (decision 25).

use crate::timeline::{Timeline, Timelines};
use ironpage_bucket::bundle::Bundle;
use ironpage_daemon::warn;
use ironpage_io::fs::{self, File, Options, Stat};
use ironpage_io::sched::Class;
use ironpage_io::sync::Permits;
use ironpage_io::{IoBuf, IoError};
use ironpage_layout::bundle::BundleHead;
use ironpage_layout::{TenantId, Term, TimelineId};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The directory of the bundles. It is created with the first one.
pub struct CleanStops {
    dir: PathBuf,
    /// One permit, which each rename and removal holds, so that a repair does not undo them.
    changing: Permits,
}

/// A bundle that is being written under a temporary name.
pub struct Upload {
    file: File,
    length: u64,
}

/// A bundle that is open for reading. It stays the same even if it is replaced meanwhile.
pub struct Stored {
    file: File,
    pub bundle: Bundle,
}

impl Stored {
    pub async fn read(&self, range: Range<u64>) -> Result<IoBuf, IoError> {
        read_range(&self.file, range).await
    }
}

async fn read_range(file: &File, range: Range<u64>) -> Result<IoBuf, IoError> {
    let (result, bytes) = file.read_exact_at(IoBuf::zeroed((range.end - range.start) as usize), range.start).await;
    result.map(|()| bytes)
}

impl CleanStops {
    pub fn below(data_dir: &Path) -> CleanStops {
        CleanStops { dir: data_dir.join("clean-stops"), changing: Permits::new(1) }
    }

    pub fn path(&self, tenant: TenantId, timeline: TimelineId) -> PathBuf {
        self.dir.join(format!("{tenant}-{timeline}"))
    }

    pub async fn begin(&self, tenant: TenantId, timeline: TimelineId) -> Result<Upload, IoError> {
        fs::create_dir_all(&self.dir).await?;
        let path = self.path(tenant, timeline).with_extension(format!("{:016x}.tmp", ironpage_io::random()));
        let options = Options { write: true, create_new: true, class: Class::Flush, ..Options::default() };
        Ok(Upload { file: File::open(path, options).await?, length: 0 })
    }

    /// Durably replaces the timeline's bundle with an upload that has been flushed.
    pub async fn put_in_place(&self, upload: &Upload, tenant: TenantId, timeline: TimelineId) -> Result<(), IoError> {
        let turn = self.changing.take().await;
        fs::rename(upload.file.path(), self.path(tenant, timeline)).await?;
        drop(turn);
        fs::sync_dir(&self.dir).await?;
        // The directory itself may be new.
        fs::sync_dir(self.dir.parent().unwrap_or(&self.dir)).await
    }

    /// Like [`CleanStops::put_in_place`], unless the bundle is no longer the file `damaged`. Returns whether it was replaced.
    pub async fn repair(&self, upload: &Upload, timeline: &Timeline, damaged: Stat) -> Result<bool, IoError> {
        let (turn, path) = (self.changing.take().await, self.path(timeline.tenant(), timeline.id()));
        match fs::stat(&path).await {
            Ok(stat) if stat == damaged => fs::rename(upload.file.path(), path).await?,
            Err(error) if !error.is_not_found() => return Err(error),
            _ => return Ok(false),
        }
        drop(turn);
        fs::sync_dir(&self.dir).await.map(|()| true)
    }

    /// Reads a part of a bundle. Returns fewer bytes at its end, and none if the timeline has no bundle.
    pub async fn read(&self, timeline: &Timeline, offset: u64, length: usize) -> Result<IoBuf, IoError> {
        let path = self.path(timeline.tenant(), timeline.id());
        if !fs::exists(&path).await? {
            return Ok(IoBuf::default());
        }
        let file = File::open(path, Options { read: true, ..Options::default() }).await?;
        let length = file.size().await?.saturating_sub(offset).min(length as u64);
        read_range(&file, offset..offset + length).await
    }

    /// `None` if the timeline has no bundle, or one that is too short to be intact.
    pub async fn open(&self, tenant: TenantId, timeline: TimelineId) -> Result<Option<Stored>, IoError> {
        const CRC_BYTES: u64 = 4;
        let options = Options { read: true, class: Class::Flush, ..Options::default() };
        let file = match File::open(self.path(tenant, timeline), options).await {
            Err(error) if error.is_not_found() => return Ok(None),
            file => file?,
        };
        let (length, head_bytes) = (file.size().await?, size_of::<BundleHead>() as u64);
        if length < head_bytes + CRC_BYTES {
            return Ok(None);
        }
        let (head, tail) = (read_range(&file, 0..head_bytes).await?, read_range(&file, length - CRC_BYTES..length).await?);
        let (Ok(head), Some(crc)) = (BundleHead::decode(&head), tail.first_chunk()) else { return Ok(None) };
        let bundle = Bundle { timeline, term: Term(head.term.get()), length, crc: u32::from_le_bytes(*crc) };
        Ok(Some(Stored { file, bundle }))
    }

    /// Durably removes the bundles of all of a tenant's timelines.
    pub async fn remove_tenant(&self, tenant: TenantId) -> Result<(), IoError> {
        let (names, prefix) =
            (if fs::exists(&self.dir).await? { fs::read_dir(&self.dir).await? } else { Vec::new() }, format!("{tenant}-"));
        for timeline in names.iter().filter_map(|name| name.strip_prefix(&prefix)?.parse().ok()) {
            self.remove(tenant, timeline).await?;
        }
        Ok(())
    }

    /// Durably removes a timeline's bundle, if it has one.
    pub async fn remove(&self, tenant: TenantId, timeline: TimelineId) -> Result<(), IoError> {
        let path = self.path(tenant, timeline);
        if fs::exists(&path).await? {
            let turn = self.changing.take().await;
            fs::remove_file(&path).await?;
            drop(turn);
            fs::sync_dir(&self.dir).await?;
        }
        Ok(())
    }

    /// Removes unfinished uploads, and bundles of timelines that are gone. Must run before requests are served.
    pub async fn remove_leftovers(&self, timelines: &Timelines) {
        let wanted: BTreeSet<_> = timelines.all().iter().map(|timeline| self.path(timeline.tenant(), timeline.id())).collect();
        for name in fs::read_dir(&self.dir).await.unwrap_or_default() {
            let path = self.dir.join(name);
            if !wanted.contains(&path) {
                remove_leftover(&path).await;
            }
        }
    }
}

impl Upload {
    pub async fn append(&mut self, piece: IoBuf) -> Result<(), IoError> {
        let (result, piece) = self.file.write_all_at(piece, self.length).await;
        self.length += piece.len() as u64;
        result
    }

    pub async fn flush(&self) -> Result<(), IoError> {
        self.file.sync_data().await
    }

    /// Gives the space back.
    pub async fn abandon(self) {
        remove_leftover(self.file.path()).await;
    }
}

async fn remove_leftover(path: &Path) {
    if let Err(error) = fs::remove_file(path).await {
        warn!("{error}; the next start of the pageserver tries again");
    }
}
