//! Times and moments, as requests give them and answers show them.

use crate::error::{Error, Result, quoted};
use ironpage_layout::Lsn;
use ironpage_storage_api::At;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Deserializer, Serialize};

/// Ten years, like the largest `ttl_seconds`.
const EXPIRY_MAX: SignedDuration = SignedDuration::from_secs(315_360_000);

/// An [`At`] in the steps of an operation.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PointInTime {
    Lsn(#[serde(with = "ironpage_storage_api::text")] Lsn),
    TimeUs(i64),
}

impl From<PointInTime> for At {
    fn from(moment: PointInTime) -> At {
        match moment {
            PointInTime::Lsn(lsn) => At::Lsn(lsn),
            PointInTime::TimeUs(time) => At::TimestampUs(time),
        }
    }
}

pub fn moment(lsn: Option<&str>, time: Option<&str>) -> Result<Option<PointInTime>> {
    let no_lsn = |text| Error::bad_request(format!("{} is no LSN; an LSN looks like 0/1500028", quoted(text)));
    let is_half = |half: &str| (1..=8).contains(&half.len()) && half.bytes().all(|byte| byte.is_ascii_hexdigit());
    let parse = |text: &str| text.parse().ok().filter(|_| text.split('/').all(is_half));
    match (lsn.map(|text| parse(text).ok_or_else(|| no_lsn(text))).transpose()?, time.map(parse_time).transpose()?) {
        (Some(_), Some(_)) => Err(Error::invalid("give either an LSN or a time, not both")),
        (Some(lsn), None) => Ok(Some(PointInTime::Lsn(lsn))),
        (None, time) => Ok(time.map(|time| PointInTime::TimeUs(time.as_microsecond()))),
    }
}

/// When a branch expires, as text for Postgres.
pub fn expiry(expires_at: Option<&str>, ttl_seconds: Option<u32>) -> Result<Option<String>> {
    let now = Timestamp::now();
    let time = match (expires_at.map(parse_time).transpose()?, ttl_seconds) {
        (Some(_), Some(_)) => return Err(Error::invalid("give either expires_at or ttl_seconds, not both")),
        (Some(time), None) if time <= now => {
            return Err(Error::invalid(format!("expires_at is in the past: it is {now:.0} now")));
        }
        (Some(time), None) if time > now + EXPIRY_MAX => {
            return Err(Error::invalid("expires_at is more than ten years from now"));
        }
        (Some(time), None) => Some(time),
        (None, seconds) => seconds.map(|seconds| now + SignedDuration::from_secs(seconds.into())),
    };
    Ok(time.map(|time| time.to_string()))
}

pub fn parse_time(text: &str) -> Result<Timestamp> {
    // jiff also takes the other forms of ISO 8601, in which these separators are missing.
    let is_rfc_3339 = matches!(text.as_bytes(), [_, _, _, _, b'-', _, _, b'-', _, _, b'T' | b't', _, _, b':', _, _, b':', ..]);
    let help = "write it like 2026-03-01T12:00:00Z, and in a URL write + as %2B";
    match text.parse() {
        Ok(time) if is_rfc_3339 => Ok(time),
        Err(_) if is_rfc_3339 => Err(Error::invalid(format!("{} is no usable time; {help}", quoted(text)))),
        _ => Err(Error::bad_request(format!("{} is no time as in RFC 3339; {help}", quoted(text)))),
    }
}

/// Microseconds since 1970, as in RFC 3339.
pub fn time_of_us(microseconds: i64) -> Option<String> {
    Timestamp::from_microsecond(microseconds).ok().map(|time| time.to_string())
}

/// A time in a row, in UTC whatever the database's time zone is.
#[derive(Clone, Debug)]
pub struct Time(pub String);

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Time, D::Error> {
        ironpage_storage_api::text::deserialize::<Timestamp, D>(from).map(|time| Time(time.to_string()))
    }
}
