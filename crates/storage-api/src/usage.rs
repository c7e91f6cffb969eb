//! The readings of the pageserver's meter. Their times are whole seconds since 1970 UTC.

use crate::text;
use ironpage_layout::{TenantId, TimelineId};
use serde::{Deserialize, Serialize};

/// The state of a timeline from `time` on. All figures are absolute, so a reading that is lost or repeated spoils no later one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reading {
    pub time: i64,
    #[serde(with = "text")]
    pub tenant_id: TenantId,
    #[serde(with = "text")]
    pub timeline: TimelineId,
    pub tenant: String,
    pub branch: String,
    /// Its own fresh and current layers. Both sizes are 0 once its files are removed.
    pub data_bytes: u64,
    /// Its own history layers.
    pub history_bytes: u64,
    /// The committed WAL since its start. After a crash this can be lower than before, until ingest has caught up.
    pub wal_bytes: u64,
    /// Grows whenever the tenant moves. The sizes in a reading with a lower number than an earlier one are out of date.
    #[serde(default)]
    pub placement: u16,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TakeReadings {
    /// The `cursor` of the last page that the caller has stored durably. The pageserver may delete everything before it.
    pub after: Option<String>,
}

/// Consecutive readings from one segment of one pageserver's log.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Readings {
    /// The pageserver whose log this is. `None` if the cluster has no map.
    #[serde(default)]
    pub pageserver: Option<u64>,
    pub segment: String,
    pub readings: Vec<Reading>,
    /// Set in one page of each segment. A timeline that has no reading in the segment up to this page had left that pageserver then.
    pub census_at: Option<i64>,
    /// `None` if nothing is written yet.
    pub cursor: Option<String>,
    pub has_more: bool,
    /// Why newer readings cannot be written at present.
    pub failure: Option<String>,
}
