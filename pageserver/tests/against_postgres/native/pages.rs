//! The pages of a cluster while its WAL is read. Also applies what records do to pages that they do not reference.

use crate::datadir::DataDir;
use ironpage_layout::postgres::page::{Page, visibility};
use ironpage_layout::postgres::rmgr::{Rmgr, database, heap, storage};
use ironpage_layout::postgres::wal::DecodedRecord;
use ironpage_layout::postgres::wal::record::Block;
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{BlockNumber, Fork, RelTag};
use ironpage_pageserver::worker::PageTag;
use std::collections::HashMap;

/// Pages by fork, so that all pages of a file can be removed together.
#[derive(Default)]
pub struct Pages(HashMap<(RelTag, Fork), HashMap<u32, Box<Page>>>);

impl Pages {
    pub fn of(dir: &DataDir) -> Pages {
        let mut pages = Pages::default();
        for (rel, fork) in dir.relations() {
            for (block, page) in dir.relation(rel, fork).as_chunks::<PAGE_SIZE>().0.iter().enumerate() {
                pages.put(PageTag { rel, fork, block: BlockNumber(block as u32) }, Box::new(*page));
            }
        }
        pages
    }

    pub fn get(&self, tag: PageTag) -> Option<&Page> {
        self.0.get(&(tag.rel, tag.fork))?.get(&tag.block.0).map(|page| &**page)
    }

    pub fn put(&mut self, tag: PageTag, page: Box<Page>) {
        self.0.entry((tag.rel, tag.fork)).or_default().insert(tag.block.0, page);
    }

    /// All blocks of a fork.
    pub fn fork(&self, rel: RelTag, fork: Fork) -> impl Iterator<Item = (BlockNumber, &Page)> {
        self.0.get(&(rel, fork)).into_iter().flatten().map(|(block, page)| (BlockNumber(*block), &**page))
    }

    /// Applies what a record does besides changing the pages that it references.
    pub fn follow(&mut self, record: &DecodedRecord<'_>) {
        let word = |at: usize| u32::from_le_bytes(record.main_data[at..at + 4].try_into().unwrap());
        let rel = |at: usize| RelTag { tablespace: word(at), database: word(at + 4), relation: word(at + 8) };
        match (record.rmgr().unwrap(), record.rmgr_info()) {
            (Rmgr::Storage, storage::CREATE) => {
                self.0.remove(&(rel(0), Fork::from_number(word(12) as u8).unwrap()));
            }
            (Rmgr::Storage, storage::TRUNCATE) => self.truncate(rel(4), word(0), word(16)),
            (Rmgr::Database, database::CREATE_FILE_COPY) => {
                let (to, from) = ((word(4), word(0)), (word(12), word(8)));
                let of = |rel: &RelTag| (rel.tablespace, rel.database) == from;
                let copies: Vec<_> =
                    self.0.iter().filter(|((rel, _), _)| of(rel)).map(|(key, fork)| (*key, fork.clone())).collect();
                for ((mut rel, fork), pages) in copies {
                    (rel.tablespace, rel.database) = to;
                    self.0.insert((rel, fork), pages);
                }
            }
            (Rmgr::Heap | Rmgr::Heap2, info) => self.heap(record, info & heap::OP_MASK),
            _ => {}
        }
    }

    /// smgr_redo (catalog/storage.c).
    fn truncate(&mut self, rel: RelTag, blocks: u32, flags: u32) {
        if flags & storage::TRUNCATE_HEAP != 0 {
            self.0.entry((rel, Fork::Main)).or_default().retain(|block, _| *block < blocks);
        }
        if flags & storage::TRUNCATE_VM != 0 {
            // visibilitymap_prepare_truncate: the page with the cut stays, unless it would be empty.
            let last = visibility::map_block(blocks);
            let partly = !blocks.is_multiple_of(visibility::HEAP_BLOCKS_PER_PAGE);
            let map = self.0.entry((rel, Fork::Vm)).or_default();
            map.retain(|block, _| *block < last.0 || (partly && *block == last.0));
            if let Some(page) = map.get_mut(&last.0) {
                visibility::clear_from(page, blocks);
            }
        }
    }

    /// Clears the bits of the visibility map that heap records clear (access/heap/heapam.c). The first and second bit of the
    /// flags say whether they do.
    fn heap(&mut self, record: &DecodedRecord<'_>, operation: u8) {
        if record.blocks.iter().any(|block| block.fork == Fork::Vm) {
            // The record references each page of the map that it changes.
            return;
        }
        let heap2 = record.rmgr() == Some(Rmgr::Heap2);
        let (at, bits) = match (heap2, operation) {
            (false, heap::INSERT) => (2, visibility::VALID_BITS),
            (true, heap::HEAP2_MULTI_INSERT) => (0, visibility::VALID_BITS),
            (false, heap::DELETE | heap::UPDATE | heap::HOT_UPDATE) => (7, visibility::VALID_BITS),
            (false, heap::LOCK) | (true, heap::HEAP2_LOCK_UPDATED) => (7, visibility::ALL_FROZEN),
            _ => return,
        };
        let flags = record.main_data[at];
        let update = !heap2 && matches!(operation, heap::UPDATE | heap::HOT_UPDATE);
        let new = record.block(0).unwrap();
        let old = if update { record.block(1).unwrap_or(new) } else { new };
        if flags & 1 != 0 {
            self.clear(old, bits);
        }
        if update && flags & 2 != 0 {
            self.clear(new, bits);
        }
    }

    fn clear(&mut self, heap: &Block<'_>, bits: u8) {
        let map = visibility::map_block(heap.block.0);
        if let Some(page) = self.0.get_mut(&(heap.rel, Fork::Vm)).and_then(|fork| fork.get_mut(&map.0)) {
            visibility::clear(page, heap.block.0, bits);
        }
    }
}
