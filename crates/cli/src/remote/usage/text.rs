//! Shows amounts of usage, and warnings about them.

use ironpage_endpoint::escape::printable;
use ironpage_endpoint::progress;

pub fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| progress::line(&printable(&format!("warning: {warning}"))));
}

/// Prices and limits are in these units.
pub fn bytes(count: u64) -> String {
    let units = [("TiB", 1_u64 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let unit = units.into_iter().find(|(_, size)| count >= *size);
    unit.map_or(format!("{count} B"), |(name, size)| format!("{:.1} {name}", count as f64 / size as f64))
}

/// Compute time is counted in hours, also beyond a day.
pub fn hours(seconds: u64) -> String {
    format!("{}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}
