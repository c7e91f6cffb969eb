//! A loaded timeline's part in the scrub. A repair holds the permit of trims, for which a deletion waits too.

use super::Timeline;
use crate::error::{Error, Result};
use crate::scrub::{self, Extent};
use crate::wal::last_segment;
use crate::wal::repair::{Repair, Repaired, WalEnd};

impl Timeline {
    pub fn extent(&self) -> Result<Extent> {
        self.check_there()?;
        Ok(Extent {
            dir: self.dir.clone(),
            properties: self.properties.clone(),
            membership: self.membership(),
            history: self.acceptor.borrow().history().clone(),
            begin: self.wal_begin(),
            commit_lsn: self.position().commit_lsn.min(self.record_end()),
        })
    }

    /// See [`scrub::suspect`].
    pub fn suspect(&self, file: &str) {
        scrub::suspect((self.properties.tenant, self.properties.timeline), file);
    }

    /// Number of segments that repairs have replaced. If it changes, readers must open their files again.
    pub fn replacements(&self) -> u64 {
        self.replacements.get()
    }

    pub async fn repair(&self, repair: &Repair) -> Result<Repaired> {
        let _no_trim = self.trimming.take().await;
        self.check_running()?;
        let extent = self.extent()?;
        if !extent.needs(repair) {
            return Ok(Repaired::NotNeeded);
        }
        if extent.is_closed(repair.number) && repair.is_whole() {
            let replaced = repair.replace(&self.dir).await;
            // An error may have come after the rename.
            self.replacements.update(|count| count + 1);
            return replaced.map(|()| Repaired::Wholly);
        }
        let _no_write = self.writing.take().await;
        self.check_running()?;
        if self.extent()?.is_closed(repair.number) {
            return Ok(Repaired::ClosedMeanwhile);
        }
        // A write must not hide that the segment was cut.
        last_segment::check(self.properties.timeline, &self.dir, repair.number, None).await.inspect_err(|error| {
            if let Error::DamagedWal { .. } = error {
                self.stop(error.clone());
            }
        })?;
        let (file, wal_end) = (repair.open(&self.dir).await?, self.wal_end(repair));
        if wal_end == WalEnd::Same {
            // The load may have read the damage, and the next flush would write it again.
            self.wal.set_tail(repair.tail());
        }
        repair.overwrite(&file, wal_end).await.inspect_err(|error| match error {
            Error::Io(error) if error.is_refused_for_space() => {}
            // The writer shares this file, so the rule for its own failures applies.
            error => self.stop(error.clone()),
        })
    }

    fn wal_end(&self, repair: &Repair) -> WalEnd {
        if self.wal.durable() != repair.end() {
            WalEnd::Later
        } else if !self.wal.has_flushed() && self.was_scanned {
            WalEnd::Unproven
        } else {
            WalEnd::Same
        }
    }

    /// Fails if the timeline is stopped. Returns whether its control file was damaged, and is repaired now.
    pub async fn check_usable(&self) -> Result<bool> {
        self.check_last_segment().await;
        let _no_deletion = self.trimming.take().await;
        self.check_running()?;
        self.control.repair().await
    }
}
