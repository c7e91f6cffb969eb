//! Tables of the records that each version of Postgres writes.

use crate::encode::Source;
use crate::{btree, generic, hash, heap, sequence};
use Part::Delta;
use ironpage_layout::Major;
use ironpage_layout::postgres::rmgr::Rmgr;
use ironpage_layout::postgres::wal::record::MAX_BLOCK_ID;

/// Whether hint bits are logged, because of data checksums or wal_log_hints (XLogHintBitIsNeeded, access/xlog.h). This decides
/// whether a heap page gets a new LSN when it becomes all-visible.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HintBits {
    Logged,
    Unlogged,
}

/// The effect of a record on one of the blocks that it references.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    /// The change in the delta that this function makes. It returns `None` if the record lacks the data that its type requires.
    Delta(fn(&Source<'_>, &mut Vec<u8>) -> Option<()>),
    /// The record must have an image of this block; Postgres writes no others.
    Image,
    /// Nothing, unless there is an image. The record only references the block for that image, or for a lock.
    Unchanged,
    /// A change to a page of a visibility map, for which ingest has its own kinds of values.
    Map,
    /// A change that only a stock Postgres can make, from the whole record.
    Worker,
}

/// A record type. All records of these types change only the pages that they reference.
#[derive(Clone, Copy)]
pub struct RecordType {
    pub rmgr: Rmgr,
    /// The type's bits of info; others are 0.
    pub info: u8,
    /// Mask of the bits of info that identify the type.
    pub mask: u8,
    /// pg_waldump's name.
    pub name: &'static str,
    /// The effects by the block reference's id. There are no other ids.
    pub(crate) parts: &'static [Part],
    /// Bit mask of the block ids whose pages redo changes even after it has restored an image (BLK_RESTORED, access/xlogutils.h).
    after_image: u8,
}

impl RecordType {
    const fn changing_images_of(self, blocks: u8) -> RecordType {
        RecordType { after_image: blocks, ..self }
    }

    pub fn has_pages(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Whether only a stock Postgres can redo this record.
    pub fn is_left_to_worker(&self) -> bool {
        matches!(self.parts, [Part::Worker, ..])
    }

    /// Whether this crate redoes the record's pages.
    pub fn is_native(&self) -> bool {
        self.has_pages() && !self.is_left_to_worker()
    }

    /// Whether the page still needs changes after redo has restored an image of block `id`.
    pub(crate) fn changes_image_of(&self, id: u8) -> bool {
        id < 8 && self.after_image >> id & 1 != 0
    }
}

impl std::fmt::Debug for RecordType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.rmgr.name(), self.name)
    }
}

/// A major version of Postgres, with all of its records that only change pages.
pub struct Postgres {
    pub major: Major,
    pub records: &'static [RecordType],
    /// Index in `records` of each record type, by resource manager and the high half of its info.
    index: Index,
}

impl PartialEq for Postgres {
    fn eq(&self, other: &Postgres) -> bool {
        self.major == other.major
    }
}

impl std::fmt::Debug for Postgres {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Postgres {}", self.major)
    }
}

type Index = [[u8; 16]; Rmgr::ALL.len()];
/// There is no such record type.
const NONE: u8 = u8::MAX;

/// Builds the index. A lookup is needed for each block of each record, so it must not have to search.
const fn index(records: &[RecordType]) -> Index {
    let mut index = [[NONE; 16]; Rmgr::ALL.len()];
    let mut at = 0;
    while at < records.len() {
        let record = &records[at];
        let mut high = 0;
        while high < 16 {
            if (high as u8) << 4 & record.mask == record.info {
                assert!(index[record.rmgr as usize][high] == NONE, "two rows name one record type");
                index[record.rmgr as usize][high] = at as u8;
            }
            high += 1;
        }
        at += 1;
    }
    index
}

