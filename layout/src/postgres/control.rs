//! global/pg_control (catalog/pg_control.h).

use super::bytes::Reader;
use super::version::Major;
use crate::crc::crc32c;
use zerocopy::little_endian::{F64, I32, I64, U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

/// PG_CONTROL_FILE_SIZE: the file is padded to this with zeros.
pub const CONTROL_FILE_SIZE: usize = 8192;

/// DBState.
pub mod state {
    pub const STARTUP: i32 = 0;
    pub const SHUTDOWNED: i32 = 1;
    pub const SHUTDOWNED_IN_RECOVERY: i32 = 2;
    pub const SHUTDOWNING: i32 = 3;
    pub const IN_CRASH_RECOVERY: i32 = 4;
    pub const IN_ARCHIVE_RECOVERY: i32 = 5;
    pub const IN_PRODUCTION: i32 = 6;
}

/// The body of a checkpoint record, and the copy of the last one in pg_control.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
pub struct CheckPoint {
    /// Where redo starts. In a shutdown checkpoint, this is the start of the checkpoint's own record.
    pub redo: U64,
    pub timeline: U32,
    pub previous_timeline: U32,
    pub full_page_writes: u8,
    pub padding: [u8; 3],
    /// Padding in the oldest version.
    pub wal_level: I32,
    /// Next transaction id, with the epoch in the high half.
    pub next_xid: U64,
    pub next_oid: U32,
    pub next_multi: U32,
    pub next_multi_offset: U32,
    pub oldest_xid: U32,
    pub oldest_xid_database: U32,
    pub oldest_multi: U32,
    pub oldest_multi_database: U32,
    pub padding2: [u8; 4],
    /// Seconds since 1970.
    pub time: I64,
    pub oldest_commit_ts_xid: U32,
    pub newest_commit_ts_xid: U32,
    /// 0 in a shutdown checkpoint.
    pub oldest_active_xid: U32,
    pub padding3: [u8; 4],
}
const _: () = assert!(size_of::<CheckPoint>() == 88);

/// ControlFileData. The CRC may be stale while fields change; [`ControlFile::to_bytes`] corrects it.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy, Debug, PartialEq)]
#[repr(C)]
pub struct ControlFile {
    pub system_id: U64,
    pub control_version: U32,
    pub catalog_version: U32,
    /// See [`state`].
    pub state: I32,
    pub padding: [u8; 4],
    pub time: I64,
    /// Start of the last checkpoint record.
    pub checkpoint: U64,
    pub checkpoint_copy: CheckPoint,
    pub unlogged_lsn: U64,
    pub min_recovery_point: U64,
    pub min_recovery_point_timeline: U32,
    pub padding2: [u8; 4],
    pub backup_start_point: U64,
    pub backup_end_point: U64,
    pub backup_end_required: u8,
    pub padding3: [u8; 3],
    pub wal_level: I32,
    pub wal_log_hints: u8,
    pub padding4: [u8; 3],
    pub max_connections: I32,
    pub max_worker_processes: I32,
    pub max_wal_senders: I32,
    pub max_prepared_xacts: I32,
    pub max_locks_per_xact: I32,
    pub track_commit_timestamp: u8,
    pub padding5: [u8; 3],
    pub max_align: U32,
    pub float_format: F64,
    pub block_size: U32,
    pub relation_segment_size: U32,
    pub wal_block_size: U32,
    pub wal_segment_size: U32,
    pub name_data_length: U32,
    pub index_max_keys: U32,
    pub toast_max_chunk_size: U32,
    pub large_object_block_size: U32,
    pub float8_by_value: u8,
    pub padding6: [u8; 3],
    pub data_checksum_version: U32,
    /// Fields that Ironpage only passes on, and the CRC, whose place depends on the version.
    pub tail: [u8; 40],
}
/// sizeof(ControlFileData): the bytes of the file before its padding.
pub const CONTROL_SIZE: usize = size_of::<ControlFile>();
const _: () = assert!(CONTROL_SIZE == 296);

/// The bytes are not a pg_control that this version can read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    #[error("pg_control has {0} bytes, not at least 296")]
    Short(usize),
    #[error(
        "pg_control is of version {control} and catalog version {catalog}: only Postgres {} are supported",
        Major::all_in_words()
    )]
    Version { control: u32, catalog: u32 },
    #[error("pg_control has CRC {found:#010x}, it says {expected:#010x}: it is damaged")]
    Crc { expected: u32, found: u32 },
    /// In bytes. `pg_resetwal` can change it, unlike the others.
    #[error("its WAL segments have {} MiB, and only those of 16 MiB are supported", .0 >> 20)]
    WalSegmentSize(u32),
    #[error("pg_control says {what} is {found}; only {supported} is supported")]
    Unsupported { what: &'static str, found: u32, supported: u32 },
}

