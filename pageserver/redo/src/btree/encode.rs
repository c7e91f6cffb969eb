//! Deltas of B-tree records (access/nbtxlog.h).

use super::split::{LEAF, NEW_ON_LEFT};
use super::{NONE, TupleHead, flags};
use crate::delta::{DeltaWriter, Kind};
use crate::encode::Source;
use ironpage_layout::postgres::bytes::Reader;

const LEFT_SIBLING: u8 = 0;
const RIGHT_SIBLING: u8 = 1;

fn other_block(source: &Source<'_>, id: u8) -> Option<u32> {
    source.block(id).map(|block| block.block.0)
}

fn sibling(side: u8, block: u32, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::BtreeSibling).u8(side).u32(block).done()
}

/// The child whose split this record completes.
pub fn clear_incomplete_split(_: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::BtreeClearIncompleteSplit).done()
}

/// xl_btree_insert: offnum. Block: the tuple.
pub fn insert(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let offset = source.main().u16()?;
    DeltaWriter::new(out, Kind::IndexInsert).u16(offset).bytes(source.block.data).done()
}

/// The same, but the block's data first has the position at which the posting list is split.
pub fn insert_posting(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let offset = source.main().u16()?;
    DeltaWriter::new(out, Kind::BtreeInsertPosting).u16(offset).bytes(source.block.data).done()
}

/// xl_btree_metadata: version, root, level, fastroot, fastlevel, last_cleanup_num_delpages, allequalimage.
pub fn meta(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::initialising(out, Kind::BtreeMeta).bytes(source.block.data.get(..25)?).done()
}

/// xl_btree_split: level, firstrightoff, newitemoff, postingoff.
struct Split {
    level: u32,
    first_right: u16,
    new_offset: u16,
    posting_offset: u16,
}

impl Split {
    fn read(source: &Source<'_>) -> Option<Split> {
        let mut main = source.main();
        Some(Split { level: main.u32()?, first_right: main.u16()?, new_offset: main.u16()?, posting_offset: main.u16()? })
    }
}

/// Block 0: the new tuple, if it goes left or splits a posting list, and the high key.
fn left_half(source: &Source<'_>, on_left: u8, out: &mut Vec<u8>) -> Option<()> {
    let split = Split::read(source)?;
    let right = other_block(source, 1)?;
    let leaf = if split.level == 0 { LEAF } else { 0 };
    DeltaWriter::new(out, Kind::BtreeSplitLeft)
        .u8(leaf | on_left)
        .u16(split.first_right)
        .u16(split.new_offset)
        .u16(split.posting_offset)
        .u32(right)
        .bytes(source.block.data)
        .done()
}

pub fn split_left(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    left_half(source, 0, out)
}

pub fn split_left_with_new(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    left_half(source, NEW_ON_LEFT, out)
}

/// Block 2: the page to the right of both.
pub fn after_split(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    sibling(LEFT_SIBLING, other_block(source, 1)?, out)
}

fn page<'a>(out: &'a mut Vec<u8>, prev: u32, next: u32, level: u32, flags: u16) -> DeltaWriter<'a> {
    DeltaWriter::initialising(out, Kind::BtreePage).u32(prev).u32(next).u32(level).u16(flags)
}

/// Block 1: the tuples that go to the right half.
pub fn split_right(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let split = Split::read(source)?;
    let (left, after) = (other_block(source, 0)?, other_block(source, 2).unwrap_or(NONE));
    let flags = if split.level == 0 { flags::LEAF } else { 0 };
    page(out, left, after, split.level, flags).bytes(source.block.data).done()
}

/// xl_btree_dedup: nintervals. Block: BTDedupInterval, baseoff and nitems each.
pub fn dedup(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let count = usize::from(source.main().u16()?);
    DeltaWriter::new(out, Kind::BtreeDedup).bytes(source.block.data.get(..count * 4)?).done()
}

/// The block's data has the offsets of deleted tuples, those of updated ones, and an xl_btree_update for each updated one.
fn delete_of(source: &Source<'_>, kind: Kind, mut counts: Reader<'_>, out: &mut Vec<u8>) -> Option<()> {
    let (deleted, updated) = (counts.u16()?, counts.u16()?);
    DeltaWriter::new(out, kind).u16(deleted).u16(updated).bytes(source.block.data).done()
}

/// xl_btree_vacuum: ndeleted, nupdated.
pub fn vacuum(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    delete_of(source, Kind::BtreeDelete, source.main(), out)
}

/// The same record since 18, where its redo does more.
pub fn vacuum_ending_cycle(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    delete_of(source, Kind::BtreeVacuum, source.main(), out)
}

/// xl_btree_delete: the same fields after latestRemovedXid. That and isCatalogRel, which follows them since 16, only matter to
/// queries on a standby.
pub fn delete(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    main.u32()?;
    delete_of(source, Kind::BtreeDelete, main, out)
}

/// A half-dead leaf has a single tuple, whose downlink is the topmost parent that will be deleted (BTreeTupleSetTopParent).
fn half_dead(prev: u32, next: u32, top_parent: u32, out: &mut Vec<u8>) -> Option<()> {
    let info = TupleHead::SIZE as u16 | TupleHead::ALT_TID;
    let tuple = TupleHead { block: top_parent, offset: 0, info };
    page(out, prev, next, 0, flags::HALF_DEAD | flags::LEAF).bytes(&tuple.to_bytes()).done()
}

/// xl_btree_mark_page_halfdead: poffset, leafblk, leftblk, rightblk, topparent.
pub fn half_dead_leaf(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    main.take(8)?;
    let (left, right, top_parent) = (main.u32()?, main.u32()?, main.u32()?);
    half_dead(left, right, top_parent, out)
}

pub fn half_dead_parent(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let offset = source.main().u16()?;
    DeltaWriter::new(out, Kind::BtreeHalfDeadParent).u16(offset).done()
}

/// The page that is unlinked, its siblings, and the leaf that it belongs to. xl_btree_unlink_page: leftsib, rightsib, level,
/// safexid (aligned to 8), leafleftsib, leafrightsib, leaftopparent.
pub fn unlink(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    let (left, right, level) = (main.u32()?, main.u32()?, main.u32()?);
    main.align(8)?;
    let safe_xid = main.u64()?;
    let (leaf_left, leaf_right, top_parent) = (main.u32()?, main.u32()?, main.u32()?);
    match source.block.id {
        0 => DeltaWriter::initialising(out, Kind::BtreeDeletedPage).u32(left).u32(right).u32(level).u64(safe_xid).done(),
        1 => sibling(RIGHT_SIBLING, right, out),
        2 => sibling(LEFT_SIBLING, left, out),
        _ => half_dead(leaf_left, leaf_right, top_parent, out),
    }
}

/// xl_btree_newroot: rootblk, level. Block 0: its tuples, unless it is a leaf.
pub fn new_root(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    main.u32()?;
    let level = main.u32()?;
    let (leaf, tuples) = if level == 0 { (flags::LEAF, &[][..]) } else { (0, source.block.data) };
    page(out, NONE, NONE, level, flags::ROOT | leaf).bytes(tuples).done()
}