impl Postgres {
    pub fn of(major: Major) -> Option<&'static Postgres> {
        [&POSTGRES_15].into_iter().find(|known| known.major == major)
    }

    /// The type of a record. `None` if the record does more than change pages, or if Postgres never writes it.
    pub fn record_type(&self, rmgr: Rmgr, info: u8) -> Option<&'static RecordType> {
        self.records.get(usize::from(self.index[rmgr as usize][usize::from(info >> 4)]))
    }

    /// pg_waldump's name for such a record.
    pub fn record_name(&self, rmgr: Rmgr, info: u8) -> Option<&'static str> {
        self.record_type(rmgr, info).map(|known| known.name)
    }
}

const fn row(rmgr: Rmgr, info: u8, mask: u8, name: &'static str, parts: &'static [Part]) -> RecordType {
    RecordType { rmgr, info, mask, name, parts, after_image: 0 }
}

/// A record with any number of blocks.
const fn xlog(info: u8, name: &'static str, parts: &'static [Part; BLOCKS_MAX]) -> RecordType {
    row(Rmgr::Xlog, info, 0xF0, name, parts)
}

/// A record type both with and without XLOG_HEAP_INIT_PAGE.
const fn heap(info: u8, name: &'static str, parts: &'static [Part]) -> RecordType {
    row(Rmgr::Heap, info, 0x70, name, parts)
}

const fn heap2(info: u8, name: &'static str, parts: &'static [Part]) -> RecordType {
    row(Rmgr::Heap2, info, 0x70, name, parts)
}

const fn btree(info: u8, name: &'static str, parts: &'static [Part]) -> RecordType {
    row(Rmgr::Btree, info, 0xF0, name, parts)
}

const fn hash(info: u8, name: &'static str, parts: &'static [Part]) -> RecordType {
    row(Rmgr::Hash, info, 0xF0, name, parts)
}

const fn worker(rmgr: Rmgr, info: u8, name: &'static str) -> RecordType {
    row(rmgr, info, 0xF0, name, &[Part::Worker; BLOCKS_MAX])
}

/// A record type both with and without XLOG_BRIN_INIT_PAGE.
const fn brin(info: u8, name: &'static str) -> RecordType {
    row(Rmgr::Brin, info, 0x70, name, &[Part::Worker; BLOCKS_MAX])
}

const BLOCKS_MAX: usize = MAX_BLOCK_ID as usize + 1;
/// MAX_GENERIC_XLOG_PAGES.
const GENERIC_BLOCKS_MAX: usize = 4;

/// Postgres 15. The worker handles the records of GIN, GiST, SP-GiST and BRIN, except for page images in them.
pub static POSTGRES_15: Postgres = Postgres { major: Major::V15, records: &RECORDS_15, index: index(&RECORDS_15) };

