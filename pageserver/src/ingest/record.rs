//! Ingests one record: checks it, stores its pages, and calls the code for its resource manager.

use super::control::advance_next_xid;
use super::import::origin_value;
use super::{Head, IngestAction, IngestError, Sink};
use crate::planted::planted_after_reconnection;
use ironpage_layout::key::SlruKind;
use ironpage_layout::postgres::bytes::Reader;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::postgres::replication_origin::DO_NOT_REPLICATE;
use ironpage_layout::postgres::rmgr::{Rmgr, replication_origin, standby, xlog};
use ironpage_layout::postgres::slru::last_page;
use ironpage_layout::postgres::wal::record::Block;
use ironpage_layout::postgres::wal::{DecodedRecord, Record};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{Fork, Key, Lsn, Value};
use ironpage_redo::{EncodeError, Encoded, HintBits, Kind, Place};
use std::borrow::Cow;

/// A record that is being ingested into a head.
pub(super) struct Step<'a, 'r, S> {
    pub head: &'a mut Head,
    pub record: &'a DecodedRecord<'r>,
    pub start: Lsn,
    pub end: Lsn,
    pub sink: &'a mut S,
    /// The time that the record has, if it is a commit.
    pub commit_time: Option<i64>,
}

/// See [`Head::ingest`].
pub(super) fn ingest(head: &mut Head, record: &Record<'_>, sink: &mut impl Sink) -> Result<IngestAction, IngestError> {
    let (start, end) = (record.start, record.end);
    let mut decoded = DecodedRecord::empty();
    decoded.decode_into(record.bytes).map_err(|error| IngestError::Decode { lsn: start, error })?;
    let last = head.prev_record_lsn;
    if start < head.last_record_lsn || (last.is_valid() && decoded.prev != last) {
        return Err(IngestError::OutOfOrder { lsn: start, prev: decoded.prev, last });
    }
    head.pass_buckets(end, sink);
    let mut step = Step { head, record: &decoded, start, end, sink, commit_time: None };
    step.advance_xid(decoded.xid)?;
    let skipped = planted_after_reconnection("record-skipped-after-reconnection");
    let action = if skipped { IngestAction::None } else { step.dispatch()? };
    let Step { head, sink, commit_time, .. } = step;
    head.advance_history(start, end, commit_time, sink)?;
    head.last_record_lsn = end;
    head.prev_record_lsn = start;
    Ok(action)
}

