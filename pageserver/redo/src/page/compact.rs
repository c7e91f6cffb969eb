//! Compacts the items of a page (storage/page/bufpage.c). Freed bytes keep their contents, as in Postgres.

use super::items::MAX_HEAP_TUPLES;
use super::{
    Bounds, HAS_FREE_LINES, Item, LINE_POINTER, Page, align, aligned_bounds, clear_flag, max_offset, set_flag, set_lower,
    set_upper, shift, write,
};
use crate::delta::Offsets;
use crate::error::RedoError;
use ironpage_layout::postgres::page::PAGE_HEADER_SIZE;
use ironpage_layout::rel::PAGE_SIZE;
use smallvec::SmallVec;

/// MaxIndexTuplesPerPage (access/itup.h).
const MAX_INDEX_TUPLES: usize = (PAGE_SIZE - PAGE_HEADER_SIZE) / (16 + LINE_POINTER);
const _: () = assert!(MAX_INDEX_TUPLES == 408);

const CORRUPT_ITEM: RedoError = RedoError::Page("a line pointer points outside the items");
const TOO_LONG: RedoError = RedoError::Page("its items are longer than the page");
const TOO_MANY: RedoError = RedoError::Page("it has more items than a page can");

/// Adjacent items that move together.
#[derive(Clone, Copy)]
struct Run {
    from: usize,
    to: usize,
    length: usize,
}

impl Run {
    /// The run of items that will lie from `to` to `end`. They move by `by` bytes, modulo 2^32, because items that are out of
    /// order may also move down.
    fn of(to: u32, end: u32, by: u32, bounds: Bounds) -> Result<Run, RedoError> {
        let (from, length) = (to.wrapping_sub(by) as usize, end.wrapping_sub(to) as usize);
        if from < bounds.upper || from + length > bounds.special {
            Err(CORRUPT_ITEM)
        } else {
            Ok(Run { from, to: to as usize, length })
        }
    }
}

/// Moves the items to the end of the page, without gaps and in the order of their line pointers (compactify_tuples). Returns the
/// new start of the items. The items may overwrite anything that lies there. Postgres copies in different orders depending on the
/// page, but the result is the same as long as no items overlap. Line pointers without storage stay as they are.
///
/// Nearly every update of a full page is followed by this, so it does little work for line pointers without a gap before them.
fn pack(page: &mut Page, bounds: Bounds) -> Result<usize, RedoError> {
    let mut runs = SmallVec::<Run, 128>::new();
    // The current run: its first line pointer, the end of its items, and the distance that they move.
    let (mut first, mut end, mut by) = (0, bounds.special as u32, 0u32);
    let mut to = end;
    let lines = Item::lines_mut(page);
    let shift_lines = |lines: &mut [[u8; LINE_POINTER]], by: u32| {
        for line in lines {
            let item = Item::from_bytes(*line);
            *line = if item.has_storage() { item.shifted(by) } else { item }.to_bytes();
        }
    };
    for number in 0..lines.len() {
        let item = Item::from_bytes(lines[number]);
        let below = to.wrapping_sub(align(item.length()) as u32);
        let moves = if item.has_storage() { below.wrapping_sub(item.offset() as u32) } else { by };
        if moves != by {
            if by != 0 {
                runs.push(Run::of(to, end, by, bounds)?);
                shift_lines(&mut lines[first..number], by);
            }
            (first, end, by) = (number, to, moves);
        }
        to = below;
    }
    if by != 0 {
        runs.push(Run::of(to, end, by, bounds)?);
        shift_lines(&mut lines[first..], by);
    }
    let to = to as usize;
    if to < bounds.lower || to > bounds.special {
        return Err(TOO_LONG);
    }
    move_runs(page, &runs)?;
    Ok(to)
}

fn move_runs(page: &mut Page, runs: &[Run]) -> Result<(), RedoError> {
    let (mut low, mut in_order) = (PAGE_SIZE, true);
    for run in runs {
        in_order &= run.from < run.to && run.from + run.length <= low;
        low = run.from;
    }
    if in_order {
        // Each run moves up, to a place that no unmoved run occupies.
        return runs.iter().try_for_each(|run| shift(page, run.from..run.from + run.length, run.to));
    }
    let before = *page;
    runs.iter().try_for_each(|run| write(page, run.to, before.get(run.from..run.from + run.length).ok_or(CORRUPT_ITEM)?))
}

