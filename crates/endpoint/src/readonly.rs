//! A read-only endpoint: stock Postgres as a hot standby that stays at one LSN.
//!
//! Its data directory looks like that of a primary that shut down at this LSN, and makes Postgres a standby without a
//! primary. So Postgres waits for WAL that never comes, answers reads and refuses writes. It has no term, so it fences
//! nobody and nobody fences it.

use crate::basebackup::{self, Received};
use crate::branch_files::BranchFiles;
use crate::control;
use crate::error::Result;
use crate::library;
use crate::paths::DataDir;
use crate::place::Place;
use crate::postgres;
use crate::programs::Programs;
use crate::settings;
use crate::specification::Specification;
use crate::ticket::{Mode, Ticket};
use crate::wal::FirstSegment;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::{Lsn, Major, Term};
use zerocopy::little_endian::I32;

/// The file that makes Postgres a standby (STANDBY_SIGNAL_FILE, access/xlog.h).
const STANDBY_SIGNAL: &str = "standby.signal";
/// WAL_LEVEL_REPLICA (access/xlog.h).
const WAL_LEVEL_REPLICA: i32 = 1;
/// Smallest max_prepared_transactions. Existing prepared transactions must have room.
const PREPARED_MIN: i32 = 64;

/// What a start needs beside its data directory.
pub struct Prepared {
    /// Settings for the command line, where nothing overrides them.
    pub settings: Vec<(&'static str, String)>,
}

/// Makes the data directory of a start on a snapshot, whose configuration leaves out the settings `reset`.
pub fn prepare(
    specification: &Specification,
    programs: &Programs,
    place: &Place,
    data_dir: &DataDir,
    reset: &[String],
) -> Result<Prepared> {
    let (lsn, system_id) = (place.branch.start_lsn, place.branch.system_id);
    data_dir.create()?;
    basebackup::create_tree(data_dir, programs.major)?;
    let fetch = || basebackup::fetch(&specification.present_pageserver(), place.identity(), Term(0), lsn, data_dir);
    let received = library::install_beside(specification, programs, fetch)?;
    let (received, prepared_max) = without_requirements(received)?;
    let segment = FirstSegment::create(data_dir, lsn, blank_page(programs.major, lsn, system_id))?;
    control::write(data_dir, &received, lsn, system_id, segment)?;
    let (_, mut settings) = configure(specification, data_dir, &received, settings::is_of_a_machine, reset)?;
    settings.extend([
        ("primary_conninfo", String::new()),
        // Postgres logs a line whenever it looks for new WAL, and there never is any.
        ("wal_retrieve_retry_interval", i32::MAX.to_string()),
        ("max_prepared_transactions", prepared_max.max(PREPARED_MIN).to_string()),
    ]);
    let followed = place.is_as_followed(&specification.api(), &data_dir.path)?;
    Ticket::of_standby(Mode::ReadOnly, lsn, place, followed).write(&data_dir.path, &data_dir.owner)?;
    data_dir.hand_over()?;
    Ok(Prepared { settings })
}

/// A standby refuses to replay WAL of a primary with larger limits than its own (CheckRequiredParameterValues,
/// xlogrecovery.c). This one replays none, so it needs no such limits, except room for the prepared transactions.
fn without_requirements(received: Received) -> Result<(Received, i32)> {
    let mut control = ControlFile::read(&received.control)?;
    let prepared_max = control.max_prepared_xacts.get();
    control.wal_level = I32::new(WAL_LEVEL_REPLICA);
    for limit in [
        &mut control.max_connections,
        &mut control.max_worker_processes,
        &mut control.max_wal_senders,
        &mut control.max_locks_per_xact,
    ] {
        *limit = I32::ZERO;
    }
    Ok((Received { control: control.to_bytes().to_vec(), ..received }, prepared_max))
}

/// Returns the WAL page that will contain the checkpoint's record, without the records before it. Nothing reads those,
/// so no safekeeper is needed.
fn blank_page(major: Major, lsn: Lsn, system_id: u64) -> Vec<u8> {
    ironpage_storage_client::wal::blank(major, lsn.page_start(), lsn, system_id)
}

/// Writes the files that make Postgres a hot standby. Returns the branch's files, and the settings that every standby has.
pub(crate) fn configure<'a>(
    specification: &Specification,
    data_dir: &'a DataDir,
    received: &Received,
    is_not_inherited: impl Fn(&str) -> bool,
    reset: &[String],
) -> Result<(BranchFiles<'a>, Vec<(&'static str, String)>)> {
    received.forks.write(data_dir)?;
    data_dir.owner.create_file(&data_dir.path.join(STANDBY_SIGNAL))?;
    let mut files = BranchFiles::new(data_dir, received.files.clone());
    postgres::write_defaults(&mut files, data_dir)?;
    files.create_included_dirs()?;
    files.leave_out_settings(is_not_inherited)?;
    files.add_own_settings(&specification.paths)?;
    files.leave_out_settings(|name| settings::is_among(name, reset))?;
    let mut settings = postgres::settings_beside(&files, received)?;
    settings.extend([
        ("hot_standby", "on".to_string()),
        ("recovery_target_timeline", "current".into()),
        // Tablespaces are directories inside the endpoint; a standby checks for links otherwise
        // (CheckTablespaceDirectory, xlogrecovery.c).
        ("allow_in_place_tablespaces", "on".into()),
    ]);
    let empty = [
        "restore_command",
        "recovery_target",
        "recovery_target_lsn",
        "recovery_target_name",
        "recovery_target_time",
        "recovery_target_xid",
    ];
    settings.extend(empty.map(|name| (name, String::new())));
    Ok((files, settings))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::postgres::control::CheckPoint;
    use ironpage_layout::postgres::wal::checkpoint::CheckpointWal;
    use zerocopy::FromZeros;

    #[test]
    fn a_checkpoint_can_stand_behind_a_blank_page_wherever_a_record_ends() {
        // On a page boundary, in the first page of a segment, in others, with too little room left for the record.
        for lsn in [0x200_0000, 0x200_0030, 0x200_2000, 0x200_2020, 0x200_3FF8, 0x2FF_FFF8].map(Lsn) {
            let (checkpoint, page) = (CheckPoint::new_zeroed(), blank_page(Major::OLDEST, lsn, 7));
            CheckpointWal::fabricate(Major::OLDEST, lsn, Lsn(lsn.0 - 100), &checkpoint, 7, &page)
                .unwrap_or_else(|error| panic!("{lsn}: {error}"));
        }
    }
}