impl<'r, S: Sink> Step<'_, 'r, S> {
    fn dispatch(&mut self) -> Result<IngestAction, IngestError> {
        let rmgr = self.record.rmgr().ok_or_else(|| self.unknown())?;
        let info = self.record.rmgr_info();
        // `record_type` knows the records that change pages and do nothing else. Of XLOG, these are page images.
        let known = self.head.postgres.record_type(rmgr, info);
        if known.is_none_or(|known| !known.has_pages()) && !self.record.blocks.is_empty() {
            return Err(self.malformed("records of its kind change no pages, this one does"));
        }
        if (rmgr, info) == (Rmgr::Xlog, xlog::FPI)
            && let Some(page) = self.copied_range_map()?
        {
            return Ok(IngestAction::CopyRangeMap(Box::new(page)));
        }
        match rmgr {
            Rmgr::Xlog => self.xlog(info)?,
            Rmgr::Transaction => self.transaction(self.record.info)?,
            Rmgr::Storage => self.storage(info)?,
            Rmgr::Clog => self.clog(info)?,
            Rmgr::Database => return self.database(info),
            Rmgr::Tablespace => self.tablespace(info)?,
            Rmgr::MultiXact => self.multixact(info)?,
            Rmgr::RelMap => self.rel_map(info)?,
            Rmgr::Standby => self.standby(info)?,
            Rmgr::CommitTs => self.commit_ts(info)?,
            Rmgr::ReplicationOrigin => self.replication_origin(info)?,
            Rmgr::LogicalMessage if info == 0 => self.logical_message()?,
            Rmgr::Heap | Rmgr::Heap2 if known.is_some() => self.heap(rmgr, info)?,
            _ if known.is_some() => self.pages()?,
            _ => return Err(self.unknown()),
        }
        Ok(IngestAction::None)
    }

    /// The record's main data, field by field.
    pub fn main_data(&self) -> Reader<'r> {
        Reader::new(self.record.main_data)
    }

    pub fn unknown(&self) -> IngestError {
        IngestError::UnknownRecord { lsn: self.start, rmgr: self.record.rmid, info: self.record.rmgr_info() }
    }

    pub fn malformed(&self, why: &'static str) -> IngestError {
        IngestError::Malformed { lsn: self.start, rmgr: self.record.rmid, info: self.record.rmgr_info(), why }
    }

    /// The error for main data that ends before its last field.
    pub fn short(&self) -> IngestError {
        self.malformed("its data is shorter than its fields")
    }

    /// The page of `slru` whose number is next in `data`.
    pub fn slru_page(&self, slru: SlruKind, data: &mut Reader<'_>) -> Result<u32, IngestError> {
        let bytes = data.take(self.head.formats().slru_page_number_bytes).ok_or_else(|| self.short())?;
        let page = bytes.iter().rfold(0, |high, byte| high << 8 | u64::from(*byte));
        let page = u32::try_from(page).ok().filter(|page| *page <= last_page(slru));
        page.ok_or_else(|| self.malformed("it names a page beyond the last that there can be"))
    }

    pub fn control(&mut self) -> Result<&mut ControlFile, IngestError> {
        self.head.control.as_mut().ok_or(IngestError::NoControl)
    }

    /// Moves the next transaction id past `xid`. Permanent xids are ignored.
    pub fn advance_xid(&mut self, xid: u32) -> Result<(), IngestError> {
        advance_next_xid(self.control()?, xid);
        Ok(())
    }

    /// Stores a value for each page that the record references.
    pub fn pages(&mut self) -> Result<(), IngestError> {
        let record = self.record;
        record.blocks.iter().try_for_each(|block| self.page(block))
    }

    /// Stores the value for one page that the record references: its image, or the delta that redo needs, or the record itself if
    /// only a stock Postgres can redo it.
    pub fn page(&mut self, block: &Block<'_>) -> Result<(), IngestError> {
        let mut delta = std::mem::take(&mut self.head.delta);
        let put = self.put_page(block, &mut delta);
        delta.clear();
        self.head.delta = delta;
        put
    }

    fn put_page(&mut self, block: &Block<'_>, delta: &mut Vec<u8>) -> Result<(), IngestError> {
        if block.applied_image().is_some() && self.put_image(block)? {
            return Ok(());
        }
        let encoded = ironpage_redo::encode(self.head.postgres, self.hint_bits()?, self.record, block, delta);
        let encoded = encoded.map_err(|EncodeError(why)| self.malformed(why))?;
        let anew = block.will_init || block.applied_image().is_some();
        // Missing pages of maps are zeros. So is a page that an extension has just added to its relation and logs for the first
        // time.
        let adds_page = encoded == Encoded::Native && Kind::of(delta) == Ok(Kind::Generic);
        let is_map = encoded == Encoded::Map || Kind::of(delta) == Ok(Kind::MapClear);
        let exists = !anew
            && !is_map
            && match self.must_exist(block) {
                Err(IngestError::BlockBeyondRelation { .. }) if adds_page => false,
                exists => exists?,
            };
        if !exists {
            self.head.relations.cover(block.rel, block.fork, block.block, self.end, self.sink);
        }
        let key = Key::page(block.rel, block.fork, block.block);
        match encoded {
            Encoded::Unchanged => {}
            // `heap.rs` stores what the record changes in the map.
            Encoded::Map => {}
            Encoded::Worker => {
                let record = Value::Record { initialises: anew, bytes: Cow::Borrowed(self.record.bytes) };
                self.sink.put(key, self.end, record);
            }
            Encoded::Native if Kind::of(delta) == Ok(Kind::Image) => {
                let mut page = [0; PAGE_SIZE];
                let place = Place { block: block.block, end_lsn: self.end };
                // An image, and what hash's redo does after it.
                ironpage_redo::apply(&mut page, place, delta).map_err(|error| self.malformed(error.why()))?;
                self.sink.put(key, self.end, Value::Image(Cow::Borrowed(&page)));
            }
            Encoded::Native => self.sink.put(key, self.end, Value::Delta(Cow::Borrowed(delta))),
        }
        Ok(())
    }

    /// If restoring the block's image is all that redo does, stores the restored page, so that reads find a complete page.
    /// Returns whether it did.
    fn put_image(&mut self, block: &Block<'_>) -> Result<bool, IngestError> {
        let mut page = [0; PAGE_SIZE];
        let restored = ironpage_redo::restore(self.head.postgres, self.record, block, self.end, &mut page);
        let restored = restored.map_err(|EncodeError(why)| self.malformed(why))?;
        if restored {
            self.head.relations.cover(block.rel, block.fork, block.block, self.end, self.sink);
            self.sink.put(Key::page(block.rel, block.fork, block.block), self.end, Value::Image(Cow::Borrowed(&page)));
        }
        Ok(restored)
    }

    /// Whether the server that wrote the record logs hint bits. pg_control says so as of this record; a recovery of the same WAL
    /// would have the same settings.
    fn hint_bits(&mut self) -> Result<HintBits, IngestError> {
        let control = self.control()?;
        let logged = control.data_checksum_version.get() != 0 || control.wal_log_hints != 0;
        Ok(if logged { HintBits::Logged } else { HintBits::Unlogged })
    }

    /// Checks that the page exists, because redo of a change needs it. Recovery also stops at a page beyond the end of its file
    /// (log_invalid_page, xlogutils.c). Returns `false` if the page is missing and it is too early to say whether that is an
    /// error.
    fn must_exist(&self, block: &Block<'_>) -> Result<bool, IngestError> {
        if block.fork == Fork::Vm {
            return Err(self.malformed("it changes a visibility map in a way nobody knows"));
        }
        let blocks = self.head.relations.blocks(block.rel, block.fork);
        if blocks.is_some_and(|blocks| block.block.0 < blocks) {
            return Ok(true);
        }
        if self.end <= self.head.consistent_from {
            // The drop or truncation will follow, and remove the value that is stored now. If none follows, reads of the page
            // fail.
            return Ok(false);
        }
        let (rel, fork) = (block.rel, block.fork);
        Err(IngestError::BlockBeyondRelation { lsn: self.start, rel, fork, block: block.block.0, blocks })
    }

    /// Locks, running transactions and invalidations only matter to hot standbys, except for the next and the oldest xid.
    fn standby(&mut self, info: u8) -> Result<(), IngestError> {
        match info {
            standby::LOCK | standby::INVALIDATIONS => Ok(()),
            standby::RUNNING_XACTS => {
                // xl_running_xacts: xcnt, subxcnt, subxid_overflow and its padding, nextXid, oldestRunningXid.
                let mut data = self.main_data();
                let next_xid = data.take(12).and_then(|_| data.u32()).ok_or_else(|| self.short())?;
                let oldest = data.u32().ok_or_else(|| self.short())?;
                self.control()?.checkpoint_copy.oldest_active_xid = oldest.into();
                self.advance_xid(next_xid.wrapping_sub(1))
            }
            _ => Err(self.unknown()),
        }
    }

    fn replication_origin(&mut self, info: u8) -> Result<(), IngestError> {
        let mut data = self.main_data();
        match info {
            replication_origin::SET => {
                let mut fields = || Some((Lsn(data.u64()?), data.u16()?, data.u8()?));
                let (remote, origin, force) = fields().ok_or_else(|| self.short())?;
                self.advance_origin(origin, remote, force != 0);
                Ok(())
            }
            replication_origin::DROP => {
                let origin = data.u16().ok_or_else(|| self.short())?;
                if self.head.origins.remove(&origin).is_some() {
                    self.sink.put(Key::replication_origin(origin), self.end, Value::Tombstone);
                }
                Ok(())
            }
            _ => Err(self.unknown()),
        }
    }

    /// replorigin_advance (replication/logical/origin.c): only an explicit set can move an origin back.
    pub fn advance_origin(&mut self, origin: u16, remote: Lsn, force: bool) {
        let known = self.head.origins.get(&origin).map_or(Lsn::INVALID, |lsns| lsns.0);
        if [0, DO_NOT_REPLICATE].contains(&origin) || !force && remote <= known {
            return;
        }
        self.head.origins.insert(origin, (remote, self.end));
        let (key, value) = origin_value(origin, remote, self.end);
        self.sink.put(key, self.end, value);
    }
}