/// PageRepairFragmentation, for a heap page after pruning.
pub fn repair_fragmentation(page: &mut Page) -> Result<(), RedoError> {
    let bounds = aligned_bounds(page)?;
    let lines = Item::lines_mut(page);
    if lines.len() > MAX_HEAP_TUPLES {
        return Err(TOO_MANY);
    }
    let mut unused = 0u32;
    for line in &mut *lines {
        let free = !Item::from_bytes(*line).is_used();
        unused = unused.wrapping_add(u32::from(free));
        *line = if free { Item::UNUSED.to_bytes() } else { *line };
    }
    let trailing = lines.iter().rev().take_while(|line| !Item::from_bytes(**line).is_used()).count();
    let upper = pack(page, bounds)?;
    set_upper(page, upper);
    set_lower(page, bounds.lower - LINE_POINTER * trailing);
    hint_free_lines(page, unused as usize > trailing);
    Ok(())
}

/// PageTruncateLinePointerArray, for a heap page in the second pass of a vacuum. At least one line pointer stays.
pub fn truncate_line_pointers(page: &mut Page) -> Result<(), RedoError> {
    let bounds = aligned_bounds(page)?;
    let mut last = max_offset(page);
    while last > 1 && !Item::get(page, last)?.is_used() {
        last -= 1;
    }
    let trailing = usize::from(max_offset(page) - last);
    let mut free = false;
    for offset in (1..=last).rev() {
        if !Item::get(page, offset)?.is_used() {
            free = true;
            break;
        }
    }
    set_lower(page, bounds.lower - LINE_POINTER * trailing);
    hint_free_lines(page, free);
    Ok(())
}

fn hint_free_lines(page: &mut Page, free: bool) {
    if free {
        set_flag(page, HAS_FREE_LINES);
    } else {
        clear_flag(page, HAS_FREE_LINES);
    }
}

/// Reads a line pointer of an index page, with the checks of PageIndexTupleDelete.
fn index_item(page: &Page, offset: u16, bounds: Bounds) -> Result<Item, RedoError> {
    sane_index_item(Item::get(page, offset)?, bounds)
}

fn sane_index_item(item: Item, bounds: Bounds) -> Result<Item, RedoError> {
    let (at, length) = (item.offset(), item.length());
    // Postgres does not check the padded length, nor that the length is not 0. No valid page fails these checks: the special
    // space is aligned, and no index tuple is empty.
    if length == 0 || at < bounds.upper || at + align(length) > bounds.special || at != align(at) {
        return Err(CORRUPT_ITEM);
    }
    Ok(item)
}

/// PageIndexTupleDelete.
pub fn delete_index_tuple(page: &mut Page, offset: u16) -> Result<(), RedoError> {
    let bounds = aligned_bounds(page)?;
    let item = index_item(page, offset, bounds)?;
    let (at, length) = (item.offset(), align(item.length()));
    let line = PAGE_HEADER_SIZE + LINE_POINTER * usize::from(offset - 1);
    shift(page, line + LINE_POINTER..bounds.lower, line)?;
    shift(page, bounds.upper..at, bounds.upper + length)?;
    set_upper(page, bounds.upper + length);
    set_lower(page, bounds.lower - LINE_POINTER);
    move_items_up_to(page, at, length as isize, Storage::Any)
}

/// Which line pointers move: all, or only those with storage.
#[derive(PartialEq, Eq)]
enum Storage {
    Any,
    Some,
}

/// Adjusts the line pointers of items at or below `at`, which have moved by `by`.
fn move_items_up_to(page: &mut Page, at: usize, by: isize, storage: Storage) -> Result<(), RedoError> {
    for line in Item::lines_mut(page) {
        let item = Item::from_bytes(*line);
        if item.offset() <= at && (storage == Storage::Any || item.has_storage()) {
            let moved = item.offset().checked_add_signed(by).ok_or(CORRUPT_ITEM)?;
            *line = item.moved(moved, item.length()).to_bytes();
        }
    }
    Ok(())
}

