//! Pages from a pageserver. The header has the compute's term; if the pageserver knows a higher one, it answers with a `Fenced`
//! error. A request with term 0 and a `request_lsn` reads history, which needs no leadership.

use super::{Header, Kind, WireError, cut, encode_frame_with, payload};
use crate::crc::{crc32c, crc32c_append, crc32c_append_page};
use crate::id::Term;
use crate::postgres::page::Page;
use crate::rel::PAGE_SIZE;
use zerocopy::little_endian::{U32, U64};

/// How urgent a request is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Class {
    Normal = 0,
    Prefetch = 1,
    Background = 2,
}

impl GetPages {
    /// A bit of `reserved[0]`: the statement is traced. Earlier releases ignore it.
    pub const TRACED: u8 = 1;
    /// A bit of `reserved[0]`: the frame's request id contains a [`super::statement::StatementId`].
    pub const OF_STATEMENT: u8 = 2;
    /// A bit of `reserved[0]`: the connection need not keep `request_lsn` readable, because a replica's lease does that.
    pub const OF_REPLICA: u8 = 4;
}

payload! {
    /// Asks for blocks of one fork. The answer is `Pages` or `Error`.
    GetPages, 48 {
        tablespace: U32,
        database: U32,
        relation: U32,
        fork: u8,
        class: u8,
        reserved: [u8; 2],
        block: U32,
        /// 1 to `MAX_PAGES`.
        count: U32,
        /// The LSN whose state is wanted. 0 asks for the newest that the pageserver has, which only the primary may do.
        request_lsn: U64,
        /// The sender knows that the blocks did not change between this LSN and `request_lsn`. So the pageserver waits only until
        /// it has ingested WAL up to this LSN.
        not_modified_since: U64,
        /// How long the pageserver may wait for that, in milliseconds, before it answers `Unavailable`.
        wait_ms_max: U32,
        reserved2: U32,
    }
}

payload! {
    /// The CRC-32Cs of `count` pages follow, then the pages.
    Pages, 24 {
        /// The LSN whose state was served.
        lsn: U64,
        /// Size of the relation's fork at that LSN, as the pageserver knows it. Blocks at or after this size are sent as zeros.
        relation_blocks: U32,
        count: U32,
        /// 1 asks the client to slow down, 0 does not.
        slow_down: U32,
        reserved: U32,
    }
}

impl Pages {
    /// Appends the whole frame. Each page comes with a CRC that was computed earlier, and is sent unchanged. So the client
    /// notices if the page was damaged in the pageserver's memory since.
    pub fn encode_frame<'a>(
        &self,
        out: &mut Vec<u8>,
        request_id: u64,
        term: Term,
        pages: impl ExactSizeIterator<Item = (&'a Page, u32)> + Clone,
    ) {
        assert_eq!(pages.len(), self.count.get() as usize, "pages of a reply");
        let before_pages = size_of::<Pages>() + 4 * pages.len();
        let payload = |out: &mut Vec<u8>| {
            out.reserve(before_pages + pages.len() * PAGE_SIZE);
            self.encode(out);
            pages.clone().for_each(|(_, crc)| out.extend_from_slice(&crc.to_le_bytes()));
            pages.clone().for_each(|(page, _)| out.extend_from_slice(page));
        };
        let append = |crc, payload: &[u8]| {
            let crc = crc32c_append(crc, &payload[..before_pages]);
            pages.clone().fold(crc, |crc, (_, crc_of_page)| crc32c_append_page(crc, crc_of_page))
        };
        encode_frame_with(out, Kind::Pages, request_id, term, payload, append);
    }

    /// Decodes the payload into its fixed part, the CRCs and the pages. Checks each page against its CRC.
    pub fn decode_with(payload: &[u8]) -> Result<(Pages, &[u8], &[u8]), WireError> {
        let bad = |why| WireError::BadPayload { what: "Pages", why };
        let (head, rest) = Pages::decode_prefix(payload)?;
        let count = head.count.get() as usize;
        if count > super::MAX_PAGES as usize || rest.len() != count * (4 + PAGE_SIZE) {
            return Err(bad("page count does not fit the frame"));
        }
        let (crcs, pages) = rest.split_at(count * 4);
        for (crc, page) in crcs.as_chunks::<4>().0.iter().zip(pages.as_chunks::<PAGE_SIZE>().0) {
            if crc32c(page).to_le_bytes() != *crc {
                return Err(bad("a page differs from its CRC"));
            }
        }
        Ok((head, crcs, pages))
    }

