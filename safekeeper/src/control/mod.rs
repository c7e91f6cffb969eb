//! The control file: what a timeline is, and what its acceptor must not forget. The layout is documented here.
//!
//! ```text
//! 0          8         12        16        32         48           56          64
//! | IRPGCTL1 | version | crc     | tenant  | timeline | system_id  | start_lsn  |
//! 64                72            80            88                92              96             100
//! | prev_record_lsn | term        | commit_lsn  | postgres_version | history_count | name_length  |
//! 100     104         112
//! | flags | wal_begin | name, name_length bytes of UTF-8 | history_count x (term 8, start LSN 8) | membership |
//! ```
//!
//! Little-endian. Flag 1 says that the timeline rests: its WAL ends at commit_lsn and is durable, and only zeros follow. So a
//! start need not search for the end. The flag is removed durably before any WAL is written again. `wal_begin` is the start
//! of the first segment that is kept. `ironpage_layout::members` has the layout of the membership. Version 3 has no membership,
//! version 2 no `wal_begin` either, and version 1 no flags either. Such files can be read, and are replaced by version 4 with the
//! next change.
//!
//! `crc` is the CRC-32C of the whole file with the crc field zero. The file is only ever
//! replaced as a whole: written beside, flushed, renamed over the old one, the directory flushed. Its size
//! follows from its counts and is bounded: 63 bytes of name, 65,536 entries of history, twice 16 members.

mod file;

pub use file::ControlFile;

use crate::error::{Error, Result};
use ironpage_consensus::PersistentState;
use ironpage_consensus::planted::planted;
use ironpage_io::IoBuf;
use ironpage_io::fs::{self, File, Options};
use ironpage_layout::crc::crc32c;
use ironpage_layout::members::{MEMBERS_MAX, Membership};
use ironpage_layout::wire::admin::{KIND_BRANCH, MAX_NAME, TimelineCreate};
use ironpage_layout::wire::append::{MAX_HISTORY, TermHistory};
use ironpage_layout::{Lsn, TenantId, Term, TimelineId};
use std::path::Path;
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Name of the control file in a timeline's directory.
pub const FILE_NAME: &str = "control";
const MAGIC: [u8; 8] = *b"IRPGCTL1";
const VERSION: u32 = 4;
/// The version before members could change.
const VERSION_WITHOUT_MEMBERS: u32 = 3;
/// The version before WAL was trimmed.
const VERSION_WITHOUT_BEGIN: u32 = 2;
/// The version before flags were added.
const VERSION_WITHOUT_FLAGS: u32 = 1;
const FLAG_AT_REST: u32 = 1;
const HEAD_SIZE: usize = 100;
const FLAGS_SIZE: usize = 4;
const BEGIN_SIZE: usize = 8;
const ENTRY_SIZE: usize = 16;
const MEMBERSHIP_SIZE_MAX: usize = 16 + 2 * (1 + 8 * MEMBERS_MAX);
/// No valid control file is longer.
pub const MAX_SIZE: usize = HEAD_SIZE + FLAGS_SIZE + BEGIN_SIZE + MAX_NAME + MAX_HISTORY * ENTRY_SIZE + MEMBERSHIP_SIZE_MAX;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy)]
#[repr(C)]
struct RawHead {
    magic: [u8; 8],
    version: U32,
    crc: U32,
    tenant: [u8; 16],
    timeline: [u8; 16],
    system_id: U64,
    start_lsn: U64,
    prev_record_lsn: U64,
    term: U64,
    commit_lsn: U64,
    postgres_version: U32,
    history_count: U32,
    name_length: U32,
}
const _: () = assert!(size_of::<RawHead>() == HEAD_SIZE);

/// What was given when the timeline was created; it never changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Properties {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    pub system_id: u64,
    pub start_lsn: Lsn,
    /// Start of the record that ends at `start_lsn`.
    pub prev_record_lsn: Lsn,
    /// PG_VERSION_NUM.
    pub postgres_version: u32,
    /// The name that the branch had at that time. It is only shown in the status.
    pub name: String,
}

