//! Deltas of heap records (access/heapam_xlog.h).

use super::tuple::XL_HEADER;
use super::{flags, forms};
use crate::delta::{DeltaWriter, Kind};
use crate::encode::Source;
use crate::version::HintBits;
use ironpage_layout::postgres::bytes::Reader;
use ironpage_layout::postgres::rmgr::heap;

/// XLH_INSERT_ALL_VISIBLE_CLEARED, XLH_DELETE_ALL_VISIBLE_CLEARED, XLH_UPDATE_OLD_ALL_VISIBLE_CLEARED.
pub(super) const ALL_VISIBLE_CLEARED: u8 = 0x01;
const INSERT_ALL_FROZEN_SET: u8 = 0x20;
pub(super) const UPDATE_NEW_ALL_VISIBLE_CLEARED: u8 = 0x02;
const UPDATE_PREFIX_FROM_OLD: u8 = 0x20;
const UPDATE_SUFFIX_FROM_OLD: u8 = 0x40;
const DELETE_IS_SUPER: u8 = 0x08;
const DELETE_IS_PARTITION_MOVE: u8 = 0x10;
/// XLHP_CLEANUP_LOCK and XLHP_HAS_*.
const PRUNE_CLEANUP_LOCK: u8 = 0x04;
const PRUNE_HAS_FREEZE_PLANS: u8 = 0x10;
const PRUNE_HAS_REDIRECTIONS: u8 = 0x20;
const PRUNE_HAS_DEAD_ITEMS: u8 = 0x40;
const PRUNE_HAS_NOW_UNUSED_ITEMS: u8 = 0x80;
/// Size of xl_heap_freeze_plan, which is xlhp_freeze_plan since 17.
const FREEZE_PLAN: usize = 12;

fn when(condition: bool, flag: u8) -> u8 {
    if condition { flag } else { 0 }
}

/// Begins a delta of this kind, which initialises the page if the record does. `None` if the record's flags and its block
/// reference disagree about that.
#[inline]
fn writer<'a>(source: &Source<'_>, kind: Kind, out: &'a mut Vec<u8>) -> Option<DeltaWriter<'a>> {
    let anew = source.block.will_init;
    (anew == (source.flags == heap::INIT_PAGE)).then_some(())?;
    Some(if anew { DeltaWriter::initialising(out, kind) } else { DeltaWriter::new(out, kind) })
}

/// xl_heap_insert: offnum, flags. Block: xl_heap_header, data.
pub fn insert(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    let (offset, flags) = (main.u16()?, main.u8()?);
    let tuple = source.block.data;
    let flags = when(flags & ALL_VISIBLE_CLEARED != 0, flags::CLEAR_ALL_VISIBLE);
    tuple.get(..XL_HEADER)?;
    let fixed = forms::Insert { flags, offset: offset.into(), xmin: source.xid.into() };
    writer(source, Kind::HeapInsert, out)?.form(&fixed).bytes(tuple).done()
}

/// xl_heap_multi_insert: flags, ntuples, and offsets unless the page is initialised. Block: xl_multi_insert_tuple with datalen,
/// infomask2, infomask, hoff and data, each aligned to 2 bytes.
pub fn multi_insert(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    let flags = main.u8()?;
    main.align(2)?;
    let count = main.u16()?;
    let init = source.block.will_init;
    let flags = when(flags & ALL_VISIBLE_CLEARED != 0, flags::CLEAR_ALL_VISIBLE)
        | when(flags & INSERT_ALL_FROZEN_SET != 0, flags::SET_ALL_VISIBLE);
    let mut delta = writer(source, Kind::HeapMultiInsert, out)?.u8(flags).u32(source.xid).u16(count);
    let mut tuples = Reader::new(source.block.data);
    for number in 0..count {
        let offset = if init { number.checked_add(1)? } else { main.u16()? };
        tuples.align(2)?;
        let length = tuples.u16()?;
        let masks = *tuples.take(XL_HEADER)?.first_chunk()?;
        let fixed = forms::OneOfMany { offset: offset.into(), length: length.into(), masks };
        delta = delta.form(&fixed).bytes(tuples.take(usize::from(length))?);
    }
    tuples.rest().is_empty().then_some(())
}

/// xl_heap_delete: xmax, offnum, infobits_set, flags.
pub fn delete(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    let (xmax, offset, infobits, flags) = (main.u32()?, main.u16()?, main.u8()?, main.u8()?);
    let flags = when(flags & ALL_VISIBLE_CLEARED != 0, flags::CLEAR_ALL_VISIBLE)
        | when(flags & DELETE_IS_SUPER != 0, flags::SUPER)
        | when(flags & DELETE_IS_PARTITION_MOVE != 0, flags::PARTITION_MOVE);
    let fixed = forms::Delete { flags, offset: offset.into(), infobits, xmax: xmax.into(), xid: source.xid.into() };
    DeltaWriter::new(out, Kind::HeapDelete).form(&fixed).done()
}

