//! The report, which is the result of every measurement. Text, JSON, the HTML page and `compare` are made from it.

pub mod compare;
pub mod html;
mod svg;
pub mod text;

use crate::histogram::Histogram;
use crate::machine::{Machine, load_average};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Version of the JSON format. `compare` refuses other versions.
pub const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct Report {
    pub format: u32,
    pub subcommand: String,
    pub machine: Machine,
    /// The options, and the values that were really used, by name.
    pub settings: BTreeMap<String, String>,
    pub took_seconds: f64,
    pub load_after: String,
    pub sections: Vec<Section>,
    /// What was not done as requested, with the reason. Also what this machine lacks, and how to fix it.
    pub notes: Vec<String>,
    #[serde(skip, default = "Instant::now")]
    begun: Instant,
}

/// A table, and the plots that belong to it.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct Section {
    pub title: String,
    /// What was measured and how.
    pub note: String,
    pub columns: Vec<Column>,
    pub rows: Vec<Row>,
    pub plots: Vec<Plot>,
}

#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct Column {
    /// The name, including the unit.
    pub name: String,
    pub better: Better,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Better {
    Higher,
    Lower,
    /// Only describes the measurement, and is never compared.
    Neither,
}

#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct Row {
    pub name: String,
    pub cells: Vec<Cell>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
#[serde(untagged)]
pub enum Cell {
    /// One value per repetition, shown as their median. Empty if it was not measured.
    Samples(Vec<f64>),
    Text(String),
}

#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct Plot {
    pub title: String,
    pub x: Axis,
    pub y: Axis,
    pub lines: Vec<Line>,
}

#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct Axis {
    pub label: String,
    pub scale: Scale,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Scale {
    /// Linear, from zero.
    Linear,
    Log,
    /// Logarithmic, with marks at powers of two.
    Doubling,
    /// For fractions of samples that took longer: 1 at the bottom, then 0.1, 0.01 and so on upwards. The labels are percentiles.
    Percentile,
}

#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct Line {
    pub name: String,
    pub points: Vec<(f64, f64)>,
}

impl Report {
    pub fn begin(subcommand: &str) -> Report {
        Report {
            format: FORMAT,
            subcommand: subcommand.into(),
            machine: Machine::read(),
            settings: BTreeMap::new(),
            took_seconds: 0.0,
            load_after: String::new(),
            sections: Vec::new(),
            notes: Vec::new(),
            begun: Instant::now(),
        }
    }

    pub fn end(&mut self) {
        self.took_seconds = self.begun.elapsed().as_secs_f64();
        self.load_after = load_average();
    }

    /// How much of `time` is left since the report began.
    pub fn left_of(&self, time: Duration) -> Duration {
        time.saturating_sub(self.begun.elapsed())
    }

    pub fn set(&mut self, name: &str, value: impl ToString) {
        self.settings.insert(name.into(), value.to_string());
    }

    pub fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// The first plot with this title, as an SVG file.
    pub fn image(&self, title: &str) -> anyhow::Result<String> {
        let plots = || self.sections.iter().flat_map(|section| &section.plots);
        let Some(plot) = plots().find(|plot| plot.title == title) else {
            let titles: Vec<_> = plots().map(|plot| &plot.title).collect();
            anyhow::ensure!(!titles.is_empty(), "the report has no plots");
            anyhow::bail!("the report has no plot {title:?}: choose one of {titles:?}");
        };
        svg::image(plot).ok_or_else(|| anyhow::anyhow!("the plot {title:?} has no points"))
    }
}

impl Section {
    pub fn new(title: impl Into<String>, note: impl Into<String>, columns: &[(&str, Better)]) -> Section {
        let columns: Vec<_> = columns.iter().map(|(name, better)| Column { name: (*name).into(), better: *better }).collect();
        debug_assert!((1..columns.len()).all(|at| columns[..at].iter().all(|column| column.name != columns[at].name)));
        Section { title: title.into(), note: note.into(), columns, rows: Vec::new(), plots: Vec::new() }
    }

    /// Adds a row. Panics if the number of cells does not match the columns. Builds with assertions also panic if there is a row
    /// with that name already, because `compare` finds rows by name.
    pub fn row(&mut self, name: impl Into<String>, cells: Vec<Cell>) {
        let name = name.into();
        assert_eq!(cells.len(), self.columns.len(), "cells of a row of '{}'", self.title);
        debug_assert!(self.rows.iter().all(|row| row.name != name), "'{}' has two rows '{name}'", self.title);
        self.rows.push(Row { name, cells });
    }

    pub fn plot(&mut self, plot: Plot) {
        self.plots.push(plot);
    }
}

impl Cell {
    pub fn one(value: f64) -> Cell {
        Cell::Samples(vec![value])
    }

    pub fn all(values: impl IntoIterator<Item = f64>) -> Cell {
        Cell::Samples(values.into_iter().collect())
    }

