//! Handmade records whose redo differs between versions. The tests in pageserver/tests compare real ones with Postgres.

use super::*;
use crate::page::{Item, Page, max_offset};
use crate::tests::{delta, heap_page, index_tuple, item, leaf, redo};
use crate::{EncodeError, Encoded, Kind, Place, apply, encode};
use ironpage_layout::postgres::page::visibility::{self, HEAP_BLOCKS_PER_PAGE};
use ironpage_layout::postgres::page::{init, lsn};
use ironpage_layout::postgres::wal::DecodedRecord;
use ironpage_layout::postgres::wal::record::Block;
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{BlockNumber, Fork, Lsn, RelTag};

fn block(id: u8, fork: Fork, number: u32, data: &[u8]) -> Block<'_> {
    Block { id, rel: RelTag::default(), fork, block: BlockNumber(number), will_init: false, image: None, data }
}

/// The delta for the last of `blocks`, or `None` if the record leaves that page unchanged.
fn delta_of(major: Major, (rmgr, info): (Rmgr, u8), blocks: &[Block<'_>], main: &[u8]) -> Result<Option<Vec<u8>>, EncodeError> {
    let record = DecodedRecord {
        rmid: rmgr as u8,
        info,
        blocks: blocks.iter().copied().collect(),
        main_data: main,
        ..DecodedRecord::empty()
    };
    let mut out = Vec::new();
    let encoded = encode(Postgres::of(major), HintBits::Unlogged, &record, blocks.last().unwrap(), &mut out)?;
    Ok((encoded != Encoded::Unchanged).then_some(out))
}

fn halves(numbers: &[u16]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn pruning(flags: u8, data: &[u16]) -> Result<Vec<u8>, EncodeError> {
    delta_of(Major::V17, (Rmgr::Heap2, 0x20), &[block(0, Fork::Main, 0, &halves(data))], &[0, flags]).map(Option::unwrap)
}

/// The pages are equal except for their LSNs.
fn same(one: &Page, other: &Page) -> bool {
    one[8..] == other[8..]
}

#[test]
fn one_record_prunes_and_freezes_like_the_older_ones_together() {
    // Two plans, with garbage in their padding; a redirection, a dead and an unused item; the tuples of the plans.
    let plans = [2, 0xEEEE, 0, 0, 2, 0x0B02, 0xEE00, 1, 9, 0, 2, 0x0302, 0xEE02, 2];
    let both = pruning(0xF4, &[&plans[..], &[1, 1, 2, 1, 3, 1, 7, 2, 4, 5]].concat()).unwrap();
    // Deltas are stored, so these bytes must not change.
    let stored = delta(Kind::HeapPruneFreeze, |delta| {
        let items = delta.u8(1).bytes(&halves(&[1, 1, 2, 1, 3, 1, 7]));
        items.u32(0).u16(2).u16(0x0B02).u8(0).u16(1).u16(2).u32(9).u16(2).u16(0x0302).u8(2).u16(2).u16(4).u16(5)
    });
    assert_eq!((both[0], &both), (15, &stored));
    let mut page = heap_page(&[&b"a row"[..]; 7]);
    let mut older = page;
    redo(&mut page, &both).unwrap();
    redo(&mut older, &delta(Kind::HeapPrune, |delta| delta.bytes(&halves(&[1, 1, 1, 2, 3, 7])))).unwrap();
    for (offset, xmax, infomask, flags) in [(2, 0, 0x0B02, 0), (4, 9, 0x0302, 2), (5, 9, 0x0302, 2)] {
        redo(&mut older, &delta(Kind::HeapFreeze, |delta| delta.u16(offset).u32(xmax).u16(2).u16(infomask).u8(flags))).unwrap();
    }
    assert!(same(&page, &older));

    // Without the cleanup lock, the record only frees dead line pointers.
    redo(&mut page, &pruning(0x80, &[1, 3]).unwrap()).unwrap();
    redo(&mut older, &delta(Kind::HeapVacuum, |delta| delta.u16(3))).unwrap();
    assert!(same(&page, &older));
    assert!(redo(&mut page, &pruning(0x80, &[1, 2]).unwrap()).is_err(), "the tuple is alive");
}

#[test]
fn a_record_that_only_freezes_does_not_compact_its_page() {
    let mut page = heap_page(&[b"one", b"two", b"three"]);
    Item::UNUSED.set(&mut page, 3).unwrap();
    redo(&mut page, &pruning(0x14, &[1, 0, 0, 0, 2, 0x0B02, 0, 1, 2]).unwrap()).unwrap();
    assert_eq!((max_offset(&page), item(&page, 2)[21]), (3, 0x0B));
}

#[test]
fn the_freeze_plans_of_16_change_a_page_like_the_tuples_of_15() {
    let freezing = |major, count, data: &[u16]| {
        delta_of(major, (Rmgr::Heap2, 0x30), &[block(0, Fork::Main, 0, &halves(data))], &halves(&[700, 0, count, 0xEE01]))
    };
    // Two plans, with garbage in their padding, and then their tuples.
    let plans = [0, 0, 2, 0x0B02, 0xEE00, 1, 9, 0, 2, 0x0302, 0xEE02, 2, 2, 4, 5];
    let tuples = [0, 0, 2, 2, 0x0B02, 0, 9, 0, 4, 2, 0x0302, 2, 9, 0, 5, 2, 0x0302, 2];
    let mut before = heap_page(&[&b"a row"[..]; 6]);
    Item::UNUSED.set(&mut before, 6).unwrap();
    let (mut page, mut older) = (before, before);
    redo(&mut page, &freezing(Major::V16, 2, &plans).unwrap().unwrap()).unwrap();
    redo(&mut older, &freezing(Major::V15, 3, &tuples).unwrap().unwrap()).unwrap();
    assert!(same(&page, &older) && !same(&page, &before));
    for (count, data) in [(1, &plans[..]), (3, &plans), (2, &plans[..14])] {
        assert!(freezing(Major::V16, count, data).is_err(), "{count} plans in {data:?}");
    }
}

#[test]
fn a_pruning_whose_parts_disagree_with_its_flags_is_refused() {
    assert!(pruning(0x44, &[1, 3]).is_ok());
    for (flags, data) in
        [(0x40, &[1, 3][..]), (0x44, &[2, 3]), (0x44, &[1, 3, 4]), (0xC4, &[1, 3]), (0x14, &[1, 0, 0, 0, 2, 2, 0, 1])]
    {
        assert!(pruning(flags, data).is_err(), "{flags:#x} {data:?}");
    }
}

#[test]
fn a_referenced_map_page_gets_the_lsn_only_if_a_bit_was_set() {
    let blocks = [block(0, Fork::Main, 5, &[]), block(1, Fork::Vm, 0, &[])];
    let flagged = [0, 0, 0, 0, 0, 0, 0, 1];
    let lock = delta_of(Major::V17, (Rmgr::Heap, 0x60), &blocks, &flagged).unwrap().unwrap();
    let delete = delta_of(Major::V18, (Rmgr::Heap, 0x10), &blocks, &flagged).unwrap().unwrap();
    assert_eq!((&lock[..], &delete[..]), (&[16, 2, 5, 0, 0, 0][..], &[16, 3, 5, 0, 0, 0][..]));
    let at = |end| Place { block: BlockNumber(0), end_lsn: Lsn(end) };
    let mut page = [0; PAGE_SIZE];
    apply(&mut page, at(8), &delete).unwrap();
    assert!(page == [0; PAGE_SIZE], "zeros have no bits to clear");
    init(&mut page, 0);
    [4, 5].into_iter().for_each(|heap_block| visibility::set(&mut page, heap_block, 3));
    // The second lock finds its bit clear. The first delete is older than the page, as after a base backup.
    for (end, delta, bits, page_lsn) in [(16, &lock, 1, 16), (24, &lock, 1, 16), (16, &delete, 1, 16), (32, &delete, 0, 32)] {
        apply(&mut page, at(end), delta).unwrap();
        assert_eq!((visibility::get(&page, 4), visibility::get(&page, 5), lsn(&page)), (3, bits, Lsn(page_lsn)));
    }
    assert!(apply(&mut page, Place { block: BlockNumber(1), end_lsn: Lsn(40) }, &delete).is_err());

    assert!(delta_of(Major::V15, (Rmgr::Heap, 0x10), &blocks, &flagged).is_err(), "no release of 15 writes that");
    assert!(delta_of(Major::V17, (Rmgr::Heap, 0x10), &blocks, &[0; 8]).is_err(), "it clears nothing");
    for wrong in [block(1, Fork::Vm, 1, &[]), block(1, Fork::Main, 0, &[])] {
        assert!(delta_of(Major::V17, (Rmgr::Heap, 0x10), &[blocks[0], wrong], &flagged).is_err());
    }
}

#[test]
fn an_update_clears_the_bits_that_are_on_each_referenced_map_page() {
    const FAR: u32 = HEAP_BLOCKS_PER_PAGE + 2;
    // Flag 1 is for the old tuple's page, and 2 for that of the new one, which is block 7.
    let cleared = |flags, old, id, map| {
        let blocks = [block(0, Fork::Main, 7, &[]), block(1, Fork::Main, old, &[]), block(id, Fork::Vm, map, &[])];
        let delta = delta_of(Major::V17, (Rmgr::Heap, 0x20), &blocks, &[0, 0, 0, 0, 0, 0, 0, flags]).ok()??;
        Some(delta[2..].as_chunks().0.iter().map(|four| u32::from_le_bytes(*four)).collect::<Vec<_>>())
    };
    assert_eq!((cleared(3, 5, 2, 0), cleared(2, 5, 2, 0), cleared(1, 5, 3, 0)), (Some(vec![7, 5]), Some(vec![7]), Some(vec![5])));
    assert_eq!((cleared(3, FAR, 2, 0), cleared(3, FAR, 3, 1)), (Some(vec![7]), Some(vec![FAR])));
    assert_eq!((cleared(1, 5, 2, 0), cleared(2, 5, 3, 0), cleared(3, FAR, 3, 0)), (None, None, None));
    let two_pages = [block(0, Fork::Main, 7, &[]), block(1, Fork::Main, 5, &[])];
    assert!(delta_of(Major::V17, (Rmgr::Heap, 0x40), &two_pages, &[0; 14]).is_err(), "a HOT update stays on its page");
}

#[test]
fn a_btree_vacuum_clears_the_cycle_id_since_18() {
    let cycle_after = |major| {
        let mut page = leaf(&[index_tuple([0, 0, 1, 0, 1, 0], b"one"), index_tuple([0, 0, 1, 0, 2, 0], b"two")]);
        page[PAGE_SIZE - 2] = 9;
        let vacuum = delta_of(major, (Rmgr::Btree, 0xC0), &[block(0, Fork::Main, 1, &[1, 0])], &[1, 0, 0, 0]).unwrap().unwrap();
        redo(&mut page, &vacuum).unwrap();
        (vacuum[0], max_offset(&page), page[PAGE_SIZE - 2])
    };
    assert_eq!(Major::ALL.map(cycle_after), [(28, 1, 9), (28, 1, 9), (28, 1, 9), (31, 1, 0)]);
}

#[test]
fn a_squeeze_that_writes_nothing_to_a_page_leaves_its_lsn_since_17() {
    let changes = |major, tail: [u8; 4]| {
        let main = [&[0; 8][..], &tail].concat();
        delta_of(major, (Rmgr::Hash, 0x80), &[block(1, Fork::Main, 1, &[])], &main).unwrap().is_some()
    };
    assert_eq!(Major::ALL.map(|major| changes(major, [0, 0, 1, 0])), [true, true, false, false]);
    assert!(changes(Major::V17, [0, 0, 1, 1]) && changes(Major::V17, [0, 1, 1, 0]));
}

#[test]
fn both_layouts_of_a_hash_vacuum_give_the_same_deltas() {
    for id in [0, 1] {
        let of = |major, main: &[u16]| delta_of(major, (Rmgr::Hash, 0xC0), &[block(id, Fork::Main, 1, &[])], &halves(main));
        // isCatalogRel and its padding stand where the high half of the count was.
        assert_eq!(of(Major::V16, &[700, 0, 2, 0xEE01, 4, 6]).unwrap(), of(Major::V15, &[700, 0, 2, 0, 4, 6]).unwrap());
    }
}

#[test]
fn each_record_type_is_found_by_its_info_and_no_other() {
    for postgres in Major::ALL.map(Postgres::of) {
        for rmgr in Rmgr::ALL {
            // Checking all values would take minutes with Miri, and the low half is ignored anyway.
            for info in (0..=255u8).step_by(if cfg!(miri) { 16 } else { 1 }) {
                let rows = |known: &&RecordType| known.rmgr == rmgr && info & known.mask == known.info;
                assert_eq!(postgres.record_name(rmgr, info), postgres.records.iter().find(rows).map(|known| known.name));
            }
        }
        let known = |rmgr, info| postgres.record_name(rmgr, info);
        assert_eq!((known(Rmgr::Brin, 0x90), known(Rmgr::Brin, 0x60)), (Some("INSERT"), None));
        // Types that only older versions write, and records that do more than change pages.
        assert_eq!((known(Rmgr::Gist, 0x40), known(Rmgr::Btree, 0xF0), known(Rmgr::Transaction, 0)), (None, None, None));
    }
    assert_eq!(Major::ALL.map(|major| Postgres::of(major).major), Major::ALL);
}
