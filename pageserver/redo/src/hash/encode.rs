//! Deltas of hash records (access/hash_xlog.h).

use super::meta::{MASKS, SPLIT_POINT};
use super::pages::change;
use super::{INVALID, flags};
use crate::delta::{DeltaWriter, Kind};
use crate::encode::Source;

/// Sets one link in the special space of a neighbouring page.
fn link(what: u8, block: u32, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::HashOpaque).u8(what).u32(block).done()
}

pub fn split_cleanup(_: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::HashOpaque).u8(change::CLEAR_FLAGS).u16(flags::NEEDS_SPLIT_CLEANUP).done()
}

fn page(prev: u32, bucket: u32, flag: u16, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::initialising(out, Kind::HashPage).u32(prev).u32(bucket).u16(flag).done()
}

fn bit(set: u8, source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::HashBit).u8(set).bytes(source.block.data.get(..4)?).done()
}

enum Count {
    Add,
    Set,
}

fn tuples(how: Count, number: f64, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::HashMetaTuples).u8(how as u8).u64(number.to_bits()).done()
}

/// The metapage, for an insertion.
pub fn one_more(_: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    tuples(Count::Add, 1.0, out)
}

/// xl_hash_update_meta_page: ntuples.
pub fn count(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    tuples(Count::Set, f64::from_bits(source.main().u64()?), out)
}

/// The metapage, for a new bitmap page.
pub fn meta_bitmap(_: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::HashMetaBitmap).done()
}

fn delete_of(flag: u16, offsets: &[u8], out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::HashDelete).u16(flag).bytes(offsets).done()
}

/// xl_hash_init_meta_page: num_tuples, procid, ffactor.
pub fn init_meta(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    let (tuples, procedure, fill_factor) = (f64::from_bits(main.u64()?), main.u32()?, main.u16()?);
    let buckets = buckets_for(tuples / f64::from(fill_factor));
    DeltaWriter::initialising(out, Kind::HashMeta).u32(procedure).u16(fill_factor).u32(buckets).u32(spare_index(buckets)).done()
}

/// The first calculation in _hash_init_metabuffer.
fn buckets_for(wanted: f64) -> u32 {
    const MOST: u32 = 0x4000_0000;
    if wanted <= 2.0 {
        2
    } else if wanted >= f64::from(MOST) {
        MOST
    } else {
        // 0 tuples with a fill factor of 0 give NaN. The conversion makes it 0 here, and is undefined in C.
        total_buckets(spare_index(wanted as u32)).max(2)
    }
}

/// HASH_SPLITPOINT_GROUPS_WITH_ONE_PHASE and HASH_SPLITPOINT_PHASE_BITS.
const SINGLE_PHASE_GROUPS: u32 = 10;
const PHASE_BITS: u32 = 2;
const PHASE_MASK: u32 = (1 << PHASE_BITS) - 1;

/// _hash_spareindex (access/hash/hashutil.c): the split point that bucket number `buckets - 1` belongs to.
fn spare_index(buckets: u32) -> u32 {
    // pg_ceil_log2_32.
    let group = if buckets < 2 { 0 } else { 32 - (buckets - 1).leading_zeros() };
    if group < SINGLE_PHASE_GROUPS {
        return group;
    }
    let phase = (buckets - 1) >> (group - (PHASE_BITS + 1)) & PHASE_MASK;
    SINGLE_PHASE_GROUPS + ((group - SINGLE_PHASE_GROUPS) << PHASE_BITS) + phase
}

/// _hash_get_totalbuckets: the number of buckets up to the end of a split point.
fn total_buckets(split_point: u32) -> u32 {
    if split_point < SINGLE_PHASE_GROUPS {
        return 1 << split_point;
    }
    let group = SINGLE_PHASE_GROUPS + ((split_point - SINGLE_PHASE_GROUPS) >> PHASE_BITS);
    let before = 1u32 << (group - 1);
    let phases = ((split_point - SINGLE_PHASE_GROUPS) & PHASE_MASK) + 1;
    before + (before >> PHASE_BITS) * phases
}

/// xl_hash_init_bitmap_page and xl_hash_add_ovfl_page, which both begin with bmsize.
pub fn bitmap(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let bytes = source.main().u16()?;
    DeltaWriter::initialising(out, Kind::HashBitmap).u16(bytes).done()
}

/// xl_hash_insert: offnum. Block: the tuple.
pub fn insert(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let offset = source.main().u16()?;
    DeltaWriter::new(out, Kind::IndexInsert).u16(offset).bytes(source.block.data).done()
}

/// xl_hash_add_ovfl_page: bmsize, bmpage_found. Blocks: 0 the new page, with its bucket; 1 the page before it; 2 the bitmap page,
/// with the bit; 3 a new bitmap page; 4 the metapage, with the first free bit.
pub fn add_overflow(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    let (_, found) = (main.u16()?, main.u8()? != 0);
    let data = source.block.data;
    let block = |id| source.block(id).map(|block| block.block.0);
    match source.block.id {
        0 => page(block(1)?, u32::from_le_bytes(*data.first_chunk()?), flags::OVERFLOW_PAGE, out),
        1 => link(change::NEXT, block(0)?, out),
        2 => bit(1, source, out),
        3 => bitmap(source, out),
        _ => {
            let delta = DeltaWriter::new(out, Kind::HashMetaOverflow).bytes(data.get(..4)?);
            let delta = match (found, block(3)) {
                (true, _) => delta.u8(0),
                (false, None) => delta.u8(1),
                (false, Some(bitmap)) => delta.u8(2).u32(bitmap),
            };
            delta.done()
        }
    }
}

