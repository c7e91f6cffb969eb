//! Starts a read replica at the newest state of its branch.

use super::{End, Supervisor};
use crate::branch_watcher::BranchWatcher;
use crate::error::Result;
use crate::replica::{self, Request};
use crate::state::Phase;
use crate::{log, postgres};
use ironpage_layout::Lsn;
use ironpage_layout::members::Revision;
use std::time::Instant;

/// The extension leaves this file in the data directory if it has met a record that it cannot replay (compute-ext/shim/replay.c).
const RESTART_FILE: &str = "ironpage.restart";

impl Supervisor {
    pub(super) fn replica_round(&mut self) -> Result<End> {
        let began = Instant::now();
        let data_dir = self.endpoint.paths.read_only_data_dir(&self.owner);
        self.keep_last_settings();
        self.remove_other_data_dirs(&data_dir);
        let mut attempts = 0;
        let (place, (feed, settings)) = loop {
            let place = self.find_branch()?;
            place.check_replicable()?;
            self.choose_server(&place)?;
            // Queries never go back in time, and replay never meets the record again that has ended it.
            let least_lsn = self.replayed.filter(|(timeline, _)| *timeline == place.branch.id).map_or(Lsn::INVALID, |it| it.1);
            let (source, specification, programs, reset) = (&self.source, &self.endpoint, &self.programs, &self.reset);
            match replica::prepare(Request { source, specification, programs, place: &place, reset, least_lsn }, &data_dir) {
                Err(error) => self.wait_out(&error, &mut attempts)?,
                Ok(prepared) => break (place, prepared),
            }
        };
        self.state.data_dir = Some(data_dir.path.clone());
        let backed_up = began.elapsed();
        self.endpoint.check_port()?;
        let link = self.monitor.link(&self.endpoint, place.branch.id);
        self.monitor.show_replica(&feed.progress);
        self.wait_reason.clone_from(&feed.wait_reason);
        let child = postgres::start(&self.endpoint, &self.programs, &data_dir, settings, link)?;
        let is_ready = |ready: Instant| {
            let (lsn, all, first) = (feed.start_lsn, (ready - began).as_millis(), backed_up.as_millis());
            let text = format!("ready after {all} ms, as a replica from {lsn} on: base backup {first}, postgres {}", all - first);
            log::write(log::Level::Info, &text);
        };
        // No revision is later than this one, so the watcher tells Postgres of no safekeepers.
        let watcher = BranchWatcher::start(&self.endpoint, &self.source, &place, &data_dir, Revision(u64::MAX));
        let end = self.watch(child, &data_dir, is_ready, || watcher.stop_reason().or_else(|| feed.stop_reason()))?;
        self.replayed = Some((place.branch.id, feed.progress.sent()));
        // Only progress excuses a crash, because Postgres may belong to an untrusted user.
        let is_planned = feed.progress.sent() > feed.start_lsn && data_dir.path.join(RESTART_FILE).symlink_metadata().is_ok();
        if matches!(end, End::Crashed { .. }) && is_planned {
            self.say(Phase::Starting, "restarting after a change that a replica cannot replay");
            return Ok(End::Replaced);
        }
        Ok(end)
    }
}