/// access/heapam_xlog.h, nbtxlog.h, hash_xlog.h, ginxlog.h, gistxlog.h, spgxlog.h, brin_xlog.h, generic_xlog.h,
/// commands/sequence.h, catalog/pg_control.h.
const RECORDS_15: [RecordType; 77] = [
    heap(0x00, "INSERT", &[Delta(heap::encode::insert)]),
    heap(0x10, "DELETE", &[Delta(heap::encode::delete)]),
    heap(0x20, "UPDATE", &[Delta(heap::encode::update), Delta(heap::encode::update_old)]),
    heap(0x30, "TRUNCATE", &[]),
    heap(0x40, "HOT_UPDATE", &[Delta(heap::encode::hot_update)]),
    heap(0x50, "HEAP_CONFIRM", &[Delta(heap::encode::confirm)]),
    heap(0x60, "LOCK", &[Delta(heap::encode::lock)]),
    heap(0x70, "INPLACE", &[Delta(heap::encode::inplace)]),
    heap2(0x00, "REWRITE", &[]),
    heap2(0x10, "PRUNE", &[Delta(heap::encode::prune)]),
    heap2(0x20, "VACUUM", &[Delta(heap::encode::vacuum)]),
    heap2(0x30, "FREEZE_PAGE", &[Delta(heap::encode::freeze)]),
    heap2(0x40, "VISIBLE", &[Part::Map, Delta(heap::encode::visible)]),
    heap2(0x50, "MULTI_INSERT", &[Delta(heap::encode::multi_insert)]),
    heap2(0x60, "LOCK_UPDATED", &[Delta(heap::encode::lock_updated)]),
    heap2(0x70, "NEW_CID", &[]),
    btree(0x00, "INSERT_LEAF", &[Delta(btree::encode::insert)]),
    btree(0x10, "INSERT_UPPER", &[Delta(btree::encode::insert), Delta(btree::encode::clear_incomplete_split)]),
    btree(
        0x20,
        "INSERT_META",
        &[Delta(btree::encode::insert), Delta(btree::encode::clear_incomplete_split), Delta(btree::encode::meta)],
    ),
    btree(0x30, "SPLIT_L", &BTREE_SPLIT_L),
    btree(0x40, "SPLIT_R", &BTREE_SPLIT_R),
    btree(0x50, "INSERT_POST", &[Delta(btree::encode::insert_posting)]),
    btree(0x60, "DEDUP", &[Delta(btree::encode::dedup)]),
    btree(0x70, "DELETE", &[Delta(btree::encode::delete)]),
    btree(0x80, "UNLINK_PAGE", &[Delta(btree::encode::unlink); 4]),
    btree(
        0x90,
        "UNLINK_PAGE_META",
        &[
            Delta(btree::encode::unlink),
            Delta(btree::encode::unlink),
            Delta(btree::encode::unlink),
            Delta(btree::encode::unlink),
            Delta(btree::encode::meta),
        ],
    ),
    btree(
        0xA0,
        "NEWROOT",
        &[Delta(btree::encode::new_root), Delta(btree::encode::clear_incomplete_split), Delta(btree::encode::meta)],
    ),
    btree(0xB0, "MARK_PAGE_HALFDEAD", &[Delta(btree::encode::half_dead_leaf), Delta(btree::encode::half_dead_parent)]),
    btree(0xC0, "VACUUM", &[Delta(btree::encode::vacuum)]),
    btree(0xD0, "REUSE_PAGE", &[]),
    btree(0xE0, "META_CLEANUP", &[Delta(btree::encode::meta)]),
    hash(0x00, "INIT_META_PAGE", &[Delta(hash::encode::init_meta)]),
    hash(0x10, "INIT_BITMAP_PAGE", &[Delta(hash::encode::bitmap), Delta(hash::encode::meta_bitmap)]),
    hash(0x20, "INSERT", &[Delta(hash::encode::insert), Delta(hash::encode::one_more)]),
    hash(0x30, "ADD_OVFL_PAGE", &[Delta(hash::encode::add_overflow); 5]),
    // The images of these records lack the changes to the special space (hash_xlog.c).
    hash(0x40, "SPLIT_ALLOCATE_PAGE", &[Delta(hash::encode::split_allocate); 3]).changing_images_of(0b001),
    hash(0x50, "SPLIT_PAGE", &[Part::Image]),
    hash(0x60, "SPLIT_COMPLETE", &[Delta(hash::encode::split_complete); 2]).changing_images_of(0b011),
    // The first page of the bucket is only referenced for its lock.
    hash(0x70, "MOVE_PAGE_CONTENTS", &[Part::Unchanged, Delta(hash::encode::move_in), Delta(hash::encode::moved_out)]),
    hash(0x80, "SQUEEZE_PAGE", &HASH_SQUEEZE),
    hash(0x90, "DELETE", &[Part::Unchanged, Delta(hash::encode::delete)]),
    hash(0xA0, "SPLIT_CLEANUP", &[Delta(hash::encode::split_cleanup)]),
    hash(0xB0, "UPDATE_META_PAGE", &[Delta(hash::encode::count)]),
    hash(0xC0, "VACUUM_ONE_PAGE", &[Delta(hash::encode::vacuum_one), Delta(hash::encode::fewer)]),
    row(Rmgr::Sequence, 0x00, 0xF0, "LOG", &[Delta(sequence::encode)]),
    xlog(0xA0, "FPI_FOR_HINT", &[Part::Unchanged; BLOCKS_MAX]),
    xlog(0xB0, "FPI", &[Part::Image; BLOCKS_MAX]),
    worker(Rmgr::Gin, 0x10, "CREATE_PTREE"),
    worker(Rmgr::Gin, 0x20, "INSERT"),
    worker(Rmgr::Gin, 0x30, "SPLIT"),
    worker(Rmgr::Gin, 0x40, "VACUUM_PAGE"),
    worker(Rmgr::Gin, 0x50, "DELETE_PAGE"),
    worker(Rmgr::Gin, 0x60, "UPDATE_META_PAGE"),
    worker(Rmgr::Gin, 0x70, "INSERT_LISTPAGE"),
    worker(Rmgr::Gin, 0x80, "DELETE_LISTPAGE"),
    worker(Rmgr::Gin, 0x90, "VACUUM_DATA_LEAF_PAGE"),
    // The child whose split ends still needs a new NSN, and F_FOLLOW_RIGHT cleared, after its image was taken
    // (gistRedoClearFollowRight).
    worker(Rmgr::Gist, 0x00, "PAGE_UPDATE").changing_images_of(0b10),
    worker(Rmgr::Gist, 0x10, "DELETE"),
    row(Rmgr::Gist, 0x20, 0xF0, "PAGE_REUSE", &[]),
    worker(Rmgr::Gist, 0x30, "PAGE_SPLIT").changing_images_of(0b01),
    worker(Rmgr::Gist, 0x60, "PAGE_DELETE"),
    row(Rmgr::Gist, 0x70, 0xF0, "ASSIGN_LSN", &[]),
    worker(Rmgr::Spgist, 0x10, "ADD_LEAF"),
    worker(Rmgr::Spgist, 0x20, "MOVE_LEAFS"),
    worker(Rmgr::Spgist, 0x30, "ADD_NODE"),
    worker(Rmgr::Spgist, 0x40, "SPLIT_TUPLE"),
    worker(Rmgr::Spgist, 0x50, "PICKSPLIT"),
    worker(Rmgr::Spgist, 0x60, "VACUUM_LEAF"),
    worker(Rmgr::Spgist, 0x70, "VACUUM_ROOT"),
    worker(Rmgr::Spgist, 0x80, "VACUUM_REDIRECT"),
    brin(0x00, "CREATE_INDEX"),
    brin(0x10, "INSERT"),
    brin(0x20, "UPDATE"),
    brin(0x30, "SAMEPAGE_UPDATE"),
    brin(0x40, "REVMAP_EXTEND"),
    brin(0x50, "DESUMMARIZE"),
    row(Rmgr::Generic, 0x00, 0xF0, "GENERIC", &[Delta(generic::encode); GENERIC_BLOCKS_MAX]),
];