/// PageIndexMultiDelete. `offsets` must be in ascending order.
pub fn delete_index_tuples(page: &mut Page, offsets: Offsets<'_>) -> Result<(), RedoError> {
    if offsets.len() <= 2 {
        return offsets.iter().rev().try_for_each(|offset| delete_index_tuple(page, offset));
    }
    let bounds = aligned_bounds(page)?;
    let lines = Item::lines_mut(page);
    let mut doomed = offsets.iter().peekable();
    let mut left = 0;
    for number in 0..lines.len() {
        let line = lines[number];
        sane_index_item(Item::from_bytes(line), bounds)?;
        if doomed.next_if(|offset| usize::from(*offset) == number + 1).is_none() {
            lines[left] = line;
            left += 1;
        }
    }
    if doomed.next().is_some() {
        return Err(RedoError::Page("it lacks line pointers to delete, or they are out of order"));
    }
    if left > MAX_INDEX_TUPLES {
        return Err(TOO_MANY);
    }
    set_lower(page, PAGE_HEADER_SIZE + LINE_POINTER * left);
    let upper = pack(page, bounds)?;
    set_upper(page, upper);
    Ok(())
}

/// PageIndexTupleOverwrite: replaces a tuple by another one, whose length may differ.
pub fn overwrite_index_tuple(page: &mut Page, offset: u16, tuple: &[u8]) -> Result<(), RedoError> {
    let bounds = aligned_bounds(page)?;
    let item = index_item(page, offset, bounds)?;
    let (at, old, new) = (item.offset(), align(item.length()), align(tuple.len()));
    if new > old + (bounds.upper - bounds.lower) {
        return Err(RedoError::Page("a tuple's new version does not fit"));
    }
    let by = old as isize - new as isize;
    let to = at.checked_add_signed(by).ok_or(CORRUPT_ITEM)?;
    if by != 0 {
        let upper = bounds.upper.checked_add_signed(by).ok_or(CORRUPT_ITEM)?;
        shift(page, bounds.upper..at, upper)?;
        set_upper(page, upper);
        move_items_up_to(page, at, by, Storage::Some)?;
    }
    item.moved(to, tuple.len()).set(page, offset)?;
    write(page, to, tuple)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::bounds;
    use ironpage_layout::postgres::page::init;

    /// A page of items with gaps between them. Their line pointers are in order, except for `swaps` random exchanges.
    fn page_of_items(next: &mut impl FnMut(usize) -> usize, swaps: usize) -> Page {
        let mut page = [0; PAGE_SIZE];
        init(&mut page, 0);
        page.iter_mut().skip(PAGE_HEADER_SIZE).for_each(|byte| *byte = next(256) as u8);
        let (mut at, mut items) = (PAGE_SIZE, Vec::new());
        while at > 2000 {
            let length = 1 + next(150);
            at -= align(length) + if next(4) == 0 { 8 * next(20) } else { 0 };
            items.push(Item::normal(at, length));
        }
        for _ in 0..swaps {
            let (one, other) = (next(items.len()), next(items.len()));
            items.swap(one, other);
        }
        for _ in 0..next(20) {
            let free = [Item::UNUSED, Item::DEAD, Item::redirect(7)][next(3)];
            items.insert(next(items.len() + 1), free);
        }
        set_lower(&mut page, PAGE_HEADER_SIZE + LINE_POINTER * items.len());
        set_upper(&mut page, at);
        Item::lines_mut(&mut page).iter_mut().zip(&items).for_each(|(line, item)| *line = item.to_bytes());
        page
    }

    #[test]
    fn items_go_to_the_end_in_the_order_of_their_line_pointers() {
        let mut seed = 88172645463325252u64;
        let mut next = |below: usize| {
            seed ^= seed << 13;
            seed ^= seed >> 7;
            seed ^= seed << 17;
            (seed % below as u64) as usize
        };
        for round in 0..if cfg!(miri) { 3 } else { 3000 } {
            let mut page = page_of_items(&mut next, [0, 2, 500][round % 3]);
            let (before, mut expected) = (page, page);
            let mut to = PAGE_SIZE;
            for line in Item::lines_mut(&mut expected) {
                let item = Item::from_bytes(*line);
                if item.has_storage() {
                    to -= align(item.length());
                    *line = Item::normal(to, item.length()).to_bytes();
                }
            }
            let mut end = PAGE_SIZE;
            for item in Item::lines_mut(&mut before.clone()).iter().map(|line| Item::from_bytes(*line)) {
                let length = align(item.length());
                end -= length;
                expected[end..end + length].copy_from_slice(&before[item.offset()..item.offset() + length]);
            }
            assert_eq!(pack(&mut page, bounds(&before).unwrap()), Ok(to));
            assert!(page == expected, "round {round}");
        }
    }
}
