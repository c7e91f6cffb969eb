//! The results of one load on all sides: its table, and its targets.

use super::Side;
use super::usage::Usage;
use crate::report::{Better, Cell, Line, Plot, Scale, Section, median, show};
use crate::targets::Targets;
use std::time::Duration;

/// The number of cores for which the targets are promised.
const PROMISED_CORES: usize = 4;
/// Two builds are equally fast if they differ by no more than this fraction.
const PEER_TOLERANCE: f64 = 0.05;

/// What a curve counts, and what is promised for it.
#[derive(Clone, Copy)]
pub struct Unit {
    /// The name of the rate, such as `pages/s`.
    pub rate: &'static str,
    /// The name of the CPU time for one unit, such as `µs a page`.
    pub cost: &'static str,
    /// One second in the unit of `cost`.
    pub second: f64,
    pub promise: Option<Promise>,
}

/// The most CPU time with [`PROMISED_CORES`], in multiples of that of a daemon with one core.
#[derive(Clone, Copy)]
pub struct Promise {
    pub busiest: f64,
    pub total: f64,
}

/// One repetition on one side.
pub struct Sample {
    pub units: f64,
    pub time: Duration,
    pub usage: Usage,
}

pub struct Curve<'a> {
    pub title: String,
    unit: Unit,
    /// The first side has one core.
    sides: &'a [Side],
    /// For each side, one sample per round.
    samples: Vec<Vec<Sample>>,
}

