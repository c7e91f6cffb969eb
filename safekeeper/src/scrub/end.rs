//! Refuses to load a timeline whose WAL seems to end at commit_lsn only because a part of the disk has become zeros.
//!
//! After a crash, a load takes the first zeros after commit_lsn for the end of the WAL. If these zeros begin before commit_lsn, no
//! torn write has left them, and they may have replaced acknowledged WAL too. With this copy and one that lags, an election would
//! then drop commits. A peer cannot say how much was acknowledged here, so nothing repairs this.

use super::{Extent, records};
use crate::control::Control;
use crate::error::{Error, Result, replaced};
use crate::wal::reader::Reader;
use ironpage_io::IoError;
use ironpage_layout::Lsn;
use std::path::Path;

/// Records are aligned to this, so these bytes lie in one sector.
const WORD_BYTES: u64 = 8;

/// Call this before the scan, which clears everything after the end that it finds.
pub async fn check_end(dir: &Path, control: &Control) -> Result<()> {
    let end = control.state.commit_lsn;
    // After the end of a segment, the WAL goes on in another file.
    if end <= control.properties.start_lsn || end.segment_offset() < WORD_BYTES {
        return Ok(());
    }
    let (mut reader, last_word) = (Reader::new(dir), Lsn(end.0 - WORD_BYTES));
    let around = match reader.read_if_there(last_word, 2 * WORD_BYTES as usize).await {
        Err(Error::Io(IoError::UnexpectedEof { .. })) => None,
        read => read?,
    };
    // The load reports a missing or cut segment.
    if !around.is_some_and(|bytes| bytes.iter().all(|byte| *byte == 0)) {
        return Ok(());
    }
    // An intact record may end with zeros too.
    let (extent, page) = (Extent::on_disk(dir, control).await?, last_word.page_start()..end);
    if end <= extent.begin || records::check_part(&mut reader, &extent, page.clone()).await.is_ok() {
        return Ok(());
    }
    // A single read may have gone wrong.
    let Err(fault) = records::check_part(&mut reader, &extent, page).await else { return Ok(()) };
    let why = format!(
        "the last committed WAL is damaged {fault}. It ends with zeros at {end}, so acknowledged WAL after it may be lost, and this \
         copy takes part in no election. Start all other safekeepers, and run `ironpage scrub`. If this stays, {}",
        replaced(None)
    );
    Err(Error::DamagedWal { timeline: control.properties.timeline, dir: dir.to_path_buf(), why })
}
