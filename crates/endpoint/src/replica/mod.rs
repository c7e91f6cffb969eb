//! A read replica: stock Postgres as a hot standby that follows its branch (docs/decisions/0064).
//!
//! It starts at the pageserver's newest LSN, and `running` finds the transactions that are open there. Its WAL receiver connects to
//! `sender`, which speaks `protocol` and passes on the WAL of `source`. `lease` tells the pageserver the replica's `progress`.

mod lease;
mod progress;
mod protocol;
mod running;
mod sender;
mod source;
mod watch;

use crate::basebackup;
use crate::error::Result;
use crate::paths::DataDir;
use crate::place::Place;
use crate::programs::Programs;
use crate::specification::{Source, Specification};
use crate::ticket::{Mode, Ticket};
use crate::wal::FirstSegment;
use crate::{control, library, readonly, settings};
use ironpage_layout::Lsn;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::postgres::wal::standby::{self, RUNNING_MAX, Start};
use lease::Lease;
pub use progress::{Lag, Progress};
use sender::Sender;
use std::sync::Arc;

/// The threads that give a replica's Postgres its WAL and renew its lease. They end when this is dropped.
pub struct Feed {
    pub start_lsn: Lsn,
    /// Why Postgres will not accept connections at once.
    pub wait_reason: Option<String>,
    pub progress: Arc<Progress>,
    lease: Lease,
    _sender: Sender,
}

impl Feed {
    /// Why there is no point in going on with this Postgres.
    pub fn stop_reason(&self) -> Option<&'static str> {
        let reasons = [
            (self.progress.is_stuck(), "it cannot store or read the next WAL, and a new start begins after that"),
            (self.progress.is_stale_unseen(), "it may be over a minute behind, and cannot report that to the pageserver"),
        ];
        self.lease.why_lost().or(reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason)))
    }
}

/// The arguments of [`prepare`].
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub source: &'a Source,
    pub specification: &'a Specification,
    pub programs: &'a Programs,
    pub place: &'a Place,
    /// Settings that the configuration leaves out.
    pub reset: &'a [String],
    /// The replica starts here or later.
    pub least_lsn: Lsn,
}

/// Makes the data directory. Also returns the settings for the command line, where nothing overrides them.
pub fn prepare(request: Request<'_>, data_dir: &DataDir) -> Result<(Feed, Vec<(&'static str, String)>)> {
    let Request { source, specification, programs, place, reset, least_lsn } = request;
    let system_id = place.branch.system_id;
    data_dir.create()?;
    basebackup::create_tree(data_dir, programs.major)?;
    let fetch = || basebackup::fetch_latest(&specification.present_pageserver(), place.identity(), least_lsn, data_dir);
    let received = library::install_beside(specification, programs, fetch)?;
    let (lsn, stored) = (received.lsn, ControlFile::read(&received.control)?);
    let (files, mut settings) = readonly::configure(
        specification,
        data_dir,
        &received,
        |name| settings::is_of_a_machine(name) && !settings::is_of_queries(name),
        reset,
    )?;
    settings.extend([
        ("primary_conninfo", sender::CONNECTION_STRING.into()),
        ("primary_slot_name", String::new()),
        ("wal_receiver_create_temp_slot", "off".into()),
        ("wal_receiver_status_interval", "1".into()),
        ("wal_retrieve_retry_interval", "200".into()),
        // It would look for the very pages that replay skips.
        ("recovery_prefetch", "off".into()),
    ]);

    let running = running::find(&data_dir.path, &received, &stored, place.branch.start_lsn)?;
    let wait_reason = (running.len() > RUNNING_MAX).then(|| {
        format!(
            "more than {RUNNING_MAX} transactions and subtransactions are open, and the replica waits until they end. If their \
             primary has crashed, its next start ends them"
        )
    });
    let has_feedback = files.setting("hot_standby_feedback")?.is_some_and(|value| settings::is_on(&value));
    let xmin = has_feedback.then(|| running::full_xmin(&running, stored.checkpoint_copy.next_xid.get()));
    let progress = Arc::new(Progress::new(lsn, xmin));
    let (lease, head) = Lease::take(source, specification, place, &progress)?;

    let start = Start { lsn, prev: received.prev_record_lsn, running: &running };
    let (wal, seam) = standby::fabricate(programs.major, start, &stored.checkpoint_copy, system_id);
    FirstSegment::create(data_dir, wal.start.to_record_end(), Vec::new())?.finish(data_dir, &wal)?;
    // Before `head`, the primary may have removed rows without regard to this replica.
    control::replace(data_dir, &standby::control(&wal, &stored, if has_feedback { head.max(lsn) } else { lsn }))?;
    let wal_source = source::WalSource::new(specification, place, &progress);
    let sender = Sender::start(data_dir, place.identity(), seam, wal_source, &progress)?;
    // The first primary of a branch of a followed server advances the sequences, and its WAL says so.
    Ticket::of_standby(Mode::Replica, lsn, place, false).write(&data_dir.path, &data_dir.owner)?;
    data_dir.hand_over()?;
    Ok((Feed { start_lsn: lsn, wait_reason, progress, lease, _sender: sender }, settings))
}
