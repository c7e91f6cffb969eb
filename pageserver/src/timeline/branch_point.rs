//! Finds the point at which a branch begins.
//!
//! A branch begins at the end of a record, X. Its ancestor's store has every page as of X, but pg_control only at marks (see
//! `ironpage_layout::history`). So the branch comes off at the last mark at or before X, and the records in between are ingested
//! into it again. These are a few hundred kilobytes at most.

use super::forgotten::Forgotten;
use super::history::AtTime;
use super::{Timeline, TimelineError, Timelines, WaitError};
use crate::metadata::BranchRecord;
use crate::receiver::{Position, WalSource, acknowledged_at_most, positions_or};
use crate::store::Pin;
use ironpage_daemon::cli::Address;
use ironpage_io::time::{now, wall_clock};
use ironpage_layout::history::{History, bucket_of};
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use ironpage_layout::{Key, Lsn, Term, TimelineId, Value};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

/// How long the safekeepers may take to find out whether WAL that may have been acknowledged is committed. Without a primary,
/// they begin after 0.3 s, and need one or two rounds of questions (LEADER_SILENCE and ANSWER_MAX there).
const ACKNOWLEDGED_WAIT: Duration = Duration::from_secs(6);
/// How long to wait for ingest before the safekeepers are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// How long WAL that an endpoint has written, but not flushed, may take to arrive (complete_written_wal,
/// compute-ext/shim/janitor.c), and how far ahead it may be: a record can have a gigabyte.
const WRITTEN_WAIT: Duration = Duration::from_secs(2);
const WRITTEN_AHEAD_MAX: u64 = 1 << 30;
/// How long it may take to ingest committed WAL.
pub const COMMITTED_WAIT: Duration = Duration::from_secs(10);

/// The moment at which a branch is wanted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum At {
    /// After everything that was acknowledged before the request.
    Head,
    /// At the last record end that is not beyond this.
    Lsn(Lsn),
    /// Just before the first commit that is later than this: microseconds since 2000-01-01 UTC, as Postgres counts.
    Time(i64),
}

/// The point at which a branch begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BranchPoint {
    /// The timeline from which the branch comes off: the requested parent, or the parent's ancestor that has this LSN.
    pub ancestor: TimelineId,
    /// A record end. The branch's start.
    pub lsn: Lsn,
    /// Start of the record that ends at `lsn`.
    pub prev_record_lsn: Lsn,
    /// The branch reads the ancestor's store up to here. The records between here and `lsn` are ingested into the branch again.
    pub mark: Lsn,
    /// Start of the record that ends at `mark`.
    pub mark_prev_record_lsn: Lsn,
    /// The LSN in the request, if it had one. If that is not the end of a record, `lsn` is lower.
    pub requested: Option<Lsn>,
    /// Keeps the mark readable until the branch has a pin of its own.
    pub pin: Rc<Pin>,
}

impl BranchPoint {
    /// Whether the request named another LSN.
    pub fn is_rounded(&self) -> bool {
        self.requested.is_some_and(|requested| requested != self.lsn)
    }
}

/// The safekeepers, and what the metadata says about a branch.
#[derive(Clone, Default)]
pub struct Keepers {
    /// Those that may keep the branch. `None` if it never gets WAL.
    pub members: Option<Vec<Address>>,
    /// How many of them have every acknowledged commit between them.
    pub majority: usize,
    /// Those that may have WAL of the branch's ancestors.
    pub all: Rc<[Address]>,
    /// Whether some safekeepers were given the branch, according to the metadata.
    pub have_branch: bool,
    /// Whether the branch follows a server. Then the safekeepers only have the WAL that came from that server, and nobody asks it
    /// how much more there is.
    pub follow: bool,
}

/// What the safekeepers know about commits.
#[derive(Clone, Copy, Debug)]
struct Acknowledged {
    /// No acknowledged commit lies beyond this.
    acknowledged: Lsn,
    /// Everything before this is committed, whether it was acknowledged or not.
    committed: Lsn,
}

