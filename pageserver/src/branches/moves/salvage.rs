//! Lets a branch go on after the operator has abandoned the safekeepers that were its majority (docs/decisions/0030).

use super::{Branches, assignment_of};
use crate::branches::create::{Steps, unchanged};
use crate::branches::past::formers;
use crate::branches::replace::{children_of, hidden_name, successor};
use crate::branches::{BranchError, micros, now_us};
use crate::metadata::{BranchKind, BranchRecord, Record, Replacement, State, archived};
use crate::receiver::Tail;
use crate::timeline::{At, Keepers, Timeline, TimelineError};
use ironpage_consensus::mover;
use ironpage_daemon::warn;
use ironpage_io::time::{now, sleep};
use ironpage_layout::Lsn;
use ironpage_layout::members::Roster;
use std::rc::Rc;
use std::time::Duration;

/// How long ingest may stand still before the attempt is given up for the time being.
const INGEST_STALL_MAX: Duration = Duration::from_secs(10);
const LOOK_PAUSE: Duration = Duration::from_millis(50);

impl Branches {
    /// Takes one step after which the branch has a majority again, or no safekeepers. The error says what is in the way.
    pub(super) async fn salvage(&self, branch: &Rc<BranchRecord>, roster: &Roster) -> Result<(), String> {
        let in_words = |error: BranchError| error.to_string();
        let timeline = self.timeline(branch).map_err(in_words)?;
        let contents = self.list_bucket(branch.tenant).await.map_err(in_words)?;
        let remains = self.remains(branch, &timeline, roster.abandoned, contents.as_ref()).await.map_err(in_words)?;
        if let Some(node) = remains.silent.first() {
            return Err(format!("safekeeper {node} may have its last commits, and does not answer: start it, or abandon it too"));
        }
        let (name, id) = (&branch.name, branch.timeline);
        let tail = remains.survivor.and_then(|(node, report)| {
            Some(Tail { address: self.pool().address(node)?, term: report.accepted, end: report.end.lsn })
        });
        // The rest may create a slot.
        let ingested = ingest_the_rest(&timeline, remains.reachable, tail).await;
        // If ingest has stopped, a new timeline would lack the rest.
        if let Some((survivor, report)) = remains.survivor
            && (timeline.stopped().is_some() || !has_slots(&timeline).await)
        {
            let end = report.end.lsn;
            self.record(branch, mover::forced(&assignment_of(branch)?, survivor, remains.others, remains.term)).await?;
            warn!("branch '{name}' ({id}) has lost its majority, and goes on with the WAL of safekeeper {survivor}, up to {end}");
            return Ok(());
        }
        ingested?;
        let end = self.continue_on_new_timeline(branch, &timeline).await.map_err(in_words)?;
        warn!("branch '{name}' ({id}) has lost its majority, and goes on as a new timeline from {end}");
        Ok(())
    }

    /// Makes the timeline an archive, and gives its name to a new one that begins at its head. Returns that head.
    async fn continue_on_new_timeline(&self, old: &Rc<BranchRecord>, timeline: &Rc<Timeline>) -> Result<Lsn, BranchError> {
        let point = self.timelines().branch_point(timeline, Keepers::default(), At::Head).await?;
        // An archive gets no WAL after a restart, so its files must have everything.
        timeline.store().flush().await.map_err(TimelineError::from)?;
        let steps = Steps { journalled: || (), made: || () };
        let made = self.make_at(old, point, (hidden_name(old), BranchKind::Branch), &steps).await?;
        let until_us = self.end_of(old).await;
        let switch = |state: &State| {
            let old = unchanged(state, old)?;
            let kind = if old.kind == BranchKind::Backup { old.kind } else { BranchKind::Branch };
            let new = BranchRecord { kind, ..successor(&made, &old, formers(state, &old, until_us, Replacement::Restore)) };
            let history = state.tenant(old.tenant).map(|tenant| tenant.history()).unwrap_or_default();
            let mut records =
                vec![Record::Branch(archived(&old, now_us().saturating_add(micros(history)))), Record::Branch(new.clone())];
            records.extend(children_of(&new, &old, state, &[]));
            Ok::<_, BranchError>((records, ()))
        };
        if let Err(error) = self.shared.journal.change(switch).await {
            return Err(self.unmade(&made.record, error).await);
        }
        self.start_receiver(made.timeline);
        Ok(made.point.lsn)
    }
}

/// A subscriber may have got commits that are lost, and would skip the new ones at their LSNs. On a new timeline, its slot is gone.
async fn has_slots(timeline: &Timeline) -> bool {
    // The slots of the last look must do if their layer is damaged.
    let _ = timeline.look_at_slots().await;
    timeline.slots().iter().any(|slot| !slot.is_temporary && !slot.position.is_lost)
}

/// Waits until the timeline has all WAL that is kept, or has stopped for good. That is the committed WAL up to `reachable`, and `tail`.
async fn ingest_the_rest(timeline: &Timeline, reachable: Lsn, tail: Option<Tail>) -> Result<(), String> {
    let end = tail.as_ref().map_or(reachable, |tail| tail.end);
    let (mut reached, mut moved_at) = (Lsn::INVALID, now());
    loop {
        let lsn = timeline.store().last_record_lsn().max(timeline.archive_read_to());
        if lsn >= end || timeline.stopped().is_some() {
            return Ok(());
        }
        if lsn > reached {
            (reached, moved_at) = (lsn, now());
        } else if moved_at.elapsed() > INGEST_STALL_MAX {
            return Err(format!("its WAL from {lsn} to {end} exists, but cannot be read at present"));
        }
        timeline.ask_for_tail(tail.clone());
        sleep(LOOK_PAUSE).await;
    }
}
