//! A stock data directory that can be imported: checks its state, and finds the end of its WAL.

use crate::error::{Error, Result};
use ironpage_endpoint::Error as EndpointError;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::paths::CACHE_NOTE_FILE;
use ironpage_endpoint::programs::Programs;
use ironpage_layout::key::{SLRU_PAGES_PER_SEGMENT, SlruKind};
use ironpage_layout::lsn::{WAL_PAGE_SIZE, WAL_SEGMENT_SIZE};
use ironpage_layout::postgres::checksum::Checksums;
use ironpage_layout::postgres::control::{CheckPoint, ControlError, ControlFile, state};
use ironpage_layout::postgres::rmgr::{Rmgr, xlog};
use ironpage_layout::postgres::wal::{DecodedRecord, Next, Verify, WalStream};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{Lsn, Major, Oid};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use zerocopy::little_endian::U32;

/// Bytes of WAL that hold a checkpoint's record wherever it begins: the record crosses at most one page boundary.
const CHECKPOINT_BYTES_MAX: u64 = 2 * WAL_PAGE_SIZE;

/// Advice for a source whose WAL segments have another size than ours.
pub const RESIZE_SEGMENTS: &str = "stop its server cleanly, run `pg_resetwal --wal-segsize=16 DATA_DIRECTORY` (its standbys must be made anew then), and import it or a new backup of it";

/// A data directory of a server that was shut down cleanly.
#[derive(Clone, PartialEq, Debug)]
pub struct DataDirectory {
    pub dir: PathBuf,
    pub major: Major,
    /// pg_control as it is imported: on Postgres timeline 1, the only one that our WAL knows.
    pub control: ControlFile,
    /// End of the server's own WAL. No page may be newer.
    pub end_lsn: Lsn,
    /// Start of the last record in the server's WAL, which is the shutdown checkpoint.
    pub prev_record_lsn: Lsn,
    /// Start of the branch's WAL: the first segment that has none of the server's, which may be of another Postgres timeline.
    pub start_lsn: Lsn,
    /// The bytes of pg_control. They change if a server is started meanwhile.
    control_bytes: Vec<u8>,
}

/// The error for a source that cannot be imported, with the reason and what to do about it.
pub fn refuse(dir: &Path, why: impl Into<String>, way_out: impl Into<String>) -> Error {
    Error::NotImportable { what: dir.to_path_buf(), why: why.into(), way_out: way_out.into() }
}

impl DataDirectory {
    /// Opens a directory. Refuses one that is no data directory, is in use, is of an unsupported version, or was not shut down
    /// cleanly.
    pub fn open(dir: &Path) -> Result<DataDirectory> {
        check(dir)?;
        let (control_bytes, control) = read_control(dir)?;
        check_state(dir, &control)?;
        check_transaction_status(dir, &control.checkpoint_copy)?;
        let prev_record_lsn = Lsn(control.checkpoint.get());
        let end_lsn = checkpoint_end(dir, &control, prev_record_lsn)?;
        let start_lsn = Lsn(end_lsn.0 - 1).segment_start() + WAL_SEGMENT_SIZE;
        let mut ours = control;
        ours.checkpoint_copy.timeline = U32::new(1);
        ours.checkpoint_copy.previous_timeline = U32::new(1);
        let major = control.major()?;
        Ok(DataDirectory { dir: dir.to_path_buf(), major, control: ours, end_lsn, prev_record_lsn, start_lsn, control_bytes })
    }

    pub fn system_id(&self) -> u64 {
        self.control.system_id.get()
    }

    pub(crate) fn checksums(&self) -> Checksums {
        if self.control.data_checksum_version.get() == 0 { Checksums::Off } else { Checksums::On }
    }

    /// Checks that no server was started on the directory since it was opened. So everything that was read is of one moment.
    pub(crate) fn check_unchanged(&self) -> Result<()> {
        check_not_running(&self.dir)?;
        if read_control(&self.dir)?.0 == self.control_bytes {
            return Ok(());
        }
        Err(refuse(&self.dir, "a server was started on it while it was read", "stop that server, and import again"))
    }
}