impl Timeline {
    fn unsettled(&self, seen: &Acknowledged) -> TimelineError {
        let why = format!(
            "a commit between {} and {} may have been acknowledged, and the safekeepers cannot find out; start an endpoint of \
             the branch, which settles it, or start the safekeepers that are down, or name an LSN up to {}",
            seen.committed, seen.acknowledged, seen.committed
        );
        TimelineError::Unavailable { timeline: self.id(), why }
    }
}

impl Timelines {
    /// Waits until everything that was acknowledged before the call is ingested, and returns how far ingest is then. A timeline
    /// that nobody ever wrote to ends where it is.
    ///
    /// Fails if nobody can tell what was acknowledged. This happens if too few safekeepers answer. It also happens if some have
    /// WAL that the others may or may not have, because these do not answer, or because they have promised their votes to a
    /// leader that never came.
    pub async fn acknowledged_head(&self, timeline: &Rc<Timeline>, safekeepers: Keepers) -> Result<Lsn, TimelineError> {
        let mut known = self.ask_safekeepers(timeline, &safekeepers).await?;
        // The archived WAL may be newer than the first answer, but not than a second one.
        if let Some(seen) = known
            && let Some(end) = timeline.commits_beyond(seen.acknowledged).await
        {
            self.committed_covering(timeline, &safekeepers, end).await?;
        }
        // If ingest is late, the WAL may be committed or not. Only the safekeepers know, so they are asked again.
        let begun = now();
        while let Some(seen) = known {
            match timeline.wait_for(seen.acknowledged, ASK_AGAIN).await {
                Err(WaitError::Late { .. }) => {}
                waited => return Ok(waited?),
            }
            if seen.committed >= seen.acknowledged {
                return Ok(timeline.wait_for(seen.acknowledged, COMMITTED_WAIT).await?);
            }
            if begun.elapsed() >= ACKNOWLEDGED_WAIT {
                return Err(timeline.unsettled(&seen));
            }
            if let Some(now) = self.ask_safekeepers(timeline, &safekeepers).await? {
                // Every answer is a valid limit. The lowest one is nearest to what was acknowledged before this call.
                let acknowledged = seen.acknowledged.min(now.acknowledged);
                known = Some(Acknowledged { acknowledged, committed: seen.committed.max(now.committed) });
            }
        }
        Ok(timeline.wait_for(Lsn::INVALID, COMMITTED_WAIT).await?)
    }

    /// Returns how far the safekeepers know their WAL to be committed. Fails if it ends before `known`, which was committed
    /// before the call.
    pub async fn committed_covering(
        &self,
        timeline: &Rc<Timeline>,
        safekeepers: &Keepers,
        known: Lsn,
    ) -> Result<Lsn, TimelineError> {
        match self.ask_safekeepers(timeline, safekeepers).await? {
            Some(seen) if seen.acknowledged < known => {
                let why = Forgotten { end: seen.acknowledged, known };
                Err(TimelineError::Forgotten { timeline: timeline.id(), why })
            }
            seen => Ok(seen.map_or(Lsn::INVALID, |seen| seen.committed)),
        }
    }