    /// Like [`Header::check`] followed by [`Pages::decode_with`], but reads each page only once.
    pub fn decode_frame<'a>(header: &Header, payload: &'a [u8]) -> Result<(Pages, &'a [u8], &'a [u8]), WireError> {
        let (head, crcs, pages) = Pages::decode_with(payload)?;
        let before_pages = crc32c_append(header.crc_of_header, &payload[..payload.len() - pages.len()]);
        let of_pages = crcs.as_chunks().0.iter().map(|crc| u32::from_le_bytes(*crc));
        header.compare(payload, of_pages.fold(before_pages, crc32c_append_page))?;
        Ok((head, crcs, pages))
    }
}

payload! {
    /// Asks how far the pageserver has ingested WAL. It answers once it has ingested up to `wait_for`, or after `wait_ms_max`.
    IngestStatus, 16 {
        wait_for: U64,
        wait_ms_max: U32,
        /// 1 asks why no record can follow, 0 does not. See also `ASK_LIMIT`.
        ask_why: U32,
    }
}

payload! {
    /// The header has the highest term that the pageserver knows for the timeline. If the request asked why, the reason for which
    /// ingest cannot take the next record follows as UTF-8. Nothing follows if it can, or if the hindrance passes by itself.
    /// A [`WriteLimit`] comes last, if the request asked for it and there is one.
    IngestStatusReply, 16 {
        last_record_lsn: U64,
        disk_consistent_lsn: U64,
    }
}

/// Most bytes of a reason.
const MAX_REASON: usize = 500;
/// Ends the reason if a limit follows. UTF-8 never has this byte.
const LIMIT_FOLLOWS: u8 = 0xFF;

impl IngestStatus {
    /// Asks for the reason and for a [`WriteLimit`]. Pageservers that know no limits take it for 1.
    pub const ASK_LIMIT: u32 = 2;
    /// Asks for the same in a [`Feedback`]. Pageservers that know no replicas take it for 1.
    pub const ASK_FEEDBACK: u32 = 3;
}

payload! {
    /// Tells a primary about its replicas. The payload of an `IngestStatusReply` follows.
    Feedback, 8 {
        /// The oldest xmin of the replicas with hot_standby_feedback, with its epoch, or one of the constants.
        xmin: U64,
    }
}

/// No transaction has one of these ids (FirstNormalTransactionId, access/transam.h).
impl Feedback {
    pub const NO_REPLICA: u64 = 0;
    pub const NO_XMIN: u64 = 1;
}

/// How much WAL the endpoint may write, so that no disk fills up. On the wire: `LIMIT_FOLLOWS`, the rate, and the text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteLimit<'a> {
    /// 0 makes writers wait.
    pub bytes_per_s: u64,
    pub why: &'a str,
}

impl IngestStatusReply {
    pub fn encode_with(&self, out: &mut Vec<u8>, reason: &str, limit: Option<WriteLimit<'_>>) {
        self.encode(out);
        out.extend_from_slice(cut(reason, MAX_REASON).as_bytes());
        if let Some(limit) = limit {
            out.push(LIMIT_FOLLOWS);
            out.extend_from_slice(&limit.bytes_per_s.to_le_bytes());
            out.extend_from_slice(cut(limit.why, MAX_REASON).as_bytes());
        }
    }

    /// The fixed part, the reason, and the limit.
    pub fn decode_with(payload: &[u8]) -> Result<(IngestStatusReply, &str, Option<WriteLimit<'_>>), WireError> {
        let bad = |why| WireError::BadPayload { what: "IngestStatusReply", why };
        let text = |bytes| match std::str::from_utf8(bytes) {
            Ok(text) if text.len() > MAX_REASON => Err(bad("its reason is too long")),
            text => text.map_err(|_| bad("its reason is not UTF-8")),
        };
        let (reply, rest) = IngestStatusReply::decode_prefix(payload)?;
        let mut parts = rest.splitn(2, |byte| *byte == LIMIT_FOLLOWS);
        let reason = text(parts.next().unwrap_or_default())?;
        let Some(limit) = parts.next() else { return Ok((reply, reason, None)) };
        let (rate, why) = limit.split_first_chunk().ok_or_else(|| bad("its limit is cut short"))?;
        Ok((reply, reason, Some(WriteLimit { bytes_per_s: u64::from_le_bytes(*rate), why: text(why)? })))
    }
}

