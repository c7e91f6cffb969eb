//! The scrub's access to timelines. One that is not loaded stays so: a claim keeps loads, trims and deletions away.

use super::{Id, Registry};
use crate::control::{self, Control, Use};
use crate::deletion;
use crate::error::{Error, Result};
use crate::scrub::Extent;
use crate::wal::reader::Reader;
use crate::wal::repair::{Repair, Repaired, WalEnd};
use crate::wal::{BLOCK_SIZE, last_segment};
use std::path::{Path, PathBuf};

impl Registry {
    /// The timeline's committed WAL. This does not count as a use of the timeline.
    pub async fn extent(&self, id: Id) -> Result<Extent> {
        match self.claim(id).await {
            Ok(_claim) => Extent::on_disk(&self.timeline_dir(id), &self.own_control(id).await?).await,
            Err(loaded) => loaded.extent(),
        }
    }

    /// Writes a verified copy of committed WAL, unless that WAL was trimmed or deleted meanwhile.
    pub async fn repair(&self, repair: &Repair) -> Result<Repaired> {
        if !self.context.admitted.get() {
            return Err(Error::NotAdmitted { node: self.context.node });
        }
        let id = (repair.properties.tenant, repair.properties.timeline);
        let _claim = match self.claim(id).await {
            Ok(claim) => claim,
            Err(loaded) => return loaded.repair(repair).await,
        };
        let control = self.own_control(id).await?;
        let extent = Extent::on_disk(&self.timeline_dir(id), &control).await?;
        if !extent.needs(repair) {
            return Ok(Repaired::NotNeeded);
        }
        check_last_segment(&extent).await?;
        if extent.is_closed(repair.number) && repair.is_whole() {
            return repair.replace(&extent.dir).await.map(|()| Repaired::Wholly);
        }
        if extent.is_closed(repair.number) {
            return Ok(Repaired::ClosedMeanwhile);
        }
        repair.overwrite(&repair.open(&extent.dir).await?, wal_end(&extent.dir, &control, repair).await?).await
    }

    /// Fails if the timeline is stopped, or cannot be loaded. Returns the path of its control file if that had to be repaired.
    pub async fn check_usable(&self, id: Id) -> Result<Option<PathBuf>> {
        if self.failed.borrow().contains_key(&id) {
            // A repair may have removed the reason.
            self.get(id.0, id.1).await.map(drop).or_else(|error| if error.is_absence() { Ok(()) } else { Err(error) })?;
        }
        match self.claim(id).await {
            Ok(_claim) => self.check_unloaded(id).await.map(|()| None),
            Err(loaded) => Ok(loaded.check_usable().await?.then(|| self.timeline_dir(id).join(control::FILE_NAME))),
        }
    }

    /// The caller must hold the claim.
    async fn check_unloaded(&self, id: Id) -> Result<()> {
        let dir = self.timeline_dir(id);
        match self.own_control(id).await {
            Err(Error::NotFound { .. }) if deletion::has_orphaned_wal(&dir).await? => Err(Error::DamagedControl {
                path: dir.join(control::FILE_NAME),
                why:
                    "it is missing, although the directory has WAL. If `ironpage status` misses no branch on this safekeeper, a \
                      crash has interrupted the timeline's creation: remove the directory. Otherwise its votes are lost"
                        .into(),
            }),
            control => check_last_segment(&Extent::on_disk(&dir, &control?).await?).await,
        }
    }
}

/// Fails as a load would if the last segment is lost. No copy can repair that.
async fn check_last_segment(Extent { dir, properties, begin, commit_lsn, .. }: &Extent) -> Result<()> {
    last_segment::check_unmarked(properties.timeline, dir).await?;
    let Some(last) = last_segment::number(*begin, *commit_lsn) else { return Ok(()) };
    last_segment::check(properties.timeline, dir, last, None).await.map(drop)
}

/// The end of the WAL of an idle timeline. Like a load, this does not believe the control file if data follows that end.
async fn wal_end(dir: &Path, control: &Control, repair: &Repair) -> Result<WalEnd> {
    let end = control.state.commit_lsn;
    if end != repair.end() {
        return Ok(WalEnd::Later);
    }
    // If `end` is the end of a segment, the next one may not exist.
    let is_end = match Reader::new(dir).read_if_there(end, (BLOCK_SIZE - end.0 % BLOCK_SIZE) as usize).await {
        Ok(behind) => behind.is_none_or(|behind| behind.iter().all(|byte| *byte == 0)),
        Err(error) if error.is_damage() => false,
        Err(error) => return Err(error),
    };
    Ok(if is_end && control.in_use == Use::AtRest { WalEnd::Same } else { WalEnd::Unproven })
}