    pub fn none() -> Cell {
        Cell::Samples(Vec::new())
    }

    pub fn text(text: impl Into<String>) -> Cell {
        Cell::Text(text.into())
    }

    pub fn median(&self) -> Option<f64> {
        match self {
            Cell::Samples(samples) => median(samples),
            Cell::Text(_) => None,
        }
    }
}

/// The median; of an even number of samples, the mean of the two in the middle. `None` without samples.
pub fn median(samples: &[f64]) -> Option<f64> {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        length if length % 2 == 1 => sorted.get(middle).copied(),
        _ => Some((sorted.get(middle - 1)? + sorted.get(middle)?) / 2.0),
    }
}

impl Plot {
    /// Latency distributions: for each latency, the fraction of samples that took longer. The scales emphasise the tail.
    pub fn latencies<'a>(title: &str, lines: impl IntoIterator<Item = (String, &'a Histogram)>) -> Plot {
        let lines = lines.into_iter().map(|(name, histogram)| Line { name, points: histogram.tail_curve() });
        Plot {
            title: title.into(),
            x: Axis { label: "latency, µs".into(), scale: Scale::Log },
            y: Axis { label: "percentile".into(), scale: Scale::Percentile },
            lines: lines.filter(|line| !line.points.is_empty()).collect(),
        }
    }

    /// Rates over time, in seconds since the start.
    pub fn over_time(title: &str, label: &str, lines: Vec<Line>) -> Plot {
        Plot {
            title: title.into(),
            x: Axis { label: "seconds".into(), scale: Scale::Linear },
            y: Axis { label: label.into(), scale: Scale::Linear },
            lines,
        }
    }

    /// A value that depends on a power of two, such as depth, block size or clients.
    pub fn sweep(title: &str, x: &str, y: &str, y_scale: Scale, lines: Vec<Line>) -> Plot {
        Plot {
            title: title.into(),
            x: Axis { label: x.into(), scale: Scale::Doubling },
            y: Axis { label: y.into(), scale: y_scale },
            lines,
        }
    }
}

/// A value with only its significant digits: `84,962`, `12.4`, `0.191`.
pub fn show(value: f64) -> String {
    let size = value.abs();
    if !value.is_finite() {
        return "-".into();
    }
    match size {
        0.0 => "0".into(),
        _ if size < 0.001 => format!("{value:.1e}"),
        _ if size < 1.0 => format!("{value:.3}"),
        _ if size < 10.0 => format!("{value:.2}"),
        _ if size < 100.0 => format!("{value:.1}"),
        _ => {
            let digits = format!("{:.0}", size);
            let mut text = String::new();
            for (at, digit) in digits.chars().enumerate() {
                if at > 0 && (digits.len() - at).is_multiple_of(3) {
                    text.push(',');
                }
                text.push(digit);
            }
            if value < 0.0 { format!("-{text}") } else { text }
        }
    }
}

impl std::fmt::Display for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Cell::Text(text) => f.write_str(text),
            Cell::Samples(_) => f.write_str(&self.median().map_or("-".into(), show)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_shown_with_the_digits_that_mean_something() {
        for (value, shown) in [
            (0.0, "0"),
            (0.00012, "1.2e-4"),
            (0.1914, "0.191"),
            (1.25, "1.25"),
            (58.04, "58.0"),
            (731.2, "731"),
            (84_962.3, "84,962"),
            (1_234_567.0, "1,234,567"),
            (-1_500.0, "-1,500"),
            (f64::NAN, "-"),
        ] {
            assert_eq!(show(value), shown);
        }
    }

    #[test]
    fn a_cell_shows_its_median() {
        assert_eq!(Cell::all([3.0, 1.0, 200.0]).to_string(), "3.00");
        assert_eq!(Cell::all([1.0, 2.0]).median(), Some(1.5));
        assert_eq!((Cell::none().to_string(), Cell::none().median()), ("-".into(), None));
        assert_eq!(Cell::text("idle").to_string(), "idle");
    }

    #[test]
    fn a_report_survives_json() {
        let mut report = Report::begin("test");
        report.set("clients", 64);
        report.note("nothing");
        let mut section = Section::new("reads", "how", &[("reads/s", Better::Higher), ("state", Better::Neither)]);
        section.row("depth 1", vec![Cell::all([1.5, 2.5]), Cell::text("idle")]);
        section.row("depth 2", vec![Cell::none(), Cell::text("")]);
        section.plot(Plot::over_time("t", "reads/s", vec![Line { name: "a".into(), points: vec![(0.0, 1.0)] }]));
        report.sections.push(section);
        report.end();
        let text = serde_json::to_string(&report).unwrap();
        let back: Report = serde_json::from_str(&text).unwrap();
        assert_eq!(serde_json::to_string(&back).unwrap(), text);
        assert_eq!(back.sections[0].rows[0].cells[0], Cell::Samples(vec![1.5, 2.5]));
    }
}