payload! {
    /// Asks for a whole segment of the timeline's committed WAL. The answer is `WalPart` frames with the same request id, or `Error`.
    GetWal, 16 {
        /// The start of the segment.
        begin: U64,
        /// How long the pageserver may wait until it has ingested the segment.
        wait_ms_max: U32,
        reserved: U32,
    }
}

payload! {
    /// The next bytes of a segment follow. The last part ends with the segment.
    WalPart, 8 { begin: U64 }
}

impl WalPart {
    pub const BYTES_MAX: usize = 256 << 10;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::split_frame;

    #[test]
    fn pages_come_back_and_a_wrong_crc_is_caught() {
        let pages: Vec<Page> = (0..3).map(|number| [number; PAGE_SIZE]).collect();
        let head = |count: u32| Pages {
            lsn: U64::new(7),
            relation_blocks: U32::new(9),
            count: U32::new(count),
            slow_down: U32::ZERO,
            reserved: U32::ZERO,
        };
        for count in 0..=pages.len() {
            let mut out = b"before".to_vec();
            let with_crcs = pages[..count].iter().map(|page| (page, crc32c(page)));
            head(count as u32).encode_frame(&mut out, 5, Term(2), with_crcs);
            let (header, payload, taken) = split_frame(&out[6..]).unwrap().unwrap();
            assert_eq!((header.kind, header.request_id, taken), (Kind::Pages, 5, out.len() - 6));
            let (found, _, bytes) = Pages::decode_with(payload).unwrap();
            assert_eq!(Pages::decode_frame(&header, payload), Pages::decode_with(payload));
            assert!(found == head(count as u32) && bytes == pages[..count].concat());
        }
        let mut out = Vec::new();
        head(1).encode_frame(&mut out, 5, Term(2), [(&pages[1], 1)].into_iter());
        assert!(split_frame(&out).is_err());
    }

    #[test]
    fn one_pass_finds_a_flipped_bit_in_any_byte_of_a_frame() {
        let (page, mut frame) = ([7; PAGE_SIZE], Vec::new());
        let head = Pages { lsn: 7.into(), relation_blocks: 9.into(), count: 2.into(), slow_down: U32::ZERO, reserved: U32::ZERO };
        head.encode_frame(&mut frame, 5, Term(2), [(&page, crc32c(&page)); 2].into_iter());
        let is_accepted = |frame: &[u8]| match crate::wire::split_unchecked_frame(frame) {
            Ok(Some((header, payload, _))) => Pages::decode_frame(&header, payload).is_ok(),
            _ => false,
        };
        assert!(is_accepted(&frame));
        for at in 0..frame.len() {
            frame[at] ^= 1 << (at % 8);
            assert!(!is_accepted(&frame), "byte {at}");
            frame[at] ^= 1 << (at % 8);
        }
    }

    #[test]
    fn a_state_comes_with_the_reason_that_was_asked_for() {
        let reply = IngestStatusReply { last_record_lsn: U64::new(7), disk_consistent_lsn: U64::new(5) };
        for (reason, told) in [("", 0), ("record of rmgr 99", 17), (&"ä".repeat(400), MAX_REASON)] {
            let mut bytes = Vec::new();
            reply.encode_with(&mut bytes, reason, None);
            assert_eq!(IngestStatusReply::decode_with(&bytes), Ok((reply, &reason[..told], None)));
            assert_eq!(IngestStatusReply::decode(&bytes).is_ok(), reason.is_empty(), "those who did not ask get none");
            bytes.extend([0xFF; 2]);
            assert!(IngestStatusReply::decode_with(&bytes).is_err());

            let (mut bytes, limit) = (Vec::new(), |why| Some(WriteLimit { bytes_per_s: 0xFFFF, why }));
            reply.encode_with(&mut bytes, reason, limit(reason));
            assert_eq!(IngestStatusReply::decode_with(&bytes), Ok((reply, &reason[..told], limit(&reason[..told]))));
        }
    }
}
