//! Converts between times and LSNs, and finds where a new branch would begin.

use super::{BranchError, Branches};
use crate::metadata::BranchRecord;
use crate::store::Pin;
use crate::timeline::{At, AtTime, BranchPoint, COMMITTED_WAIT, Timeline, TimelineError, utc};
use ironpage_layout::Lsn;
use std::rc::Rc;

/// Microseconds from 1970 to 2000. The API counts from 1970, Postgres from 2000.
const POSTGRES_EPOCH_US: i64 = 946_684_800_000_000;

/// Converts a time of the API to a time of Postgres.
pub fn to_postgres_us(unix_us: i64) -> Result<i64, BranchError> {
    let why = || BranchError::BadRequest { why: format!("{unix_us} microseconds since 1970 is no time Postgres knows") };
    unix_us.checked_sub(POSTGRES_EPOCH_US).ok_or_else(why)
}

/// The reverse of [`to_postgres_us`].
pub fn to_unix_us(postgres_us: i64) -> i64 {
    postgres_us.saturating_add(POSTGRES_EPOCH_US)
}

impl Branches {
    /// Finds the LSN that a branch had at a time. That time, and the one in the result, are in microseconds since 1970 UTC. Fails
    /// if the LSN belongs to a former timeline of the branch and not to the history of the present one.
    pub async fn lsn_at(&self, tenant: &str, branch: &str, unix_us: i64) -> Result<AtTime, BranchError> {
        let record = self.branch(tenant, branch)?;
        self.refuse_if_outdated(record.tenant)?;
        let timeline = self.timeline(&record)?;
        let time = to_postgres_us(unix_us)?;
        let holder = self.holder(&record, time).await?;
        let held = self.timeline(&holder)?;
        // This waits for acknowledged commits that are not ingested yet, so that a client finds every commit that it was told of.
        let found = self.shared.timelines.lsn_at(&held, self.keepers(&holder), time).await;
        let at = found.map_err(|error| self.named(&record, error))?;
        if !timeline.shares(&held, at.lsn) {
            return Err(BranchError::Elsewhere {
                name: record.name.clone(),
                holder: holder.name.clone(),
                time: utc(time),
                lsn: at.lsn,
            });
        }
        Ok(AtTime { last_commit_time: at.last_commit_time.map(to_unix_us), ..at })
    }

    /// When the last commit at or before `lsn` was, in microseconds since 1970 UTC.
    pub async fn time_at(&self, tenant: &str, branch: &str, lsn: Lsn) -> Result<i64, BranchError> {
        let record = self.branch(tenant, branch)?;
        self.refuse_if_outdated(record.tenant)?;
        let timeline = self.timeline(&record)?;
        if lsn > timeline.store().last_record_lsn() {
            self.shared.timelines.acknowledged_head(&timeline, self.keepers(&record)).await?;
        }
        let time = timeline.time_at(lsn).await.map_err(|error| self.named(&record, error))?;
        time.map(to_unix_us).ok_or_else(|| BranchError::NoCommit { name: record.name.clone(), lsn, start: record.readable_lsn })
    }

    /// Keeps a branch readable at an LSN, or else after all acknowledged commits. Returns the timeline to read, and the LSN.
    pub async fn pin(&self, tenant: &str, branch: &str, at: Option<Lsn>) -> Result<(Rc<Timeline>, Lsn, Pin), BranchError> {
        let record = self.branch(tenant, branch)?;
        self.refuse_if_outdated(record.tenant)?;
        let timeline = self.timeline(&record)?;
        if at.is_none_or(|lsn| lsn > timeline.store().last_record_lsn()) {
            self.shared.timelines.acknowledged_head(&timeline, self.keepers(&record)).await?;
        }
        let last = timeline.store().last_record_lsn();
        let lsn = at.unwrap_or(last);
        if lsn < timeline.first_readable_lsn() || lsn.to_record_end() > last {
            return Err(self.named(&record, timeline.lsn_out_of_range(lsn)));
        }
        let (owner, lsn) = (timeline.owner_of(lsn), lsn.min(last));
        let pin = owner.store().pin(lsn).map_err(TimelineError::from)?;
        owner.wait_for(lsn, COMMITTED_WAIT).await.map_err(TimelineError::from)?;
        Ok((owner, lsn, pin))
    }

    /// Finds where a branch made from this one at `at` would begin, and the branch whose history contains that place. Creates
    /// nothing.
    pub async fn point(&self, tenant: &str, branch: &str, at: At) -> Result<(Rc<BranchRecord>, BranchPoint), BranchError> {
        let record = self.branch(tenant, branch)?;
        let (_, point) = self.branch_point(&record, at).await?;
        let ancestor = self.state().branch(record.tenant, point.ancestor).cloned();
        Ok((ancestor.ok_or_else(|| BranchError::not_active(&record))?, point))
    }
}
