//! The parts of a data directory that Postgres needs to start. Base backups and imports both use them.
//!
//! The pageserver answers `BaseBackup` with `BaseBackupItem` frames and a `BaseBackupEnd`. An import sends the same items as
//! `ImportItem` frames on an `Admin` connection, between `TimelineCreate` and `ImportEnd`.

use super::{WireError, payload};
use crate::Lsn;
use crate::file::{CHUNK_BYTES, FileHead, FilePath};
use crate::key::SlruKind;
use crate::postgres::replication_origin::Progress;
use crate::rel::{BlockNumber, Fork, Oid, RelTag};
use zerocopy::little_endian::{U32, U64};

payload! {
    /// Asks for the exact state at `lsn`. The pageserver waits up to `wait_ms_max` until it has that LSN. From then on, it
    /// refuses terms lower than the one in the header.
    BaseBackup, 16 {
        lsn: U64,
        wait_ms_max: U32,
        /// 0, `ALL_PAGES` or `LATEST`.
        flags: U32,
    }
}

/// Flag of a base backup: send the pages of all main forks, visibility maps and init forks. Without it, only init forks are sent.
pub const ALL_PAGES: u32 = 1;
/// Flag of a base backup, for a replica: send the newest state, which must be at `lsn` or later. The header's term is ignored.
pub const LATEST: u32 = 2;

payload! {
    BaseBackupEnd, 24 {
        lsn: U64,
        /// Start of the record that ends at `lsn`; the xl_prev of the next record.
        prev_record_lsn: U64,
        /// Number of items sent, so that the receiver notices a lost one.
        items: U64,
    }
}

payload! {
    RawItem, 24 {
        kind: U32,
        a: U32,
        b: U32,
        c: U32,
        d: U32,
        e: U32,
    }
}

/// One part of a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Item<'a> {
    /// The ControlFileData of global/pg_control, without the file's padding. Its checkpoint fields are as of the LSN.
    Control(&'a [u8]),
    Tablespace(Oid),
    /// A database directory, with the contents of its PG_VERSION file.
    Database {
        tablespace: Oid,
        database: Oid,
        version: &'a [u8],
    },
    /// A pg_filenode.map. Database 0 stands for the one in global/.
    RelMap {
        tablespace: Oid,
        database: Oid,
        map: &'a [u8],
    },
    /// The size of a fork. It comes before any of the fork's pages.
    RelSize {
        rel: RelTag,
        fork: Fork,
        blocks: u32,
    },
    /// Whole pages of a fork, from `block` on. A base backup has only those of init forks, unless the request had `ALL_PAGES`.
    RelPages {
        rel: RelTag,
        fork: Fork,
        block: BlockNumber,
        pages: &'a [u8],
    },
    /// Pages of an SLRU from page number `page` on.
    SlruPages {
        slru: SlruKind,
        page: u32,
        pages: &'a [u8],
    },
    /// The state file of a prepared transaction, without the CRC at its end.
    TwoPhase {
        xid: u32,
        state: &'a [u8],
    },
    /// The progress of a replication origin.
    ReplicationOrigin(Progress),
    /// A part of a file that belongs to the branch, from chunk `first` on: whole chunks, but for the file's end. The parts of a
    /// file follow one another from the first to the last; an empty file has one. See [`Item::of_file`].
    File {
        path: FilePath<'a>,
        head: FileHead,
        first: u32,
        bytes: &'a [u8],
    },
}

/// Chunks of a file in one item at most.
pub const CHUNKS_PER_ITEM: u32 = 128;

