//! Handmade records of multixacts.

use super::feed::{Feed, control, encoded, oldest};
use crate::ingest::Head;
use ironpage_layout::key::SlruKind;
use ironpage_layout::postgres::rmgr::{Rmgr, multixact};
use ironpage_layout::{Key, Lsn, Value};
use zerocopy::little_endian::U32;

impl Feed {
    /// Loads the head again from stored values, as a restart does. Relations are left out.
    fn load_again(&mut self) {
        let pages = |slru| self.head.slru_pages(slru).iter().map(move |page| (Key::slru(slru, *page), Vec::new()));
        let mut stored: Vec<(Key, Vec<u8>)> = SlruKind::ALL.into_iter().flat_map(pages).collect();
        let mut sink = |key: Key, _: Lsn, value: Value<'_>| stored.push((key, encoded(&value)));
        self.head.put_mark(&mut sink).unwrap();
        self.head = Head::load(oldest(), self.head.last_record_lsn(), self.head.prev_record_lsn(), stored).unwrap();
    }
}

#[test]
fn multixacts_wrap_in_both_of_their_numbers() {
    let mut start = control();
    start.checkpoint_copy.next_multi = U32::new(u32::MAX);
    start.checkpoint_copy.next_multi_offset = U32::new(u32::MAX);
    let mut feed = Feed::new(start);
    feed.data(Rmgr::MultiXact, multixact::CREATE_ID, &[u32::MAX, u32::MAX, 2, 700, 1, 701, 5]).unwrap();
    let offsets = |page| feed.values(Key::slru(SlruKind::MultiOffsets, page));
    assert_eq!(offsets(u32::MAX / 2048)[1..], [Value::MultiOffset { multi: u32::MAX, offset: u32::MAX }]);
    assert_eq!(offsets(0), [Value::ZeroPage, Value::MultiOffset { multi: 1, offset: 1 }]);
    let members = |page| feed.values(Key::slru(SlruKind::MultiMembers, page)).into_iter().last();
    assert_eq!(members(u32::MAX / 1636), Some(Value::MultiMembers { first: u32::MAX, members: vec![(700, 1)].into() }));
    assert_eq!(members(0), Some(Value::MultiMembers { first: 0, members: vec![(701, 5)].into() }));
    let checkpoint = feed.head.control().unwrap().checkpoint_copy;
    assert_eq!((checkpoint.next_multi.get(), checkpoint.next_multi_offset.get()), (0, 1));
    assert_eq!(feed.next_xid(), 702);

    // The page begun for the next multixact is not zeroed a second time.
    feed.data(Rmgr::MultiXact, multixact::ZERO_OFF_PAGE, &[0]).unwrap();
    assert_eq!(feed.puts, []);
    feed.data(Rmgr::MultiXact, multixact::ZERO_OFF_PAGE, &[0]).unwrap();
    assert_eq!(feed.puts.len(), 1);
    assert!(feed.data(Rmgr::MultiXact, multixact::CREATE_ID, &[2, 2, 1, 700, 6]).is_err());
    assert!(feed.data(Rmgr::MultiXact, multixact::CREATE_ID, &[2, 2, u32::MAX, 700, 6]).is_err());
}

/// Minor versions before 15.16 store the end of a page's last multixact on the next page of offsets, and only then write the
/// record that zeroes that page. A head that is loaded in between must ignore this record.
#[test]
fn a_page_of_offsets_that_has_begun_is_not_zeroed_after_a_restart() {
    let mut start = control();
    start.checkpoint_copy.next_multi = U32::new(2047);
    start.checkpoint_copy.next_multi_offset = U32::new(9);
    let mut feed = Feed::new(start);
    feed.data(Rmgr::MultiXact, multixact::ZERO_OFF_PAGE, &[0]).unwrap();
    feed.data(Rmgr::MultiXact, multixact::CREATE_ID, &[2047, 9, 2, 700, 1, 701, 5]).unwrap();
    let page = Key::slru(SlruKind::MultiOffsets, 1);
    assert_eq!(feed.values(page), [Value::ZeroPage, Value::MultiOffset { multi: 2048, offset: 11 }]);
    feed.load_again();
    feed.data(Rmgr::MultiXact, multixact::ZERO_OFF_PAGE, &[1]).unwrap();
    assert_eq!(feed.puts, []);
    // Once the page has its first multixact, no page has begun early, so the record of the next page zeroes that page.
    feed.data(Rmgr::MultiXact, multixact::CREATE_ID, &[2048, 11, 1, 702, 1]).unwrap();
    feed.load_again();
    feed.data(Rmgr::MultiXact, multixact::ZERO_OFF_PAGE, &[2]).unwrap();
    assert_eq!(feed.values(Key::slru(SlruKind::MultiOffsets, 2)), [Value::ZeroPage]);
}

#[test]
fn multixact_truncation_removes_segments_of_both_kinds() {
    let mut start = control();
    start.checkpoint_copy.next_multi = U32::new(100 * 2048);
    let mut feed = Feed::new(start);
    for page in [0, 31, 32, 63, 64] {
        feed.data(Rmgr::MultiXact, multixact::ZERO_OFF_PAGE, &[page]).unwrap();
        feed.data(Rmgr::MultiXact, multixact::ZERO_MEM_PAGE, &[page]).unwrap();
    }
    let truncate = [5, 1, 65 * 2048, 1, 33 * 1636];
    feed.data(Rmgr::MultiXact, multixact::TRUNCATE_ID, &truncate).unwrap();
    assert!(feed.head.slru_pages(SlruKind::MultiOffsets).iter().eq(&[64]));
    assert!(feed.head.slru_pages(SlruKind::MultiMembers).iter().eq(&[32, 63, 64]));
    let checkpoint = feed.head.control().unwrap().checkpoint_copy;
    assert_eq!((checkpoint.oldest_multi.get(), checkpoint.oldest_multi_database.get()), (65 * 2048, 5));
}
