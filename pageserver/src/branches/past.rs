//! Finds the timeline that a branch had at a time.
//!
//! A reset or restore gives a branch's name to another timeline. The time before belongs to the timeline that had the name then.
//! After a restore this is the backup; after a reset it is deleted. LSNs always refer to the present timeline.
//!
//! Commit times come from the clocks of endpoints, but the time of a reset or restore comes from this machine's clock, so the two
//! may differ. If a timeline has a commit from before the moment when it took the name, it counts as having had the name since
//! that commit.

use super::history::{to_postgres_us, to_unix_us};
use super::{BranchError, Branches, is_or_was_followed, now_us};
use crate::metadata::{BranchKind, BranchRecord, BranchState, Former, MAX_FORMERS, Replacement, State};
use crate::timeline::{COMMITTED_WAIT, Timeline, TimelineError, utc};
use ironpage_layout::{Lsn, TimelineId};
use std::rc::Rc;

impl Branches {
    /// Finds the branch that now has the timeline that `branch` had at `time` (microseconds since 2000 UTC): either `branch`
    /// itself, or the backup that a restore left. Fails if that timeline is deleted, or if the branch had no data of its own at
    /// that time.
    pub(super) async fn holder(&self, branch: &Rc<BranchRecord>, time: i64) -> Result<Rc<BranchRecord>, BranchError> {
        let state = self.state();
        let active = |timeline| state.branch(branch.tenant, timeline).filter(|found| found.state == BranchState::Active).cloned();
        let is_before = |former: &Former| to_postgres_us(former.until_us).is_ok_and(|until| time < until);
        let Some(index) = branch.formers.iter().position(is_before) else {
            self.check_had_begun(branch, time).await?;
            return Ok(branch.clone());
        };
        let former = branch.formers.get(index);
        let next = branch.formers.get(index + 1).map_or(branch.timeline, |next| next.timeline);
        if let Some(next) = active(next) {
            let timeline = self.timeline(&next)?;
            if has_commit_by(&timeline, time).await? {
                return Ok(next);
            }
        }
        let Some(holder) = former.and_then(|former| active(former.timeline)) else {
            return Err(BranchError::Replaced { name: branch.name.clone(), time: utc(time), former: former.copied() });
        };
        if index == 0 {
            self.check_had_begun(&holder, time).await?;
        }
        Ok(holder)
    }

    /// Refuses a time between the branch's starting point and its creation, if the ancestor had commits by then that the branch
    /// does not have.
    async fn check_had_begun(&self, branch: &BranchRecord, time: i64) -> Result<(), BranchError> {
        let timeline = self.timeline(branch)?;
        let Some(ancestor) = timeline.parent() else { return Ok(()) };
        if to_postgres_us(branch.created_at_us).is_ok_and(|created| time >= created) || has_commit_by(&timeline, time).await? {
            return Ok(());
        }
        match ancestor.first_commit_after(timeline.record().start_lsn).await? {
            Some(later) if later <= time => {
                let ancestor = self.state().branch(branch.tenant, ancestor.id()).map(|ancestor| ancestor.name.clone());
                Err(BranchError::NotBegun {
                    name: branch.name.clone(),
                    ancestor: ancestor.unwrap_or_default(),
                    time: utc(time),
                    begun: to_postgres_us(branch.created_at_us).map(utc).unwrap_or_default(),
                    later: utc(later),
                })
            }
            _ => self.check_was_received(branch, time).await,
        }
    }

    /// Refuses a time at which the branch's history was still that of a followed ancestor, if the followed server may have commits
    /// from before that time which have not come.
    async fn check_was_received(&self, branch: &BranchRecord, time: i64) -> Result<(), BranchError> {
        let (state, mut record) = (self.state(), branch);
        while !is_or_was_followed(record) {
            let begun_us = record.formers.last().map_or(record.created_at_us, |former| former.until_us);
            match record.ancestor.and_then(|ancestor| state.branch(branch.tenant, ancestor)) {
                Some(ancestor) if to_unix_us(time) < begun_us => record = ancestor,
                _ => return Ok(()),
            }
        }
        let Some(followed) = self.timelines().get(record.tenant, record.timeline) else { return Ok(()) };
        followed.wait_for(Lsn::INVALID, COMMITTED_WAIT).await.map_err(TimelineError::from)?;
        if followed.last_commit_time().await? > time {
            return Ok(());
        }
        Err(BranchError::OutOfRange {
            name: branch.name.clone(),
            wanted: utc(time),
            range: "did not exist then, and no later commit has come from the followed server".into(),
            hint: ". Name an earlier time, or an LSN".into(),
        })
    }