impl<'a> Item<'a> {
    /// The items of a whole file. `None` if it is larger than a branch keeps.
    pub fn of_file(path: FilePath<'a>, mode: u32, bytes: &'a [u8]) -> Option<impl Iterator<Item = Item<'a>>> {
        let head = FileHead::new(mode, bytes.len() as u64)?;
        let parts = bytes.chunks(CHUNKS_PER_ITEM as usize * CHUNK_BYTES);
        let empty = bytes.is_empty().then_some(bytes);
        let firsts = (0..).step_by(CHUNKS_PER_ITEM as usize);
        Some(firsts.zip(parts.chain(empty)).map(move |(first, bytes)| Item::File { path, head, first, bytes }))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let (kind, fields, body): (u32, [u32; 5], &[u8]) = match *self {
            Item::Control(bytes) => (1, [0; 5], bytes),
            Item::Tablespace(oid) => (2, [oid, 0, 0, 0, 0], &[]),
            Item::Database { tablespace, database, version } => (3, [tablespace, database, 0, 0, 0], version),
            Item::RelMap { tablespace, database, map } => (4, [tablespace, database, 0, 0, 0], map),
            Item::RelSize { rel, fork, blocks } => {
                (5, [rel.tablespace, rel.database, rel.relation, u32::from(fork as u8), blocks], &[])
            }
            Item::RelPages { rel, fork, block, pages } => {
                (6, [rel.tablespace, rel.database, rel.relation, u32::from(fork as u8), block.0], pages)
            }
            Item::SlruPages { slru, page, pages } => (7, [u32::from(slru as u8), page, 0, 0, 0], pages),
            Item::TwoPhase { xid, state } => (8, [xid, 0, 0, 0, 0], state),
            Item::ReplicationOrigin(Progress { origin, remote_lsn }) => {
                (9, [origin.into(), remote_lsn.0 as u32, (remote_lsn.0 >> 32) as u32, 0, 0], &[])
            }
            Item::File { path, head, first, bytes } => {
                let path = path.as_bytes();
                let fields = [head.mode(), head.length(), first, path.len() as u32, 0].map(U32::new);
                let [a, b, c, d, e] = fields;
                RawItem { kind: U32::new(10), a, b, c, d, e }.encode(out);
                out.extend_from_slice(path);
                out.extend_from_slice(bytes);
                return;
            }
        };
        let [a, b, c, d, e] = fields.map(U32::new);
        RawItem { kind: U32::new(kind), a, b, c, d, e }.encode(out);
        out.extend_from_slice(body);
    }

    pub fn decode(payload: &'a [u8]) -> Result<Item<'a>, WireError> {
        let bad = |why| WireError::BadPayload { what: "base backup item", why };
        let (raw, body) = RawItem::decode_prefix(payload)?;
        let [a, b, c, d, e] = [raw.a, raw.b, raw.c, raw.d, raw.e].map(U32::get);
        let rel = RelTag { tablespace: a, database: b, relation: c };
        let fork = || u8::try_from(d).ok().and_then(Fork::from_number).ok_or(bad("unknown fork"));
        let whole_pages = || {
            if body.is_empty() || !body.len().is_multiple_of(crate::rel::PAGE_SIZE) {
                return Err(bad("not a whole number of pages"));
            }
            Ok(body)
        };
        Ok(match raw.kind.get() {
            1 => Item::Control(body),
            2 => Item::Tablespace(a),
            3 => Item::Database { tablespace: a, database: b, version: body },
            4 => Item::RelMap { tablespace: a, database: b, map: body },
            5 => Item::RelSize { rel, fork: fork()?, blocks: e },
            6 => Item::RelPages { rel, fork: fork()?, block: BlockNumber(e), pages: whole_pages()? },
            7 => {
                let slru = u8::try_from(a).ok().and_then(SlruKind::from_number).ok_or(bad("unknown SLRU"))?;
                Item::SlruPages { slru, page: b, pages: whole_pages()? }
            }
            8 => Item::TwoPhase { xid: a, state: body },
            9 => {
                let origin = u16::try_from(a).map_err(|_| bad("no such replication origin"))?;
                Item::ReplicationOrigin(Progress { origin, remote_lsn: Lsn(u64::from(c) << 32 | u64::from(b)) })
            }
            10 => {
                let (path, bytes) = body.split_at_checked(d as usize).ok_or(bad("a path cut short"))?;
                let path = FilePath::new(path).ok_or(bad("a file that belongs to no branch"))?;
                let head =
                    FileHead::new(a, b.into()).filter(|head| head.mode() == a).ok_or(bad("a file too large, or its mode"))?;
                let whole = (u64::from(head.length()), u64::from(c) * CHUNK_BYTES as u64, bytes.len() as u64);
                let is_part = match whole {
                    (0, 0, 0) => true,
                    (length, start, bytes) => {
                        bytes > 0 && (start + bytes == length || start + bytes < length && bytes % CHUNK_BYTES as u64 == 0)
                    }
                };
                if !is_part {
                    return Err(bad("not a part of its file"));
                }
                Item::File { path, head, first: c, bytes }
            }
            _ => return Err(bad("unknown kind")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_round_trip() {
        let rel = RelTag { tablespace: 1663, database: 5, relation: 9 };
        let page = [1; 8192];
        let items = [
            Item::Control(b"control"),
            Item::Tablespace(7),
            Item::Database { tablespace: 1663, database: 5, version: b"15\n" },
            Item::RelMap { tablespace: 1664, database: 0, map: b"map" },
            Item::RelSize { rel, fork: Fork::Vm, blocks: 3 },
            Item::RelPages { rel, fork: Fork::Init, block: BlockNumber(2), pages: &page },
            Item::SlruPages { slru: SlruKind::MultiOffsets, page: 4, pages: &page },
            Item::TwoPhase { xid: 800, state: b"state" },
            Item::ReplicationOrigin(Progress { origin: 3, remote_lsn: Lsn(0x1_2345_6789) }),
        ];
        for item in items {
            let mut bytes = Vec::new();
            item.encode(&mut bytes);
            assert_eq!(Item::decode(&bytes), Ok(item));
        }
    }

    #[test]
    fn a_file_goes_in_parts_that_are_checked() {
        let path = FilePath::new(b"log/audit.log").unwrap();
        let all: Vec<u8> = (0..CHUNKS_PER_ITEM as usize * CHUNK_BYTES + 9).map(|at| at as u8).collect();
        for (length, parts) in [(0, 1), (5, 1), (CHUNKS_PER_ITEM as usize * CHUNK_BYTES, 1), (all.len(), 2)] {
            let mut found = Vec::new();
            let items: Vec<_> = Item::of_file(path, 0o640, &all[..length]).unwrap().collect();
            assert_eq!(items.len(), parts, "{length} bytes");
            for item in items {
                let mut bytes = Vec::new();
                item.encode(&mut bytes);
                assert_eq!(Item::decode(&bytes), Ok(item.clone()));
                let Item::File { first, bytes, .. } = item else { panic!("{item:?}") };
                assert_eq!(first as usize * CHUNK_BYTES, found.len());
                found.extend_from_slice(bytes);
            }
            assert!(found == all[..length]);
        }
        let head = FileHead::new(0o600, 2 * CHUNK_BYTES as u64 + 1).unwrap();
        for (first, bytes) in [(0, 0), (0, 9), (2, 2), (3, 1), (u32::MAX, CHUNK_BYTES)] {
            let mut encoded = Vec::new();
            Item::File { path, head, first, bytes: &all[..bytes] }.encode(&mut encoded);
            assert!(Item::decode(&encoded).is_err(), "{bytes} bytes from chunk {first}");
        }
    }
}