/// xl_heap_update: old_xmax, old_offnum, old_infobits_set, flags, new_xmax, new_offnum.
struct Update {
    old_xmax: u32,
    old_offset: u16,
    infobits: u8,
    bits: u8,
    new_xmax: u32,
    new_offset: u16,
}

impl Update {
    #[inline]
    fn read(source: &Source<'_>) -> Option<Update> {
        let mut main = source.main();
        let (old_xmax, old_offset, infobits, bits) = (main.u32()?, main.u16()?, main.u8()?, main.u8()?);
        let (new_xmax, new_offset) = (main.u32()?, main.u16()?);
        Some(Update { old_xmax, old_offset, infobits, bits, new_xmax, new_offset })
    }

    fn old_flags(&self) -> u8 {
        when(self.bits & ALL_VISIBLE_CLEARED != 0, flags::CLEAR_ALL_VISIBLE)
    }

    fn new_flags(&self) -> u8 {
        when(self.bits & UPDATE_NEW_ALL_VISIBLE_CLEARED != 0, flags::CLEAR_ALL_VISIBLE) | when(self.new_xmax != 0, flags::XMAX)
    }

    /// Writes the new xmax if there is one.
    fn with_new_xmax<'a>(&self, delta: DeltaWriter<'a>) -> DeltaWriter<'a> {
        if self.new_xmax != 0 { delta.u32(self.new_xmax) } else { delta }
    }

    /// Block: [prefix], [suffix], xl_heap_header, data.
    #[inline]
    fn within_page(&self, source: &Source<'_>, hot: u8, out: &mut Vec<u8>) -> Option<()> {
        let (prefix, suffix) = (self.bits & UPDATE_PREFIX_FROM_OLD != 0, self.bits & UPDATE_SUFFIX_FROM_OLD != 0);
        let tuple = source.block.data;
        tuple.get(..XL_HEADER + when(prefix, 2) as usize + when(suffix, 2) as usize)?;
        // Both flags clear the same bit of the same page.
        let flags = hot | self.old_flags() | self.new_flags() | when(prefix, flags::PREFIX) | when(suffix, flags::SUFFIX);
        let fixed = forms::Update {
            flags,
            offset: self.old_offset.into(),
            infobits: self.infobits,
            xmax: self.old_xmax.into(),
            xid: source.xid.into(),
            new_offset: self.new_offset.into(),
        };
        self.with_new_xmax(DeltaWriter::new(out, Kind::HeapUpdate).form(&fixed)).bytes(tuple).done()
    }
}

/// The page of the new tuple. The old tuple is on the same page, unless the record references a second one.
pub fn update(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let update = Update::read(source)?;
    if source.block(1).is_none() {
        return update.within_page(source, 0, out);
    }
    // The delta cannot use bytes of the old tuple, because that is on another page.
    (update.bits & (UPDATE_PREFIX_FROM_OLD | UPDATE_SUFFIX_FROM_OLD) == 0).then_some(())?;
    let tuple = source.block.data;
    tuple.get(..XL_HEADER)?;
    let fixed = forms::Insert { flags: update.new_flags(), offset: update.new_offset.into(), xmin: source.xid.into() };
    update.with_new_xmax(writer(source, Kind::HeapInsert, out)?.form(&fixed)).bytes(tuple).done()
}

/// A HOT update, where both tuples are always on the same page.
pub fn hot_update(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    Update::read(source)?.within_page(source, flags::HOT, out)
}

/// The page of the old tuple, if the new one is on another page.
pub fn update_old(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let update = Update::read(source)?;
    let new = source.block(0)?;
    let fixed = forms::UpdateOld {
        flags: update.old_flags(),
        offset: update.old_offset.into(),
        infobits: update.infobits,
        xmax: update.old_xmax.into(),
        xid: source.xid.into(),
        new_block: new.block.0.into(),
        new_offset: update.new_offset.into(),
    };
    DeltaWriter::new(out, Kind::HeapUpdateOld).form(&fixed).done()
}

/// xl_heap_lock and xl_heap_lock_updated: xmax, offnum, infobits_set, flags.
fn lock_of(source: &Source<'_>, kind: Kind, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    let (xmax, offset, infobits) = (main.u32()?, main.u16()?, main.u8()?);
    DeltaWriter::new(out, kind).form(&forms::Lock { offset: offset.into(), infobits, xmax: xmax.into() }).done()
}

pub fn lock(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    lock_of(source, Kind::HeapLock, out)
}

pub fn lock_updated(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    lock_of(source, Kind::HeapLockUpdated, out)
}