/// Whether the directory was left by a base backup that no server has brought to consistency yet.
pub fn is_unrecovered_backup(dir: &Path) -> bool {
    dir.join("backup_label").is_file()
}

/// The tablespaces that a base backup has beside it, from lines `OID LOCATION` in its tablespace_map (do_pg_backup_start,
/// xlog.c).
pub fn tablespaces_of_map(dir: &Path) -> Result<Vec<Oid>> {
    let path = dir.join("tablespace_map");
    let text = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read.at("read", &path)?,
    };
    let text = String::from_utf8_lossy(&text);
    Ok(text.lines().filter_map(|line| line.split_once(' ')?.0.parse().ok()).collect())
}

/// Checks that the directory contains its tablespaces. If somebody unpacked a base.tar by hand, it has no links to them, only
/// their map. The locations in the map may be those of the live server, which has gone on since the backup, so nothing is taken
/// from there.
pub fn check_tablespaces(dir: &Path) -> Result<()> {
    for oid in tablespaces_of_map(dir)? {
        let place = dir.join("pg_tblspc").join(oid.to_string());
        if !place.is_dir() {
            let why = format!("tablespace {oid}, which its tablespace_map names, is not in it");
            let way_out = format!(
                "unpack {oid}.tar of the same backup into {}, or import the tars as `pg_basebackup -Ft` wrote them",
                place.display()
            );
            return Err(refuse(dir, why, way_out));
        }
    }
    Ok(())
}

/// Checks what must be true of any directory, whether its server was shut down or not.
pub fn check(dir: &Path) -> Result<()> {
    check_version(dir)?;
    check_whole(dir)?;
    check_not_running(dir)?;
    read_control(dir).map(drop)
}

/// Refuses what has only part of the pages: an incremental backup, and the data directory of an Ironpage endpoint or a copy of one.
pub fn check_whole(dir: &Path) -> Result<()> {
    // See build_backup_content, xlogbackup.c.
    let label = fs::read(dir.join("backup_label")).unwrap_or_default();
    if label.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"INCREMENTAL FROM LSN: ")) {
        let way_out = "join it with the earlier backups by pg_combinebackup, and import the result";
        return Err(refuse(dir, "it is an incremental backup", way_out));
    }
    if !dir.join(CACHE_NOTE_FILE).exists() {
        return Ok(());
    }
    Err(refuse(
        dir,
        "it is the data directory of an Ironpage endpoint, which holds only part of the pages",
        "to copy the endpoint's branch, use `ironpage branch create`; for another cluster, import what `ironpage export` writes",
    ))
}

fn check_version(dir: &Path) -> Result<()> {
    if !dir.is_dir() {
        return Err(refuse(
            dir,
            "there is no such directory",
            "name a data directory of Postgres, a tar of one, or postgres://...",
        ));
    }
    let version = match fs::read_to_string(dir.join("PG_VERSION")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let why = "it has no file PG_VERSION, so it is no data directory of Postgres";
            return Err(refuse(dir, why, "`SHOW data_directory` on the server names the right one"));
        }
        read => read.at("read", &dir.join("PG_VERSION"))?,
    };
    let way_out = "upgrade it with pg_upgrade, or copy its data with pg_dump and psql into an endpoint";
    version.parse::<Major>().map(drop).map_err(|error| refuse(dir, error.to_string(), way_out))
}

/// The version of Postgres that a data directory belongs to.
pub fn major_of(dir: &Path) -> Result<Major> {
    Ok(read_control(dir)?.1.major()?)
}

