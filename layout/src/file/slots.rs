//! Logical replication slots, stored as files of their branch (docs/decisions/0063).
//!
//! The files are in `ironpage-slots/TIMELINE/`, or in `ironpage-slots/TIMELINE-COPY/` in a copied cluster. No data directory has
//! that directory: the start of a primary turns its own files into those of Postgres. The file of a slot, in little-endian:
//!
//! ```text
//! 0         1      2      4             8             16              24            32      32 + state_bytes
//! | version | lost | zero | state_bytes | restart_lsn | confirmed_lsn | limit_bytes | state | snapshot         |
//! ```
//!
//! `state` is Postgres's `pg_replslot/NAME/state`. `snapshot` is its file for `restart_lsn` in `pg_logical/snapshots`, or empty.

use crate::crc::crc32c;
use crate::id::{Term, TimelineId};
use crate::lsn::Lsn;
use crate::postgres::bytes::Reader;

const DIRECTORY: &str = "ironpage-slots/";
const VERSION: u8 = 1;
/// NAMEDATALEN (pg_config_manual.h), without the final zero.
const NAME_BYTES_MAX: usize = 63;

/// The timeline that a slot belongs to. Other timelines inherit its files, but must not use them, because their WAL differs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    pub timeline: TimelineId,
    /// The number of a copied cluster, whose timelines have the ids of the original's.
    pub copy: Option<u32>,
}

