//! The frames that Ironpage's processes exchange. Consensus, WAL, pages and administration all use the same framing.
//!
//! ```text
//! 0        4        6        8        12       16               24               32
//! | magic  | kind   | zero   | length | crc    | request id     | term           | payload, `length` bytes
//! ```
//!
//! Everything is little-endian. `crc` is the CRC-32C of the 32 header bytes, with the crc field as zero, and then of the payload.
//! Each reply repeats the `request id` of its request, and replies may come in any order. `term` is the sender's term, or 0 where
//! leadership does not matter.
//!
//! The side that opened the connection sends `Hello` first. The other side answers with `HelloReply` or `Error`. It closes the
//! connection after an `Error` that answers a `Hello`, and after any malformed frame.

pub mod admin;
pub mod append;
pub mod basebackup;
pub mod clean_stop;
pub mod description;
pub mod hello;
pub mod member;
pub mod pages;
pub mod register;
pub mod scrub;
pub mod statement;
pub mod walstream;
pub mod witness;

use crate::crc::{crc32c, crc32c_append};
use crate::id::Term;
use std::net::SocketAddr;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The bytes "IRPG" on the wire.
pub const MAGIC: u32 = u32::from_le_bytes(*b"IRPG");
/// Version of the protocol, sent in the hello. This build supports no other.
pub const PROTOCOL_VERSION: u16 = 1;
/// Bytes of a frame header.
pub const HEADER_SIZE: usize = 32;
/// Payload limit of a frame. A receiver refuses longer ones before it reads them.
pub const MAX_PAYLOAD: usize = 4 << 20;
/// Most bytes of WAL in one `Append` or `WalData`.
pub const MAX_WAL_CHUNK: usize = 1 << 20;
/// Most blocks that one `GetPages` may ask for.
pub const MAX_PAGES: u32 = 128;

/// The type of a frame. The type with the same name documents the payload.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u16)]
pub enum Kind {
    Hello = 1,
    HelloReply = 2,
    Error = 3,
    /// A part of the bytes that the frame before has announced.
    Part = 4,
    // consensus: a proposer and a safekeeper
    Greeting = 0x10,
    VoteRequest = 0x11,
    VoteReply = 0x12,
    Elected = 0x13,
    Append = 0x14,
    AppendReply = 0x15,
    Configure = 0x16,
    Configured = 0x17,
    // WAL out of a safekeeper
    WalStart = 0x20,
    WalData = 0x21,
    WalKeepalive = 0x22,
    Standing = 0x23,
    StandingReply = 0x24,
    Describe = 0x25,
    Description = 0x26,
    // pages out of a pageserver
    GetPages = 0x30,
    Pages = 0x31,
    IngestStatus = 0x32,
    IngestStatusReply = 0x33,
    GetWal = 0x34,
    WalPart = 0x35,
    Feedback = 0x36,
    // base backup out of a pageserver
    BaseBackup = 0x40,
    BaseBackupItem = 0x41,
    BaseBackupEnd = 0x42,
    // administration, of both daemons
    TimelineCreate = 0x50,
    TimelineCreated = 0x51,
    ImportItem = 0x52,
    ImportEnd = 0x53,
    Status = 0x54,
    StatusReply = 0x55,
    TimelineDelete = 0x56,
    TimelineDeleted = 0x57,
    TimelinePrefix = 0x58,
    TimelineTrim = 0x59,
    TimelineTrimmed = 0x5a,
    // the files of a clean stop, at a pageserver
    CleanStopWrite = 0x60,
    CleanStopRead = 0x61,
    CleanStopRemove = 0x62,
    CleanStopReply = 0x63,
    // generations, at a safekeeper
    RegisterRequest = 0x70,
    RegisterReply = 0x71,
    // changes of members, at a safekeeper
    MemberRequest = 0x80,
    MemberReply = 0x81,
    // the identity of disks, between safekeepers
    WitnessRequest = 0x90,
    WitnessReply = 0x91,
    // the scrub, at a safekeeper
    ScrubRequest = 0xa0,
    ScrubReply = 0xa1,
}

