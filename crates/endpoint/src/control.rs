//! pg_control and the WAL of a fresh data directory: it looks as if Postgres had shut down cleanly at X.

use crate::basebackup::Received;
use crate::error::{AtPath, Error, Result};
use crate::files;
use crate::paths::DataDir;
use crate::wal::FirstSegment;
use ironpage_layout::Lsn;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::postgres::wal::checkpoint::CheckpointWal;
use std::io::Write;
use std::time::{SystemTime, UNIX_EPOCH};
use zerocopy::little_endian::I64;

const PATH: &str = "global/pg_control";
/// PG_CONTROL_FILE_SIZE (catalog/pg_control.h).
const FILE_BYTES: u64 = 8192;

/// Writes pg_control, and a shutdown checkpoint at `lsn`, which is a record's end and the start of `segment`.
pub fn write(data_dir: &DataDir, received: &Received, lsn: Lsn, system_id: u64, segment: FirstSegment) -> Result<()> {
    let control = ControlFile::read(&received.control)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64;
    let mut checkpoint = control.checkpoint_copy;
    checkpoint.time = I64::new(now);
    checkpoint.full_page_writes = 0;
    let prefix = segment.last_page();
    let fabricated = CheckpointWal::fabricate(control.major()?, lsn, received.prev_record_lsn, &checkpoint, system_id, prefix)
        .map_err(|error| Error::Endpoint(format!("cannot start at {lsn}: {error}")))?;
    segment.finish(data_dir, &fabricated)?;
    replace(data_dir, &fabricated.control(&control))
}

pub fn read(data_dir: &DataDir) -> Result<ControlFile> {
    let path = data_dir.path.join(PATH);
    Ok(ControlFile::read(&files::read_untrusted(&path, FILE_BYTES).at("read", &path)?)?)
}

/// Writes pg_control of a data directory that no server uses yet.
pub fn replace(data_dir: &DataDir, control: &ControlFile) -> Result<()> {
    let path = data_dir.path.join(PATH);
    let new = path.with_extension("new");
    data_dir.owner.create_file(&new)?.write_all(&control.to_file()).at("write", &new)?;
    std::fs::rename(&new, &path).at("replace", &path)
}
