//! Fetches the beginning of a peer's WAL, for a safekeeper that lacks WAL which the peer has trimmed.
//!
//! The peer's first segment usually begins inside a record. The rest of that record is stored too, because readers expect whole
//! segments, but only its page headers can be checked. The jump therefore ends where a record is certain to end: after the first
//! whole record, or at the peer's commit_lsn.

use crate::error::{Error, Result};
use crate::recovery::PeerWal;
use crate::timeline::Timeline;
use crate::wal_service::FROM_THE_BEGINNING;
use ironpage_consensus::{Jump, Recovery};
use ironpage_daemon::cli::Address;
use ironpage_layout::lsn::{WAL_PAGE_SIZE, WAL_SEGMENT_SIZE};
use ironpage_layout::postgres::wal::page_header::{FIRST_IS_CONTRECORD, PageHeader};
use ironpage_layout::postgres::wal::{MAX_RECORD_SIZE, Next, RECORD_HEADER_SIZE, Verify, WalError, WalStream};
use ironpage_layout::wire::walstream::WalData;
use ironpage_layout::wire::{Kind, WireError};
use ironpage_layout::{Lsn, Term};
use std::rc::Rc;

/// Lets the log continue where that of `peer` begins. Both must have accepted the leader of `term`.
pub async fn run(timeline: &Rc<Timeline>, peer: &Address, term: Term) -> Result<()> {
    let bad = |why| Error::from(WireError::BadPayload { what: "WalData", why });
    let (id, system_id) = (timeline.properties.timeline, timeline.properties.system_id);
    let mut stream = PeerWal::open(timeline, peer, Recovery { term, from: FROM_THE_BEGINNING, until: Lsn::LIMIT }).await?;
    let mut head = None;
    loop {
        let (data, wal) = WalData::decode_prefix(stream.next(&[Kind::WalData]).await?.payload)?;
        let (at, commit) = (Lsn(data.begin_lsn.get()), Lsn(data.commit_lsn.get()));
        let head = head.get_or_insert_with(|| Head::new(at.segment_start(), system_id));
        if at > Lsn::LIMIT || at != head.end() {
            return Err(bad("it neither begins a segment nor follows the WAL before it"));
        }
        head.bytes.extend_from_slice(wal);
        match head.record_end(commit).map_err(|error| Error::BadWal { timeline: id, error })? {
            Some(end) if end <= commit => {
                head.bytes.truncate(end.since(head.begin) as usize);
                return timeline.jump(Jump { term, begin: head.begin, end }, &head.bytes).await;
            }
            None if head.end() < commit => {}
            _ => return Err(bad("no record ends at its commit_lsn")),
        }
    }
}

/// WAL from the start of a segment on, and the search for a record end in it.
struct Head {
    begin: Lsn,
    system_id: u64,
    bytes: Vec<u8>,
    /// The next page that may continue the record from before `begin`.
    page: Lsn,
    /// Decodes the WAL after that record, once its end is found.
    records: Option<WalStream>,
}

impl Head {
    fn new(begin: Lsn, system_id: u64) -> Head {
        Head { begin, system_id, bytes: Vec::new(), page: begin, records: None }
    }

    fn end(&self) -> Lsn {
        self.begin + self.bytes.len() as u64
    }

    fn get(&self, at: Lsn, length: usize) -> Option<&[u8]> {
        self.bytes.get(at.since(self.begin) as usize..)?.get(..length)
    }

    /// The first certain record end after `begin`; `None` if more bytes are needed. `commit` is known to be a record end.
    fn record_end(&mut self, commit: Lsn) -> std::result::Result<Option<Lsn>, WalError> {
        if self.records.is_none() {
            let first = self.skip_continuation(commit)?.filter(|first| *first <= self.end());
            self.records = first.map(|first| WalStream::new(first, Verify::Crc).with_system_id(self.system_id));
        }
        let Some(records) = &mut self.records else { return Ok(None) };
        if records.record_end() == commit {
            return Ok(Some(commit));
        }
        let (first, fed) = (records.record_end(), records.position());
        records.feed(fed, self.bytes.get(fed.since(self.begin) as usize..).unwrap_or_default())?;
        match records.next_record()? {
            Next::Record(record) => Ok(Some(record.end)),
            Next::NeedBytes => Ok(None),
            Next::EndOfWal => Err(WalError::RecordLength { at: first, length: 0 }),
        }
    }