    /// Returns `None` if no leader ever wrote to the timeline.
    async fn ask_safekeepers(
        &self,
        timeline: &Rc<Timeline>,
        safekeepers: &Keepers,
    ) -> Result<Option<Acknowledged>, TimelineError> {
        let Keepers { majority, have_branch, .. } = *safekeepers;
        let Some(safekeepers) = &safekeepers.members else { return Ok(None) };
        // A safekeeper that lost its disk does not know the timeline either. So such answers count only if no other safekeeper
        // ever accepted a leader, if the metadata names none that was given the timeline, and if no WAL ever came from any. After
        // a first start that found no quorum, some safekeepers know the timeline although nobody wrote to it.
        let was_never_written = |answers: &[Position]| {
            let is_at_start = timeline.store().last_record_lsn() == timeline.record().start_lsn;
            let had_leader = answers.iter().any(|answer| matches!(answer, Position::At(at) if at.term != Term(0)));
            let heard = answers.iter().filter(|answer| !matches!(answer, Position::Silent(_))).count();
            !had_leader && !have_branch && is_at_start && heard >= majority
        };
        let answers = positions_or(safekeepers, majority, &timeline.hello(), was_never_written).await;
        if was_never_written(&answers) {
            return Ok(None);
        }
        let (mut known, mut silent) = (Vec::new(), Vec::new());
        for answer in answers {
            match answer {
                Position::At(at) => known.push(at),
                Position::Unknown => {}
                Position::Silent(why) => silent.push(why),
            }
        }
        if known.len() < majority {
            let why = format!(
                "{} of {} safekeepers say how far they are; {majority} must, for nothing acknowledged to be missed: {}",
                known.len(),
                safekeepers.len().max(majority),
                if silent.is_empty() { "the others do not know the timeline".into() } else { silent.join("; ") }
            );
            return Err(TimelineError::Unavailable { timeline: timeline.id(), why });
        }
        let committed = known.iter().map(|at| at.commit_lsn).max().unwrap_or_default();
        Ok(Some(Acknowledged { acknowledged: acknowledged_at_most(&known), committed }))
    }

    /// Finds the point at which a branch of `parent` begins. It stays valid until the ancestor is deleted.
    pub async fn branch_point(&self, parent: &Rc<Timeline>, safekeepers: Keepers, at: At) -> Result<BranchPoint, TimelineError> {
        let (wanted, requested) = match at {
            At::Head => {
                self.acknowledged_head(parent, safekeepers).await?;
                return parent.point_at_head(None).await;
            }
            At::Lsn(lsn) => {
                if lsn.to_record_end() > parent.store().last_record_lsn() {
                    let head = self.acknowledged_head(parent, safekeepers.clone()).await?;
                    if safekeepers.members.is_some() && lsn.0.saturating_sub(head.0) <= WRITTEN_AHEAD_MAX {
                        // If the WAL does not come, the check below says what is there.
                        let _ = parent.wait_for(lsn.to_record_end(), WRITTEN_WAIT).await;
                    }
                }
                (lsn, Some(lsn))
            }
            At::Time(time) => (self.lsn_at(parent, safekeepers.clone(), time).await?.lsn, None),
        };
        // After this, nothing waits before the head is used, so the head cannot move beyond the wanted LSN.
        parent.wait_for(Lsn::INVALID, COMMITTED_WAIT).await?;
        let holds = parent.hold_history();
        let (first, last) = (parent.first_readable_lsn(), parent.store().last_record_lsn());
        if wanted < first || wanted.to_record_end() > last {
            return Err(parent.lsn_out_of_range(wanted));
        }
        if wanted >= last {
            return parent.point_at_head(requested).await;
        }
        let owner = parent.owner_of(wanted);
        owner.wait_for(wanted, COMMITTED_WAIT).await?;
        let mut point = owner.last_mark(wanted).await?;
        drop(holds);
        point.requested = requested;
        if point.mark < wanted {
            (point.lsn, point.prev_record_lsn) = last_record_end(&owner, &safekeepers.all, &point, wanted).await?;
        }
        if point.lsn < first {
            return Err(parent.lsn_out_of_range(wanted));
        }
        Ok(point)
    }

