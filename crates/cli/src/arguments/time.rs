//! Parses points in time and durations in the forms that people use: LSNs, times in some zone, `5 minutes ago`, `7d`.

use ironpage_cluster::time;
use ironpage_endpoint::api::At;
use ironpage_endpoint::progress;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp, Unit};

/// What `--at` takes: an LSN, or a time.
pub fn parse_at(text: &str) -> Result<At, String> {
    if let Ok(lsn) = text.parse() {
        return Ok(At::Lsn(lsn));
    }
    parse_time_in(text, &TimeZone::system()).map(At::TimestampUs).map_err(|why| {
        format!(
            "{why}. Give an LSN like 0/1500028, or a time like '5 minutes ago', 2026-11-22T14:00:00Z, '2026-11-22 14:00:00.5+01' or '2026-11-22 14:00:00' (in this machine's zone)"
        )
    })
}

/// A time, in microseconds since 1970, UTC. Text without an offset is a time in this machine's zone.
pub fn parse_time(text: &str) -> Result<i64, String> {
    parse_time_in(text, &TimeZone::system()).map_err(|why| {
        format!("{why}. Give a time like '5 minutes ago', 2026-11-22T14:00:00Z, '2026-11-22 14:00:00.5+01' or '2026-11-22 14:00:00' (in this machine's zone)")
    })
}

fn parse_time_in(text: &str, zone: &TimeZone) -> Result<i64, String> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("now") {
        return Ok(time::now());
    }
    // A time with an offset or Z does not depend on the zone.
    if let Ok(timestamp) = with_offset_attached(text).parse::<Timestamp>() {
        return Ok(time::microseconds(timestamp));
    }
    if text.to_ascii_lowercase().ends_with("ago") {
        return parse_ago(text).map(|before| time::now().saturating_sub(before));
    }
    if text.contains('[') {
        return Err(format!("'{text}' names a time zone: write its offset from UTC instead"));
    }
    let civil: DateTime = text.parse().map_err(|error| format!("'{text}' is not a time: {error}"))?;
    let ambiguous = zone.to_ambiguous_timestamp(civil);
    if ambiguous.is_ambiguous() {
        return Err(format!("'{text}' happened twice or never, because clocks were changed then: add the offset from UTC"));
    }
    ambiguous.compatible().map(time::microseconds).map_err(|error| format!("'{text}' is not a time: {error}"))
}

/// Rewrites a zone after a space, as the console (`UTC`) and git (`+0100`) print it. Other names of zones are ambiguous.
fn with_offset_attached(text: &str) -> String {
    match text.rsplit_once(' ') {
        Some((time, zone)) if ["UTC", "GMT", "Z"].iter().any(|name| name.eq_ignore_ascii_case(zone)) => {
            format!("{}Z", time.trim_end())
        }
        Some((time, offset)) if offset.starts_with(['+', '-']) => format!("{}{offset}", time.trim_end()),
        _ => text.into(),
    }
}

/// The one grammar of spans: `7d`, `7D`, `1 day, 2 hours`, `PT90M`.
/// Returns `None` if the text is no span, and an error if it is ambiguous.
fn parse_span(text: &str) -> Result<Option<Span>, String> {
    if may_separate_thousands(text) {
        return Err(format!(
            "the comma in '{text}' could separate thousands or decimals: leave it out, or write a decimal point"
        ));
    }
    let Ok(span) = text.trim().to_ascii_lowercase().parse() else { return Ok(None) };
    if may_mean_months(text) {
        progress::line(&format!("warning: the M in '{text}' means minutes, not months. For a month, write 30d"));
    }
    Ok(Some(span))
}

/// jiff reads a comma between digits as a decimal sign, so `2,160h` would be about two hours.
fn may_separate_thousands(text: &str) -> bool {
    text.match_indices(',').any(|(at, _)| {
        text[..at].ends_with(|it: char| it.is_ascii_digit()) && text[at + 1..].bytes().take_while(u8::is_ascii_digit).count() == 3
    })
}

/// `6M` is six minutes, except in ISO 8601, where the place of the letter tells.
fn may_mean_months(text: &str) -> bool {
    !text.trim().starts_with(['P', 'p']) && text.split(|it: char| !it.is_ascii_alphabetic()).any(|it| it == "M")
}