    /// Where the record from before `begin` ends, according to the page headers (XLogFindNextRecord, xlogreader.c).
    fn skip_continuation(&mut self, commit: Lsn) -> std::result::Result<Option<Lsn>, WalError> {
        while let Some(header) = self.get(self.page, self.page.header_size_here() as usize) {
            let at = self.page;
            let header =
                PageHeader::read(at, header, Some(self.system_id)).map_err(|error| WalError::PageHeader { at, error })?;
            if !header.has(FIRST_IS_CONTRECORD) {
                return Ok(Some(at));
            }
            let length = header.remaining_length.get();
            if at.since(self.begin) > 2 * u64::from(MAX_RECORD_SIZE) {
                return Err(WalError::RecordLength { at, length });
            }
            let end = (at + at.header_size_here() + u64::from(length)).align_up();
            if at == self.begin && (length as usize) < RECORD_HEADER_SIZE && end != commit {
                // This may be the rest of a segment switch, which is followed by zeros up to the end of the segment.
                let is_switch = self.get(end, RECORD_HEADER_SIZE).map(|next| next == [0; RECORD_HEADER_SIZE]);
                return Ok(is_switch.map(|is_switch| if is_switch { at + WAL_SEGMENT_SIZE } else { end }));
            }
            if end <= at + WAL_PAGE_SIZE {
                return Ok(Some(end));
            }
            self.page = at + WAL_PAGE_SIZE;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::Major;
    use ironpage_layout::postgres::rmgr::xlog;
    use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};

    const BEGIN: Lsn = Lsn(2 * WAL_SEGMENT_SIZE);

    /// The WAL from `BEGIN` on, and the ends of its two records. The first one starts `before` bytes earlier.
    fn two_records(before: u64, info: u8, payload: &[u8]) -> (Vec<u8>, [Lsn; 2]) {
        let mut writer = WalWriter::new(Major::OLDEST, Lsn(BEGIN.0 - before), Lsn(64), 7);
        let ends = [writer.append(0, info, 0, payload).1, writer.append(0, 0x20, 0, &main_data_payload(&[2; 9000])).1];
        (writer.bytes()[before as usize..].to_vec(), ends)
    }

    fn find(wal: &[u8], commit: Lsn) -> std::result::Result<Option<Lsn>, WalError> {
        let mut head = Head::new(BEGIN, 7);
        let mut results = wal[..commit.since(BEGIN) as usize].chunks(29).map(|piece| {
            head.bytes.extend_from_slice(piece);
            head.record_end(commit)
        });
        results.find(|found| *found != Ok(None)).unwrap_or(Ok(None))
    }

    #[test]
    fn a_record_end_is_found_however_the_segment_begins() {
        let lengths = [1, 100, 8130, 8139, 8140, 30_000, 17 << 20];
        let records = lengths.map(|length| (0x20, main_data_payload(&vec![1; length])));
        for (info, payload) in records.into_iter().chain([(xlog::SWITCH, Vec::new())]) {
            let (wal, ends) = two_records(16, info, &payload);
            assert_eq!(ends.map(|commit| find(&wal, commit)), ends.map(|end| Ok(Some(end))), "{}", payload.len());
        }
        let (wal, ends) = two_records(0, 0x20, &main_data_payload(&[1; 100]));
        assert_eq!(find(&wal, ends[1]), Ok(Some(ends[0])));
    }

    #[test]
    fn a_damaged_length_in_the_page_header_gives_no_record_end() {
        let (mut wal, ends) = two_records(16, 0x20, &main_data_payload(&[1; 1000]));
        wal[16] ^= 64;
        assert!(ends.iter().all(|commit| !matches!(find(&wal, *commit), Ok(Some(_)))));
    }
}
