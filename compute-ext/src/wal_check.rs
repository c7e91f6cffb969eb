//! Checks the WAL from the endpoint's files before the proposer may send it.
//!
//! Safekeepers look only at the headers of records. If a quorum stored a damaged one, its commit would be acknowledged, but
//! the pageserver could not read it there, nor anything after it.

use crate::{Status, guard, put_message};
use ironpage_layout::Lsn;
use ironpage_layout::crc::{crc32c, crc32c_append};
use ironpage_layout::lsn::WAL_PAGE_SIZE;
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use std::collections::VecDeque;

/// The first read of some WAL is checked by the CRCs of its records. A later read, for a safekeeper that lags, may begin within
/// a record, so it is compared with the first.
pub struct WalCheck {
    records: WalStream,
    /// The CRC of each page from `first_page` to `end`, as it was first read. That is 2 KiB for each 4 MiB in `pg_wal`.
    pages: VecDeque<u32>,
    first_page: Lsn,
    end: Lsn,
}

impl WalCheck {
    /// `start` is the end of a committed record. Earlier pages are not checked: a quorum has them already.
    fn new(start: Lsn) -> WalCheck {
        let records = WalStream::new(start, Verify::Crc);
        let first_page = records.position().page_start();
        WalCheck { records, pages: VecDeque::new(), first_page, end: first_page }
    }

    /// `wal` begins with a page, at or before `self.end`. It ends with a page, or at or after `self.end`.
    fn check(&mut self, begin: Lsn, wal: &[u8]) -> Result<(), String> {
        assert!(begin.page_offset() == 0 && begin <= self.end);
        for (page, at) in wal.chunks(WAL_PAGE_SIZE as usize).zip((begin.0..).step_by(WAL_PAGE_SIZE as usize).map(Lsn)) {
            if at >= self.first_page {
                self.compare_page(at, page)?;
            }
        }
        let position = self.records.position();
        let new = wal.get(position.since(begin) as usize..).unwrap_or_default();
        self.records.feed(position, new).map_err(|error| error.to_string())?;
        loop {
            match self.records.next_record().map_err(|error| error.to_string())? {
                Next::Record(_) => {}
                Next::NeedBytes => return Ok(()),
                Next::EndOfWal => return Err(format!("the record at {} has zeros in its place", self.records.record_end())),
            }
        }
    }

    fn compare_page(&mut self, at: Lsn, page: &[u8]) -> Result<(), String> {
        let (seen, new) = page.split_at(self.end.since(at).min(WAL_PAGE_SIZE) as usize);
        match self.pages.get_mut((at.since(self.first_page) / WAL_PAGE_SIZE) as usize) {
            Some(crc) if *crc == crc32c(seen) => *crc = crc32c_append(*crc, new),
            Some(_) => return Err(format!("the page at {at} has changed since it was first read")),
            None => self.pages.push_back(crc32c(new)),
        }
        self.end = self.end + new.len() as u64;
        Ok(())
    }

    fn forget_before(&mut self, lsn: Lsn) {
        while self.first_page + WAL_PAGE_SIZE <= lsn.min(self.end) {
            self.pages.pop_front();
            self.first_page = self.first_page + WAL_PAGE_SIZE;
        }
    }
}

/// Begins at `start`, the end of a committed record. The result is never freed.
#[unsafe(no_mangle)]
pub extern "C" fn ironpage_rs_wal_check_new(start: u64) -> Box<WalCheck> {
    Box::new(WalCheck::new(Lsn(start)))
}

/// The end of the WAL that the check has seen.
#[unsafe(no_mangle)]
pub extern "C" fn ironpage_rs_wal_check_end(check: &WalCheck) -> u64 {
    check.end.0
}

/// Takes flushed WAL from `begin` on. If it is damaged, this fails and says how in `message`. WAL before `kept_from` is never
/// sent again.
///
/// # Safety
///
/// `wal` points at `length` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_wal_check(
    check: &mut WalCheck,
    kept_from: u64,
    begin: u64,
    wal: *const u8,
    length: usize,
    message: &mut [u8; 512],
) -> i32 {
    guard(|| {
        check.forget_before(Lsn(kept_from));
        // SAFETY: the caller's promise.
        let checked = check.check(Lsn(begin), unsafe { std::slice::from_raw_parts(wal, length) });
        checked.inspect_err(|why| put_message(message, why)).map(|()| 0).map_err(|_| Status::Malformed)
    })
}
