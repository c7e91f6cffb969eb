//! Single handmade records that a workload rarely or never writes.

use super::feed::{self, *};
use crate::ingest::{Head, IngestAction, IngestError};
use ironpage_layout::Major;
use ironpage_layout::history::{BUCKET_BITS, History, NO_COMMIT, bucket_of, bucket_start};
use ironpage_layout::key::SlruKind;
use ironpage_layout::postgres::control::state;
use ironpage_layout::postgres::rmgr::{
    Rmgr, clog, commit_ts, database, heap, multixact, relmap, standby, storage, tablespace, xact, xlog,
};
use ironpage_layout::postgres::slru::last_page;
use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::{BlockNumber, Fork, Key, Lsn, RelTag, Value};
use zerocopy::little_endian::{I32, U32, U64};

#[test]
fn unknown_records_stop_with_their_name() {
    let cases = [
        (Rmgr::Xlog, 0xC0),
        (Rmgr::Transaction, 0x70),
        (Rmgr::Storage, 0x30),
        (Rmgr::Clog, 0x20),
        (Rmgr::Database, 0x30),
        (Rmgr::Tablespace, 0x20),
        (Rmgr::MultiXact, 0x40),
        (Rmgr::RelMap, 0x10),
        (Rmgr::Standby, 0x30),
        (Rmgr::Btree, 0xF0),
        (Rmgr::Hash, 0xD0),
        (Rmgr::Gin, 0xA0),
        (Rmgr::Gist, 0x40),
        (Rmgr::Sequence, 0x10),
        (Rmgr::Spgist, 0x00),
        (Rmgr::Brin, 0x60),
        (Rmgr::CommitTs, 0x20),
        (Rmgr::ReplicationOrigin, 0x20),
        (Rmgr::Generic, 0x10),
        (Rmgr::LogicalMessage, 0x10),
    ];
    for (rmgr, info) in cases {
        let error = Feed::new(control()).data(rmgr, info, &[0; 8]).unwrap_err();
        assert_eq!(error, IngestError::UnknownRecord { lsn: START, rmgr: rmgr as u8, info });
        assert!(error.to_string().contains(rmgr.name()), "{error}");
    }
    // A resource manager of an extension.
    let mut feed = Feed::new(control());
    let mut writer = WalWriter::new(Major::OLDEST, START, PREV, 0);
    writer.append(130, 0x20, 0, &[]);
    let mut stream = WalStream::new(START, Verify::Crc);
    stream.feed(START, writer.bytes()).unwrap();
    let Ok(Next::Record(record)) = stream.next_record() else { panic!("no record") };
    let error = feed.head.ingest(&record, &mut |_: Key, _: Lsn, _: Value<'_>| ()).unwrap_err();
    assert_eq!(error, IngestError::UnknownRecord { lsn: START, rmgr: 130, info: 0x20 });
}

#[test]
fn records_cut_short_are_errors_in_every_manager() {
    let short = [
        (Rmgr::Xlog, xlog::NEXTOID),
        (Rmgr::Xlog, xlog::CHECKPOINT_ONLINE),
        (Rmgr::Xlog, xlog::PARAMETER_CHANGE),
        (Rmgr::Transaction, xact::COMMIT),
        (Rmgr::Transaction, xact::PREPARE),
        (Rmgr::Storage, storage::CREATE),
        (Rmgr::Storage, storage::TRUNCATE),
        (Rmgr::Clog, clog::TRUNCATE),
        (Rmgr::Database, database::CREATE_FILE_COPY),
        (Rmgr::Database, database::DROP),
        (Rmgr::Tablespace, tablespace::CREATE),
        (Rmgr::MultiXact, multixact::CREATE_ID),
        (Rmgr::MultiXact, multixact::TRUNCATE_ID),
        (Rmgr::RelMap, relmap::UPDATE),
        (Rmgr::Standby, standby::RUNNING_XACTS),
        (Rmgr::CommitTs, commit_ts::TRUNCATE),
        (Rmgr::Heap, heap::INSERT),
    ];
    for (rmgr, info) in short {
        let payload = main_data_payload(&[1, 0, 0]);
        let error = Feed::new(control()).take(rmgr, info, 0, &payload).unwrap_err();
        assert!(matches!(error, IngestError::Malformed { .. }), "{error}");
    }
    let blockless = Feed::new(control()).take(Rmgr::Clog, clog::ZEROPAGE, 0, &blocks(&[(0, 0, 1)], &[0; 4]));
    assert!(matches!(blockless, Err(IngestError::Malformed { .. })));
    let commit_of_nobody = Feed::new(control()).data(Rmgr::Transaction, xact::COMMIT, &[0, 0]);
    assert!(matches!(commit_of_nobody, Err(IngestError::Malformed { .. })));
}

#[test]
fn generic_records_change_four_pages_at_most_and_nothing_beyond_them() {
    let take = |id, data: &[u8]| {
        let payload = blocks_with(&[(id, 0, 4, data)], &[]);
        Feed::new(control()).take(Rmgr::Generic, 0, 700, &payload)
    };
    // Offset, length and bytes of each fragment.
    let fragments = [0x18, 0, 1, 0, 7, 0xFE, 0x1F, 2, 0, 8, 9];
    take(3, &fragments).unwrap();
    take(0, &fragments[..5]).unwrap();
    let beyond = [0xFF, 0x1F, 2, 0, 8, 9];
    for (id, data) in [(4, &fragments[..]), (0, &fragments[..10]), (0, &fragments[..7]), (0, &beyond)] {
        let error = take(id, data).unwrap_err();
        assert!(matches!(error, IngestError::Malformed { lsn: START, .. }), "{error}");
    }
}

/// Indexes of the extension rum log a split like this. On endpoints full_page_writes is off, so the new page has no image.
#[test]
fn generic_records_may_add_pages_to_their_relation() {
    let mut feed = Feed::new(control());
    // The left half is an existing page. The right half is a new one, so its delta begins with the page header.
    let new = [&[0, 0, 24, 0][..], &[0; 24]].concat();
    let split = blocks_with(&[(0, 0, 4, &[0x18, 0, 1, 0, 7]), (1, 0, 12, &new)], &[]);
    feed.take(Rmgr::Generic, 0, 700, &split).unwrap();
    assert_eq!(feed.head.relation_blocks(REL, Fork::Main), Some(13));
    let values = feed.values(Key::page(REL, Fork::Main, BlockNumber(12)));
    assert!(matches!(&values[..], [Value::Delta(delta)] if delta[1..] == new), "{values:?}");
}

/// If such a page were accepted, it would lie before every cutoff, and its segment would end beyond the highest possible number.
#[test]
fn pages_that_no_slru_can_have_are_errors() {
    let pages = [
        (Rmgr::Clog, clog::ZEROPAGE, SlruKind::Clog),
        (Rmgr::Clog, clog::TRUNCATE, SlruKind::Clog),
        (Rmgr::CommitTs, commit_ts::ZEROPAGE, SlruKind::CommitTs),
        (Rmgr::CommitTs, commit_ts::TRUNCATE, SlruKind::CommitTs),
        (Rmgr::MultiXact, multixact::ZERO_OFF_PAGE, SlruKind::MultiOffsets),
        (Rmgr::MultiXact, multixact::ZERO_MEM_PAGE, SlruKind::MultiMembers),
    ];
    let control = encoded(&Value::Blob(control().to_bytes().as_slice().into()));
    for (rmgr, info, slru) in pages {
        let last = last_page(slru);
        Feed::new(feed::control()).data(rmgr, info, &[last, 700, 5]).unwrap();
        for page in [last + 1, u32::MAX] {
            let error = Feed::new(feed::control()).data(rmgr, info, &[page, 700, 5]).unwrap_err();
            assert!(matches!(error, IngestError::Malformed { lsn: START, .. }), "{error}");
            let mut head = Head::new(oldest(), START, PREV);
            let item = Item::SlruPages { slru, page, pages: &[0; 8192] };
            assert!(head.import(&item, START, &mut |_: Key, _: Lsn, _: Value<'_>| ()).is_err());
            let stored = [(Key::control(), control.clone()), (Key::slru(slru, page), Vec::new())];
            assert!(matches!(Head::load(oldest(), START, PREV, stored), Err(IngestError::Stored { .. })));
        }
    }
}

#[test]
fn records_out_of_order_and_blocks_beyond_the_end_are_errors() {
    let mut feed = Feed::new(control());
    feed.writer = WalWriter::new(Major::OLDEST, START, PREV + 8, 0);
    let error = feed.data(Rmgr::Xlog, xlog::NOOP, &[]).unwrap_err();
    assert_eq!(error, IngestError::OutOfOrder { lsn: START, prev: PREV + 8, last: PREV });

    let delete = [0; 8];
    for (flags, block, size) in [(0, 10, Some(10)), (3, 0, None)] {
        let error = Feed::new(control()).take(Rmgr::Heap, heap::DELETE, 700, &blocks(&[(0, flags, block)], &delete));
        let fork = Fork::from_number(flags).unwrap();
        let expected = IngestError::BlockBeyondRelation { lsn: START, rel: REL, fork, block, blocks: size };
        assert_eq!(error.unwrap_err(), expected);
    }
    let map = Feed::new(control()).take(Rmgr::Heap, heap::DELETE, 700, &blocks(&[(0, VM, 0)], &delete));
    assert!(matches!(map, Err(IngestError::Malformed { .. })));
}

#[test]
fn a_base_backup_may_lack_pages_until_its_end() {
    let mut feed = Feed::new(control());
    let delete = blocks(&[(0, 0, 12)], &[0; 8]);
    // Where the second of three such records ends.
    let second = START + 2 * (0x18 + delete.len() as u64).next_multiple_of(8);
    feed.head.set_consistent_from(second);
    feed.take(Rmgr::Heap, heap::DELETE, 700, &delete).unwrap();
    assert_eq!(feed.head.relation_blocks(REL, Fork::Main), Some(13));
    feed.data(Rmgr::Storage, storage::TRUNCATE, &[10, 1663, 5, 16384, storage::TRUNCATE_HEAP]).unwrap();
    assert_eq!(feed.head.relation_blocks(REL, Fork::Main), Some(10));
    assert!(feed.head.last_record_lsn() <= second, "the test is about what comes before the end");
    feed.data(Rmgr::Xlog, xlog::NOOP, &[]).unwrap();
    let error = feed.take(Rmgr::Heap, heap::DELETE, 700, &delete).unwrap_err();
    assert!(matches!(error, IngestError::BlockBeyondRelation { block: 12, blocks: Some(10), .. }));
}

#[test]
fn heap_records_clear_the_bits_their_flags_name() {
    Major::ALL.into_iter().for_each(clear_bits_without_referencing_the_map);
}

fn clear_bits_without_referencing_the_map(major: Major) {
    let clears = |operation: (Rmgr, u8), references: &[(u8, u8, u32)], data: &[u8]| {
        let mut feed = Feed::new(control_of(major));
        let tuple = if matches!(operation, (Rmgr::Heap, heap::INSERT | heap::UPDATE | heap::HOT_UPDATE)) { TUPLE } else { &[] };
        let data_of = |id| if id == 0 { tuple } else { &[] };
        let references: Vec<_> = references.iter().map(|(id, flags, block)| (*id, *flags, *block, data_of(*id))).collect();
        feed.take(operation.0, operation.1, 700, &blocks_with(&references, data)).unwrap();
        let clears: Vec<(u32, u8)> = feed
            .values(map_key(0))
            .iter()
            .map(|value| match value {
                Value::VmClear { heap_block, flags } => (*heap_block, *flags),
                other => panic!("{other:?}"),
            })
            .collect();
        clears
    };
    let one = [(0, 0, 4)];
    let two = [(0, 0, 4), (1, 0, 5)];
    let flagged = |flags| [0, 0, 0, 0, 1, 0, 0, flags, 0, 0, 0, 0, 1, 0];
    assert_eq!(clears((Rmgr::Heap, heap::INSERT), &one, &[1, 0, 1]), [(4, 3)]);
    assert_eq!(clears((Rmgr::Heap, heap::INSERT), &one, &[1, 0, 0xFE]), []);
    assert_eq!(clears((Rmgr::Heap, heap::DELETE), &one, &flagged(1)), [(4, 3)]);
    assert_eq!(clears((Rmgr::Heap, heap::UPDATE), &two, &flagged(3)), [(5, 3), (4, 3)]);
    assert_eq!(clears((Rmgr::Heap, heap::UPDATE), &two, &flagged(2)), [(4, 3)]);
    assert_eq!(clears((Rmgr::Heap, heap::HOT_UPDATE), &one, &flagged(1)), [(4, 3)]);
    assert_eq!(clears((Rmgr::Heap, heap::LOCK), &one, &flagged(1)), [(4, 2)]);
    assert_eq!(clears((Rmgr::Heap2, heap::HEAP2_LOCK_UPDATED), &one, &flagged(1)), [(4, 2)]);
    assert_eq!(clears((Rmgr::Heap2, heap::HEAP2_MULTI_INSERT), &one, &[1, 0, 0, 0]), [(4, 3)]);
    for quiet in [heap::CONFIRM, heap::INPLACE] {
        assert_eq!(clears((Rmgr::Heap, quiet), &one, &[0xFF; 14]), []);
    }
    // These records contain counts of the offsets that follow. Here the counts are 0, and so are the flags of
    // the newer layout that announce offsets.
    for (quiet, count_at) in [(heap::HEAP2_PRUNE, 4), (heap::HEAP2_VACUUM, 0), (heap::HEAP2_FREEZE_PAGE, 4)] {
        let mut data = [0xFF; 14];
        data[count_at..count_at + 4].fill(0);
        data[1] &= 0x0F;
        assert_eq!(clears((Rmgr::Heap2, quiet), &one, &data), []);
    }
}

#[test]
fn heap_records_that_reference_a_map_page_change_no_other() {
    const FAR: u32 = 40_000;
    let mut feed = Feed::new(control_of(Major::V17));
    let size = Item::RelSize { rel: REL, fork: Fork::Main, blocks: FAR + 1 };
    feed.head.import(&size, START, &mut |_: Key, _: Lsn, _: Value<'_>| ()).unwrap();
    // Both heap pages were all-visible, but only the old tuple's still had its bits set.
    let update = blocks_with(&[(0, 0, 4, TUPLE), (1, 0, FAR, &[]), (3, VM, 1, &[])], &[0, 0, 0, 0, 1, 0, 0, 3, 0, 0, 0, 0, 1, 0]);
    feed.take(Rmgr::Heap, heap::UPDATE, 700, &update).unwrap();
    let clear = [&[ironpage_redo::Kind::MapClear as u8, 3][..], &FAR.to_le_bytes()].concat();
    assert_eq!((feed.values(map_key(0)), feed.values(map_key(1))), (vec![], vec![Value::Delta(clear.into())]));
    assert_eq!(feed.size(Fork::Vm), Some(2));
    for (major, map) in [(Major::V15, 0), (Major::V17, 1)] {
        let delete = blocks(&[(0, 0, 4), (1, VM, map)], &[0, 0, 0, 0, 1, 0, 0, 1]);
        let error = Feed::new(control_of(major)).take(Rmgr::Heap, heap::DELETE, 700, &delete).unwrap_err();
        assert!(matches!(error, IngestError::Malformed { .. }), "{error}");
    }
}

#[test]
fn setting_map_bits_touches_the_map_and_the_heap() {
    let mut feed = Feed::new(control());
    let visible = |map: u32, heap_block: u32| blocks(&[(0, VM, map), (1, 0, heap_block)], &[0, 0, 0, 0, 3]);
    feed.take(Rmgr::Heap2, heap::HEAP2_VISIBLE, 0, &visible(0, 9)).unwrap();
    assert_eq!(feed.values(map_key(0)), [Value::VmSet { heap_block: 9, flags: 3 }]);
    assert_eq!(feed.values(Key::page(REL, Fork::Main, BlockNumber(9))).len(), 1);
    assert_eq!(feed.size(Fork::Vm), Some(1));
    assert!(feed.take(Rmgr::Heap2, heap::HEAP2_VISIBLE, 0, &visible(1, 9)).is_err());
}

#[test]
fn truncation_cuts_the_map_in_the_middle_of_a_page() {
    let mut feed = Feed::new(control());
    let size = |rel: RelTag, fork, blocks| Item::RelSize { rel, fork, blocks };
    for (fork, blocks) in [(Fork::Main, 70_000), (Fork::Vm, 3), (Fork::Fsm, 20)] {
        feed.head.import(&size(REL, fork, blocks), START, &mut |_: Key, _: Lsn, _: Value<'_>| ()).unwrap();
    }
    let truncate = |blocks| [blocks, REL.tablespace, REL.database, REL.relation, 7];
    feed.data(Rmgr::Storage, storage::TRUNCATE, &truncate(32_672)).unwrap();
    assert_eq!((feed.size(Fork::Main), feed.size(Fork::Vm), feed.size(Fork::Fsm)), (Some(32_672), Some(1), Some(11)));
    assert_eq!(feed.values(map_key(1)), []);
    feed.data(Rmgr::Storage, storage::TRUNCATE, &truncate(32_000)).unwrap();
    assert_eq!(feed.values(map_key(0)), [Value::VmTruncate { heap_blocks: 32_000 }]);
    assert_eq!(feed.size(Fork::Vm), Some(1));
    assert!(matches!(feed.values(Key::rel_cuts(REL, Fork::Main))[..], [Value::Blob(_)]));
    // Truncating to more than the present size changes nothing.
    feed.data(Rmgr::Storage, storage::TRUNCATE, &truncate(33_000)).unwrap();
    assert_eq!((feed.size(Fork::Main), feed.puts.len()), (Some(32_000), 0));
}

#[test]
fn an_image_for_a_hint_may_be_missing_but_no_other() {
    let mut feed = Feed::new(control());
    let record = blocks(&[(0, 0, 4)], &[]);
    feed.take(Rmgr::Xlog, xlog::FPI_FOR_HINT, 0, &record).unwrap();
    assert_eq!(feed.puts, []);
    assert!(matches!(feed.take(Rmgr::Xlog, xlog::FPI, 0, &record), Err(IngestError::Malformed { .. })));
}

#[test]
fn clog_and_commit_ts_lose_whole_segments() {
    let mut start = control();
    start.checkpoint_copy.next_xid = U64::new(70 * 32768);
    start.checkpoint_copy.oldest_xid = U32::new(3);
    let mut feed = Feed::new(start);
    for page in [0, 31, 32, 69] {
        feed.data(Rmgr::Clog, clog::ZEROPAGE, &[page]).unwrap();
        feed.data(Rmgr::CommitTs, commit_ts::ZEROPAGE, &[page]).unwrap();
        assert_eq!(feed.values(Key::slru(SlruKind::CommitTs, page)), [Value::ZeroPage]);
    }
    // If the cutoff lies beyond the newest page, nothing is removed, because the numbers have apparently wrapped around.
    feed.data(Rmgr::Clog, clog::TRUNCATE, &[72, 5, 1]).unwrap();
    assert_eq!(feed.head.slru_pages(SlruKind::Clog).len(), 4);
    feed.data(Rmgr::Clog, clog::TRUNCATE, &[33, 33 * 32768, 1]).unwrap();
    assert_eq!(feed.values(Key::slru(SlruKind::Clog, 31)), [Value::Tombstone]);
    assert!(feed.head.slru_pages(SlruKind::Clog).iter().eq(&[32, 69]));
    let checkpoint = feed.head.control().unwrap().checkpoint_copy;
    assert_eq!((checkpoint.oldest_xid.get(), checkpoint.oldest_xid_database.get()), (33 * 32768, 1));
    feed.data(Rmgr::CommitTs, commit_ts::TRUNCATE, &[40, 40 * 819]).unwrap();
    assert!(feed.head.slru_pages(SlruKind::CommitTs).iter().eq(&[32, 69]));
}

#[test]
fn a_commit_spreads_over_the_pages_its_transactions_lie_on() {
    let mut start = control();
    start.track_commit_timestamp = 1;
    start.checkpoint_copy.next_xid = U64::new(32766);
    let mut feed = Feed::new(start);
    // xinfo: subtransactions.
    let mut data = 77i64.to_le_bytes().to_vec();
    data.extend(bytes(&[2, 2, 32767, 32768]));
    feed.take(Rmgr::Transaction, xact::COMMIT | xact::HAS_INFO, 32766, &main_data_payload(&data)).unwrap();
    let page = |slru, page| feed.values(Key::slru(slru, page)).into_iter().last().unwrap();
    assert_eq!(page(SlruKind::Clog, 0), Value::Clog { status: 1, xids: vec![32766, 32767].into() });
    assert_eq!(page(SlruKind::Clog, 1), Value::Clog { status: 1, xids: vec![32768].into() });
    let commit_ts = Value::CommitTs { time: 77, origin: 0, xids: vec![32766, 32767, 32768].into() };
    assert_eq!(page(SlruKind::CommitTs, 40), commit_ts);
    assert_eq!(feed.next_xid(), 32769);
    assert_eq!(feed.head.control().unwrap().checkpoint_copy.newest_commit_ts_xid.get(), 32768);
}

#[test]
fn transaction_numbers_go_through_the_epoch() {
    let mut start = control();
    start.checkpoint_copy.next_xid = U64::new(0x1_FFFF_FFFE);
    let mut feed = Feed::new(start);
    let commit = main_data_payload(&0i64.to_le_bytes());
    feed.take(Rmgr::Transaction, xact::COMMIT, u32::MAX, &commit).unwrap();
    assert_eq!(feed.next_xid(), 0x2_0000_0003);
    assert_eq!(feed.values(Key::slru(SlruKind::Clog, 131_071)).len(), 2);
    feed.take(Rmgr::Transaction, xact::ABORT, 3, &commit).unwrap();
    assert_eq!(feed.next_xid(), 0x2_0000_0004);
    assert_eq!(feed.values(Key::slru(SlruKind::Clog, 0)).last(), Some(&Value::Clog { status: 2, xids: vec![3].into() }));
}

#[test]
fn a_database_copied_by_files_has_sizes_at_once_and_names_what_is_to_be_copied() {
    let mut feed = Feed::new(control());
    let map = [7; 512];
    let mut drop = |_: Key, _: Lsn, _: Value<'_>| ();
    feed.head.import(&Item::Database { tablespace: 1663, database: 5, version: b"15\n" }, START, &mut drop).unwrap();
    feed.head.import(&Item::RelMap { tablespace: 1663, database: 5, map: &map }, START, &mut drop).unwrap();
    feed.data(Rmgr::Database, database::CREATE_FILE_COPY, &[6, 20000, 5, 1663]).unwrap();
    let IngestAction::CopyDatabase(copy) = feed.action.clone() else { panic!("no copy") };
    let target = RelTag { tablespace: 20000, database: 6, ..REL };
    assert_eq!(copy.forks, [(REL, target, Fork::Main, 10)]);
    assert_eq!(copy.rel_map, Some((Key::rel_map(1663, 5), Key::rel_map(20000, 6))));
    assert_eq!(feed.head.relation_blocks(target, Fork::Main), Some(10));
    assert_eq!(feed.values(Key::database(20000, 6)).len(), 1);

    // In a tablespace other than its default one, a database has nothing but relations.
    let elsewhere = RelTag { tablespace: 20001, ..REL };
    feed.head.import(&Item::RelSize { rel: elsewhere, fork: Fork::Main, blocks: 3 }, START, &mut drop).unwrap();
    feed.data(Rmgr::Database, database::CREATE_FILE_COPY, &[6, 20001, 5, 20001]).unwrap();
    assert_eq!(feed.head.relation_blocks(RelTag { database: 6, ..elsewhere }, Fork::Main), Some(3));
    assert_eq!(feed.values(Key::database(20001, 6)), []);
    feed.data(Rmgr::Database, database::DROP, &[6, 1, 20001]).unwrap();

    feed.data(Rmgr::Database, database::DROP, &[5, 2, 1663, 20001]).unwrap();
    assert_eq!(feed.values(Key::rel_size(REL, Fork::Main)), [Value::Tombstone]);
    assert_eq!(feed.values(Key::rel_map(1663, 5)), [Value::Tombstone]);
    assert_eq!(feed.values(Key::database(1663, 5)), [Value::Tombstone]);
    feed.data(Rmgr::Tablespace, tablespace::DROP, &[20000]).unwrap();
    assert_eq!(feed.head.logical_size(), 0);
}

#[test]
fn commit_times_begin_and_end_with_their_setting() {
    let mut feed = Feed::new(control());
    let change = |track: u32| [100, 8, 10, 0, 64, 1, track << 8];
    feed.data(Rmgr::Xlog, xlog::PARAMETER_CHANGE, &change(1)).unwrap();
    assert!(feed.head.slru_pages(SlruKind::CommitTs).iter().eq(&[0]));
    assert_eq!(feed.head.control().unwrap().checkpoint_copy.oldest_commit_ts_xid.get(), 700);
    assert_eq!(feed.head.control().unwrap().max_connections.get(), 100);
    feed.data(Rmgr::Xlog, xlog::PARAMETER_CHANGE, &change(0)).unwrap();
    assert_eq!(feed.values(Key::slru(SlruKind::CommitTs, 0)), [Value::Tombstone]);
    assert_eq!(feed.head.control().unwrap().checkpoint_copy.newest_commit_ts_xid.get(), 0);
}

#[test]
fn wal_that_leaves_out_what_tables_begin_with_is_refused() {
    let error = Feed::new(control()).data(Rmgr::Xlog, xlog::PARAMETER_CHANGE, &[100, 8, 10, 0, 64, 0, 0]).unwrap_err();
    assert_eq!(error, IngestError::WalLevel { lsn: START });
}

#[test]
fn a_followed_server_may_have_been_promoted_and_our_timeline_stays_the_first() {
    let mut feed = Feed::new(control());
    feed.data(Rmgr::Xlog, xlog::END_OF_RECOVERY, &[0, 0, 2, 1]).unwrap();
    for info in [xlog::CHECKPOINT_ONLINE, xlog::CHECKPOINT_SHUTDOWN] {
        let mut checkpoint = control().checkpoint_copy;
        (checkpoint.timeline, checkpoint.previous_timeline) = (U32::new(3), U32::new(2));
        checkpoint.time.set(77);
        feed.take(Rmgr::Xlog, info, 0, &main_data_payload(&checkpoint.to_bytes())).unwrap();
        let kept = feed.head.control().unwrap().checkpoint_copy;
        assert_eq!((kept.timeline.get(), kept.previous_timeline.get(), kept.time.get()), (1, 1, 77));
    }
}

#[test]
fn imports_and_stored_state_are_checked() {
    let mut head = Head::new(oldest(), START, PREV);
    let mut sink = |_: Key, _: Lsn, _: Value<'_>| ();
    let mut running = control();
    running.state = I32::new(state::IN_PRODUCTION);
    assert!(matches!(head.import(&Item::Control(&running.to_bytes()), START, &mut sink), Err(IngestError::Import { .. })));
    let page = [0; 8192];
    let beyond = Item::RelPages { rel: REL, fork: Fork::Main, block: BlockNumber(0), pages: &page };
    assert!(matches!(head.import(&beyond, START, &mut sink), Err(IngestError::Import { .. })));
    let wrong = Item::Database { tablespace: 1663, database: 5, version: b"14\n" };
    assert!(matches!(head.import(&wrong, START, &mut sink), Err(IngestError::Import { .. })));
    assert_eq!(head.control(), Err(IngestError::NoControl));

    let none: [(Key, Vec<u8>); 0] = [];
    assert_eq!(Head::load(oldest(), START, PREV, none), Err(IngestError::NoControl));
    for (key, value) in [
        (Key::rel_size(REL, Fork::Main), Value::Blob(b"123".as_slice().into())),
        (Key::rel_cuts(REL, Fork::Main), Value::Blob(b"123".as_slice().into())),
        (Key::control(), Value::Blob(b"123".as_slice().into())),
        (Key::rel_map(1, 2), Value::ZeroPage),
        (Key::MIN, Value::Blob(b"".as_slice().into())),
    ] {
        assert!(Head::load(oldest(), START, PREV, [(key, encoded(&value))]).is_err(), "{key}");
    }
}

/// The history puts of a feed's last record, decoded.
fn history_of(feed: &Feed) -> Vec<(Key, Lsn, History)> {
    let of_history = feed.puts.iter().filter(|(key, ..)| key.kind == ironpage_layout::KeyKind::History);
    of_history
        .map(|(key, lsn, bytes)| match Value::decode(bytes) {
            Ok(Value::Blob(blob)) => (*key, *lsn, History::decode(&blob).unwrap()),
            other => panic!("{other:?}"),
        })
        .collect()
}

#[test]
fn commits_and_the_first_records_of_buckets_leave_marks() {
    let mut feed = Feed::new(control());
    let mut puts = Vec::new();
    let mut sink = |key: Key, lsn: Lsn, value: Value<'_>| puts.push((key, lsn, encoded(&value)));
    feed.head.finish_import(&mut sink).unwrap();
    assert_eq!(
        puts.iter().map(|put| (put.0, put.1)).collect::<Vec<_>>(),
        [(Key::control(), START), (Key::history(bucket_of(START)), START)]
    );
    let first = *feed.head.history();
    assert_eq!((first.commit_time, first.commit_time_max), (NO_COMMIT, -946_684_800 * 1_000_000));

    // Two commits, of which the second says an earlier time.
    let commit = |time: i64| main_data_payload(&time.to_le_bytes());
    let mut before = START;
    for (time, max) in [(1_000, 1_000), (900, 1_000)] {
        feed.take(Rmgr::Transaction, xact::COMMIT, 701, &commit(time)).unwrap();
        let (end, start) = (feed.head.last_record_lsn(), feed.head.prev_record_lsn());
        let expected = History { commit_time: time, commit_time_max: max, before, prev_record_lsn: start };
        assert_eq!(history_of(&feed), [(Key::history(bucket_of(end)), end, expected)]);
        before = end;
    }
    // An abort leaves no mark.
    feed.take(Rmgr::Transaction, xact::ABORT, 702, &commit(2_000)).unwrap();
    assert_eq!(history_of(&feed), []);
    // A record that spans three buckets. The buckets that it passes over get the history from before it. The one in which it ends
    // gets the new history, and pg_control.
    let (known, last) = (*feed.head.history(), feed.head.last_record_lsn());
    feed.data(Rmgr::Xlog, xlog::NOOP, &vec![0; (3 << BUCKET_BITS) / 4]).unwrap();
    let end = feed.head.last_record_lsn();
    let (from, to) = (bucket_of(last), bucket_of(end));
    assert_eq!(to, from + 3);
    let marks = history_of(&feed);
    let passed: Vec<_> = (from + 1..to).map(|bucket| (Key::history(bucket), bucket_start(bucket), known)).collect();
    assert_eq!(marks[..2], passed);
    let here = History { before: last, prev_record_lsn: feed.head.prev_record_lsn(), ..known };
    assert_eq!(marks[2..], [(Key::history(to), end, here)]);
    assert!(feed.puts.iter().any(|(key, lsn, _)| (*key, *lsn) == (Key::control(), end)));
}

#[test]
fn noise_never_panics() {
    let mut seed = 0x9E37_79B9_7F4A_7C15u64;
    let mut noise = move || {
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        seed
    };
    let mut feed = Feed::new(control());
    for round in 0..60_000u32 {
        let rmgr = Rmgr::ALL[noise() as usize % Rmgr::ALL.len()];
        let mut data: Vec<u8> = (0..noise() % 96).map(|_| noise() as u8).collect();
        // Very small and very large numbers pass more checks than others, and so reach more code.
        for word in data.as_chunks_mut::<4>().0 {
            match noise() % 4 {
                0 => word.copy_from_slice(&(noise() as u32 % 8).to_le_bytes()),
                1 => word.copy_from_slice(&(u32::MAX - noise() as u32 % 4).to_le_bytes()),
                _ => {}
            }
        }
        let block = [0, 3, 9, u32::MAX - 1][noise() as usize % 4];
        let references =
            [(0, [0, VM, WILL_INIT, 1][noise() as usize % 4], block), (1, [0, VM][noise() as usize % 2], noise() as u32 % 2 * 5)];
        let payload = blocks(&references[..noise() as usize % 3], &data);
        if feed.take(rmgr, noise() as u8 & 0xF0, noise() as u32, &payload).is_err() || round % 500 == 0 {
            feed = Feed::new(control_of(Major::ALL[round as usize % Major::ALL.len()]));
        }
    }
}