impl CheckPoint {
    /// Decodes a checkpoint from the main data of its record.
    pub fn read(bytes: &[u8]) -> Option<CheckPoint> {
        CheckPoint::read_from_bytes(bytes).ok()
    }

    /// The bytes of the struct, with zeros as padding.
    pub fn to_bytes(&self) -> [u8; 88] {
        let clean = CheckPoint { padding: [0; 3], padding2: [0; 4], padding3: [0; 4], ..*self };
        zerocopy::transmute!(clean)
    }
}

impl ControlFile {
    /// Decodes the struct from the whole file, or from its first bytes without the file's padding.
    pub fn read(bytes: &[u8]) -> Result<ControlFile, ControlError> {
        let (control, _) = ControlFile::read_from_prefix(bytes).map_err(|_| ControlError::Short(bytes.len()))?;
        let (covered, rest) = control.as_bytes().split_at(control.major()?.formats().control_crc_offset);
        let (found, expected) = (crc32c(covered), Reader::new(rest).u32().unwrap_or_default());
        if found != expected {
            return Err(ControlError::Crc { expected, found });
        }
        let fixed = [
            ("the block size", control.block_size, 8192),
            ("the size of relation segments", control.relation_segment_size, crate::rel::SEGMENT_BLOCKS),
            ("the size of WAL pages", control.wal_block_size, crate::lsn::WAL_PAGE_SIZE as u32),
            ("the alignment", control.max_align, 8),
        ];
        for (what, found, supported) in fixed {
            if found.get() != supported {
                return Err(ControlError::Unsupported { what, found: found.get(), supported });
            }
        }
        if u64::from(control.wal_segment_size.get()) != crate::lsn::WAL_SEGMENT_SIZE {
            return Err(ControlError::WalSegmentSize(control.wal_segment_size.get()));
        }
        Ok(control)
    }

    /// The version of Postgres that wrote it. This never fails for a result of [`ControlFile::read`].
    pub fn major(&self) -> Result<Major, ControlError> {
        let (control, catalog) = (self.control_version.get(), self.catalog_version.get());
        Major::find(|formats| formats.control_version == control && formats.catalog_version == catalog)
            .ok_or(ControlError::Version { control, catalog })
    }

    /// The pg_control of an empty cluster after a clean shutdown, with only the fields set that Ironpage reads. Tests,
    /// simulations and fuzz targets start from it.
    pub fn shut_down(major: Major) -> ControlFile {
        let mut control = ControlFile::new_zeroed();
        control.control_version = U32::new(major.formats().control_version);
        control.catalog_version = U32::new(major.formats().catalog_version);
        control.state = I32::new(state::SHUTDOWNED);
        control.max_align = U32::new(8);
        control.block_size = U32::new(8192);
        control.relation_segment_size = U32::new(crate::rel::SEGMENT_BLOCKS);
        control.wal_block_size = U32::new(crate::lsn::WAL_PAGE_SIZE as u32);
        control.wal_segment_size = U32::new(crate::lsn::WAL_SEGMENT_SIZE as u32);
        control.checkpoint_copy.timeline = U32::new(1);
        control
    }