impl From<&TimelineCreate> for Properties {
    fn from(create: &TimelineCreate) -> Properties {
        Properties {
            tenant: create.tenant,
            timeline: create.timeline,
            system_id: create.system_id,
            start_lsn: create.start_lsn,
            prev_record_lsn: create.prev_record_lsn,
            postgres_version: create.postgres_version,
            name: create.name.clone(),
        }
    }
}

impl From<&Properties> for TimelineCreate {
    fn from(properties: &Properties) -> TimelineCreate {
        TimelineCreate {
            tenant: properties.tenant,
            timeline: properties.timeline,
            start_lsn: properties.start_lsn,
            prev_record_lsn: properties.prev_record_lsn,
            system_id: properties.system_id,
            postgres_version: properties.postgres_version,
            name: properties.name.clone(),
            readable_lsn: Lsn::INVALID,
            kind: KIND_BRANCH,
            prefix_length: 0,
        }
    }
}

/// Whether a start has to find out where WAL ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// There may be WAL beyond commit_lsn.
    Written,
    /// WAL ends at commit_lsn.
    AtRest,
}

/// The control file's content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Control {
    pub properties: Properties,
    pub state: PersistentState,
    pub in_use: Use,
}

impl Control {
    pub fn encode(&self) -> Vec<u8> {
        let (properties, state) = (&self.properties, &self.state);
        assert!(properties.name.len() <= MAX_NAME && state.history.0.len() <= MAX_HISTORY);
        let head = RawHead {
            magic: MAGIC,
            version: U32::new(VERSION),
            crc: U32::ZERO,
            tenant: properties.tenant.0,
            timeline: properties.timeline.0,
            system_id: U64::new(properties.system_id),
            start_lsn: U64::new(properties.start_lsn.0),
            prev_record_lsn: U64::new(properties.prev_record_lsn.0),
            term: U64::new(state.term.0),
            commit_lsn: U64::new(state.commit_lsn.0),
            postgres_version: U32::new(properties.postgres_version),
            history_count: U32::new(state.history.0.len() as u32),
            name_length: U32::new(properties.name.len() as u32),
        };
        let flags = if self.in_use == Use::AtRest { FLAG_AT_REST } else { 0 };
        let mut bytes = head.as_bytes().to_vec();
        bytes.extend_from_slice(&flags.to_le_bytes());
        bytes.extend_from_slice(&state.wal_begin.0.to_le_bytes());
        bytes.extend_from_slice(properties.name.as_bytes());
        for (term, start) in &state.history.0 {
            bytes.extend_from_slice(&term.0.to_le_bytes());
            bytes.extend_from_slice(&start.0.to_le_bytes());
        }
        state.membership.encode(&mut bytes);
        let head = RawHead { crc: U32::new(crc32c(&bytes)), ..head };
        bytes[..HEAD_SIZE].copy_from_slice(head.as_bytes());
        bytes
    }

    /// Replaces the control file in `dir`. After a crash at any moment, the file has either the old content or the new one. Once
    /// this returns, it has the new one.
    pub async fn replace(&self, dir: &Path) -> Result<()> {
        let (path, bytes) = (dir.join(FILE_NAME), self.encode());
        if planted("control-in-place") {
            let file = File::open(&path, Options { write: true, truncate: true, ..Options::default() }).await?;
            return Ok(file.write_durable_at(IoBuf::copy_of(&bytes), 0).await.0?);
        }
        if planted("control-name-not-durable") {
            let new = dir.join("control.new");
            let file = File::open(&new, Options { write: true, create: true, truncate: true, ..Options::default() }).await?;
            file.write_durable_at(IoBuf::copy_of(&bytes), 0).await.0?;
            return Ok(fs::rename(&new, &path).await?);
        }
        Ok(fs::write_atomic(&path, &bytes).await?)
    }

