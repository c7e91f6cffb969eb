//! Requests to the pageserver, and its replies.

use ironpage_layout::id::{TenantId, Term, TimelineId};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::wire::hello::{Hello, HelloReply, Role};
use ironpage_layout::wire::pages::{
    Class, Feedback, GetPages, GetWal, IngestStatus, IngestStatusReply, Pages, WalPart, WriteLimit,
};
use ironpage_layout::wire::statement::StatementId;
use ironpage_layout::wire::{ErrorCode, HEADER_SIZE, Kind, RemoteError, WireError, encode_frame, split_unchecked_frame};
use zerocopy::little_endian::{U32, U64};

use crate::cache::BlockKey;

/// Most blocks in one request: 256 KiB. In such a run, each block takes less than half the time that it takes alone.
pub const RUN_MAX: u32 = 32;
/// Room for any reply to such a request, and for the longest error message.
pub const REPLY_BYTES_MAX: usize = HEADER_SIZE + size_of::<Pages>() + RUN_MAX as usize * (4 + PAGE_SIZE);

const _: () = assert!(HEADER_SIZE + size_of::<WalPart>() + WalPart::BYTES_MAX <= REPLY_BYTES_MAX);

/// A reply, checked.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    Welcome,
    /// One page or more.
    Pages {
        lsn: u64,
        relation_blocks: u32,
        slow_down: bool,
        pages: &'a [u8],
    },
    Ingest {
        last_record_lsn: u64,
        disk_consistent_lsn: u64,
        /// Why ingest cannot take the next record; empty if it can.
        stopped: &'a str,
        limit: Option<WriteLimit<'a>>,
        /// As in [`Feedback`]. `None` if the reply was none.
        replica_xmin: Option<u64>,
    },
    Wal {
        begin: u64,
        bytes: &'a [u8],
    },
    Error(RemoteError),
}

/// The next reply of a stream: its request id, its term, what it says, and the bytes it took.
pub type Next<'a> = (u64, Term, Reply<'a>, usize);

pub fn encode_hello(
    tenant: TenantId,
    timeline: TimelineId,
    system_id: u64,
    postgres_version: u32,
    term: Term,
    token: &[u8],
) -> Vec<u8> {
    let hello = Hello { role: Role::PageReader, tenant, timeline, system_id, postgres_version, token: token.to_vec() };
    let mut out = Vec::new();
    encode_frame(&mut out, Kind::Hello, 0, term, |out| hello.encode(out));
    out
}

/// Which version of a block is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Version {
    /// The state that is wanted; 0 for the newest, which only a primary may ask for.
    pub request_lsn: u64,
    /// The block did not change after this LSN up to `request_lsn`.
    pub not_modified_since: u64,
}

/// What a request says about its origin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Label {
    pub request_id: u64,
    /// [`GetPages::OF_STATEMENT`] and [`GetPages::TRACED`].
    pub flags: u8,
}

// IRONPAGE_OF_STATEMENT, IRONPAGE_TRACED and SEQUENCE_BITS in the shim.
const _: () = assert!(GetPages::OF_STATEMENT == 2 && GetPages::TRACED == 1 && StatementId::SEQUENCE_BITS == 16);
// IRONPAGE_OF_REPLICA and ERROR_OUT_OF_RANGE.
const _: () = assert!(GetPages::OF_REPLICA == 4 && ErrorCode::OutOfRange as u32 == 6);

/// Asks for `count` blocks from `key` on.
pub fn encode_get_pages(label: Label, term: Term, key: &BlockKey, count: u32, version: Version, wait_ms_max: u32) -> Vec<u8> {
    let request = GetPages {
        tablespace: U32::new(key.tablespace),
        database: U32::new(key.database),
        relation: U32::new(key.relation),
        fork: key.fork as u8,
        class: Class::Normal as u8,
        reserved: [label.flags, 0],
        block: U32::new(key.block),
        count: U32::new(count),
        request_lsn: U64::new(version.request_lsn),
        not_modified_since: U64::new(version.not_modified_since),
        wait_ms_max: U32::new(wait_ms_max),
        reserved2: U32::ZERO,
    };
    let mut out = Vec::new();
    encode_frame(&mut out, Kind::GetPages, label.request_id, term, |out| request.encode(out));
    out
}

