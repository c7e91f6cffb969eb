//! Bar charts with a scale, as SVG that needs no script and no inline style.

use super::text;
use askama::Template;
use ironpage_control_api::{Sample, Samples, Usage};
use jiff::{SignedDuration, Timestamp};

const HEIGHT: u64 = 100;

#[derive(Template)]
#[template(path = "chart.html")]
pub struct Chart {
    title: &'static str,
    bars: Vec<Bar>,
    most: String,
    /// The labels of the top, the middle and the bottom.
    scale: [String; 3],
}

struct Bar {
    period: String,
    value: String,
    height: u64,
}

/// Its own template has escaped its values.
impl askama::filters::HtmlSafe for Chart {}

#[derive(Clone, Copy)]
enum Unit {
    Seconds,
    Bytes,
    Count,
    Millicpus,
    Permille,
}

impl Unit {
    fn in_words(self, amount: u64) -> String {
        match self {
            Unit::Seconds => text::duration(amount),
            Unit::Bytes => text::bytes(amount),
            Unit::Count => text::count(amount),
            Unit::Millicpus => (amount as f64 / 1000.0).to_string(),
            Unit::Permille => format!("{} %", amount as f64 / 10.0),
        }
    }

    /// A round number that is not below `most`, and whose half is round too.
    fn top(self, most: u64) -> u64 {
        let step = match (self, most) {
            (Unit::Permille, _) => return 1000,
            (Unit::Bytes, _) => return most.max(2 << 10).checked_next_power_of_two().unwrap_or(u64::MAX),
            (Unit::Seconds, 0..=60) => 60,
            (Unit::Seconds, 61..=3600) => 600,
            (Unit::Seconds, _) => 7200,
            (Unit::Count | Unit::Millicpus, _) => 10u64.pow(most.checked_ilog10().unwrap_or(0).min(18)) * 2,
        };
        most.max(1).checked_next_multiple_of(step).unwrap_or(u64::MAX)
    }
}

impl Chart {
    /// `points` has the label and the value of each period, oldest first.
    fn new(title: &'static str, unit: Unit, points: Vec<(String, u64)>) -> Chart {
        let most = points.iter().map(|(_, value)| *value).max().unwrap_or(0);
        let top = unit.top(most);
        let bar = |(period, value)| Bar {
            period,
            value: unit.in_words(value),
            height: (value as f64 / top as f64 * HEIGHT as f64).ceil() as u64,
        };
        let scale = [top, top / 2, 0].map(|amount| unit.in_words(amount));
        Chart { title, bars: points.into_iter().map(bar).collect(), most: unit.in_words(most), scale }
    }
}

/// One chart for each figure. `periods` has one item for each period, and `label` is the format of their times.
pub fn of_usage(periods: &[Usage], label: &str) -> Vec<Chart> {
    let chart = |title, unit, figure: fn(&Usage) -> u64| {
        let label =
            |usage: &Usage| usage.from.parse().map(|time: Timestamp| time.strftime(label).to_string()).unwrap_or_default();
        Chart::new(title, unit, periods.iter().map(|usage| (label(usage), figure(usage))).collect())
    };
    vec![
        chart("Compute time", Unit::Seconds, |usage| usage.compute_seconds),
        chart("Written WAL", Unit::Bytes, |usage| usage.wal_bytes),
        chart("Stored data", Unit::Bytes, |usage| usage.data_bytes),
        chart("History", Unit::Bytes, |usage| usage.history_bytes),
    ]
}

/// A period without a sample has no bar.
pub fn of_samples(Samples { from, step_seconds, steps, samples }: &Samples) -> Vec<Chart> {
    let from: Timestamp = from.parse().unwrap_or_default();
    let chart = |title, unit, figure: fn(&Sample) -> u64| {
        let point = |step: u32| {
            let time = from + SignedDuration::from_secs(i64::from(step) * i64::from(*step_seconds));
            let sample = samples.iter().find(|sample| sample.at.parse().ok() == Some(time));
            (time.strftime("%b %-d %H:%M").to_string(), sample.map_or(0, figure))
        };
        Chart::new(title, unit, (0..*steps).map(point).collect())
    };
    vec![
        chart("CPUs in use", Unit::Millicpus, |it| (it.cpu * 1000.0).ceil() as u64),
        chart("Memory", Unit::Bytes, |it| it.memory_bytes),
        chart("Connections", Unit::Count, |it| it.connections),
        chart("Cache hits", Unit::Permille, |it| (it.blocks_hit * 1000).checked_div(it.blocks_hit + it.blocks_read).unwrap_or(0)),
    ]
}

#[cfg(test)]
mod tests {
    use super::Unit;

    #[test]
    fn a_scale_ends_at_a_round_number_above_the_largest_value() {
        assert_eq!([0, 3, 10, 101, u64::MAX].map(|most| Unit::Count.top(most)), [2, 4, 20, 200, u64::MAX]);
        assert_eq!([Unit::Bytes.top(3 << 20), Unit::Seconds.top(3601), Unit::Permille.top(3)], [4 << 20, 7200, 1000]);
    }
}