    /// Decodes the content. The error says why the bytes are not a control file.
    pub fn decode(bytes: &[u8]) -> std::result::Result<Control, String> {
        let (head, rest) = RawHead::read_from_prefix(bytes).map_err(|_| format!("it has only {} bytes", bytes.len()))?;
        if head.magic != MAGIC {
            return Err("it does not start with IRPGCTL1".into());
        }
        let version = head.version.get();
        if !(VERSION_WITHOUT_FLAGS..=VERSION).contains(&version) {
            return Err(format!("its format version is {version}, this release knows those up to {VERSION}"));
        }
        let crc = ironpage_layout::crc::crc32c_append(crc32c(RawHead { crc: U32::ZERO, ..head }.as_bytes()), rest);
        if crc != head.crc.get() {
            return Err(format!("its CRC is {crc:#010x}, it says {:#010x}", head.crc.get()));
        }
        let (flags, rest) = match rest.split_first_chunk::<FLAGS_SIZE>().filter(|_| version > VERSION_WITHOUT_FLAGS) {
            Some((flags, rest)) => (u32::from_le_bytes(*flags), rest),
            None => (0, rest),
        };
        let (wal_begin, rest) = match rest.split_first_chunk::<BEGIN_SIZE>().filter(|_| version > VERSION_WITHOUT_BEGIN) {
            Some((begin, rest)) => (Lsn(u64::from_le_bytes(*begin)), rest),
            None => (Lsn(head.start_lsn.get()).segment_start(), rest),
        };
        if flags & !FLAG_AT_REST != 0 {
            return Err(format!("it has flags {flags:#x}, of which this release knows {FLAG_AT_REST:#x}"));
        }
        let (names, entries) = (head.name_length.get() as usize, head.history_count.get() as usize);
        if names > MAX_NAME || entries > MAX_HISTORY || rest.len() < names + entries * ENTRY_SIZE {
            return Err("its counts do not fit its size".into());
        }
        let (rest, trailer) = rest.split_at(names + entries * ENTRY_SIZE);
        let decoded = if version > VERSION_WITHOUT_MEMBERS {
            Membership::decode_prefix(trailer)
        } else {
            Some((Membership::default(), trailer))
        };
        let Some((membership, [])) = decoded else { return Err("its membership does not decode, or bytes follow it".into()) };
        let (name, history) = rest.split_at(names);
        let word = |bytes: &[u8]| bytes.iter().rev().fold(0u64, |sum, byte| sum << 8 | u64::from(*byte));
        let history = history.as_chunks::<ENTRY_SIZE>().0.iter().map(|entry| {
            let (term, start) = entry.split_at(8);
            (Term(word(term)), Lsn(word(start)))
        });
        Ok(Control {
            properties: Properties {
                tenant: TenantId(head.tenant),
                timeline: TimelineId(head.timeline),
                system_id: head.system_id.get(),
                start_lsn: Lsn(head.start_lsn.get()),
                prev_record_lsn: Lsn(head.prev_record_lsn.get()),
                postgres_version: head.postgres_version.get(),
                name: String::from_utf8(name.to_vec()).map_err(|_| "its name is not UTF-8".to_string())?,
            },
            state: PersistentState {
                term: Term(head.term.get()),
                history: TermHistory(history.collect()),
                commit_lsn: Lsn(head.commit_lsn.get()),
                start_lsn: Lsn(head.start_lsn.get()),
                wal_begin,
                membership,
            },
            in_use: if flags & FLAG_AT_REST != 0 { Use::AtRest } else { Use::Written },
        })
    }
}

