//! Records of the WAL machinery itself: checkpoints, settings, page images (xlog_redo, access/transam/xlog.c).

use super::control::apply_online_checkpoint;
use super::record::Step;
use super::{IngestError, Sink};
use ironpage_layout::postgres::control::CheckPoint;
use ironpage_layout::postgres::rmgr::xlog;
use zerocopy::little_endian::{I32, U32, U64};

/// The only Postgres timeline in Ironpage, which has its own timelines for branches. A followed server may have been promoted, so
/// its records may name other timelines. The headers of its WAL pages were changed to this one when the WAL came in.
const TIMELINE: u32 = 1;
/// WAL_LEVEL_REPLICA (access/xlog.h).
const WAL_LEVEL_REPLICA: i32 = 1;

impl<S: Sink> Step<'_, '_, S> {
    pub fn xlog(&mut self, info: u8) -> Result<(), IngestError> {
        match info {
            xlog::CHECKPOINT_SHUTDOWN | xlog::CHECKPOINT_ONLINE => self.checkpoint(info),
            xlog::NEXTOID => {
                let oid = self.main_data().u32().ok_or_else(|| self.short())?;
                self.control()?.checkpoint_copy.next_oid = U32::new(oid);
                Ok(())
            }
            xlog::PARAMETER_CHANGE => self.parameter_change(),
            xlog::FPW_CHANGE => {
                let on = self.main_data().u8().ok_or_else(|| self.short())?;
                self.control()?.checkpoint_copy.full_page_writes = u8::from(on != 0);
                Ok(())
            }
            xlog::FPI | xlog::FPI_FOR_HINT => self.full_page_images(info),
            // This record names the timeline that begins, and nothing else.
            xlog::END_OF_RECOVERY => Ok(()),
            xlog::NOOP | xlog::SWITCH | xlog::BACKUP_END | xlog::RESTORE_POINT => Ok(()),
            xlog::CHECKPOINT_REDO if self.head.formats().marks_redo_point => Ok(()),
            // `WalStream` has skipped the record that this one voids.
            xlog::OVERWRITE_CONTRECORD => Ok(()),
            _ => Err(self.unknown()),
        }
    }

    fn checkpoint(&mut self, info: u8) -> Result<(), IngestError> {
        let mut checkpoint =
            CheckPoint::read(self.record.main_data).ok_or_else(|| self.malformed("a checkpoint is not 88 bytes long"))?;
        (checkpoint.timeline, checkpoint.previous_timeline) = (U32::new(TIMELINE), U32::new(TIMELINE));
        let start = self.start;
        let control = self.control()?;
        if info == xlog::CHECKPOINT_SHUTDOWN {
            // Nothing else runs during a shutdown checkpoint, so its counters are exact. A replica looks for running
            // transactions from `oldest_active_xid` on, and among the prepared ones.
            control.checkpoint_copy = CheckPoint { oldest_active_xid: U32::new(checkpoint.next_xid.get() as u32), ..checkpoint };
        } else {
            apply_online_checkpoint(control, &checkpoint);
        }
        control.checkpoint = U64::new(start.0);
        control.time = checkpoint.time;
        Ok(())
    }

    fn parameter_change(&mut self) -> Result<(), IngestError> {
        let mut data = self.main_data();
        let mut numbers = || Some([data.i32()?, data.i32()?, data.i32()?, data.i32()?, data.i32()?, data.i32()?]);
        let [connections, workers, senders, prepared, locks, wal_level] = numbers().ok_or_else(|| self.short())?.map(I32::new);
        let mut flags = || Some((data.u8()?, data.u8()?));
        let (wal_log_hints, track_commit_timestamp) = flags().ok_or_else(|| self.short())?;
        if wal_level.get() < WAL_LEVEL_REPLICA {
            return Err(IngestError::WalLevel { lsn: self.start });
        }
        let control = self.control()?;
        control.max_connections = connections;
        control.max_worker_processes = workers;
        control.max_wal_senders = senders;
        control.max_prepared_xacts = prepared;
        control.max_locks_per_xact = locks;
        control.wal_level = wal_level;
        control.wal_log_hints = u8::from(wal_log_hints != 0);
        self.track_commit_timestamps(track_commit_timestamp != 0)
    }

    /// If full_page_writes is off, a record for hint bits may have no image. It changes nothing then.
    fn full_page_images(&mut self, info: u8) -> Result<(), IngestError> {
        let record = self.record;
        for block in &record.blocks {
            if block.image.is_none() && info == xlog::FPI_FOR_HINT {
                continue;
            }
            if block.applied_image().is_none() {
                return Err(self.malformed("it lacks the page image that is all of it"));
            }
            self.page(block)?;
        }
        Ok(())
    }
}