impl Kind {
    pub fn from_number(number: u16) -> Option<Kind> {
        use Kind::*;
        const ALL: [Kind; 52] = [
            Hello,
            HelloReply,
            Error,
            Greeting,
            VoteRequest,
            VoteReply,
            Elected,
            Append,
            AppendReply,
            WalStart,
            WalData,
            WalKeepalive,
            Standing,
            StandingReply,
            GetPages,
            Pages,
            IngestStatus,
            IngestStatusReply,
            BaseBackup,
            BaseBackupItem,
            BaseBackupEnd,
            TimelineCreate,
            TimelineCreated,
            ImportItem,
            ImportEnd,
            Status,
            StatusReply,
            TimelineDelete,
            TimelineDeleted,
            TimelinePrefix,
            CleanStopWrite,
            CleanStopRead,
            CleanStopRemove,
            CleanStopReply,
            Part,
            TimelineTrim,
            TimelineTrimmed,
            RegisterRequest,
            RegisterReply,
            Configure,
            Configured,
            MemberRequest,
            MemberReply,
            Describe,
            Description,
            WitnessRequest,
            WitnessReply,
            ScrubRequest,
            ScrubReply,
            GetWal,
            WalPart,
            Feedback,
        ];
        ALL.into_iter().find(|kind| *kind as u16 == number)
    }
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy, Debug)]
#[repr(C)]
struct RawHeader {
    magic: U32,
    kind: U16,
    zero: U16,
    length: U32,
    crc: U32,
    request_id: U64,
    term: U64,
}
const _: () = assert!(size_of::<RawHeader>() == HEADER_SIZE);

/// A frame header that passed all checks that do not need the payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    pub kind: Kind,
    /// Length of the payload; at most `MAX_PAYLOAD`.
    pub length: usize,
    pub request_id: u64,
    pub term: Term,
    crc: u32,
    crc_of_header: u32,
}

/// Bytes from the network are not a valid frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    #[error(
        "not an Ironpage frame: it starts with {0:#010x}, not \"IRPG\" (does the other side speak this protocol, on this port?)"
    )]
    BadMagic(u32),
    #[error("frame of unknown kind {0:#x}: the other side is newer, or the stream is damaged")]
    UnknownKind(u16),
    #[error("frame header has {0:#x} in its reserved field")]
    ReservedNotZero(u16),
    #[error("frame claims {length} bytes of payload, {MAX_PAYLOAD} at most are allowed")]
    TooLong { length: usize },
    #[error("CRC of {kind:?} frame is {found:#010x}, its header says {expected:#010x}: damaged on the way")]
    BadCrc { kind: Kind, expected: u32, found: u32 },
    #[error("{what} is malformed: {why}")]
    BadPayload { what: &'static str, why: &'static str },
}

impl Header {
    /// Decodes a header. Call [`Header::check`] once the payload has arrived.
    pub fn decode(bytes: &[u8; HEADER_SIZE]) -> Result<Header, WireError> {
        let raw =
            RawHeader::read_from_bytes(bytes).map_err(|_| WireError::BadPayload { what: "frame header", why: "wrong size" })?;
        if raw.magic.get() != MAGIC {
            return Err(WireError::BadMagic(raw.magic.get()));
        }
        if raw.zero.get() != 0 {
            return Err(WireError::ReservedNotZero(raw.zero.get()));
        }
        let length = raw.length.get() as usize;
        if length > MAX_PAYLOAD {
            return Err(WireError::TooLong { length });
        }
        let kind = Kind::from_number(raw.kind.get()).ok_or(WireError::UnknownKind(raw.kind.get()))?;
        let crc_of_header = crc32c(RawHeader { crc: U32::ZERO, ..raw }.as_bytes());
        Ok(Header {
            kind,
            length,
            request_id: raw.request_id.get(),
            term: Term(raw.term.get()),
            crc: raw.crc.get(),
            crc_of_header,
        })
    }

    /// Checks the payload, which must have exactly `length` bytes, against the CRC.
    pub fn check(&self, payload: &[u8]) -> Result<(), WireError> {
        self.compare(payload, crc32c_append(self.crc_of_header, payload))
    }

    fn compare(&self, payload: &[u8], found: u32) -> Result<(), WireError> {
        if payload.len() != self.length || found != self.crc {
            return Err(WireError::BadCrc { kind: self.kind, expected: self.crc, found });
        }
        Ok(())
    }
}

