//! Changes to many tuples of a page at once: pruning, vacuum and freezing.

use super::tuple::{FIELD3, HEADER, INFOMASK, INFOMASK2, XMAX_AT};
use crate::apply::Stamp;
use crate::delta::{Fields, Kind, Offsets};
use crate::error::RedoError;
use crate::page::{ALL_VISIBLE, Item, LINE_POINTER, Page, repair_fragmentation, set_flag, truncate_line_pointers, write};
use crate::planted;

/// XLH_FREEZE_XVAC and XLH_INVALID_XVAC.
const FREEZE_XVAC: u8 = 0x02;
const INVALID_XVAC: u8 = 0x04;
/// FrozenTransactionId.
const FROZEN_XID: u32 = 2;

/// heap_xlog_prune.
///
/// redirected u16, dead u16, pairs of offsets to redirect, offsets of the dead, offsets of the unused
pub fn prune(page: &mut Page, fields: &mut Fields<'_>) -> Result<(), RedoError> {
    let (redirected, dead) = (usize::from(fields.u16()?), usize::from(fields.u16()?));
    let redirected = fields.offsets(redirected * 2)?;
    let dead = fields.offsets(dead)?;
    remove_tuples(page, redirected, dead, fields.rest_offsets()?)?;
    page[10] = planted::value(Kind::HeapPrune, page[10]);
    Ok(())
}

/// heap_xlog_prune_freeze, which does the work of [`prune`], [`vacuum`] and [`freeze`] since 17.
///
/// compacts u8, count u16, pairs of offsets to redirect, count u16, offsets of the dead, count u16, offsets of the unused,
/// per plan: xmax u32, infomask2 u16, infomask u16, flags u8, count u16, offsets
pub fn prune_and_freeze(page: &mut Page, fields: &mut Fields<'_>) -> Result<(), RedoError> {
    let compacts = fields.u8()?;
    let (redirected, dead, unused) = (counted(fields, 2)?, counted(fields, 1)?, counted(fields, 1)?);
    match (compacts, redirected.is_empty() && dead.is_empty()) {
        // A record that only freezes leaves the line pointers and the page's flags as they are.
        (0 | 1, true) if unused.is_empty() => {}
        (0, true) => free_dead_lines(page, unused)?,
        (1, _) => remove_tuples(page, redirected, dead, unused)?,
        _ => return Err(RedoError::Delta("it removes tuples, and does not say that it compacts the page")),
    }
    while !fields.is_empty() {
        let plan = FreezePlan::read(fields)?;
        counted(fields, 1)?.iter().try_for_each(|offset| plan.execute(page, offset))?;
    }
    page[10] = planted::value(Kind::HeapPruneFreeze, page[10]);
    Ok(())
}

/// Reads a count, and that many items of `width` offset numbers each.
fn counted<'a>(fields: &mut Fields<'a>, width: usize) -> Result<Offsets<'a>, RedoError> {
    let count = usize::from(fields.u16()?);
    fields.offsets(count * width)
}

/// heap_page_prune_execute (pruneheap.c).
#[inline]
fn remove_tuples(page: &mut Page, redirected: Offsets<'_>, dead: Offsets<'_>, unused: Offsets<'_>) -> Result<(), RedoError> {
    let lines = Item::lines_mut(page);
    let mut redirected = redirected.iter();
    while let (Some(from), Some(to)) = (redirected.next(), redirected.next()) {
        set_line(lines, from, Item::redirect(to))?;
    }
    for offset in dead.iter() {
        set_line(lines, offset, Item::DEAD)?;
    }
    for offset in unused.iter() {
        set_line(lines, offset, Item::UNUSED)?;
    }
    repair_fragmentation(page)
}

/// Sets a line pointer. Their numbers start at 1.
#[inline]
fn set_line(lines: &mut [[u8; LINE_POINTER]], offset: u16, item: Item) -> Result<(), RedoError> {
    let line = lines.get_mut(usize::from(offset).wrapping_sub(1));
    *line.ok_or(RedoError::Page("it lacks the line pointer"))? = item.to_bytes();
    Ok(())
}

/// heap_xlog_vacuum.
///
/// offsets
pub fn vacuum(page: &mut Page, fields: &mut Fields<'_>) -> Result<(), RedoError> {
    free_dead_lines(page, fields.rest_offsets()?)?;
    page[10] = planted::value(Kind::HeapVacuum, page[10]);
    Ok(())
}

/// The second pass of vacuum. Since 17 it is heap_page_prune_execute with lp_truncate_only.
fn free_dead_lines(page: &mut Page, offsets: Offsets<'_>) -> Result<(), RedoError> {
    for offset in offsets.iter() {
        if !Item::get(page, offset)?.is_dead() {
            return Err(RedoError::Page("a line pointer that vacuum frees is not dead"));
        }
        Item::UNUSED.set(page, offset)?;
    }
    truncate_line_pointers(page)
}

/// heap_xlog_freeze_page.
///
/// per tuple: offset u16, xmax u32, infomask2 u16, infomask u16, flags u8
pub fn freeze(page: &mut Page, fields: &mut Fields<'_>) -> Result<(), RedoError> {
    while !fields.is_empty() {
        let (offset, plan) = (fields.u16()?, FreezePlan::read(fields)?);
        FreezePlan { infomask: planted::value(Kind::HeapFreeze, plan.infomask), ..plan }.execute(page, offset)?;
    }
    Ok(())
}

/// What freezing writes into a tuple's header.
struct FreezePlan {
    xmax: u32,
    infomask2: u16,
    infomask: u16,
    flags: u8,
}

impl FreezePlan {
    #[inline]
    fn read(fields: &mut Fields<'_>) -> Result<FreezePlan, RedoError> {
        Ok(FreezePlan { xmax: fields.u32()?, infomask2: fields.u16()?, infomask: fields.u16()?, flags: fields.u8()? })
    }

    /// heap_execute_freeze_tuple.
    #[inline]
    fn execute(&self, page: &mut Page, offset: u16) -> Result<(), RedoError> {
        let item = Item::get(page, offset)?;
        if !item.is_normal() {
            return Err(RedoError::Page("a line pointer that is to have a tuple has none"));
        }
        let at = item.range(HEADER)?.start;
        write(page, at + XMAX_AT, &self.xmax.to_le_bytes())?;
        if self.flags & FREEZE_XVAC != 0 {
            write(page, at + FIELD3, &FROZEN_XID.to_le_bytes())?;
        }
        if self.flags & INVALID_XVAC != 0 {
            write(page, at + FIELD3, &[0; 4])?;
        }
        write(page, at + INFOMASK, &self.infomask.to_le_bytes())?;
        write(page, at + INFOMASK2, &self.infomask2.to_le_bytes())
    }
}

/// heap_xlog_visible, for the heap page. The page gets the LSN only if hint bits are logged.
///
/// hint bits are logged u8
pub fn visible(page: &mut Page, fields: &mut Fields<'_>) -> Result<Stamp, RedoError> {
    let hint_bits = fields.u8()?;
    set_flag(page, ALL_VISIBLE);
    page[10] = planted::value(Kind::HeapVisible, page[10]);
    match hint_bits {
        0 => Ok(Stamp::Nothing),
        1 => Ok(Stamp::Lsn),
        _ => Err(RedoError::Delta("a field that is 0 or 1 is neither")),
    }
}