    /// Finds the point of a branch whose files are lost. `ancestor` has ingested its start, but may lack the mark that it had.
    pub async fn point_again(&self, ancestor: &Timeline, branch: &BranchRecord) -> Result<BranchPoint, TimelineError> {
        let (lsn, prev_record_lsn, store) = (branch.start_lsn, branch.prev_record_lsn, ancestor.store());
        if lsn == store.last_record_lsn() {
            return ancestor.point_at_head(None).await;
        }
        if lsn >= store.cutoff() {
            return Ok(BranchPoint { lsn, prev_record_lsn, ..ancestor.last_mark(lsn).await? });
        }
        // Below the cutoff, the branch was made from a snapshot, or had pinned its mark already.
        let begins_here = |other: &Rc<Timeline>| {
            let is_sibling = other.parent().is_some_and(|parent| parent.id() == ancestor.id());
            is_sibling && other.record().start_lsn == lsn && !other.store().cutoff().is_valid()
        };
        match self.all().into_iter().find(begins_here) {
            Some(sibling) => sibling.origin().await,
            None => Ok(BranchPoint { lsn, prev_record_lsn, ..ancestor.last_mark(branch.mark.unwrap_or(lsn)).await? }),
        }
    }

    /// Finds the LSN of a timeline at `time`, with all commits that were acknowledged before the call. Fails if `time` is in the
    /// future, or if the server that the timeline follows may still send a commit from before `time`.
    pub async fn lsn_at(&self, timeline: &Rc<Timeline>, safekeepers: Keepers, time: i64) -> Result<AtTime, TimelineError> {
        let now = postgres_time(wall_clock());
        if time > now {
            return Err(timeline.in_the_future(time, now));
        }
        let found = timeline.lsn_at(time).await?;
        if !found.is_head {
            return Ok(found);
        }
        let follow = safekeepers.follow;
        self.acknowledged_head(timeline, safekeepers).await?;
        let found = timeline.lsn_at(time).await?;
        if found.is_head && follow {
            return Err(timeline.not_received(time, &found));
        }
        Ok(found)
    }
}

/// Microseconds since 2000-01-01 UTC.
pub(super) fn postgres_time(time: SystemTime) -> i64 {
    const EPOCH: Duration = Duration::from_secs(946_684_800);
    let since_1970 = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_1970.as_micros()).unwrap_or(i64::MAX) - EPOCH.as_micros() as i64
}

/// End and start of the last record of `owner` that ends at or before `wanted`. The search begins at the mark of `point`.
async fn last_record_end(
    owner: &Timeline,
    safekeepers: &[Address],
    point: &BranchPoint,
    wanted: Lsn,
) -> Result<(Lsn, Lsn), TimelineError> {
    let mut found = (point.mark, point.mark_prev_record_lsn);
    let mut wal = WalSource::new(owner, safekeepers, owner.store().last_record_lsn());
    // The bodies of records are skipped, because a record may have a gigabyte.
    let mut stream = WalStream::new(point.mark, Verify::Headers)
        .with_prev(point.mark_prev_record_lsn)
        .with_system_id(owner.record().system_id);
    // This loop ends: every record that begins before `wanted` is committed as a whole, so one that ends at or after `wanted`
    // will come.
    while stream.record_end() < wanted {
        let (before, bytes) = (stream.record_end(), wal.read(stream.position()).await?);
        let fed = stream.feed(stream.position(), &bytes);
        let walked = fed.map_err(|error| error.to_string()).and_then(|()| {
            loop {
                match stream.next_record() {
                    Ok(Next::Record(record)) if record.end <= wanted => found = (record.end, record.start),
                    Ok(Next::Record(_) | Next::NeedBytes) => return Ok(()),
                    Ok(Next::EndOfWal) => return Err(format!("zeros at {}, where committed WAL should be", stream.record_end())),
                    Err(error) => return Err(error.to_string()),
                }
            }
        });
        match walked {
            Ok(()) if stream.record_end() > before => wal.trust(),
            Ok(()) => {}
            Err(why) => {
                wal.distrust(why);
                stream.rewind();
            }
        }
    }
    Ok(found)
}

