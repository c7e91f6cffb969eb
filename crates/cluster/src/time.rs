//! Formats points in time and durations for messages and reports.

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Rounds down, because a point in history must not be later than the requested time.
pub fn microseconds(timestamp: Timestamp) -> i64 {
    timestamp.as_nanosecond().div_euclid(1000) as i64
}

/// A duration as the command line reads it: `1d12h`.
pub fn duration(seconds: u64) -> String {
    let parts = [(seconds / 86_400, 'd'), (seconds / 3600 % 24, 'h'), (seconds / 60 % 60, 'm'), (seconds % 60, 's')];
    let parts: Vec<_> = parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}")).collect();
    if parts.is_empty() { "0".into() } else { parts.concat() }
}

/// `2026-11-22 14:00:00.123456+01:00`, in this machine's zone; Postgres and `--at` read it.
pub fn local(microseconds: i64) -> String {
    in_zone(microseconds, TimeZone::system())
}

/// Formats a time in RFC 3339 for people: `14:02`, or with the date if it is not today. In this machine's zone.
pub fn clock(rfc3339: &str) -> String {
    let Ok(timestamp) = rfc3339.parse::<Timestamp>() else { return rfc3339.to_string() };
    let (then, now) = (timestamp.to_zoned_datetime(TimeZone::system()), Timestamp::now().to_zoned_datetime(TimeZone::system()));
    then.strftime(if then.date() == now.date() { "%H:%M" } else { "%Y-%m-%d %H:%M" }).to_string()
}

/// RFC 3339, in UTC.
pub fn utc(microseconds: i64) -> String {
    Timestamp::from_microsecond(microseconds)
        .map(|timestamp| format!("{timestamp:.6}"))
        .unwrap_or_else(|_| format!("{microseconds} us since 1970"))
}

pub fn in_zone(microseconds: i64, zone: TimeZone) -> String {
    match Timestamp::from_microsecond(microseconds) {
        Ok(timestamp) => timestamp.to_zoned_datetime(zone).strftime("%Y-%m-%d %H:%M:%S%.6f%:z").to_string(),
        Err(_) => format!("{microseconds} us since 1970"),
    }
}

/// Microseconds since 1970, by this machine's clock.
pub fn now() -> i64 {
    microseconds(Timestamp::now())
}