/// xl_heap_confirm: offnum.
pub fn confirm(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::HeapConfirm).u16(source.main().u16()?).done()
}

/// xl_heap_inplace: offnum, and since 18 invalidations, which only matter to backends. Block: the tuple's data.
pub fn inplace(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::HeapInplace).u16(source.main().u16()?).bytes(source.block.data).done()
}

/// xl_heap_prune before 17: latestRemovedXid, nredirected, ndead. Block: offset numbers.
pub fn prune(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    main.u32()?;
    let (redirected, dead) = (main.u16()?, main.u16()?);
    DeltaWriter::new(out, Kind::HeapPrune).u16(redirected).u16(dead).bytes(source.block.data).done()
}

/// xl_heap_vacuum: nunused. Block: that many offset numbers.
pub fn vacuum(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let count = usize::from(source.main().u16()?);
    DeltaWriter::new(out, Kind::HeapVacuum).bytes(source.block.data.get(..count * 2)?).done()
}

/// xl_heap_freeze_page before 16: cutoff_xid, ntuples. Block: xl_heap_freeze_tuple, 12 bytes each: xmax, offset, infomask2,
/// infomask, frzflags.
pub fn freeze(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    main.u32()?;
    let count = main.u16()?;
    let mut tuples = Reader::new(source.block.data);
    let mut delta = DeltaWriter::new(out, Kind::HeapFreeze);
    for _ in 0..count {
        let (xmax, offset, infomask2, infomask) = (tuples.u32()?, tuples.u16()?, tuples.u16()?, tuples.u16()?);
        let flags = tuples.u8()?;
        tuples.align(4)?;
        delta = delta.u16(offset).u32(xmax).u16(infomask2).u16(infomask).u8(flags);
    }
    delta.done()
}

/// xl_heap_freeze_page of 16: snapshotConflictHorizon, nplans, isCatalogRel. Block: the plans, and the offsets of each plan's
/// tuples (heap_xlog_freeze_page). That is a record of 17 which removes no tuple.
pub fn freeze_by_plans(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let mut main = source.main();
    main.u32()?;
    let mut data = Reader::new(source.block.data);
    let plans = data.take(usize::from(main.u16()?) * FREEZE_PLAN)?;
    let removes_nothing = DeltaWriter::new(out, Kind::HeapPruneFreeze).u8(0).u16(0).u16(0).u16(0);
    end_with_plans(removes_nothing, plans, data)
}

/// xl_heap_prune since 17: reason, flags. Block: the parts that the flags announce, in this order: freeze plans, redirections,
/// dead items, unused items, and the offsets of each plan's tuples (heap_xlog_deserialize_prune_and_freeze,
/// access/rmgrdesc/heapdesc.c).
pub fn prune_and_freeze(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let flags = *source.main_data.get(1)?;
    let mut data = Reader::new(source.block.data);
    let mut plans: &[u8] = &[];
    if flags & PRUNE_HAS_FREEZE_PLANS != 0 {
        let count = usize::from(data.u16()?);
        data.align(4)?;
        plans = data.take(count * FREEZE_PLAN)?;
    }
    let compacts = flags & PRUNE_CLEANUP_LOCK != 0;
    // Without that lock, tuples must not move.
    (compacts || flags & (PRUNE_HAS_REDIRECTIONS | PRUNE_HAS_DEAD_ITEMS) == 0).then_some(())?;
    let mut delta = DeltaWriter::new(out, Kind::HeapPruneFreeze).u8(u8::from(compacts));
    for (part, item_size) in [(PRUNE_HAS_REDIRECTIONS, 4), (PRUNE_HAS_DEAD_ITEMS, 2), (PRUNE_HAS_NOW_UNUSED_ITEMS, 2)] {
        let count = if flags & part != 0 { data.u16()? } else { 0 };
        delta = delta.u16(count).bytes(data.take(usize::from(count) * item_size)?);
    }
    end_with_plans(delta, plans, data)
}

/// Writes each freeze plan with its share of `offsets`. `None` unless the plans use all of them.
fn end_with_plans(mut delta: DeltaWriter<'_>, plans: &[u8], mut offsets: Reader<'_>) -> Option<()> {
    for plan in plans.as_chunks::<FREEZE_PLAN>().0 {
        // xmax, infomask2, infomask, frzflags, a byte of padding, ntuples.
        let mut plan = Reader::new(plan);
        let (change, _, count) = (plan.take(9)?, plan.u8()?, plan.u16()?);
        delta = delta.bytes(change).u16(count).bytes(offsets.take(usize::from(count) * 2)?);
    }
    offsets.rest().is_empty().then_some(())
}

/// xl_heap_visible, for the heap page.
pub fn visible(source: &Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    DeltaWriter::new(out, Kind::HeapVisible).u8(u8::from(source.hint_bits == HintBits::Logged)).done()
}