/// Reads the control file of the timeline in `dir`.
pub async fn read(dir: &Path) -> Result<Control> {
    let path = dir.join(FILE_NAME);
    let file = File::open(&path, Options { read: true, ..Options::default() }).await?;
    let size = file.size().await?;
    if size > MAX_SIZE as u64 {
        return Err(Error::DamagedControl { path, why: format!("it has {size} bytes, {MAX_SIZE} at most are possible") });
    }
    let (result, bytes) = file.read_exact_at(IoBuf::zeroed(size as usize), 0).await;
    result?;
    Control::decode(&bytes).map_err(|why| Error::DamagedControl { path, why })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn control() -> Control {
        Control {
            properties: Properties {
                tenant: TenantId([1; 16]),
                timeline: TimelineId([2; 16]),
                system_id: 77,
                start_lsn: Lsn(0x1000028),
                prev_record_lsn: Lsn(0x1000000),
                postgres_version: 150018,
                name: "main".into(),
            },
            state: PersistentState {
                term: Term(5),
                history: TermHistory(vec![(Term(1), Lsn(0x1000028)), (Term(5), Lsn(0x1000100))]),
                commit_lsn: Lsn(0x1000100),
                start_lsn: Lsn(0x1000028),
                wal_begin: Lsn(0x1000000),
                membership: Default::default(),
            },
            in_use: Use::AtRest,
        }
    }

    /// The same file in an older version, in which the name begins at offset `name`.
    fn older(bytes: &[u8], version: u8, name: usize) -> Vec<u8> {
        let mut old = [&bytes[..name], &bytes[112..148]].concat();
        old[8] = version;
        old[12..16].fill(0);
        let crc = crc32c(&old);
        old[12..16].copy_from_slice(&crc.to_le_bytes());
        old
    }

    #[test]
    fn the_bytes_of_all_versions_are_pinned() {
        let bytes = control().encode();
        assert_eq!((&bytes[..12], &bytes[100..104]), (&b"IRPGCTL1\x04\0\0\0"[..], &b"\x01\0\0\0"[..]));
        assert_eq!(Control::decode(&bytes), Ok(control()));
        assert_eq!(&bytes[104..112], &0x1000000u64.to_le_bytes());
        assert_eq!(bytes[148..], [0; 18]);
        assert_eq!(Control::decode(&older(&bytes, 3, 112)), Ok(control()));
        assert_eq!(Control::decode(&older(&bytes, 2, 104)), Ok(control()));

        let bytes = older(&bytes, 1, 100);
        assert_eq!(bytes.len(), 136);
        assert_eq!(&bytes[..12], b"IRPGCTL1\x01\0\0\0");
        assert_eq!(&bytes[56..64], &0x1000028u64.to_le_bytes());
        assert_eq!(&bytes[72..80], &5u64.to_le_bytes());
        assert_eq!(&bytes[100..104], b"main");
        assert_eq!(&bytes[104..112], &1u64.to_le_bytes());
        assert_eq!(Control::decode(&bytes), Ok(Control { in_use: Use::Written, ..control() }));
    }

    fn joint() -> Control {
        let set = |ids: [u64; 2]| ids.map(ironpage_layout::NodeId).into_iter().collect();
        let mut control = control();
        control.state.membership =
            Membership { floor: Term(4), ..Membership::first(set([1, 2])).followed_by(set([1, 2]), set([1, 3])) };
        control
    }

    #[test]
    fn the_membership_follows_the_history() {
        let (bytes, word) = (joint().encode(), u64::to_le_bytes);
        assert_eq!(bytes[148..], [&word(2)[..], &word(4), &[2], &word(1), &word(2), &[2], &word(1), &word(3)].concat());
        assert_eq!(Control::decode(&bytes), Ok(joint()));
    }

    #[test]
    fn any_damage_is_found() {
        let bytes = joint().encode();
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Control::decode(&damaged).is_err(), "bit {bit}");
        }
        for short in 0..bytes.len() {
            assert!(Control::decode(&bytes[..short]).is_err(), "{short} bytes");
        }
        assert!(Control::decode(&[&bytes[..], b"x"].concat()).is_err());
    }
}
