//! Reads the rows of Postgres's catalogs from a timeline's pages.

use super::Timeline;
use crate::reconstruct::{ReconstructError, newest_blob};
use ironpage_layout::{BlockNumber, Fork, Key, Lsn, Oid, RelTag};
use ironpage_pg_catalog::{Row, Snapshot, Undecided, tuples};

/// A catalog may have 128 MiB of pages, with its dead rows and free space.
const BLOCKS_MAX: u32 = 16_384;

#[derive(Debug, thiserror::Error)]
pub enum CatalogError {
    #[error(transparent)]
    Page(#[from] ReconstructError),
    #[error("{0} is too large to be read without Postgres")]
    TooLarge(&'static str),
}

/// Reads catalogs, and the outcomes of their transactions, at one LSN.
pub struct CatalogReader<'a> {
    timeline: &'a Timeline,
    lsn: Lsn,
    row_bytes_max: usize,
    snapshot: Snapshot,
}

impl CatalogReader<'_> {
    /// The caller keeps `lsn` pinned. The visible rows of each catalog may have `row_bytes_max` bytes.
    pub fn new(timeline: &Timeline, lsn: Lsn, row_bytes_max: usize) -> CatalogReader<'_> {
        CatalogReader { timeline, lsn, row_bytes_max, snapshot: Snapshot::default() }
    }

    /// A pg_filenode.map. VACUUM FULL moves a catalog to another file.
    pub async fn map(&self, tablespace: Oid, database: Oid) -> Result<Vec<u8>, ReconstructError> {
        let (key, lsn) = (Key::rel_map(tablespace, database), self.lsn);
        newest_blob(self.timeline.store(), key, lsn).await?.ok_or(ReconstructError::Corrupt { key, lsn, why: "it is missing" })
    }

    /// The visible rows that `read` accepts.
    pub async fn rows<T>(
        &mut self,
        rel: RelTag,
        name: &'static str,
        read: impl Fn(&Row) -> Option<T>,
    ) -> Result<Vec<T>, CatalogError> {
        let fork = self.timeline.fork(rel, Fork::Main, self.lsn).await?;
        if fork.blocks > BLOCKS_MAX {
            return Err(CatalogError::TooLarge(name));
        }
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for block in 0..fork.blocks {
            let page = self.timeline.page(&fork, BlockNumber(block)).await?;
            for tuple in tuples(&page[..]) {
                if !self.sees(tuple, name).await? {
                    continue;
                }
                bytes += tuple.len();
                if bytes > self.row_bytes_max {
                    return Err(CatalogError::TooLarge(name));
                }
                rows.extend(Row::of_tuple(tuple).as_ref().and_then(&read));
            }
            // Cached pages are read without a pause, and this core also ingests WAL.
            ironpage_io::yield_now().await;
        }
        Ok(rows)
    }

    async fn sees(&mut self, tuple: &[u8], name: &'static str) -> Result<bool, CatalogError> {
        loop {
            match self.snapshot.sees(tuple) {
                Ok(seen) => return Ok(seen),
                Err(Undecided::TooMuchWork) => return Err(CatalogError::TooLarge(name)),
                Err(Undecided::NeedsPage(slru, number)) => {
                    let page = self.timeline.slru_page(Key::slru(slru, number), self.lsn).await?;
                    self.snapshot.add_page(slru, number, page.as_ref().map_or(&[], |page| &page[..]));
                }
            }
        }
    }
}
