//! Converts between times and LSNs.

use super::{Timeline, TimelineError};
use crate::ingest::IMPORT_TIME_US;
use ironpage_layout::Lsn;
use ironpage_layout::history::{History, NO_COMMIT, bucket_of, bucket_start};
use jiff::{SignedDuration, civil};

/// The place of a moment in a timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AtTime {
    /// End of the record before the first later commit, or of the last record if there is no later commit.
    pub lsn: Lsn,
    /// Time of the last commit at or before `lsn`, or `None` if none is known.
    pub last_commit_time: Option<i64>,
    /// Whether no commit known so far is later.
    pub is_head: bool,
}

impl Timeline {
    /// Finds the place of `time` in the ingested WAL. `time` is in microseconds since 2000-01-01 UTC, as in Postgres. Commits
    /// that were acknowledged a moment ago may be missing (see [`super::Timelines::acknowledged_head`]).
    ///
    /// Times before the timeline's start are looked up in the history of its ancestors.
    pub async fn lsn_at(&self, time: i64) -> Result<AtTime, TimelineError> {
        let last = self.wait_for(Lsn::INVALID, super::branch_point::COMMITTED_WAIT).await?;
        let _holds = self.hold_history();
        let (_, first) = self.first_history().await?;
        if time < first.commit_time_max {
            return Err(self.time_out_of_range(time).await?);
        }
        // Without a commit since the import, nobody can tell whether a time near the import's end is before or after it.
        let unknown = |last_commit_time: Option<i64>| last_commit_time.is_none() && time < import_end(&first);
        let Some(later) = self.first_later(time, last).await? else {
            let last_commit_time = commit_time(&self.history_at(last).await?);
            if unknown(last_commit_time) {
                return Err(self.time_out_of_range(time).await?);
            }
            return Ok(AtTime { lsn: last, last_commit_time, is_head: true });
        };
        let lsn = later.before;
        if lsn < self.first_readable_lsn() {
            return Err(self.time_out_of_range(time).await?);
        }
        let last_commit_time = self.time_at(lsn).await?;
        if unknown(last_commit_time) {
            return Err(self.time_out_of_range(time).await?);
        }
        Ok(AtTime { lsn, last_commit_time, is_head: false })
    }

    /// Time of the first commit after `lsn` that is later than all commits up to `lsn`. `None` if there is none yet. Commits
    /// that have left the history do not count.
    pub async fn first_commit_after(&self, lsn: Lsn) -> Result<Option<i64>, TimelineError> {
        let last = self.wait_for(Lsn::INVALID, super::branch_point::COMMITTED_WAIT).await?;
        let _holds = self.hold_history();
        let before = self.history_at(lsn.max(self.beginning().mark)).await?.commit_time_max;
        Ok(self.first_later(before, last).await?.map(|history| history.commit_time_max))
    }

    /// Time of the latest commit so far.
    pub async fn last_commit_time(&self) -> Result<i64, TimelineError> {
        let _holds = self.hold_history();
        Ok(self.history_at(self.store().last_record_lsn()).await?.commit_time_max)
    }

    /// The history at the first commit that is later than `time`. Only looks at commits up to `last`.
    async fn first_later(&self, time: i64, last: Lsn) -> Result<Option<History>, TimelineError> {
        let start = self.beginning().mark;
        let is_later = |found: &Option<(Lsn, History)>| matches!(found, Some((_, history)) if history.commit_time_max > time);
        // Every bucket has a history, except perhaps the last one.
        let mut newest = self.stored_history(bucket_of(last), last).await?;
        let mut high = bucket_of(last);
        while newest.is_none() && high > bucket_of(start) {
            high -= 1;
            newest = self.stored_history(high, last).await?;
        }
        if !is_later(&newest) {
            return Ok(None);
        }
        // Finds the first bucket that ends with a later time than `time`, and then the first such version in it.
        let mut low = bucket_of(start);
        while low < high {
            let middle = low + (high - low) / 2;
            let found = self.stored_history(middle, last).await?;
            if is_later(&found) {
                (high, newest) = (middle, found);
            } else {
                low = middle + 1;
            }
        }
        let damaged = || self.damaged(bucket_start(high), "its history has a gap");
        let (mut at, mut later) = newest.ok_or_else(damaged)?;
        let mut below = bucket_start(high).max(start);
        while below < at {
            let middle = Lsn(below.0 + (at.0 - below.0) / 2);
            match self.stored_history(high, middle).await? {
                found if is_later(&found) => (at, later) = found.ok_or_else(damaged)?,
                _ => below = middle + 1,
            }
        }
        Ok(Some(later))
    }