pub fn encode_ingest_status(request_id: u64, term: Term, wait_for: u64, wants_xmin: bool) -> Vec<u8> {
    let request = IngestStatus {
        wait_for: U64::new(wait_for),
        wait_ms_max: U32::ZERO,
        ask_why: U32::new(if wants_xmin { IngestStatus::ASK_FEEDBACK } else { IngestStatus::ASK_LIMIT }),
    };
    let mut out = Vec::new();
    encode_frame(&mut out, Kind::IngestStatus, request_id, term, |out| request.encode(out));
    out
}

pub fn encode_get_wal(request_id: u64, term: Term, begin: u64, wait_ms_max: u32) -> Vec<u8> {
    let request = GetWal { begin: U64::new(begin), wait_ms_max: U32::new(wait_ms_max), reserved: U32::ZERO };
    let mut out = Vec::new();
    encode_frame(&mut out, Kind::GetWal, request_id, term, |out| request.encode(out));
    out
}

/// The first reply in `bytes`; `None` if more are needed.
pub fn decode_reply(bytes: &[u8]) -> Result<Option<Next<'_>>, WireError> {
    let bad = |what, why| WireError::BadPayload { what, why };
    let Some((header, payload, taken)) = split_unchecked_frame(bytes)? else {
        return Ok(None);
    };
    if header.kind != Kind::Pages {
        header.check(payload)?;
    }
    let reply = match header.kind {
        Kind::HelloReply => HelloReply::decode(payload).map(|_| Reply::Welcome)?,
        Kind::Pages => {
            let (head, _, pages) = Pages::decode_frame(&header, payload)?;
            if pages.is_empty() {
                return Err(bad("Pages", "without a page"));
            }
            Reply::Pages {
                lsn: head.lsn.get(),
                relation_blocks: head.relation_blocks.get(),
                slow_down: head.slow_down.get() != 0,
                pages,
            }
        }
        kind @ (Kind::IngestStatusReply | Kind::Feedback) => {
            let (replica_xmin, payload) = match kind {
                Kind::Feedback => Feedback::decode_prefix(payload).map(|(feedback, rest)| (Some(feedback.xmin.get()), rest))?,
                _ => (None, payload),
            };
            let (status, stopped, limit) = IngestStatusReply::decode_with(payload)?;
            Reply::Ingest {
                last_record_lsn: status.last_record_lsn.get(),
                disk_consistent_lsn: status.disk_consistent_lsn.get(),
                stopped,
                limit,
                replica_xmin,
            }
        }
        Kind::WalPart => WalPart::decode_prefix(payload).map(|(part, bytes)| Reply::Wal { begin: part.begin.get(), bytes })?,
        Kind::Error => Reply::Error(RemoteError::decode(payload)?),
        _ => return Err(bad("reply", "of a kind that answers no page request")),
    };
    Ok(Some((header.request_id, header.term, reply, taken)))
}

// ERROR_DENIED and ERROR_MOVED in connection.c.
const _: () = assert!(ErrorCode::Denied as u16 == 12 && ErrorCode::Moved as u16 == 13);

