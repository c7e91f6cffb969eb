//! Copies databases for records that copy them file by file. A copy can be large, and may have to wait for its pages.

use super::ingest::Taken;
use super::{IngestStop, Timeline};
use crate::ingest::CopyDatabase;
use crate::page::PageBuf;
use crate::reconstruct::{ForkState, ReconstructError};
use ironpage_layout::{BlockNumber, Key, Lsn, Value};
use std::borrow::Cow;
use std::cell::Cell;
use std::rc::Rc;

/// Number of blocks that are copied before other tasks get a turn.
const COPIED_PER_TURN: u32 = 32;

/// A record that copies a database. The head has ingested it, but the store has only some of the pages. Nobody reads at their LSN
/// before all of them are there.
pub struct Copying {
    copy: CopyDatabase,
    record: Taken,
    /// Progress of the copy: the number of the current fork, and how many of its blocks are copied.
    done: Cell<(usize, u32)>,
}

impl Copying {
    pub(super) fn new(copy: CopyDatabase, record: Taken) -> Copying {
        Copying { copy, record, done: Cell::new((0, 0)) }
    }
}

impl Timeline {
    /// Completes the record that copies a database, if there is one. After an error that may pass, another call continues where
    /// this one stopped, and does not put any page twice.
    pub(super) async fn finish_copy(&self) -> Result<(), IngestStop> {
        let Some(copying) = self.copying.borrow().clone() else { return Ok(()) };
        self.copy_database(&copying).await?;
        *self.copying.borrow_mut() = None;
        self.end_record(copying.record).inspect(|()| self.announce_last_record())
    }

    /// Reads the source as of the record before, because it has not changed since. A template may have any size, so the copy
    /// respects the limit on memory like everything else.
    async fn copy_database(&self, copying: &Rc<Copying>) -> Result<(), IngestStop> {
        let (before, end) = (self.store.last_record_lsn(), copying.record.end);
        let (forks_done, blocks_done) = copying.done.get();
        for (number, &(from, to, fork, blocks)) in copying.copy.forks.iter().enumerate().skip(forks_done) {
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
        if let Some((from, to)) = copying.copy.rel_map
            && let Some(version) = self.store.values(from, before, Lsn::INVALID).await?.first()
        {
            let value = Value::decode(&version.bytes).map_err(|error| ReconstructError::value(from, version.lsn, error))?;
            self.store.put(to, end, &value);
        }
        Ok(())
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