    /// Time of the last commit at or before `lsn`, in microseconds since 2000-01-01 UTC. `None` if none is known.
    pub async fn time_at(&self, lsn: Lsn) -> Result<Option<i64>, TimelineError> {
        let last = self.wait_for(Lsn::INVALID, super::branch_point::COMMITTED_WAIT).await?;
        let _holds = self.hold_history();
        if lsn < self.first_readable_lsn() || lsn.to_record_end() > last {
            return Err(self.lsn_out_of_range(lsn));
        }
        Ok(commit_time(&self.history_at(lsn).await?))
    }

    /// The history as of `lsn`.
    async fn history_at(&self, lsn: Lsn) -> Result<History, TimelineError> {
        let mut bucket = bucket_of(lsn);
        loop {
            if let Some((_, history)) = self.stored_history(bucket, lsn).await? {
                return Ok(history);
            }
            // The bucket's first record ends after `lsn`, so the bucket before has the history.
            bucket = bucket.checked_sub(1).ok_or_else(|| self.damaged(lsn, "its history has a gap"))?;
            if bucket_start(bucket + 1) <= self.beginning().mark {
                return Err(self.damaged(lsn, "its history has a gap"));
            }
        }
    }

    /// The earliest time that can be asked for, in microseconds since 2000-01-01 UTC.
    pub async fn first_time(&self) -> Result<i64, TimelineError> {
        let _holds = self.hold_history();
        let (_, first) = self.first_history().await?;
        Ok(if commit_time(&first).is_some() { first.commit_time_max } else { import_end(&first) })
    }

    /// The history at the first mark that is left.
    async fn first_history(&self) -> Result<(Lsn, History), TimelineError> {
        let start = self.beginning().mark;
        let found = self.stored_history(bucket_of(start), start).await?;
        found.ok_or_else(|| self.damaged(start, "its history does not begin at its start"))
    }

    /// The error for a time after the last commit that came from a followed server. Earlier commits may still be on their way.
    pub(super) fn not_received(&self, time: i64, head: &AtTime) -> TimelineError {
        let known =
            head.last_commit_time.map_or("has no commit yet".into(), |last| format!("ends with a commit of {}", utc(last)));
        TimelineError::OutOfRange {
            timeline: self.id(),
            wanted: utc(time),
            range: format!(
                "{known}, and no later one has come from the followed server. Name an LSN up to {}, or, if the branch still \
                 follows, wait for the next commit there",
                head.lsn
            ),
        }
    }

    pub(super) async fn time_out_of_range(&self, time: i64) -> Result<TimelineError, TimelineError> {
        Ok(TimelineError::OutOfRange {
            timeline: self.id(),
            wanted: utc(time),
            range: format!("begins at {} ({})", utc(self.first_time().await?), self.first_readable_lsn()),
        })
    }

    pub(super) fn in_the_future(&self, time: i64, now: i64) -> TimelineError {
        let range = format!("ends at the present, which is {} by the pageserver's clock", utc(now));
        TimelineError::OutOfRange { timeline: self.id(), wanted: utc(time), range }
    }
}

/// The latest time that imported data can have.
fn import_end(first: &History) -> i64 {
    first.commit_time_max.saturating_add(IMPORT_TIME_US)
}

fn commit_time(history: &History) -> Option<i64> {
    Some(history.commit_time).filter(|time| *time != NO_COMMIT)
}

/// Formats a time of Postgres for people, without a fraction that is zero: `2026-11-22 14:00:00.5+00:00`.
pub fn utc(time: i64) -> String {
    // WAL can hold any time, but jiff ends with the year 9999. The calendar repeats every 400 years, so whole cycles are
    // counted separately.
    const CYCLE_US: i64 = 146_097 * 86_400_000_000;
    let in_cycle = civil::date(2000, 1, 1).at(0, 0, 0, 0) + SignedDuration::from_micros(time.rem_euclid(CYCLE_US));
    let year = i64::from(in_cycle.year()) + 400 * time.div_euclid(CYCLE_US);
    format!("{year:04}-{:02}-{:02} {}+00:00", in_cycle.month(), in_cycle.day(), in_cycle.time())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_any_postgres_time_in_utc() {
        let day = 86_400_000_000;
        assert_eq!(utc(0), "2000-01-01 00:00:00+00:00");
        assert_eq!(utc(-1), "1999-12-31 23:59:59.999999+00:00");
        assert_eq!(utc(59 * day + 12_345_678), "2000-02-29 00:00:12.345678+00:00");
        assert_eq!(utc(366 * day), "2001-01-01 00:00:00+00:00");
        assert_eq!(utc(848_673_067_500_000), "2026-11-22 14:31:07.5+00:00");
        assert_eq!(utc(i64::MIN), "-290278-12-22 19:59:05.224192+00:00");
        assert_eq!(utc(i64::MAX), "294277-01-09 04:00:54.775807+00:00");
    }
}