/// Appends a whole frame, with header and payload, to `out`. The closure `payload` appends the payload.
///
/// Panics if the payload is longer than `MAX_PAYLOAD`; callers must bound what they send.
pub fn encode_frame(out: &mut Vec<u8>, kind: Kind, request_id: u64, term: Term, payload: impl FnOnce(&mut Vec<u8>)) {
    encode_frame_with(out, kind, request_id, term, payload, crc32c_append);
}

/// Like [`encode_frame`], but `append` continues the header's CRC over the payload. It may use CRCs that it already has.
fn encode_frame_with(
    out: &mut Vec<u8>,
    kind: Kind,
    request_id: u64,
    term: Term,
    payload: impl FnOnce(&mut Vec<u8>),
    append: impl FnOnce(u32, &[u8]) -> u32,
) {
    let start = out.len();
    out.resize(start + HEADER_SIZE, 0);
    payload(out);
    let length = out.len() - start - HEADER_SIZE;
    assert!(length <= MAX_PAYLOAD, "{kind:?} frame of {length} bytes");
    let mut header = RawHeader {
        magic: U32::new(MAGIC),
        kind: U16::new(kind as u16),
        zero: U16::ZERO,
        length: U32::new(length as u32),
        crc: U32::ZERO,
        request_id: U64::new(request_id),
        term: U64::new(term.0),
    };
    let crc = append(crc32c(header.as_bytes()), &out[start + HEADER_SIZE..]);
    header.crc = U32::new(crc);
    out[start..start + HEADER_SIZE].copy_from_slice(header.as_bytes());
}

/// A frame's header, its payload, and the total length of both.
pub type SplitFrame<'a> = (Header, &'a [u8], usize);

/// Splits the first whole frame off `bytes` and checks it. `Ok(None)` if more bytes are needed.
pub fn split_frame(bytes: &[u8]) -> Result<Option<SplitFrame<'_>>, WireError> {
    let frame = split_unchecked_frame(bytes)?;
    frame.iter().try_for_each(|(header, payload, _)| header.check(payload))?;
    Ok(frame)
}

/// Like [`split_frame`], but the caller must check the frame, with [`Header::check`] or [`pages::Pages::decode_frame`].
pub fn split_unchecked_frame(bytes: &[u8]) -> Result<Option<SplitFrame<'_>>, WireError> {
    let Some(head) = bytes.first_chunk::<HEADER_SIZE>() else {
        return Ok(None);
    };
    let header = Header::decode(head)?;
    let end = HEADER_SIZE + header.length;
    Ok(bytes.get(HEADER_SIZE..end).map(|payload| (header, payload, end)))
}

/// Why a request failed, as the payload of an `Error` frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u16)]
pub enum ErrorCode {
    /// A frame did not decode, or is not allowed in this state.
    Protocol = 1,
    /// The sides differ in protocol version, WAL segment size or Postgres version.
    Unsupported = 2,
    /// This node does not have the tenant or timeline.
    NotFound = 3,
    /// The timeline exists already, with other properties.
    Exists = 4,
    /// The node knows a higher term, so the sender is no longer the primary. `term` of the frame has that higher term.
    Fenced = 5,
    /// The LSN is outside what this node has.
    OutOfRange = 6,
    /// The node cannot answer now, because it is catching up or overloaded. Try again.
    Unavailable = 7,
    /// A file is poisoned after a failed write or flush, or the disk is full. The node acknowledges nothing.
    Storage = 8,
    /// Stored bytes failed their checksum, or a record could not be applied.
    Corrupt = 9,
    /// Ingest stopped at a WAL record that this version does not know.
    UnknownRecord = 10,
    /// The other side is not the expected one: its tenant, timeline or system identifier differs.
    Refused = 11,
    /// The client has no valid token for this. That may pass, because tokens are renewed.
    Denied = 12,
    /// Answers a hello: another pageserver has the tenant. The message begins with its address ([`RemoteError::moved`]).
    Moved = 13,
}

impl ErrorCode {
    pub fn from_number(number: u16) -> Option<ErrorCode> {
        use ErrorCode::*;
        [
            Protocol,
            Unsupported,
            NotFound,
            Exists,
            Fenced,
            OutOfRange,
            Unavailable,
            Storage,
            Corrupt,
            UnknownRecord,
            Refused,
            Denied,
            Moved,
        ]
        .into_iter()
        .find(|code| *code as u16 == number)
    }
}

