//! The supported major versions of Postgres, and how their formats differ.
//!
//! Other code never compares version numbers: it asks a [`Major`] for the property that it needs. The records that change pages
//! have their tables in `ironpage_redo`, and the extension and the redo worker each have a `version.h` for the server's C API.

use std::fmt;
use std::str::FromStr;

/// A supported major version of Postgres.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Major {
    V15,
    V16,
    V17,
    V18,
}

/// The formats and settings of one major version.
#[derive(Debug)]
pub struct Formats {
    number: u32,
    /// XLOG_PAGE_MAGIC (access/xlog_internal.h).
    pub page_magic: u16,
    /// PG_CONTROL_VERSION (catalog/pg_control.h).
    pub control_version: u32,
    /// CATALOG_VERSION_NO (catalog/catversion.h).
    pub catalog_version: u32,
    /// Offset of the CRC in pg_control, which covers all bytes before it.
    pub control_crc_offset: usize,
    /// The content of a PG_VERSION file.
    pub version_file: &'static str,
    /// TABLESPACE_VERSION_DIRECTORY (common/relpath.h).
    pub tablespace_directory: &'static str,
    /// Directories that initdb makes besides those of all versions (`subdirs`, initdb.c).
    pub more_directories: &'static [&'static str],
    /// Bytes of the number of an SLRU page in WAL records. The names of SLRU segments have four digits or more in all versions.
    pub slru_page_number_bytes: usize,
    /// Whether the names in pg_twophase begin with the transaction's epoch (TwoPhaseFilePath, twophase.c).
    pub two_phase_names_have_epoch: bool,
    /// sizeof(xl_xact_stats_item) (access/xact.h).
    pub stats_item_bytes: usize,
    /// sizeof(RelMapFile) (relmapper.c): all of pg_filenode.map.
    pub rel_map_bytes: usize,
    /// Offset of the CRC in a relation map, which covers all bytes before it.
    pub rel_map_crc_offset: usize,
    /// Whether an online checkpoint begins with an XLOG_CHECKPOINT_REDO record.
    pub marks_redo_point: bool,
    /// Number of boolean columns in pg_database between datlocprovider and datconnlimit (catalog/pg_database.h).
    pub database_flags: usize,
    /// Number of text columns that describe the locale in pg_database and pg_collation. The collation's version follows them.
    pub locale_columns: usize,
    /// The setting that limits the number of replication origins (StartupReplicationOrigin, origin.c).
    pub origins_setting: &'static str,
    /// Settings that the storage relies on, besides those of all versions.
    pub fixed_settings: &'static [(&'static str, &'static str)],
    /// What follows the name in the files of our libraries. The oldest version keeps the names that it had when it was alone.
    library_suffix: &'static str,
}

const V15: Formats = Formats {
    number: 15,
    page_magic: 0xD110,
    control_version: 1300,
    catalog_version: 202_209_061,
    control_crc_offset: 288,
    version_file: "15\n",
    tablespace_directory: "PG_15_202209061",
    more_directories: &[],
    slru_page_number_bytes: 4,
    two_phase_names_have_epoch: false,
    stats_item_bytes: 12,
    rel_map_bytes: 512,
    rel_map_crc_offset: 504,
    marks_redo_point: false,
    database_flags: 2,
    locale_columns: 3,
    origins_setting: "max_replication_slots",
    // A read-only endpoint must never be promoted.
    fixed_settings: &[("promote_trigger_file", "")],
    library_suffix: "",
};

const V16: Formats = Formats {
    number: 16,
    page_magic: 0xD113,
    catalog_version: 202_307_071,
    version_file: "16\n",
    tablespace_directory: "PG_16_202307071",
    rel_map_bytes: 524,
    rel_map_crc_offset: 520,
    locale_columns: 4,
    // Direct I/O on the endpoint's cache is untested.
    fixed_settings: &[("debug_io_direct", "")],
    library_suffix: "-16",
    ..V15
};

const V17: Formats = Formats {
    number: 17,
    page_magic: 0xD116,
    control_version: 1700,
    catalog_version: 202_406_281,
    version_file: "17\n",
    tablespace_directory: "PG_17_202406281",
    more_directories: &["pg_wal/summaries"],
    slru_page_number_bytes: 8,
    two_phase_names_have_epoch: true,
    marks_redo_point: true,
    database_flags: 3,
    // Summaries serve incremental backups of a data directory, and an endpoint's is only a cache.
    fixed_settings: &[("summarize_wal", "off"), V16.fixed_settings[0]],
    library_suffix: "-17",
    ..V16
};

const V18: Formats = Formats {
    number: 18,
    page_magic: 0xD118,
    control_version: 1800,
    catalog_version: 202_506_291,
    // default_char_signedness stands before the nonce.
    control_crc_offset: 292,
    version_file: "18\n",
    tablespace_directory: "PG_18_202506291",
    stats_item_bytes: 16,
    origins_setting: "max_active_replication_origins",
    // The walproposer's slot is idle while the walproposer restarts, and must keep WAL that no quorum has yet.
    fixed_settings: &[V17.fixed_settings[0], V17.fixed_settings[1], ("idle_replication_slot_timeout", "0")],
    library_suffix: "-18",
    ..V17
};

impl Major {
    /// Oldest first.
    pub const ALL: [Major; 4] = [Major::V15, Major::V16, Major::V17, Major::V18];
    /// The version of everything that was written before Ironpage had a choice.
    pub const OLDEST: Major = Major::V15;