    /// The bytes of the struct, with the right CRC and with zeros as padding.
    pub fn to_bytes(&self) -> [u8; CONTROL_SIZE] {
        let clean = ControlFile {
            checkpoint_copy: CheckPoint { padding: [0; 3], padding2: [0; 4], padding3: [0; 4], ..self.checkpoint_copy },
            padding: [0; 4],
            padding2: [0; 4],
            padding3: [0; 3],
            padding4: [0; 3],
            padding5: [0; 3],
            padding6: [0; 3],
            ..*self
        };
        let mut bytes: [u8; CONTROL_SIZE] = zerocopy::transmute!(clean);
        let (covered, rest) = bytes.split_at_mut(self.major().unwrap_or(Major::OLDEST).formats().control_crc_offset);
        rest.fill(0);
        rest[..4].copy_from_slice(&crc32c(covered).to_le_bytes());
        bytes
    }

    /// The whole file: [`ControlFile::to_bytes`] and zeros.
    pub fn to_file(&self) -> Vec<u8> {
        let mut file = self.to_bytes().to_vec();
        file.resize(CONTROL_FILE_SIZE, 0);
        file
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A pg_control like initdb makes, as far as Ironpage reads it.
    pub(crate) fn sample() -> ControlFile {
        let mut control = ControlFile::shut_down(Major::OLDEST);
        control.system_id = U64::new(0x1122_3344_5566_7788);
        control.checkpoint_copy.next_xid = U64::new(730);
        control
    }

    #[test]
    fn the_file_round_trips_and_damage_is_noticed() {
        let file = sample().to_file();
        assert_eq!(file.len(), CONTROL_FILE_SIZE);
        let read = ControlFile::read(&file).unwrap();
        assert_eq!(read.to_file(), file);
        assert_eq!(ControlFile::read(&file[..CONTROL_SIZE]), Ok(read));
        assert_eq!(ControlFile::read(&file[..100]), Err(ControlError::Short(100)));
        for major in Major::ALL {
            let file = ControlFile::shut_down(major).to_file();
            assert_eq!(ControlFile::read(&file).unwrap().major(), Ok(major));
            for at in 0..major.formats().control_crc_offset + 4 {
                let mut damaged = file.clone();
                damaged[at] ^= 1;
                assert!(ControlFile::read(&damaged).is_err(), "byte {at}");
            }
        }
        let mut other = sample();
        other.wal_segment_size = U32::new(1 << 20);
        assert_eq!(ControlFile::read(&other.to_bytes()), Err(ControlError::WalSegmentSize(1 << 20)));
        other.block_size = U32::new(16384);
        assert!(matches!(ControlFile::read(&other.to_bytes()), Err(ControlError::Unsupported { .. })));
        other.catalog_version = U32::new(202_107_181);
        assert!(matches!(ControlFile::read(&other.to_bytes()), Err(ControlError::Version { .. })));
    }

    #[test]
    fn fields_lie_where_the_compiler_of_postgres_puts_them() {
        use std::mem::offset_of;
        assert_eq!(offset_of!(ControlFile, checkpoint_copy), 40);
        assert_eq!(offset_of!(ControlFile, unlogged_lsn), 128);
        assert_eq!(offset_of!(ControlFile, wal_level), 172);
        assert_eq!(offset_of!(ControlFile, track_commit_timestamp), 200);
        assert_eq!(offset_of!(ControlFile, float_format), 208);
        assert_eq!(offset_of!(ControlFile, tail), 256);
        assert_eq!(offset_of!(CheckPoint, wal_level), 20);
        assert_eq!(offset_of!(CheckPoint, next_xid), 24);
        assert_eq!(offset_of!(CheckPoint, time), 64);
        assert_eq!(offset_of!(CheckPoint, oldest_active_xid), 80);
    }
}
