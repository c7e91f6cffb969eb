//! Recognises the pages of BRIN range maps that CREATE DATABASE has logged without their contents.
//!
//! The strategy `wal_log` logs every page as a standard one (RelationCopyStorageUsingBuffer, storage/buffer/bufmgr.c). A range map
//! has all its entries between pd_lower and pd_upper, so its image has none. The index would then hold summaries that nothing
//! points at. They become outdated, come back into use when the map grows (brin_evacuate_page, access/brin/brin_pageops.c), and
//! hide rows. A followed server cannot be made to log more, so the entries are taken from the template.

use super::record::Step;
use super::{IngestError, Sink};
use ironpage_layout::postgres::page::{PAGE_HEADER_SIZE, Page, special_offset};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{BlockNumber, Fork, RelTag};
use ironpage_redo::EncodeError;

/// Where BrinSpecialSpace begins, and its last field in a range map: BRIN_PAGETYPE_REVMAP (access/brin_page.h).
const SPECIAL: usize = PAGE_SIZE - 8;
const PAGE_TYPE: [u8; 2] = 0xF092_u16.to_le_bytes();

/// A page of a range map that the caller has to store, with the entries of its original.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeMapPage {
    pub rel: RelTag,
    pub block: BlockNumber,
    /// The page without its entries. It still has the LSN of its original.
    pub logged: Box<Page>,
    /// The relations that may be the original. WAL does not name the template, but a copy keeps the numbers of its files.
    pub candidates: Vec<RelTag>,
}

/// Whether the page belongs to the range map of a BRIN index.
pub fn is_range_map(page: &Page) -> bool {
    usize::from(special_offset(page)) == SPECIAL && page.ends_with(&PAGE_TYPE)
}

impl<S: Sink> Step<'_, '_, S> {
    /// If this XLOG_FPI record is such a page, extends its fork and returns it. No other record logs a range map with a hole.
    pub fn copied_range_map(&mut self) -> Result<Option<RangeMapPage>, IngestError> {
        let record = self.record;
        let [block] = &record.blocks[..] else { return Ok(None) };
        let Some(image) = block.applied_image() else { return Ok(None) };
        let hole = (usize::from(image.hole_offset), usize::from(image.hole_length));
        if block.fork != Fork::Main || hole != (PAGE_HEADER_SIZE, SPECIAL - PAGE_HEADER_SIZE) {
            return Ok(None);
        }
        let mut logged = Box::new([0; PAGE_SIZE]);
        ironpage_redo::page_of_image(&image, &mut logged).map_err(|EncodeError(why)| self.malformed(why))?;
        if !is_range_map(&logged) {
            return Ok(None);
        }
        let (rel, block) = (block.rel, block.block);
        // A relation in the template's default tablespace moves to that of the copy. Any other stays in its own.
        let places = self.head.databases.iter().filter(|(_, database)| *database != rel.database);
        let mut candidates: Vec<_> = places
            .flat_map(|&(default, database)| [default, rel.tablespace].map(|tablespace| RelTag { tablespace, database, ..rel }))
            .filter(|other| self.head.relations.blocks(*other, Fork::Main).is_some_and(|blocks| block.0 < blocks))
            .collect();
        candidates.dedup();
        self.head.relations.cover(rel, Fork::Main, block, self.end, self.sink);
        Ok(Some(RangeMapPage { rel, block, logged, candidates }))
    }
}