impl<'a> Curve<'a> {
    pub fn new(title: impl Into<String>, unit: Unit, sides: &'a [Side]) -> Curve<'a> {
        Curve { title: title.into(), unit, sides, samples: sides.iter().map(|_| Vec::new()).collect() }
    }

    pub fn add(&mut self, side: usize, sample: Sample) {
        self.samples[side].push(sample);
    }

    /// The table. `disk` has the name and the rates of a row for what the disk could deliver.
    pub fn section(&self, load: &str, disk: Option<(&str, &[f64])>) -> Section {
        let note = format!(
            "{load}; CPU times are {}, with the kernel workers of each core's ring; other: CPU time of no known core, which also \
             counts for the busiest; /1 core: over all CPU time of the daemon with one core in the same round; saturated: the part \
             of the time in which the most loaded core had work; medians, all in turn",
            self.unit.cost
        );
        let columns = [
            (self.unit.rate, Better::Higher),
            ("busiest CPU", Better::Lower),
            ("busiest/1 core", Better::Lower),
            ("total CPU", Better::Lower),
            ("total/1 core", Better::Lower),
            ("target", Better::Neither),
            ("saturated %", Better::Neither),
            ("other CPU", Better::Neither),
            ("CPU by core", Better::Neither),
        ];
        let mut section = Section::new(&self.title, note, &columns);
        for (number, side) in self.sides.iter().enumerate() {
            section.row(side.name(), self.cells(number));
        }
        let ours = || self.sides.iter().enumerate().filter(|(_, side)| !side.is_peer);
        let line = |name: &str, rate: &dyn Fn(usize) -> f64| Line {
            name: name.into(),
            points: ours().map(|(number, side)| (side.setup.cores as f64, rate(number))).collect(),
        };
        let mut lines = vec![
            line("measured", &|side| middle(&self.rates(side))),
            line("limit of the busiest core", &|side| self.unit.second / middle(&self.costs(side, Usage::busiest)).max(1e-9)),
        ];
        if let Some((name, rates)) = disk {
            let mut cells = vec![Cell::none(); columns.len()];
            cells[0] = Cell::Samples(rates.to_vec());
            section.row(name, cells);
            lines.push(line(name, &|_| middle(rates)));
        }
        section.plot(Plot::sweep(&self.title, "cores", self.unit.rate, Scale::Linear, lines));
        section
    }

    fn cells(&self, side: usize) -> Vec<Cell> {
        let samples = &self.samples[side];
        let of_core = |core| self.costs(side, |usage| usage.cores.get(core).copied().unwrap_or_default());
        let by_core: Vec<String> = (0..self.sides[side].setup.cores).map(|core| show(middle(&of_core(core)))).collect();
        let target = self.promise(side).map(|Promise { busiest, total }| format!("{busiest} and {total}"));
        vec![
            Cell::Samples(self.rates(side)),
            Cell::Samples(self.costs(side, Usage::busiest)),
            Cell::Samples(self.ratios(side, Usage::busiest)),
            Cell::Samples(self.costs(side, Usage::total)),
            Cell::Samples(self.ratios(side, Usage::total)),
            target.map_or_else(Cell::none, Cell::text),
            Cell::all(samples.iter().map(|sample| sample.usage.saturation_percent())),
            Cell::Samples(self.costs(side, |usage| usage.other)),
            Cell::text(by_core.join(" ")),
        ]
    }

    /// Adds the promises about four cores and about the peer, if these sides were measured.
    pub fn add_targets(&self, targets: &mut Targets) {
        let Unit { rate, cost, .. } = self.unit;
        let (title, single) = (&self.title, middle(&self.costs(0, Usage::total)));
        for (number, side) in self.sides.iter().enumerate() {
            let total = middle(&self.costs(number, Usage::total));
            if let Some(promise) = self.promise(number) {
                let (name, busiest) = (side.name(), middle(&self.costs(number, Usage::busiest)));
                targets.at_most(&format!("{title}: busiest of {name}, {cost}"), busiest, single, promise.busiest, "1 core");
                targets.at_most(&format!("{title}: all {name}, {cost}"), total, single, promise.total, "1 core");
            }
            if side.is_peer {
                let (ours, theirs) = (middle(&self.rates(0)), middle(&self.rates(number)));
                targets.at_least(&format!("{title}: 1 core, {rate}"), ours, theirs, 1.0 - PEER_TOLERANCE, "peer");
                targets.at_most(&format!("{title}: 1 core, {cost}"), single, total, 1.0 + PEER_TOLERANCE, "peer");
            }
        }
    }

    fn promise(&self, side: usize) -> Option<Promise> {
        self.unit.promise.filter(|_| self.sides[side].setup.cores == PROMISED_CORES)
    }

    fn rates(&self, side: usize) -> Vec<f64> {
        self.samples[side].iter().map(|sample| sample.units / sample.time.as_secs_f64().max(1e-9)).collect()
    }

    fn costs(&self, side: usize, cpu: impl Fn(&Usage) -> Duration) -> Vec<f64> {
        let cost = |sample: &Sample| cpu(&sample.usage).as_secs_f64() * self.unit.second / sample.units.max(1e-9);
        self.samples[side].iter().map(cost).collect()
    }

    fn ratios(&self, side: usize, cpu: impl Fn(&Usage) -> Duration) -> Vec<f64> {
        self.costs(side, cpu).iter().zip(self.costs(0, Usage::total)).map(|(cost, single)| cost / single.max(1e-9)).collect()
    }
}

fn middle(samples: &[f64]) -> f64 {
    median(samples).unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_times_are_compared_for_each_unit_of_work() {
        let side = |cores| Side::place("ours".into(), cores, &[0, 1]);
        let sides = [side(1), side(4), Side { is_peer: true, ..side(1) }];
        let unit =
            Unit { rate: "pages/s", cost: "µs a page", second: 1e6, promise: Some(Promise { busiest: 0.35, total: 1.2 }) };
        let mut curve = Curve::new("Reads", unit, &sides);
        let time = Duration::from_secs(1);
        for (side, units, cores) in [(0, 1000.0, &[10][..]), (1, 2000.0, &[6, 6, 7, 6]), (2, 1000.0, &[9])] {
            let cores = cores.iter().copied().map(Duration::from_millis).collect();
            curve.add(side, Sample { units, time, usage: Usage { time, cores, other: Duration::ZERO, with_work: time } });
        }
        let section = curve.section("", Some(("raw", &[5000.0])));
        let shown: Vec<String> = section.rows[1].cells.iter().map(Cell::to_string).collect();
        assert_eq!(shown, ["2,000", "3.50", "0.350", "12.5", "1.25", "0.35 and 1.2", "100", "0", "3.00 3.00 3.50 3.00"]);
        assert_eq!(section.rows.iter().map(|row| &row.name[..]).collect::<Vec<_>>(), ["1 core", "4 cores", "peer", "raw"]);
        let mut targets = Targets::default();
        curve.add_targets(&mut targets);
        let verdicts: Vec<String> = targets.section().rows.iter().map(|row| row.cells[4].to_string()).collect();
        assert_eq!(verdicts, ["kept", "missed", "kept", "missed"]);
    }
}
