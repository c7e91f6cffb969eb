//! Deletes branches whose date has come, snapshots whose lease has ended, and archives that no branch continues.
//!
//! The machine's time of day may be wrong for a while. So a branch is deleted at its date only if the monotonic clock agrees.
//! Otherwise the time of day must have been past the date for an hour without interruption (docs/decisions/0019).

use super::delete::has_heir;
use super::replace::Children;
use super::{Branches, now_us};
use crate::metadata::{BranchKind, BranchRecord, BranchState, State};
use ironpage_daemon::{info, warn};
use ironpage_io::time::{Instant, now, sleep};
use ironpage_layout::{TenantId, TimelineId};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time between two searches for expired branches. A branch may be deleted this much too late.
const PERIOD: Duration = Duration::from_secs(1);
/// Time for NTP or a person to correct a clock that is ahead.
pub const DOUBT: Duration = Duration::from_secs(3600);

/// What both clocks say about the dates of branches.
#[derive(Default)]
pub struct Dates(RefCell<BTreeMap<(TenantId, TimelineId), Date>>);

struct Date {
    at_us: i64,
    /// When the date comes by the monotonic clock. `None` if the date was past already when this process first saw it.
    due: Option<Instant>,
    /// Since when the time of day has been past the date without interruption.
    over_since: Option<Instant>,
}

/// Whether a branch's date has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Ahead,
    /// Only the time of day is past the date, and not for long enough yet.
    InDoubt,
    Over,
}

impl Date {
    fn new(at_us: i64) -> Date {
        let left = u64::try_from(at_us.saturating_sub(now_us())).ok().filter(|left| *left > 0);
        Date { at_us, due: left.map(|left| now() + Duration::from_micros(left)), over_since: None }
    }

    fn verdict(&mut self) -> Verdict {
        if now_us() < self.at_us {
            self.over_since = None;
            return Verdict::Ahead;
        }
        let over_since = *self.over_since.get_or_insert_with(now);
        let agreed = self.due.is_some_and(|due| due <= now());
        if agreed || over_since.elapsed() >= DOUBT { Verdict::Over } else { Verdict::InDoubt }
    }
}

impl Dates {
    /// Notes the date of a new or changed branch.
    pub fn see(&self, branch: &BranchRecord) {
        let (mut dates, id) = (self.0.borrow_mut(), (branch.tenant, branch.timeline));
        match branch.expires_at_us.filter(|_| branch.kind != BranchKind::Snapshot) {
            Some(at_us) if dates.get(&id).is_none_or(|date| date.at_us != at_us) => drop(dates.insert(id, Date::new(at_us))),
            Some(_) => {}
            None => drop(dates.remove(&id)),
        }
    }

    fn verdict(&self, branch: &BranchRecord) -> Verdict {
        self.see(branch);
        let mut dates = self.0.borrow_mut();
        let date = dates.get_mut(&(branch.tenant, branch.timeline)).filter(|_| branch.state == BranchState::Active);
        date.map_or(Verdict::Ahead, Date::verdict)
    }

    /// Forgets the dates of deleted branches.
    fn tidy(&self, state: &State) {
        self.0.borrow_mut().retain(|(tenant, timeline), _| state.branch(*tenant, *timeline).is_some());
    }
}

impl Branches {
    fn is_over(&self, branch: &BranchRecord) -> bool {
        let is_archive = (branch.kind, branch.state) == (BranchKind::Archive, BranchState::Active);
        is_archive && !has_heir(&self.state(), branch, |_| true)
            || self.shared.leases.is_over(branch)
            || self.shared.dates.verdict(branch) == Verdict::Over
    }

    /// Runs for ever and deletes expired branches, without waiting until their files are gone. A branch with children stays until
    /// the children are gone; the log says so once.
    pub(super) async fn expire(self) {
        let mut said: BTreeSet<(TenantId, TimelineId)> = BTreeSet::new();
        loop {
            sleep(PERIOD).await;
            let state = self.state();
            self.shared.leases.tidy(&state);
            self.shared.dates.tidy(&state);
            for branch in state.branches().filter(|branch| branch.expires_at_us.is_some()) {
                let id = (branch.tenant, branch.timeline);
                if self.is_over(branch) {
                    self.expire_one(branch, &mut said).await;
                } else if self.shared.dates.verdict(branch) == Verdict::Ahead {
                    said.remove(&id);
                } else if said.insert(id) {
                    info!(
                        "branch '{}' ({}): its time is over by this machine's clock, which jumped, or went on while nothing here \
                         ran; it is deleted in {} minutes unless the clock is set back",
                        branch.name,
                        branch.timeline,
                        DOUBT.as_secs() / 60
                    );
                }
            }
            said.retain(|(tenant, timeline)| state.branch(*tenant, *timeline).is_some());
        }
    }

    async fn expire_one(&self, branch: &BranchRecord, said: &mut BTreeSet<(TenantId, TimelineId)>) {
        let (tenant, id) = (branch.tenant.to_string(), branch.timeline.to_string());
        // The branch is checked again at the moment of the deletion, because its lease may just have been renewed.
        match self.begin_delete(&tenant, &id, Children::Refuse, |branch| self.is_over(branch)).await {
            Ok(gone) if gone.is_empty() => {}
            Ok(_) => info!("branch '{}' ({id}): its time was over", branch.name),
            Err(error) => {
                if said.insert((branch.tenant, branch.timeline)) {
                    warn!("branch '{}' ({id}) has expired and stays: {error}", branch.name);
                }
            }
        }
    }
}