    #[inline]
    pub const fn formats(self) -> &'static Formats {
        match self {
            Major::V15 => &V15,
            Major::V16 => &V16,
            Major::V17 => &V17,
            Major::V18 => &V18,
        }
    }

    pub const fn number(self) -> u32 {
        self.formats().number
    }

    /// The major version of a PG_VERSION_NUM, like 170004.
    pub fn of(version: u32) -> Option<Major> {
        Major::find(|formats| formats.number == version / 10_000)
    }

    /// Like [`Major::of`], with an error for users.
    pub fn supporting(version: u32) -> Result<Major, Unsupported> {
        Major::of(version).ok_or_else(|| Unsupported((version / 10_000).to_string()))
    }

    /// The oldest version with such formats.
    pub fn find(fits: impl Fn(&Formats) -> bool) -> Option<Major> {
        Major::ALL.into_iter().find(|major| fits(major.formats()))
    }

    /// PG_VERSION_NUM of the first release.
    pub const fn first_release(self) -> u32 {
        self.number() * 10_000
    }

    /// The file of our library `name` for this version, like `redo-17.so`.
    pub fn library(self, name: &str) -> String {
        format!("{name}{}.so", self.formats().library_suffix)
    }

    /// Where the packages of Debian and of Red Hat put the programs.
    pub fn usual_bindirs(self) -> [String; 2] {
        [format!("/usr/lib/postgresql/{self}/bin"), format!("/usr/pgsql-{self}/bin")]
    }

    /// The name in pg_twophase of a prepared transaction. `next_xid` is the cluster's next transaction id, with its epoch.
    pub fn two_phase_file(self, xid: u32, next_xid: u64) -> String {
        let epoch = (next_xid >> 32).saturating_sub(u64::from(xid > next_xid as u32));
        if self.formats().two_phase_names_have_epoch { format!("{epoch:08X}{xid:08X}") } else { format!("{xid:08X}") }
    }

    /// The transaction that a file in pg_twophase belongs to.
    pub fn two_phase_xid(self, file: &str) -> Option<u32> {
        let digits = if self.formats().two_phase_names_have_epoch { 16 } else { 8 };
        let is_name = file.len() == digits && file.bytes().all(|byte| byte.is_ascii_hexdigit());
        u64::from_str_radix(file, 16).ok().filter(|_| is_name).map(|xid| xid as u32)
    }

    /// All versions for a message: `15, 16, 17 and 18`.
    pub fn all_in_words() -> String {
        let [older @ .., newest] = Major::ALL.map(|major| major.to_string());
        format!("{} and {newest}", older.join(", "))
    }
}

/// Whether `name` is the directory that a supported version makes in a tablespace.
pub fn is_tablespace_directory(name: &str) -> bool {
    Major::find(|formats| formats.tablespace_directory == name).is_some()
}

/// PG_VERSION_NUM in the output of `postgres --version`, like `postgres (PostgreSQL) 17.4 (Debian 17.4-1)`.
pub fn parse_version_line(text: &str) -> Option<u32> {
    let (major, minor) = text.split_whitespace().nth(2)?.split_once('.')?;
    major.parse::<u32>().ok()?.checked_mul(10_000)?.checked_add(minor.parse::<u16>().ok().filter(|minor| *minor < 10_000)?.into())
}

/// A PG_VERSION_NUM for a message: `17.4`.
pub fn release_in_words(version: u32) -> String {
    format!("{}.{}", version / 10_000, version % 10_000)
}

impl fmt::Display for Major {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

/// A version that Ironpage cannot run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Postgres {0} is not supported; the supported versions are {all}", all = Major::all_in_words())]
pub struct Unsupported(pub String);

impl FromStr for Major {
    type Err = Unsupported;

    /// Reads a number, or the content of a PG_VERSION file.
    fn from_str(text: &str) -> Result<Major, Unsupported> {
        let text = text.trim();
        let shown = || text.chars().take(20).flat_map(char::escape_debug).collect();
        Major::find(|formats| formats.version_file.trim() == text).ok_or_else(|| Unsupported(shown()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_is_found_by_each_of_its_marks() {
        assert!(Major::ALL.is_sorted());
        for major in Major::ALL {
            let formats = major.formats();
            assert_eq!(Major::of(major.first_release() + 7), Some(major));
            assert_eq!(formats.version_file.parse(), Ok(major));
            assert_eq!(Major::find(|other| other.page_magic == formats.page_magic), Some(major));
            assert_eq!(formats.version_file, format!("{major}\n"));
            assert_eq!(formats.tablespace_directory, format!("PG_{major}_{}", formats.catalog_version));
        }
        let refusal = Major::supporting(140_004).unwrap_err().to_string();
        assert_eq!(refusal, "Postgres 14 is not supported; the supported versions are 15, 16, 17 and 18");
        assert!("17.4".parse::<Major>().is_err());
    }

    #[test]
    fn a_prepared_transaction_from_before_a_wraparound_keeps_its_epoch() {
        assert_eq!(Major::V15.two_phase_file(0x2F0, 0x3_0000_0300), "000002F0");
        assert_eq!(Major::V17.two_phase_file(0x2F0, 0x3_0000_0300), "00000003000002F0");
        assert_eq!(Major::V17.two_phase_file(0xFFFF_FFF0, 0x3_0000_0300), "00000002FFFFFFF0");
        for major in Major::ALL {
            assert_eq!(major.two_phase_xid(&major.two_phase_file(0xFFFF_FFF0, 0x3_0000_0300)), Some(0xFFFF_FFF0));
            assert_eq!((major.two_phase_xid("2F0"), major.two_phase_xid("+00002F0")), (None, None));
        }
    }

    #[test]
    fn versions_are_read_as_postgres_prints_them() {
        assert_eq!(parse_version_line("postgres (PostgreSQL) 15.20 (Debian 15.20-0+deb12u1)"), Some(150_020));
        assert_eq!(parse_version_line("postgres (PostgreSQL) 16devel"), None);
        assert_eq!(release_in_words(150_018), "15.18");
    }
}