/// `5 minutes ago`, `1 day 2 hours ago`, in microseconds; a day has 24 hours.
fn parse_ago(text: &str) -> Result<i64, String> {
    let not = |why: &str| format!("'{text}' is not a time: {why}");
    let span = parse_span(text)?.ok_or_else(|| not("count in whole weeks, days, hours, minutes or seconds"))?;
    match span.total((Unit::Microsecond, SpanRelativeTo::days_are_24_hours())) {
        Ok(before) => Ok(-before as i64),
        // Months and years differ in length.
        Err(_) => Err(not("count in weeks, days, hours, minutes or seconds")),
    }
}

/// A time to live in seconds: `7d`, `12h`, `30m`, `1d 12h`; a day has 24 hours.
pub fn parse_ttl(text: &str) -> Result<u64, String> {
    let way_out = "a time to live is like 7d, 1d12h or 30m, a second at least";
    let span = parse_span(text)?.ok_or(way_out)?;
    match span.total((Unit::Second, SpanRelativeTo::days_are_24_hours())) {
        Ok(seconds) if (1.0..=1e11).contains(&seconds) => Ok(seconds as u64),
        Ok(_) => Err(way_out.into()),
        Err(_) => Err(format!("months and years differ in length: {way_out}")),
    }
}

/// A retention period or another duration in seconds: `7d`, `12h`, `1m`, `30s`, or `0`.
pub fn parse_duration(text: &str) -> Result<u32, String> {
    if text.trim() == "0" {
        return Ok(0);
    }
    // A user who means months would lose nearly all history.
    if may_mean_months(text) {
        return Err("M could mean minutes or months: write m for minutes, or 30d for a month".into());
    }
    match parse_span(text)?.and_then(|span| span.total((Unit::Second, SpanRelativeTo::days_are_24_hours())).ok()) {
        Some(seconds) if seconds > f64::from(u32::MAX) => Err(format!("the longest period is {}d", u32::MAX / 86_400)),
        Some(seconds) if seconds >= 0.0 && seconds.fract() == 0.0 => Ok(seconds as u32),
        _ => Err("give weeks, days, hours, minutes or whole seconds, like 2w, 7d, 12h, 1m or 30s, or 0 for none".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn berlin() -> TimeZone {
        // The zone's rules in POSIX form need no zone files.
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
    }

    #[test]
    fn parses_all_documented_time_formats() {
        let wanted = 1_795_356_000_000_000; // 2026-11-22 14:00:00 UTC
        for text in [
            "2026-11-22T14:00:00Z",
            "2026-11-22t14:00:00z",
            "2026-11-22T15:00:00+01:00",
            "2026-11-22 14:00:00Z",
            "2026-11-22 14:00:00+00",
            "2026-11-22 15:00:00+01",
            "2026-11-22 10:30:00-03:30",
            "2026-11-22 14:00:00 UTC",
            "2026-11-22 14:00 gmt",
            "2026-11-22 15:00:00 +0100",
            "2026-11-22 10:30:00 -03:30",
            "2026-11-22 15:00:00",
            "2026-11-22T15:00:00",
            " 2026-11-22 15:00:00.000000 ",
        ] {
            assert_eq!(parse_time_in(text, &berlin()), Ok(wanted), "{text}");
        }
        assert_eq!(parse_time_in("2026-11-22 15:00:00.123456", &berlin()), Ok(wanted + 123_456));
        assert_eq!(parse_time_in("2026-11-22T14:00:00.1234567Z", &berlin()), Ok(wanted + 123_456));
        assert_eq!(parse_time_in("1969-12-31T23:59:59.9999999Z", &berlin()), Ok(-1));
        assert_eq!(parse_time_in("2026-07-01 12:00:00", &berlin()), parse_time_in("2026-07-01T10:00:00Z", &berlin()));
        for bad in
            ["", "yesterday", "2026-13-01 00:00:00", "2026-02-29T00:00:00Z", "14:00", "1795356000", "2026-11-22 14:00:00+1"]
        {
            let error = parse_time_in(bad, &berlin()).unwrap_err();
            assert!(error.contains(bad), "{error}");
        }
        // This text names another zone, so it must not be read as a time in this machine's zone.
        assert!(parse_time_in("2026-11-22 15:00:00[America/New_York]", &berlin()).unwrap_err().contains("offset"));
        for twice_or_never in ["2026-10-25 02:30:00", "2026-03-29 02:30:00"] {
            assert!(parse_time_in(twice_or_never, &berlin()).unwrap_err().contains("offset"));
        }
    }

    #[test]
    fn formatted_times_round_trip() {
        for us in [0, 1_795_356_000_123_456, 1_795_356_000_000_001] {
            assert_eq!(parse_time(&time::local(us)), Ok(us));
            assert_eq!(parse_time(&time::utc(us)), Ok(us));
        }
        assert_eq!(time::in_zone(1_795_356_000_500_000, berlin()), "2026-11-22 15:00:00.500000+01:00");
        assert_eq!(time::utc(1_795_356_000_500_000), "2026-11-22T14:00:00.500000Z");
    }

    #[test]
    fn a_point_in_time_is_an_lsn_or_a_timestamp() {
        assert_eq!(parse_at("0/1500028"), Ok(At::Lsn(ironpage_layout::Lsn(0x150_0028))));
        assert_eq!(parse_at("2026-11-22T14:00:00Z"), Ok(At::TimestampUs(1_795_356_000_000_000)));
        for bad in ["0/", "0/15000280000", "2026-11-22 14:00:00 CST", "2026-11-22 14:00:00+01 UTC", "-5"] {
            assert!(parse_at(bad).unwrap_err().contains("0/1500028"), "{bad}");
        }
    }

    #[test]
    fn parses_relative_times() {
        let second = 1_000_000;
        for (text, seconds) in [
            ("5 minutes ago", 300),
            ("1 minute ago", 60),
            ("2 hours ago", 7200),
            ("1 day ago", 86_400),
            ("2h 30m ago", 9000),
            (" 90s ago ", 90),
            ("7D AGO", 604_800),
            ("now", 0),
            ("1 week ago", 604_800),
        ] {
            let before = time::now();
            let parsed = parse_time(text).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert!((before..=time::now()).contains(&(parsed + seconds * second)), "{text}: {parsed}");
        }
        for bad in ["ago", "minutes ago", "-5 minutes ago", "5 minutes", "1 month ago", "a while ago", "yesterday"] {
            assert!(parse_at(bad).unwrap_err().contains("'5 minutes ago'"), "{bad}");
        }
    }

    #[test]
    fn a_refused_ttl_shows_examples_and_nothing_of_the_parser() {
        for bad in ["1.5d", "0", "0s", "soon"] {
            assert_eq!(parse_ttl(bad).unwrap_err(), "a time to live is like 7d, 1d12h or 30m, a second at least");
        }
        assert!(parse_time("1.5d ago").unwrap_err().contains("is not a time: count in whole weeks"));
    }

    #[test]
    fn a_thousands_separator_is_not_read_as_a_decimal_sign() {
        let errors = [parse_duration("2,160h").err(), parse_ttl("1,440 minutes").err(), parse_at("1,000 minutes ago").err()];
        assert!(errors.iter().all(|error| error.as_ref().is_some_and(|text| text.contains("thousands"))), "{errors:?}");
        assert_eq!((parse_duration("1,5h"), parse_duration("1h, 120m")), (Ok(5400), Ok(10_800)));
    }

    #[test]
    fn ttls_and_retention_periods_share_one_syntax() {
        for (text, seconds) in [
            ("7d", 604_800),
            ("12h", 43_200),
            ("30m", 1800),
            ("1d12h", 129_600),
            ("1d 12h", 129_600),
            ("45s", 45),
            ("2w", 1_209_600),
            ("7D", 604_800),
            ("1 Day, 12 Hours", 129_600),
            ("30 MIN", 1800),
            ("PT30M", 1800),
        ] {
            assert_eq!(parse_duration(text).map(u64::from), Ok(seconds), "{text}");
            assert_eq!(parse_ttl(text), Ok(seconds), "{text}");
        }
        for bad in ["", "7", "d", "-1d", "0s", "soon", "1mo", "1y"] {
            assert!(parse_ttl(bad).is_err(), "{bad}");
        }
        assert!(parse_ttl("6M") == Ok(360) && parse_duration("6M").is_err());
    }
}
