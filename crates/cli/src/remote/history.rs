//! `lsn` and `timestamp` for projects.

use super::target::Scope;
use crate::error::{Error, Result};
use crate::output::Format;
use crate::output::history::{print_lsn, print_timestamp};
use crate::output::text::microseconds;
use ironpage_cluster::time;
use ironpage_control_api as api;
use ironpage_control_client::with_query;
use ironpage_endpoint::api::At;
use ironpage_layout::Lsn;

/// `--at` as the API takes it.
pub struct PointInTime {
    pub at_lsn: Option<String>,
    pub at_time: Option<String>,
}

impl PointInTime {
    pub fn of(at: Option<At>) -> PointInTime {
        match at {
            Some(At::Lsn(lsn)) => PointInTime { at_lsn: Some(lsn.to_string()), at_time: None },
            Some(At::TimestampUs(us)) => PointInTime { at_lsn: None, at_time: Some(time::utc(us)) },
            None => PointInTime { at_lsn: None, at_time: None },
        }
    }
}

pub fn lsn(scope: &Scope<'_>, branch: &str, timestamp_us: i64, format: Format) -> Result<()> {
    let (lsn, committed) = find(scope, branch, At::TimestampUs(timestamp_us))?;
    print_lsn(lsn, committed, format)
}

pub fn timestamp(scope: &Scope<'_>, branch: &str, lsn: Lsn, format: Format) -> Result<()> {
    let (found, committed) = find(scope, branch, At::Lsn(lsn))?;
    let us = committed.ok_or_else(|| Error::Refused(format!("the branch has no commit at or before {lsn}")))?;
    print_timestamp(us, &found, format)
}

fn find(scope: &Scope<'_>, branch: &str, at: At) -> Result<(String, Option<i64>)> {
    let (PointInTime { at_lsn, at_time }, path) =
        (PointInTime::of(Some(at)), scope.branch_path(&scope.branch(branch)?, "moment"));
    let found: api::Moment =
        scope.client().get(&with_query(&path, [("lsn", at_lsn.as_deref()), ("time", at_time.as_deref())]))?;
    Ok((found.lsn, found.committed_at.as_deref().and_then(microseconds)))
}