fn check_not_running(dir: &Path) -> Result<()> {
    let path = dir.join("postmaster.pid");
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.at("read", &path)?,
    };
    let pid = text.lines().next().unwrap_or_default().trim();
    let alive = pid.parse::<i32>().is_ok_and(|pid| pid > 0 && Path::new("/proc").join(pid.to_string()).is_dir());
    let way_out = format!(
        "stop it with `pg_ctl stop -m fast -D {}`, or import over replication: `ironpage import postgres://...`",
        dir.display()
    );
    if alive {
        return Err(refuse(dir, format!("a server runs on it (pid {pid})"), way_out));
    }
    let way_out = format!("start the server once, then {way_out}");
    Err(refuse(dir, format!("its postmaster.pid names process {pid}, which is gone: the server was killed"), way_out))
}

/// Reads pg_control, and returns its bytes too. Refuses it unless it is of a supported Postgres whose pages and WAL are laid out
/// like ours.
pub fn read_control(dir: &Path) -> Result<(Vec<u8>, ControlFile)> {
    let path = dir.join("global/pg_control");
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(refuse(dir, "it has no global/pg_control, so it is incomplete", "copy it again, or take a new backup"));
        }
        read => read.at("read", &path)?,
    };
    let control = ControlFile::read(&bytes).map_err(|error| {
        let way_out = match error {
            ControlError::WalSegmentSize(_) => RESIZE_SEGMENTS,
            ControlError::Unsupported { .. } => "copy its data with pg_dump and psql into an endpoint",
            ControlError::Version { .. } => "upgrade it with pg_upgrade, or copy its data with pg_dump and psql into an endpoint",
            _ => "restore a backup of it",
        };
        refuse(dir, error.to_string(), way_out)
    })?;
    Ok((bytes, control))
}

fn check_state(dir: &Path, control: &ControlFile) -> Result<()> {
    let (why, way_out) = match control.state.get() {
        state::SHUTDOWNED => return Ok(()),
        state::SHUTDOWNED_IN_RECOVERY | state::IN_ARCHIVE_RECOVERY => (
            "it belongs to a standby",
            "promote the standby and stop it, or import from it or its primary over replication: `ironpage import postgres://...`",
        ),
        // A server that recovers a backup renames its label (StartupXLOG, xlog.c).
        _ if dir.join("backup_manifest").exists() && !dir.join("backup_label.old").exists() => (
            "it was not shut down cleanly, and looks like a base backup that has lost its backup_label",
            "put that file back, or take a new backup. Do not start a server on a backup without its label: that corrupts the data",
        ),
        _ => (
            "its server was not shut down cleanly",
            "start the server, let it recover, and stop it with `pg_ctl stop -m fast`. But if this was copied from a running server \
             and has no backup_label, take a new backup: a start would corrupt the data",
        ),
    };
    Err(refuse(dir, why, way_out))
}

