//! Lets a branch go on after the operator has abandoned the safekeepers that were its majority (docs/decisions/0030).

use super::{Branches, assignment_of};
use crate::branches::create::{Steps, unchanged};
use crate::branches::past::formers;
use crate::branches::replace::{children_of, hidden_name, successor};
use crate::branches::{BranchError, micros, now_us};
use crate::metadata::{BranchKind, BranchRecord, Record, Replacement, State, archived};
use crate::receiver::Tail;
use crate::reconstruct::newest_blob;
use crate::timeline::{At, BranchPoint, Keepers, Stopped, Timeline};
use ironpage_consensus::mover;
use ironpage_daemon::warn;
use ironpage_io::time::{now, sleep};
use ironpage_layout::bucket::Item;
use ironpage_layout::members::Roster;
use ironpage_layout::rel::GLOBAL_TABLESPACE;
use ironpage_layout::{Fork, Key, Lsn, RelTag};
use std::rc::Rc;
use std::time::Duration;

/// How long ingest or the upload of layers may stand still before the attempt is given up for the time being.
const STALL_MAX: Duration = Duration::from_secs(10);
/// How long the upload of the old timeline's WAL may stand still before the branch goes on without it.
const WAL_STALL_MAX: Duration = Duration::from_secs(30);
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// The file that initdb gives pg_subscription: SubscriptionRelationId (catalog/pg_subscription.h).
const PG_SUBSCRIPTION: RelTag = RelTag { tablespace: GLOBAL_TABLESPACE, database: 0, relation: 6100 };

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
        let end = tail.as_ref().map_or(remains.reachable, |tail| tail.end);
        let _kept = KeptTail::set(&timeline, tail);
        // This comes first, because the last WAL may create a slot or a subscription.
        let ingested = ingest_up_to(&timeline, end).await.map_err(|lsn| {
            let pieces = contents.iter().filter(|_| remains.survivor.is_none()).flat_map(|it| it.wal_of(id).into_keys());
            let keys =
                pieces.filter(|piece| (piece.begin..piece.end).contains(&lsn)).map(|it| Item::Wal(id, it).key(branch.tenant));
            let advice = match Vec::from_iter(keys).join(" and ") {
                keys if keys.is_empty() => keys,
                keys => format!(
                    ". If this lasts, the bucket has damage in {keys}: put that back from a copy, or move it away to give up \
                     those commits"
                ),
            };
            format!("its WAL from {lsn} to {end} exists, but cannot be read at present{advice}")
        });
        if let Some((survivor, report)) = remains.survivor
            && !has_slots(&timeline).await
            && !may_subscribe(&timeline).await
        {
            let end = report.end.lsn;
            self.mirrors().accept_end(&timeline);
            self.record(branch, mover::forced(&assignment_of(branch)?, survivor, remains.others, remains.term)).await?;
            warn!("branch '{name}' ({id}) has lost its majority, and goes on with the WAL of safekeeper {survivor}, up to {end}");
            return Ok(());
        }
        ingested?;
        if let Some(Stopped { why, .. }) = timeline.stopped().filter(|_| remains.survivor.is_some()) {
            return Err(format!(
                "it has replication slots or subscriptions, so it needs a new timeline, which would lack the commits that are not \
                 ingested. Repair this, or make a new branch from it and delete it: {why}"
            ));
        }
        let point = self.timelines().branch_point(&timeline, Keepers::default(), At::Head).await;
        let point = point.map_err(|error| in_words(error.into()))?;
        self.upload_layers(&timeline, point.lsn).await?;
        if remains.survivor.is_some() {
            self.upload_last_wal(branch, &timeline).await;
        }
        let end = self.continue_on_new_timeline(branch, point).await.map_err(in_words)?;
        warn!("branch '{name}' ({id}) has lost its majority, and goes on as a new timeline from {end}");
        Ok(())
    }

    /// An archive has no safekeepers. If the bucket lacked its layers, the loss of this disk would take all later commits with it.
    async fn upload_layers(&self, timeline: &Timeline, end: Lsn) -> Result<(), String> {
        timeline.store().flush().await.map_err(|error| error.to_string())?;
        let mirrors = self.mirrors();
        mirrors.upload_now(timeline.tenant());
        wait_while_moving(end, STALL_MAX, || mirrors.uploaded_layers(timeline).unwrap_or(end)).await.map_err(|_| {
            let why = mirrors.holdup(timeline.tenant()).unwrap_or("the upload is still running".into());
            format!("it goes on as a new timeline once the bucket has its last commits: {why}")
        })
    }

    /// Only restores to the last moments need the last WAL, so the branch goes on without it if the survivor's copy is damaged.
    async fn upload_last_wal(&self, branch: &BranchRecord, timeline: &Timeline) {
        let end = timeline.store().last_record_lsn();
        if let Err(lsn) = wait_while_moving(end, WAL_STALL_MAX, || self.mirrors().uploaded_wal(timeline).unwrap_or(end)).await {
            warn!(
                "branch '{}': the bucket lacks the WAL from {lsn} to {end}, so restores to those moments will fail",
                branch.name
            );
        }
    }

    /// Makes the timeline an archive, and gives its name to a new one that begins at `point`. Returns the LSN of that.
    async fn continue_on_new_timeline(&self, old: &Rc<BranchRecord>, point: BranchPoint) -> Result<Lsn, BranchError> {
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

/// A publisher does not send changes again that lost commits have confirmed. On a new timeline, the subscription is disabled.
/// The answer is no only if the catalog is known to be empty. `VACUUM FULL` moves it to another file.
async fn may_subscribe(timeline: &Timeline) -> bool {
    let (store, size) = (timeline.store(), Key::rel_size(PG_SUBSCRIPTION, Fork::Main));
    !newest_blob(store, size, store.last_record_lsn()).await.is_ok_and(|blocks| blocks == Some(0u32.to_le_bytes().into()))
}

/// Takes the tail back when it is dropped, because a survivor serves it only until the next election.
struct KeptTail<'a>(&'a Timeline);

impl KeptTail<'_> {
    fn set(timeline: &Timeline, tail: Option<Tail>) -> KeptTail<'_> {
        timeline.set_tail(tail);
        KeptTail(timeline)
    }
}

impl Drop for KeptTail<'_> {
    fn drop(&mut self) {
        self.0.set_tail(None);
    }
}

/// Waits until the timeline has the WAL up to `end`, or has stopped for good. The error is the position at which it stalls.
async fn ingest_up_to(timeline: &Timeline, end: Lsn) -> Result<(), Lsn> {
    let position = || {
        let lsn =
            if timeline.stopped().is_some() { end } else { timeline.store().last_record_lsn().max(timeline.archive_read_to()) };
        if lsn < end {
            timeline.ask_for_archive();
        }
        lsn
    };
    wait_while_moving(end, STALL_MAX, position).await
}

/// Waits until `position` reaches `end`. The error is the position at which it has stood still for `stall_max`.
async fn wait_while_moving(end: Lsn, stall_max: Duration, position: impl Fn() -> Lsn) -> Result<(), Lsn> {
    let (mut reached, mut moved_at) = (Lsn::INVALID, now());
    loop {
        let lsn = position();
        if lsn >= end {
            return Ok(());
        }
        if lsn > reached {
            (reached, moved_at) = (lsn, now());
        } else if moved_at.elapsed() > stall_max {
            return Err(lsn);
        }
        sleep(LOOK_PAUSE).await;
    }
}