impl Timeline {
    /// The point at which this timeline came off its parent, even if the parent's history no longer reaches back to it.
    pub async fn origin(&self) -> Result<BranchPoint, TimelineError> {
        let (lsn, prev_record_lsn) = (self.record().start_lsn, self.record().prev_record_lsn);
        let parent = self.parent().ok_or_else(|| self.lsn_out_of_range(lsn))?;
        if self.mark() < lsn {
            return Ok(BranchPoint { lsn, prev_record_lsn, ..parent.last_mark(self.mark()).await? });
        }
        Ok(BranchPoint { ancestor: parent.id(), pin: Rc::new(parent.store().pin(lsn)?), ..self.last_mark(lsn).await? })
    }

    pub fn lsn_out_of_range(&self, lsn: Lsn) -> TimelineError {
        TimelineError::OutOfRange {
            timeline: self.id(),
            wanted: lsn.to_string(),
            range: format!("reaches from {} to {}", self.first_readable_lsn(), self.store().last_record_lsn()),
        }
    }

    /// Makes the end of the last record a branch point, by storing a mark there.
    async fn point_at_head(&self, requested: Option<Lsn>) -> Result<BranchPoint, TimelineError> {
        self.wait_for(Lsn::INVALID, COMMITTED_WAIT).await?;
        // If the head is not loaded, nothing was ingested since the last mark, so the mark is at the last record.
        let whole = *self.whole.borrow();
        if let Some(whole) = whole {
            whole.put_mark(self.store());
        }
        let lsn = self.store().last_record_lsn();
        if lsn < self.first_readable_lsn() {
            return Err(self.lsn_out_of_range(lsn));
        }
        let (prev, pin) = (self.store().prev_record_lsn(), Rc::new(self.store().pin(lsn)?));
        Ok(BranchPoint { ancestor: self.id(), lsn, prev_record_lsn: prev, mark: lsn, mark_prev_record_lsn: prev, requested, pin })
    }

    /// The last mark of this timeline at or before `lsn`, as a branch point.
    pub async fn last_mark(&self, lsn: Lsn) -> Result<BranchPoint, TimelineError> {
        let control = self.store().values(Key::control(), lsn, Lsn::INVALID).await?.into_iter().next();
        let mark = control.map(|version| version.lsn).ok_or_else(|| self.lsn_out_of_range(lsn))?;
        let pin = Rc::new(self.store().pin(mark)?);
        let (at, history) = self.stored_history(bucket_of(mark), mark).await?.ok_or_else(|| self.lsn_out_of_range(lsn))?;
        if at != mark {
            return Err(self.damaged(mark, "no history stands beside pg_control"));
        }
        let prev = history.prev_record_lsn;
        Ok(BranchPoint {
            ancestor: self.id(),
            lsn: mark,
            prev_record_lsn: prev,
            mark,
            mark_prev_record_lsn: prev,
            requested: None,
            pin,
        })
    }

    /// The newest history of a bucket at or before `lsn`, and its LSN.
    pub(super) async fn stored_history(&self, bucket: u64, mut lsn: Lsn) -> Result<Option<(Lsn, History)>, TimelineError> {
        let key = Key::history(bucket);
        // The history before a timeline's mark is not among what it copies from a base, so its parents are asked for that.
        let mut owner: Option<Rc<Timeline>> = None;
        while let timeline = owner.as_deref().unwrap_or(self)
            && (lsn < timeline.mark() || bucket < bucket_of(timeline.mark()))
        {
            lsn = lsn.min(timeline.mark());
            owner = Some(timeline.parent().ok_or_else(|| self.lsn_out_of_range(lsn))?);
        }
        let Some(version) = owner.as_deref().unwrap_or(self).store().values(key, lsn, Lsn::INVALID).await?.into_iter().next()
        else {
            return Ok(None);
        };
        let history = match Value::decode(&version.bytes) {
            Ok(Value::Blob(blob)) => History::decode(&blob),
            _ => None,
        };
        history
            .map(|history| Some((version.lsn, history)))
            .ok_or_else(|| self.damaged(version.lsn, "its history does not decode"))
    }

    pub(super) fn damaged(&self, lsn: Lsn, why: &'static str) -> TimelineError {
        TimelineError::Damaged { timeline: self.id(), lsn, why }
    }
}