/// Postgres does not start without the partly used pages of pg_xact and pg_multixact/offsets (TrimCLOG, TrimMultiXact). Earlier
/// files may be missing with good reason, after pg_resetwal or pg_upgrade.
fn check_transaction_status(dir: &Path, checkpoint: &CheckPoint) -> Result<()> {
    let page_size = PAGE_SIZE as u32;
    let (xid, multi) = (checkpoint.next_xid.get() as u32, checkpoint.next_multi.get());
    for (slru, next, per_page) in [(SlruKind::Clog, xid, page_size * 4), (SlruKind::MultiOffsets, multi, page_size / 4)] {
        let page = next / per_page;
        let name = format!("{}/{:04X}", slru.directory(), page / SLRU_PAGES_PER_SEGMENT);
        let length = match fs::metadata(dir.join(&name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            found => found.at("look at", &dir.join(&name))?.len(),
        };
        if next % per_page != 0 && length < u64::from((page % SLRU_PAGES_PER_SEGMENT + 1) * page_size) {
            return Err(refuse(dir, format!("{name} is missing or too short"), "bring the file back, or restore a backup"));
        }
    }
    Ok(())
}

/// The end of the shutdown checkpoint. Its record must be the one that pg_control names.
fn checkpoint_end(dir: &Path, control: &ControlFile, start: Lsn) -> Result<Lsn> {
    let damaged = |why: String| refuse(dir, why, "start its server and stop it cleanly; if that fails, restore a backup");
    let timeline = control.checkpoint_copy.timeline.get();
    let mut stream = WalStream::new(start, Verify::Crc).with_system_id(control.system_id.get());
    let from = stream.position();
    let wal = read_wal(dir, timeline, from)?;
    stream.feed(from, &wal).map_err(|error| damaged(format!("its last checkpoint is damaged: {error}")))?;
    let record = match stream.next_record().map_err(|error| damaged(format!("its last checkpoint is damaged: {error}")))? {
        Next::Record(record) => record,
        _ => return Err(damaged(format!("its last checkpoint, at {start}, is not in its WAL"))),
    };
    let decoded = DecodedRecord::decode(record.bytes).map_err(|error| damaged(format!("its last checkpoint: {error}")))?;
    let is_shutdown = decoded.rmgr() == Some(Rmgr::Xlog) && decoded.rmgr_info() == xlog::CHECKPOINT_SHUTDOWN;
    if !is_shutdown || CheckPoint::read(decoded.main_data) != Some(control.checkpoint_copy) {
        return Err(damaged(format!("the record at {start} is not the shutdown checkpoint that pg_control speaks of")));
    }
    Ok(record.end)
}

/// Reads enough WAL for a checkpoint, from `from` on, and changes its page headers to Postgres timeline 1.
fn read_wal(dir: &Path, timeline: u32, from: Lsn) -> Result<Vec<u8>> {
    let mut wal = Vec::new();
    while (wal.len() as u64) < CHECKPOINT_BYTES_MAX {
        let at = from + wal.len() as u64;
        let name = at.segment_file_name();
        let name = format!("{timeline:08X}{}", name.get(8..).unwrap_or_default());
        let path = dir.join("pg_wal").join(name);
        let mut file = match File::open(&path) {
            // The record may end in this segment, the last one.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !wal.is_empty() => break,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let why = format!("{}, which has its last checkpoint, is missing", path.display());
                return Err(refuse(dir, why, "bring the file back, or restore a backup"));
            }
            opened => opened.at("open", &path)?,
        };
        file.seek(SeekFrom::Start(at.segment_offset())).at("read", &path)?;
        let wanted = (CHECKPOINT_BYTES_MAX - wal.len() as u64).min(WAL_SEGMENT_SIZE - at.segment_offset());
        let got = file.take(wanted).read_to_end(&mut wal).at("read", &path)?;
        if (got as u64) < wanted {
            break;
        }
    }
    as_timeline_1(&mut wal, from, timeline);
    Ok(wal)
}

/// Changes the page headers of some WAL to Postgres timeline 1, the only one that our WAL knows. The WAL starts at `from`, and
/// comes from a file of `timeline`. If a server was promoted in a segment, the segment begins with pages of earlier timelines.
pub fn as_timeline_1(wal: &mut [u8], from: Lsn, timeline: u32) {
    let first_page = (WAL_PAGE_SIZE - from.page_offset()) % WAL_PAGE_SIZE;
    for page in wal.get_mut(first_page as usize..).unwrap_or_default().chunks_mut(WAL_PAGE_SIZE as usize) {
        // xlp_tli (XLogPageHeaderData, access/xlog_internal.h).
        if let Some(field) = page.get_mut(4..).and_then(|rest| rest.first_chunk_mut())
            && (1..=timeline).contains(&u32::from_le_bytes(*field))
        {
            *field = 1u32.to_le_bytes();
        }
    }
}

/// The programs of the source's version. An import never changes the version of the data.
pub fn programs_for(source: &Path, major: Major, any: &Programs) -> Result<Programs> {
    any.for_major(major).map_err(|error| match error {
        EndpointError::Missing { what, way_out } => {
            refuse(source, format!("it is of Postgres {major}, and {what} is missing"), way_out)
        }
        other => other.into(),
    })
}
