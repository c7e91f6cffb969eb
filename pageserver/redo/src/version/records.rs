//! The record types of each version of Postgres. The oldest version has a full table, and each later one lists its changes.

use super::Part::Delta;
use super::{Part, RecordType};
use crate::{btree, generic, hash, heap, sequence};
use ironpage_layout::postgres::rmgr::Rmgr;
use ironpage_layout::postgres::wal::record::MAX_BLOCK_ID;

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

/// Number of record types, which happens to be the same in all versions.
const TYPES: usize = 77;
const BLOCKS_MAX: usize = MAX_BLOCK_ID as usize + 1;
/// MAX_GENERIC_XLOG_PAGES.
const GENERIC_BLOCKS_MAX: usize = 4;

/// The worker handles the records of GIN, GiST, SP-GiST and BRIN, except for page images in them.
///
/// access/heapam_xlog.h, nbtxlog.h, hash_xlog.h, ginxlog.h, gistxlog.h, spgxlog.h, brin_xlog.h, generic_xlog.h,
/// commands/sequence.h, catalog/pg_control.h.
pub const RECORDS_15: [RecordType; TYPES] = [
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
    hash(0x80, "SQUEEZE_PAGE", &hash_squeeze(Delta(hash::encode::squeeze))),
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

/// The rows that differ from 15. The records of GiST and SP-GiST have new fields too, but only the worker reads those.
pub const RECORDS_16: [RecordType; TYPES] = replacing(
    RECORDS_15,
    &[
        heap2(0x30, "FREEZE_PAGE", &[Delta(heap::encode::freeze_by_plans)]),
        hash(0xC0, "VACUUM_ONE_PAGE", &[Delta(hash::encode::vacuum_one_short_count), Delta(hash::encode::fewer_short_count)]),
    ],
);

/// The rows that differ from 16.
pub const RECORDS_17: [RecordType; TYPES] = replacing(
    RECORDS_16,
    &[
        // Later minor releases reference the page of the visibility map (HEAP_*_BLKREF_VM*, access/heapam_xlog.h).
        heap(0x00, "INSERT", &[Delta(heap::encode::insert), Delta(heap::map::insert)]),
        heap(0x10, "DELETE", &[Delta(heap::encode::delete), Delta(heap::map::delete)]),
        heap(0x20, "UPDATE", &heap_update(Delta(heap::encode::update), Delta(heap::encode::update_old))),
        heap(0x40, "HOT_UPDATE", &heap_update(Delta(heap::encode::hot_update), Part::Absent)),
        heap(0x60, "LOCK", &[Delta(heap::encode::lock), Delta(heap::map::lock)]),
        heap2(0x50, "MULTI_INSERT", &[Delta(heap::encode::multi_insert), Delta(heap::map::multi_insert)]),
        heap2(0x60, "LOCK_UPDATED", &[Delta(heap::encode::lock_updated), Delta(heap::map::lock)]),
        // These three have one layout and one redo routine. The type only says what caused the record.
        heap2(0x10, "PRUNE_ON_ACCESS", &[Delta(heap::encode::prune_and_freeze)]),
        heap2(0x20, "PRUNE_VACUUM_SCAN", &[Delta(heap::encode::prune_and_freeze)]),
        heap2(0x30, "PRUNE_VACUUM_CLEANUP", &[Delta(heap::encode::prune_and_freeze)]),
        hash(0x80, "SQUEEZE_PAGE", &hash_squeeze(Part::DeltaIf(hash::encode::squeeze_writes, hash::encode::squeeze))),
    ],
);

/// The rows that differ from 17 (btree_xlog_vacuum, access/nbtree/nbtxlog.c).
pub const RECORDS_18: [RecordType; TYPES] =
    replacing(RECORDS_17, &[btree(0xC0, "VACUUM", &[Delta(btree::encode::vacuum_ending_cycle)])]);

/// Puts each of `changes` in the place of the row with the same resource manager and info. Does not compile if there is none.
const fn replacing(mut records: [RecordType; TYPES], mut changes: &[RecordType]) -> [RecordType; TYPES] {
    while let [change, rest @ ..] = changes {
        let mut at = 0;
        while records[at].rmgr as u8 != change.rmgr as u8 || records[at].info != change.info {
            at += 1;
        }
        records[at] = *change;
        changes = rest;
    }
    records
}

const fn heap_update(new: Part, old: Part) -> [Part; 4] {
    [new, old, Delta(heap::map::update_new), Delta(heap::map::update_old)]
}

const fn btree_split(left: Part) -> [Part; 4] {
    [left, Delta(btree::encode::split_right), Delta(btree::encode::after_split), Delta(btree::encode::clear_incomplete_split)]
}

/// The new tuple goes to the left half.
const BTREE_SPLIT_L: [Part; 4] = btree_split(Delta(btree::encode::split_left_with_new));
const BTREE_SPLIT_R: [Part; 4] = btree_split(Delta(btree::encode::split_left));

const fn hash_squeeze(written: Part) -> [Part; 7] {
    let mut parts = [Delta(hash::encode::squeeze); 7];
    parts[0] = Part::Unchanged;
    parts[1] = written;
    parts
}