    /// Names the branch in an error instead of its timeline, which users do not know. After a restore, the user may have meant an
    /// LSN of the backup, so the error mentions that.
    pub(super) fn named(&self, branch: &BranchRecord, error: TimelineError) -> BranchError {
        let TimelineError::OutOfRange { timeline, wanted, range } = error else { return error.into() };
        let state = self.state();
        let backup = branch.formers.last().and_then(|former| state.branch(branch.tenant, former.timeline));
        let mut hint = match backup.filter(|backup| backup.state == BranchState::Active && backup.kind != BranchKind::Archive) {
            Some(backup) if wanted.parse::<Lsn>().is_ok() => {
                format!(". LSNs are those of the branch since its last restore; its state before that is in '{}'", backup.name)
            }
            _ => String::new(),
        };
        if let Some((tenant, timeline)) = state.tenant(branch.tenant).zip(self.timelines().get(branch.tenant, timeline))
            && wanted.parse::<Lsn>().map_or(range.starts_with("begins"), |lsn| lsn < timeline.first_readable_lsn())
        {
            let has_it = |reader: &&Rc<BranchRecord>| {
                wanted.parse::<Lsn>().is_ok_and(|lsn| lsn == reader.start_lsn || Some(lsn) == reader.mark)
                    && self.timeline(reader).is_ok_and(|reader| !reader.store().cutoff().is_valid())
            };
            if let Some(reader) = state.readers(branch.tenant, timeline.id()).find(has_it) {
                let (name, lsn) = (&reader.name, reader.start_lsn);
                hint +=
                    &format!(". '{name}' still has the state at {lsn}: `ironpage branch create NAME --from {name} --at {lsn}`");
            }
            hint.insert_str(0, &why_history_is_gone(&tenant.name, timeline));
        }
        if let Some(timeline) = self.timelines().get(branch.tenant, timeline)
            && wanted.parse::<Lsn>().is_ok_and(|lsn| lsn > timeline.store().last_record_lsn())
        {
            hint += ". If the server has reported this LSN, its WAL arrives with its next commit: run `SELECT txid_current()` \
                     in another session of the primary, and try again. For the state after the last commit, name no LSN";
        }
        BranchError::OutOfRange { name: branch.name.clone(), wanted, range, hint }
    }

    /// The time when the present timeline of a branch ends because another is about to replace it, in microseconds since 1970
    /// UTC. This is now, or just after its last commit if that is later.
    pub(super) async fn end_of(&self, branch: &BranchRecord) -> i64 {
        let last_commit = match self.timeline(branch) {
            Ok(timeline) => timeline.last_commit_time().await.map_err(BranchError::from),
            Err(error) => Err(error),
        };
        // Ignore errors, because a damaged branch can be reset and restored too.
        now_us().max(last_commit.map_or(i64::MIN, |time| to_unix_us(time).saturating_add(1)))
    }
}

/// A sentence to append to the refusal of a moment that is too early. Empty if the timeline has all history that it ever had.
fn why_history_is_gone(tenant: &str, mut timeline: Rc<Timeline>) -> String {
    while !timeline.store().cutoff().is_valid() {
        match timeline.parent() {
            Some(parent) => timeline = parent,
            None if timeline.record().ancestor.is_some() => {
                return ". Older history belonged to a branch that was deleted".into();
            }
            None => return String::new(),
        }
    }
    format!(". Older history was deleted; `ironpage tenant set {tenant} --history DURATION` keeps more from now on")
}

/// Whether the timeline has a commit of its own at or before `time`.
async fn has_commit_by(timeline: &Timeline, time: i64) -> Result<bool, TimelineError> {
    Ok(timeline.first_commit_after(timeline.record().start_lsn).await?.is_some_and(|first| first <= time))
}

/// The former timelines of the branch, after another timeline has replaced `old`.
pub(super) fn formers(state: &State, old: &BranchRecord, until_us: i64, by: Replacement) -> Vec<Former> {
    let until_us = old.formers.last().map_or(until_us, |last| until_us.max(last.until_us));
    let is_gone = |former: &Former| match state.branch(old.tenant, former.timeline) {
        Some(branch) if former.timeline == old.timeline => by == Replacement::Reset || branch.state == BranchState::Deleting,
        found => found.is_none_or(|branch| branch.state == BranchState::Deleting),
    };
    let mut formers = old.formers.clone();
    formers.push(Former { timeline: old.timeline, until_us, by });
    // Merge neighbours that are both deleted, because a branch may be reset every minute.
    formers.dedup_by(|later, earlier| {
        let are_gone = is_gone(earlier) && is_gone(later);
        if are_gone {
            *earlier = *later;
        }
        are_gone
    });
    if formers.len() > MAX_FORMERS {
        formers.remove(0);
        // The first entry now covers the time of the removed one too, so it cannot name a single timeline any more.
        if let Some(oldest) = formers.first_mut() {
            oldest.timeline = TimelineId::default();
        }
    }
    formers
}