/// A file in the directory of an [`Owner`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entry<'a> {
    Slot(&'a str),
    /// A slot that ends with this term's primary: it is temporary, or still being created. It only keeps WAL.
    Temporary(Term, &'a str),
    /// A file of `pg_logical/mappings`, by its name there. Decoding needs it after a rewrite of a catalog (rewriteheap.c).
    Mapping(&'a str),
}

impl Owner {
    pub fn path(self, entry: Entry<'_>) -> String {
        let (timeline, copy) = (self.timeline, self.copy.map(|copy| format!("-{copy}")).unwrap_or_default());
        match entry {
            Entry::Slot(name) => format!("{DIRECTORY}{timeline}{copy}/slot-{name}"),
            Entry::Temporary(term, name) => format!("{DIRECTORY}{timeline}{copy}/temporary-{term}-{name}"),
            Entry::Mapping(name) => format!("{DIRECTORY}{timeline}{copy}/{name}"),
        }
    }
}

/// The reverse of [`Owner::path`]. `None` for every other file. The names that it returns are safe as parts of paths.
pub fn parse(path: &[u8]) -> Option<(Owner, Entry<'_>)> {
    let (directory, file) = str::from_utf8(path.strip_prefix(DIRECTORY.as_bytes())?).ok()?.split_once('/')?;
    let owner = match directory.split_once('-') {
        Some((timeline, copy)) => Owner { timeline: timeline.parse().ok()?, copy: Some(copy.parse().ok()?) },
        None => Owner { timeline: directory.parse().ok()?, copy: None },
    };
    // ReplicationSlotValidateName (replication/slot.c), and LOGICAL_REWRITE_FORMAT (access/rewriteheap.h).
    let is_slot = |name: &str| {
        (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
    };
    let entry = match file.split_once('-')? {
        ("slot", name) if is_slot(name) => Entry::Slot(name),
        ("temporary", rest) => {
            let (term, name) = rest.split_once('-').filter(|(_, name)| is_slot(name))?;
            Entry::Temporary(Term(term.parse().ok()?), name)
        }
        ("map", rest) if rest.bytes().all(|byte| byte.is_ascii_hexdigit() || b"-_".contains(&byte)) => Entry::Mapping(file),
        _ => return None,
    };
    Some((owner, entry))
}

/// The fields of a slot that the pageserver uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// Postgres has invalidated the slot, so it needs no WAL any more.
    pub is_lost: bool,
    /// Decoding reads the WAL from here on.
    pub restart_lsn: Lsn,
    /// The subscriber has confirmed the changes up to here.
    pub confirmed_lsn: Lsn,
    /// The endpoint gives the slot up once so much WAL follows `restart_lsn`.
    pub limit_bytes: u64,
}

impl Position {
    /// Reads the start of a slot's file.
    pub fn decode(bytes: &[u8]) -> Option<Position> {
        Position::read(&mut Reader::new(bytes)).map(|(position, _)| position)
    }

    /// Also returns `state_bytes`.
    fn read(reader: &mut Reader<'_>) -> Option<(Position, u32)> {
        let (version, lost, zero, state_bytes) = (reader.u8()?, reader.u8()?, reader.u16()?, reader.u32()?);
        let (restart_lsn, confirmed_lsn, limit_bytes) = (Lsn(reader.u64()?), Lsn(reader.u64()?), reader.u64()?);
        let position = Position { is_lost: lost == 1, restart_lsn, confirmed_lsn, limit_bytes };
        (version == VERSION && lost <= 1 && zero == 0).then_some((position, state_bytes))
    }
}

/// The file of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slot<'a> {
    pub position: Position,
    pub state: &'a [u8],
    pub snapshot: &'a [u8],
}

impl<'a> Slot<'a> {
    /// `None` if `state` is damaged. Postgres would not start with it (RestoreSlotFromDisk, replication/slot.c).
    pub fn encode(&self) -> Option<Vec<u8>> {
        let Position { is_lost, restart_lsn, confirmed_lsn, limit_bytes } = self.position;
        let mut out = vec![VERSION, is_lost.into(), 0, 0];
        out.extend(u32::try_from(self.state.len()).ok().filter(|_| is_intact(self.state))?.to_le_bytes());
        out.extend([restart_lsn.0, confirmed_lsn.0, limit_bytes].into_iter().flat_map(u64::to_le_bytes));
        Some([&out, self.state, self.snapshot].concat())
    }

    pub fn decode(bytes: &'a [u8]) -> Option<Slot<'a>> {
        let mut reader = Reader::new(bytes);
        let (position, state_bytes) = Position::read(&mut reader)?;
        let state = reader.take(state_bytes as usize).filter(|state| is_intact(state))?;
        Some(Slot { position, state, snapshot: reader.rest() })
    }
}

/// ReplicationSlotOnDisk and SnapBuildOnDisk begin with a magic number, and the CRC-32C of all that follows these two.
pub fn is_intact(file: &[u8]) -> bool {
    let mut reader = Reader::new(file);
    reader.u32().and_then(|_| reader.u32()) == Some(crc32c(reader.rest()))
}

/// Where Postgres has the snapshot for this LSN in its data directory (SnapBuildSerialize, snapbuild.c).
pub fn snapshot_path(lsn: Lsn) -> String {
    format!("pg_logical/snapshots/{:X}-{:X}.snap", lsn.0 >> 32, lsn.0 as u32)
}

/// The same for a mapping.
pub fn mapping_path(name: &str) -> String {
    format!("pg_logical/mappings/{name}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::FilePath;

    const OWNER: Owner = Owner { timeline: TimelineId([0xab; 16]), copy: None };

    #[test]
    fn every_entry_is_a_file_that_a_branch_keeps() {
        assert_eq!(OWNER.path(Entry::Slot("a")), "ironpage-slots/abababababababababababababababab/slot-a");
        for owner in [OWNER, Owner { copy: Some(7), ..OWNER }] {
            for entry in [Entry::Slot("core"), Entry::Temporary(Term(3), "pg_1"), Entry::Mapping("map-5-4eb-0_1A2B-2e0-2e1")] {
                let path = owner.path(entry);
                assert!(FilePath::new(path.as_bytes()).is_some());
                assert_eq!(parse(path.as_bytes()), Some((owner, entry)));
            }
        }
    }

    #[test]
    fn no_name_leads_out_of_its_directory() {
        for entry in [Entry::Slot(""), Entry::Slot("../x"), Entry::Temporary(Term(1), "a/b"), Entry::Mapping("map-/../x")] {
            assert_eq!(parse(OWNER.path(entry).as_bytes()), None, "{entry:?}");
        }
    }

    #[test]
    fn a_slot_with_a_damaged_state_is_neither_written_nor_read() {
        let state = [&b"slot"[..], &crc32c(b"data").to_le_bytes(), b"data"].concat();
        let position = Position { is_lost: false, restart_lsn: Lsn(2), confirmed_lsn: Lsn(3), limit_bytes: 4 };
        let slot = Slot { position, state: &state, snapshot: b"snap" };
        let mut bytes = slot.encode().unwrap();
        assert_eq!(bytes[..32], *b"\x01\0\0\0\x0c\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0");
        assert_eq!((Slot::decode(&bytes), Position::decode(&bytes[..32])), (Some(slot), Some(position)));
        bytes[41] ^= 1;
        assert_eq!((Slot::decode(&bytes), Slot { state: &bytes[32..44], ..slot }.encode()), (None, None));
    }
}
