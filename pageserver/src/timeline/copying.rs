//! Copies databases for records that copy them file by file. A copy can be large, and may have to wait for its pages.
//! Also copies the one kind of page that a copy through WAL lacks: the range maps of BRIN indexes.

use super::ingest::Taken;
use super::{IngestStop, Timeline};
use crate::ingest::{CopyDatabase, RangeMapPage, is_range_map};
use crate::page::PageBuf;
use crate::reconstruct::{ForkState, ReconstructError};
use ironpage_daemon::warn;
use ironpage_layout::postgres::page::{Page, lsn, set_lsn};
use ironpage_layout::{BlockNumber, Fork, Key, Lsn, Value};
use std::borrow::Cow;
use std::cell::Cell;

/// Number of blocks that are copied before other tasks get a turn.
const COPIED_PER_TURN: u32 = 32;

/// What a record copies.
pub enum Wanted {
    Database(CopyDatabase),
    RangeMap(Box<RangeMapPage>),
}

/// A record that copies pages. The head has ingested it, but the store has only some of the pages. Nobody reads at their LSN
/// before all of them are there.
pub struct Copying {
    copy: Wanted,
    record: Taken,
    /// Progress of the copy: the number of the current fork, and how many of its blocks are copied.
    done: Cell<(usize, u32)>,
}

impl Copying {
    pub(super) fn new(copy: Wanted, record: Taken) -> Copying {
        Copying { copy, record, done: Cell::new((0, 0)) }
    }
}

impl Timeline {
    /// Completes the record that copies pages, if there is one. After an error that may pass, another call continues where
    /// this one stopped, and does not put any page twice.
    pub(super) async fn finish_copy(&self) -> Result<(), IngestStop> {
        let Some(copying) = self.copying.borrow().clone() else { return Ok(()) };
        match &copying.copy {
            Wanted::Database(copy) => self.copy_database(&copying, copy).await?,
            Wanted::RangeMap(page) => self.copy_range_map(page, copying.record.end).await?,
        }
        *self.copying.borrow_mut() = None;
        self.end_record(copying.record).inspect(|()| self.announce_last_record())
    }

    /// Reads the source as of the record before, because it has not changed since. A template may have any size, so the copy
    /// respects the limit on memory like everything else.
    async fn copy_database(&self, copying: &Copying, copy: &CopyDatabase) -> Result<(), IngestStop> {
        let (before, end) = (self.store.last_record_lsn(), copying.record.end);
        let (forks_done, blocks_done) = copying.done.get();
        for (number, &(from, to, fork, blocks)) in copy.forks.iter().enumerate().skip(forks_done) {
            let source = ForkState::read(&self.store, from, fork, before).await?;
            let first = if number == forks_done { blocks_done } else { 0 };
            for block in (first..blocks).map(BlockNumber) {
                let page = self.page_to_copy(&source, block, end).await?;
                let zeros = page.iter().all(|byte| *byte == 0);
                let value = if zeros { Value::ZeroPage } else { Value::Image(Cow::Borrowed(&page[..])) };
                self.store.put(Key::page(to, fork, block), end, &value);
                copying.done.set((number, block.0 + 1));
                if block.0 % COPIED_PER_TURN == COPIED_PER_TURN - 1 {
                    self.store.ready_within_record().await?;
                    ironpage_io::yield_now().await;
                }
            }
            self.store.ready_within_record().await?;
        }
        if let Some((from, to)) = copy.rel_map
            && let Some(version) = self.store.values(from, before, Lsn::INVALID).await?.first()
        {
            let value = Value::decode(&version.bytes).map_err(|error| ReconstructError::value(from, version.lsn, error))?;
            self.store.put(to, end, &value);
        }
        Ok(())
    }

    /// Stores the page with the entries of its original, or as a stock standby would if there is no original.
    async fn copy_range_map(&self, wanted: &RangeMapPage, end: Lsn) -> Result<(), IngestStop> {
        let original = self.original_of(wanted).await?;
        if original.is_none() {
            warn!(
                "timeline {}: CREATE DATABASE has copied the BRIN index in file {} of database {} without its range map, and the \
                 template does not have that either; REINDEX it before you write to it on a branch",
                self.id(),
                wanted.rel.relation,
                wanted.rel.database
            );
        }
        let mut page = original.unwrap_or_else(|| wanted.logged.clone());
        set_lsn(&mut page, end);
        self.store.put(Key::page(wanted.rel, Fork::Main, wanted.block), end, &Value::Image(Cow::Borrowed(&page[..])));
        Ok(())
    }

    /// Finds the page that was copied. Every change of a range map sets its LSN, so pages with the same LSN are equal. Only a server
    /// with `wal_level = minimal` builds an index without LSNs. Such a page counts if no other one could be meant.
    async fn original_of(&self, wanted: &RangeMapPage) -> Result<Option<Box<Page>>, ReconstructError> {
        let (before, logged_lsn) = (self.store.last_record_lsn(), lsn(&wanted.logged));
        let mut found: Option<Box<Page>> = None;
        for &candidate in &wanted.candidates {
            let source = ForkState::read(&self.store, candidate, Fork::Main, before).await?;
            let page = match self.page(&source, wanted.block).await {
                Ok(page) => Box::new(*page),
                Err(error) if error.may_pass() => return Err(error),
                // Damage in another database must not stop ingest.
                Err(_) => continue,
            };
            if !is_range_map(&page) || lsn(&page) != logged_lsn {
                continue;
            }
            if logged_lsn.is_valid() {
                return Ok(Some(page));
            }
            if found.as_ref().is_some_and(|found| *found != page) {
                return Ok(None);
            }
            found = Some(page);
        }
        Ok(found)
    }

    /// A page of the source, for the record that ends at `end`. Before the end of an imported base backup, the page may lack its
    /// base: VACUUM changed the page and then truncated the file, and the backup copied the file after that. Recovery copies the
    /// file as the backup has it, without the page (dbase_redo, dbcommands.c), so this returns zeros.
    async fn page_to_copy(&self, source: &ForkState, block: BlockNumber, end: Lsn) -> Result<PageBuf, ReconstructError> {
        match self.page(source, block).await {
            Err(error) if error.lacks_base() && end <= self.store.consistent_from() => Ok(PageBuf::zeros()),
            page => page,
        }
    }
}
