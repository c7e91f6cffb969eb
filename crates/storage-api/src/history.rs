//! Points in time in the history of a branch.

use crate::text;
use ironpage_layout::Lsn;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum At {
    Lsn(Lsn),
    TimestampUs(i64),
}

/// An [`At`] in a request, which must have one of the two fields. This is the body of a restore.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PointInTime {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_lsn: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_timestamp_us: Option<i64>,
}

impl From<At> for PointInTime {
    fn from(at: At) -> PointInTime {
        match at {
            At::Lsn(lsn) => PointInTime { at_lsn: Some(lsn.to_string()), at_timestamp_us: None },
            At::TimestampUs(time) => PointInTime { at_lsn: None, at_timestamp_us: Some(time) },
        }
    }
}

/// Where a branch made at a moment would begin.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Point {
    /// Name of the branch whose history has `lsn`.
    pub ancestor: String,
    #[serde(default, with = "text::option")]
    pub requested_lsn: Option<Lsn>,
    #[serde(with = "text")]
    pub lsn: Lsn,
    pub rounded: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LsnOfTime {
    #[serde(with = "text")]
    pub lsn: Lsn,
    /// Time of the last commit before `lsn`.
    #[serde(default)]
    pub last_commit_timestamp_us: Option<i64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimeOfLsn {
    /// Time of the last commit at or before `lsn`.
    pub timestamp_us: i64,
    /// End of that commit's record, or the LSN asked for.
    #[serde(with = "text")]
    pub lsn: Lsn,
}
