//! Pages of the visibility map that a heap record references because it clears bits on them.
//!
//! Later minor releases of 17 and 18 reference the map's page if a bit was really set. Redo then treats it like any other page:
//! it checks and sets the LSN (heap_xlog_vm_clear, access/heap/heapam_xlog.c). Without a reference, redo clears the bits and
//! ignores the LSN, and ingest has a value of its own for that.

use super::encode::{ALL_VISIBLE_CLEARED, UPDATE_NEW_ALL_VISIBLE_CLEARED};
use crate::apply::{Place, Stamp};
use crate::delta::{DeltaWriter, Fields, Kind};
use crate::encode::Source;
use crate::error::RedoError;
use crate::page::Page;
use crate::planted;
use ironpage_layout::Fork;
use ironpage_layout::postgres::page::visibility::{self, ALL_FROZEN, VALID_BITS};
use ironpage_layout::postgres::wal::record::Block;

/// XLH_LOCK_ALL_FROZEN_CLEARED.
const ALL_FROZEN_CLEARED: u8 = 0x01;
/// Offset of the flags in xl_heap_insert, in xl_heap_multi_insert, and in the other records (access/heapam_xlog.h).
const INSERT_FLAGS: usize = 2;
const MULTI_INSERT_FLAGS: usize = 0;
const OTHER_FLAGS: usize = 7;

/// visibilitymap_clear_locked (access/heap/visibilitymap.c). The page gets the LSN only if a bit was set.
///
/// bits u8, heap blocks u32
pub fn clear(page: &mut Page, place: Place, fields: &mut Fields<'_>) -> Result<Stamp, RedoError> {
    let bits = fields.u8()?;
    if bits & !VALID_BITS != 0 {
        return Err(RedoError::Delta("it clears bits that a visibility map does not have"));
    }
    let mut stamp = Stamp::Nothing;
    while !fields.is_empty() {
        let heap_block = fields.u32()?;
        if visibility::map_block(heap_block) != place.block {
            return Err(RedoError::Delta("its heap block belongs to another page of the map"));
        }
        if visibility::get(page, heap_block) & bits != 0 {
            visibility::clear(page, heap_block, bits);
            stamp = Stamp::Lsn;
        }
    }
    page[10] = planted::value(Kind::MapClear, page[10]);
    Ok(stamp)
}

/// Whether the source's block is the page of the map that has the bits of `heap`.
fn covers(source: &Source<'_>, heap: &Block<'_>) -> bool {
    let map = source.block;
    map.fork == Fork::Vm && map.rel == heap.rel && map.block == visibility::map_block(heap.block.0)
}

fn has_flag(source: &Source<'_>, at: usize, flag: u8) -> bool {
    source.main_data.get(at).is_some_and(|flags| flags & flag != 0)
}

/// Clears `bits` of `heap`. The record must announce that with `flag`, in the byte at `at`.
fn clearing(source: &Source<'_>, heap: &Block<'_>, (at, flag): (usize, u8), bits: u8, out: &mut Vec<u8>) -> Option<()> {
    (has_flag(source, at, flag) && covers(source, heap)).then_some(())?;
    DeltaWriter::new(out, Kind::MapClear).u8(bits).u32(heap.block.0).done()
}

pub fn insert(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    clearing(source, source.block(0)?, (INSERT_FLAGS, ALL_VISIBLE_CLEARED), VALID_BITS, out)
}

pub fn multi_insert(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    clearing(source, source.block(0)?, (MULTI_INSERT_FLAGS, ALL_VISIBLE_CLEARED), VALID_BITS, out)
}

pub fn delete(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    clearing(source, source.block(0)?, (OTHER_FLAGS, ALL_VISIBLE_CLEARED), VALID_BITS, out)
}

/// xl_heap_lock and xl_heap_lock_updated.
pub fn lock(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    clearing(source, source.block(0)?, (OTHER_FLAGS, ALL_FROZEN_CLEARED), ALL_FROZEN, out)
}

/// The heap page of an update's old tuple.
fn old_page<'a>(source: &Source<'a>) -> Option<&'a Block<'a>> {
    source.block(1).or(source.block(0))
}

/// HEAP_UPDATE_BLKREF_VM_OLD.
pub fn update_old(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    clearing(source, old_page(source)?, (OTHER_FLAGS, ALL_VISIBLE_CLEARED), VALID_BITS, out)
}

/// HEAP_UPDATE_BLKREF_VM_NEW. A record references a page only once, so this block also stands for the old tuple's heap page if
/// both have their bits on the same page of the map (heap_xlog_update).
pub fn update_new(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    clearing(source, source.block(0)?, (OTHER_FLAGS, UPDATE_NEW_ALL_VISIBLE_CLEARED), VALID_BITS, out)?;
    let old = old_page(source)?;
    if has_flag(source, OTHER_FLAGS, ALL_VISIBLE_CLEARED) && covers(source, old) {
        out.extend_from_slice(&old.block.0.to_le_bytes());
    }
    Some(())
}