/// An error that the other side reported.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct RemoteError {
    pub code: ErrorCode,
    pub message: String,
}

impl RemoteError {
    /// Sends the client to the pageserver at `address`.
    pub fn moved(address: SocketAddr) -> RemoteError {
        RemoteError { code: ErrorCode::Moved, message: format!("{address} has the tenant now") }
    }

    /// The address to try instead, if the error names one.
    pub fn moved_to(&self) -> Option<SocketAddr> {
        self.message.split(' ').next().filter(|_| self.code == ErrorCode::Moved)?.parse().ok()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.code as u16).to_le_bytes());
        out.extend_from_slice(cut(&self.message, 2000).as_bytes());
    }

    pub fn decode(payload: &[u8]) -> Result<RemoteError, WireError> {
        let bad = |why| WireError::BadPayload { what: "Error", why };
        let (code, text) = payload.split_first_chunk::<2>().ok_or(bad("no code"))?;
        let code = ErrorCode::from_number(u16::from_le_bytes(*code)).ok_or(bad("unknown code"))?;
        Ok(RemoteError { code, message: String::from_utf8_lossy(text).into_owned() })
    }
}

/// At most the first `bytes_max` bytes of a text. Messages for people are shortened rather than dropped.
fn cut(text: &str, bytes_max: usize) -> &str {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Declares a fixed-size payload: a zerocopy struct of the given size, with `encode`, `decode_prefix` and `decode`.
macro_rules! payload {
    ($(#[$doc:meta])* $name:ident, $size:literal { $($(#[$fdoc:meta])* $field:ident: $type:ty),* $(,)? }) => {
        $(#[$doc])*
        #[derive(
            zerocopy::FromBytes, zerocopy::IntoBytes, zerocopy::Immutable, zerocopy::KnownLayout, zerocopy::Unaligned,
            Clone, Copy, PartialEq, Eq, Debug,
        )]
        #[repr(C)]
        pub struct $name { $($(#[$fdoc])* pub $field: $type),* }
        const _: () = assert!(size_of::<$name>() == $size);

        impl $name {
            /// Appends the fixed part to `out`. The caller appends what follows it.
            pub fn encode(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(zerocopy::IntoBytes::as_bytes(self));
            }

            /// Decodes the fixed part. Also returns the bytes after it.
            pub fn decode_prefix(payload: &[u8]) -> Result<($name, &[u8]), $crate::wire::WireError> {
                <$name as zerocopy::FromBytes>::read_from_prefix(payload)
                    .map_err(|_| $crate::wire::WireError::BadPayload { what: stringify!($name), why: "too short" })
            }

            /// Decodes the fixed part. Nothing may follow it.
            pub fn decode(payload: &[u8]) -> Result<$name, $crate::wire::WireError> {
                match $name::decode_prefix(payload)? {
                    (message, []) => Ok(message),
                    _ => Err($crate::wire::WireError::BadPayload { what: stringify!($name), why: "bytes behind its end" }),
                }
            }
        }
    };
}
pub(crate) use payload;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_comes_back_and_any_flipped_bit_is_caught() {
        let mut bytes = Vec::new();
        encode_frame(&mut bytes, Kind::Append, 7, Term(3), |out| out.extend_from_slice(b"wal"));
        let (header, payload, taken) = split_frame(&bytes).unwrap().unwrap();
        assert_eq!((header.kind, header.request_id, header.term, payload, taken), (Kind::Append, 7, Term(3), &b"wal"[..], 35));
        for short in 0..bytes.len() {
            assert_eq!(split_frame(&bytes[..short]), Ok(None));
        }
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(!matches!(split_frame(&damaged), Ok(Some(_))), "bit {bit}");
        }
    }

    #[test]
    fn a_huge_length_is_refused_before_its_bytes_are_awaited() {
        let mut bytes = Vec::new();
        encode_frame(&mut bytes, Kind::Hello, 0, Term(0), |_| ());
        bytes[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(split_frame(&bytes), Err(WireError::TooLong { length: u32::MAX as usize }));
    }
}
