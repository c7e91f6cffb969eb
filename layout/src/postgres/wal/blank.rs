//! Makes a substitute for WAL that no safekeeper has any more.

use super::page_header::PageHeader;
use crate::lsn::{Lsn, WAL_PAGE_SIZE};
use crate::postgres::version::Major;

/// A substitute for the WAL from `from`, the start of a page, to `until`, the end of a record in the same segment. Its page headers
/// say that all of it is the rest of an earlier record, so Postgres and pg_waldump skip it (XLogFindNextRecord, xlogreader.c).
pub fn blank(major: Major, from: Lsn, until: Lsn, system_id: u64) -> Vec<u8> {
    let pages = (from.0..until.0).step_by(WAL_PAGE_SIZE as usize).map(Lsn);
    let body = |page: Lsn| until.min(page + WAL_PAGE_SIZE).since(page + page.header_size_here());
    let mut remaining: u64 = pages.clone().map(body).sum();
    let mut bytes = Vec::with_capacity(until.since(from) as usize);
    for page in pages {
        PageHeader::write(major, page, remaining as u32, system_id, &mut bytes);
        bytes.resize(bytes.len() + body(page) as usize, 0);
        remaining -= body(page);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::wal::build::{WalWriter, main_data_payload};

    #[test]
    fn blank_wal_is_the_rest_of_a_long_record_of_zeros() {
        let (start, segment) = (Lsn(0x1FF_FF00), Lsn(0x200_0000));
        // With its 29 bytes of headers, the record ends in the first page, with it, in the second, and much later.
        for length in [1003, 8379, 8387, 100_003] {
            let mut writer = WalWriter::new(Major::OLDEST, start, Lsn(start.0 - 64), 7);
            let (_, end) = writer.append(10, 0, 0, &main_data_payload(&vec![0; length]));
            for from in [segment, end.page_start()] {
                assert!(blank(Major::OLDEST, from, end, 7) == writer.bytes()[from.since(start) as usize..], "{from} to {end}");
            }
        }
    }
}