/// xl_hash_split_allocate_page: new_bucket, old_bucket_flag, new_bucket_flag, flags. Blocks: 0 the old bucket; 1 the new one; 2
/// the metapage, with masks and split point if the flags say so.
pub fn split_allocate(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    let (bucket, old_flag, new_flag, parts) = (main.u32()?, main.u16()?, main.u16()?, main.u8()?);
    match source.block.id {
        0 => DeltaWriter::new(out, Kind::HashOpaque).u8(change::PREV | change::FLAG).u32(bucket).u16(old_flag).done(),
        1 => page(bucket, bucket, new_flag, out),
        _ => {
            let parts = parts & (MASKS | SPLIT_POINT);
            let length = parts.count_ones() as usize * 8;
            let data = source.block.data.get(..length)?;
            DeltaWriter::new(out, Kind::HashMetaSplit).u8(parts).u32(bucket).bytes(data).done()
        }
    }
}

/// xl_hash_split_complete: old_bucket_flag, new_bucket_flag.
pub fn split_complete(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    let (old, new) = (main.u16()?, main.u16()?);
    DeltaWriter::new(out, Kind::HashOpaque).u8(change::FLAG).u16(if source.block.id == 0 { old } else { new }).done()
}

/// Block 1: offset numbers, then as many tuples.
fn moved_in(source: &Source<'_>, next: Option<u32>, count: u16, out: &mut Vec<u8>) -> Option<()> {
    let delta = DeltaWriter::new(out, Kind::HashMove);
    let delta = match next {
        Some(next) => delta.u8(1).u32(next),
        None => delta.u8(0),
    };
    delta.u16(count).bytes(if count > 0 { source.block.data } else { &[] }).done()
}

/// xl_hash_move_page_contents: ntups.
pub fn move_in(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    moved_in(source, None, source.main().u16()?, out)
}

/// Block 2: offset numbers.
pub fn moved_out(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    delete_of(0, source.block.data, out)
}

/// xl_hash_squeeze_page: prevblkno, nextblkno, ntups, is_prim_bucket_same_wrt, is_prev_bucket_same_wrt. Blocks: 1 the page that
/// is written to; 2 the freed page; 3 and 4 the pages before and after it; 5 the bitmap page; 6 the metapage.
pub fn squeeze(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    let (prev, next, count) = (main.u32()?, main.u32()?, main.u16()?);
    let (_, prev_is_written) = (main.u8()?, main.u8()? != 0);
    match source.block.id {
        1 => moved_in(source, prev_is_written.then_some(next), count, out),
        2 => page(INVALID, INVALID, flags::UNUSED_PAGE, out),
        3 => link(change::NEXT, next, out),
        4 => link(change::PREV, prev, out),
        5 => bit(0, source, out),
        _ => DeltaWriter::new(out, Kind::HashMetaFirstFree).bytes(source.block.data.get(..4)?).done(),
    }
}

/// Whether xl_hash_squeeze_page moves tuples to block 1 or changes its link. Since 17, redo leaves that page and its LSN alone
/// otherwise (hash_xlog_squeeze_page).
pub fn squeeze_writes(source: &Source<'_>) -> bool {
    !matches!(source.main_data.get(8..12), Some([0, 0, _, 0]))
}

/// xl_hash_delete: clear_dead_marking, is_primary_bucket_page. Block 1: offset numbers.
pub fn delete(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let clear = source.main().u8()? != 0;
    delete_of(if clear { flags::HAS_DEAD_TUPLES } else { 0 }, source.block.data, out)
}

/// xl_hash_vacuum_one_page before 16: latestRemovedXid, ntuples, offset numbers.
pub fn vacuum_one(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    main.u32()?;
    let count = main.i32()?;
    let offsets = match main.rest() {
        [] => &[],
        rest => rest.get(..usize::try_from(count).ok()?.checked_mul(2)?)?,
    };
    delete_of(flags::HAS_DEAD_TUPLES, offsets, out)
}

/// The metapage of xl_hash_vacuum_one_page.
pub fn fewer(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    main.u32()?;
    tuples(Count::Add, -f64::from(main.i32()?), out)
}

/// The offset numbers of xl_hash_vacuum_one_page since 16: snapshotConflictHorizon, ntuples of 16 bits, isCatalogRel, a byte of
/// padding, offset numbers.
fn vacuumed<'a>(source: &Source<'a>) -> Option<&'a [u8]> {
    let mut main = source.main();
    let (_, count, _) = (main.u32()?, main.u16()?, main.take(2)?);
    main.take(usize::from(count) * 2)
}

pub fn vacuum_one_short_count(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    delete_of(flags::HAS_DEAD_TUPLES, vacuumed(source)?, out)
}

pub fn fewer_short_count(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    tuples(Count::Add, -((vacuumed(source)?.len() / 2) as f64), out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_come_in_groups_and_phases() {
        // The first ten groups have a single phase each, and all later ones have four.
        assert_eq!([1, 2, 3, 512, 513, 640, 641, 1024, 1025].map(spare_index), [0, 1, 2, 9, 10, 10, 11, 13, 14]);
        assert_eq!([0, 1, 9, 10, 11, 13, 14].map(total_buckets), [1, 2, 512, 640, 768, 1024, 1280]);
        assert_eq!([0.0, 2.0, 3.0, 600.0, 1e12].map(buckets_for), [2, 2, 4, 640, 0x4000_0000]);
        assert_eq!(buckets_for(f64::NAN), 2);
    }
}