const fn btree_split(left: Part) -> [Part; 4] {
    [left, Delta(btree::encode::split_right), Delta(btree::encode::after_split), Delta(btree::encode::clear_incomplete_split)]
}

/// The new tuple goes to the left half.
const BTREE_SPLIT_L: [Part; 4] = btree_split(Delta(btree::encode::split_left_with_new));
const BTREE_SPLIT_R: [Part; 4] = btree_split(Delta(btree::encode::split_left));

const HASH_SQUEEZE: [Part; 7] = {
    let mut parts = [Delta(hash::encode::squeeze); 7];
    parts[0] = Part::Unchanged;
    parts
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_record_type_is_found_by_its_info_and_no_other() {
        for rmgr in Rmgr::ALL {
            // Checking all values would take minutes with Miri, and the low half is ignored anyway.
            for info in (0..=255u8).step_by(if cfg!(miri) { 16 } else { 1 }) {
                let rows = |known: &&RecordType| known.rmgr == rmgr && info & known.mask == known.info;
                let found = POSTGRES_15.record_type(rmgr, info).map(|known| known.name);
                assert_eq!(found, POSTGRES_15.records.iter().find(rows).map(|known| known.name));
            }
        }
        let known = |rmgr, info| POSTGRES_15.record_name(rmgr, info);
        assert_eq!((known(Rmgr::Brin, 0x90), known(Rmgr::Brin, 0x60)), (Some("INSERT"), None));
        // Types that only versions before 15 write, and records that do more than change pages.
        assert_eq!((known(Rmgr::Gist, 0x40), known(Rmgr::Btree, 0xF0), known(Rmgr::Transaction, 0)), (None, None, None));
    }
}