/// May the request that got this error be sent again, unchanged?
pub fn retryable(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Unavailable | ErrorCode::Denied | ErrorCode::Moved)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::crc::crc32c;
    use ironpage_layout::wire::split_frame;

    const KEY: BlockKey = BlockKey { tablespace: 1663, database: 5, relation: 16384, fork: 0, block: 7 };

    fn pages_frame(pages: &[[u8; PAGE_SIZE]]) -> Vec<u8> {
        let mut out = Vec::new();
        let head = Pages {
            lsn: U64::new(99),
            relation_blocks: U32::new(8),
            count: U32::new(pages.len() as u32),
            slow_down: U32::new(1),
            reserved: U32::ZERO,
        };
        head.encode_frame(&mut out, 3, Term(2), pages.iter().map(|page| (page, crc32c(page))));
        out
    }

    #[test]
    fn requests_are_what_the_pageserver_decodes() {
        let bytes = encode_get_pages(
            Label { request_id: 3, flags: GetPages::OF_STATEMENT },
            Term(2),
            &KEY,
            5,
            Version { request_lsn: 0, not_modified_since: 77 },
            1000,
        );
        let (header, payload, taken) = split_frame(&bytes).unwrap().unwrap();
        assert_eq!((header.kind, header.request_id, header.term, taken), (Kind::GetPages, 3, Term(2), bytes.len()));
        let request = GetPages::decode(payload).unwrap();
        assert_eq!((request.block.get(), request.count.get(), request.request_lsn.get()), (7, 5, 0));
        assert_eq!((request.not_modified_since.get(), request.wait_ms_max.get()), (77, 1000));
        assert_eq!(request.reserved, [GetPages::OF_STATEMENT, 0]);

        let bytes = encode_hello(TenantId([1; 16]), TimelineId([2; 16]), 5, 150020, Term(2), b"v4.public.x");
        let (_, payload, _) = split_frame(&bytes).unwrap().unwrap();
        let hello = Hello::decode(payload).unwrap();
        assert_eq!((hello.role, hello.tenant, hello.system_id), (Role::PageReader, TenantId([1; 16]), 5));
        assert_eq!(hello.token, b"v4.public.x");
    }

    #[test]
    fn pages_come_back_and_fit_the_buffer() {
        assert_eq!(pages_frame(&[[7; PAGE_SIZE]; RUN_MAX as usize]).len(), REPLY_BYTES_MAX);
        let page = [7; PAGE_SIZE];
        let bytes = pages_frame(&[page]);
        for short in [0, HEADER_SIZE, bytes.len() - 1] {
            assert_eq!(decode_reply(&bytes[..short]), Ok(None));
        }
        let expected = Reply::Pages { lsn: 99, relation_blocks: 8, slow_down: true, pages: &page };
        assert_eq!(decode_reply(&bytes), Ok(Some((3, Term(2), expected, bytes.len()))));
        assert_eq!(crc32c(&page).to_le_bytes()[..], bytes[HEADER_SIZE + 24..HEADER_SIZE + 28]);
    }

    #[test]
    fn what_is_no_reply_is_refused() {
        assert!(decode_reply(&pages_frame(&[])).is_err());
        let request = encode_get_pages(
            Label { request_id: 1, flags: 0 },
            Term(1),
            &KEY,
            1,
            Version { request_lsn: 0, not_modified_since: 0 },
            0,
        );
        assert!(decode_reply(&request).is_err());
        assert!(decode_reply(b"HTTP/1.1 400 Bad Request, and some more").is_err());
    }

    #[test]
    fn errors_keep_their_term_and_their_message() {
        let error = RemoteError { code: ErrorCode::Fenced, message: "term 9 is known".into() };
        let mut bytes = Vec::new();
        encode_frame(&mut bytes, Kind::Error, 4, Term(9), |out| error.encode(out));
        let taken = bytes.len();
        assert_eq!(decode_reply(&bytes), Ok(Some((4, Term(9), Reply::Error(error), taken))));
    }

    #[test]
    fn no_bytes_make_it_panic() {
        let mut seed = 0x9E37_79B9_7F4A_7C15u64;
        let good = [pages_frame(&[[5; PAGE_SIZE]]), encode_ingest_status(1, Term(1), 0, false)];
        for round in 0..2000 {
            let mut bytes = good[round % 2].clone();
            for _ in 0..3 {
                seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                let at = (seed >> 33) as usize % bytes.len();
                bytes[at] ^= (seed >> 17) as u8;
            }
            bytes.truncate((seed >> 20) as usize % (bytes.len() + 1));
            let _ = decode_reply(&bytes);
        }
    }
}
