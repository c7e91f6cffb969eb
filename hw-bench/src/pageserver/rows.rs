//! The measurements, which run in turn, and the tables with their results.

use super::data::Data;
use crate::api::Api;
use crate::bare;
use crate::device::{Pattern, Target as RawTarget};
use crate::getpage::{self, Target};
use crate::load::{Measured, Pace, drive, on_ring};
use crate::plan::in_turn;
use crate::random::Choice;
use crate::report::{Better, Cell, Line, Plot, Report, Scale, Section, median};
use crate::targets::Targets;
use crate::{cpu, echo, interrupt, progress};
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

pub const ROUNDS: usize = 5;
/// Fixed rates, as fractions of the highest rate that clients reach in a closed loop.
const RATES: [f64; 2] = [0.5, 0.8];
const SCRUB_AGAIN_AFTER: Duration = Duration::from_millis(100);

pub struct Bench {
    pub address: String,
    pub api: String,
    pub pid: u32,
    pub raw: PathBuf,
    pub clients: Vec<usize>,
    pub slice: Duration,
    pub load: Option<usize>,
}

/// The repetitions of a row, with the pageserver's CPU time per page.
struct Results {
    name: String,
    what: What,
    measured: Vec<Measured>,
    server_cpu_us: Vec<f64>,
}

#[derive(Clone, PartialEq, Debug)]
enum What {
    Raw(usize),
    Echo(usize),
    /// An echo server that also reads from the raw file for each answer. A server of pages must do at least that.
    Least(usize),
    /// Images in layer files. Blocks are chosen by a Zipf distribution if the flag is set, and uniformly otherwise.
    Disk(usize, bool),
    Memory(usize),
    Redo(usize),
    /// Pages per second. Also the fraction of the highest rate, if the user has not chosen the rate.
    Rate(f64, Option<f64>),
}

/// Number of timed slices in all rounds.
pub fn slices(clients: usize) -> usize {
    ROUNDS * (clients * 4 + 1 + 3 + RATES.len() + 1)
}

impl Bench {
    pub fn measure(&self, data: &Data, rates: &[f64], report: &mut Report) -> anyhow::Result<()> {
        let most = self.most();
        let mut whats: Vec<What> = Vec::new();
        for clients in &self.clients {
            whats.extend([What::Raw(*clients), What::Echo(*clients), What::Least(*clients), What::Disk(*clients, false)]);
        }
        whats.extend([What::Disk(most, true), What::Memory(1), What::Memory(most), What::Redo(most)]);
        whats.dedup();
        let mut results: Vec<Results> = whats.into_iter().map(Results::of).collect();
        self.rounds(data, &mut results)?;
        let reached = median_of(&results, &What::Disk(most, false), Measured::per_second);
        let rates: Vec<What> = match rates {
            [] => RATES.iter().map(|share| What::Rate((share * reached).max(1.0), Some(*share))).collect(),
            rates => rates.iter().map(|rate| What::Rate(rate.max(1.0), None)).collect(),
        };
        let mut open: Vec<Results> = rates.into_iter().map(Results::of).collect();
        self.rounds(data, &mut open)?;
        // This comes last and not in turn, because a pass cannot be stopped.
        let mut scrubbed =
            Results { name: format!("{}, beside a scrub at full speed", open[0].name), ..Results::of(open[0].what.clone()) };
        self.beside_scrub(|| self.rounds(data, std::slice::from_mut(&mut scrubbed)))?;
        let p99 = |row: &Results| median_of(std::slice::from_ref(row), &row.what, |one| one.quantiles().p99);
        let columns = [("alone", Better::Lower), ("beside it", Better::Lower), ("added", Better::Neither)];
        let mut cost = Section::new(
            "What a scrub adds to the p99",
            "µs; `ironpage scrub` runs without pause; passes in the background are paced",
            &columns,
        );
        cost.row(open[0].name.clone(), [p99(&open[0]), p99(&scrubbed), p99(&scrubbed) - p99(&open[0])].map(Cell::one).into());
        results.extend(open.into_iter().chain([scrubbed]));
        report.sections.extend([self.table(&results), cost]);
        report.sections.push(self.targets(&results));
        Ok(())
    }

    fn beside_scrub(&self, measure: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let (measuring, ended) = mpsc::channel::<()>();
        let keep_scrubbing = move || loop {
            Api::new(&self.api, "main").begin_scrub()?;
            if ended.recv_timeout(SCRUB_AGAIN_AFTER) != Err(RecvTimeoutError::Timeout) {
                return Ok(());
            }
        };
        std::thread::scope(|scope| {
            let (scrubbing, measured) = (scope.spawn(keep_scrubbing), measure());
            drop(measuring);
            measured.and(scrubbing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    fn most(&self) -> usize {
        self.clients.iter().copied().max().unwrap_or(1)
    }

    fn rounds(&self, data: &Data, results: &mut [Results]) -> anyhow::Result<()> {
        for round in 0..ROUNDS {
            for row in in_turn(results, round) {
                interrupt::check()?;
                progress::step(format!("round {} of {ROUNDS}: {}", round + 1, row.name));
                self.take(data, row, round)?;
            }
        }
        Ok(())
    }

    fn take(&self, data: &Data, row: &mut Results, round: usize) -> anyhow::Result<()> {
        let before = cpu::of_family(self.pid);
        let uniform = |target: &Target| Choice::uniform(u64::from(target.blocks));
        let getpage = |targets: &[Target], choice: &Choice, clients, pace| self.getpage(targets, choice, clients, pace, round);
        let one = |target: &Target, clients| getpage(&[*target], &uniform(target), clients, Pace::Closed);
        let first = data.on_disk.first();
        let blocks = first.map_or(1, |target| u64::from(target.blocks));
        let measured = match row.what {
            What::Raw(depth) => bare::alone(&self.raw(), Pattern::PAGE_READS, depth, round, self.slice)?,
            What::Echo(clients) | What::Least(clients) => {
                let beside = match row.what {
                    What::Echo(_) => echo::beside(None, clients, self.slice)?,
                    _ => echo::beside_disk(&self.raw(), clients, self.slice)?,
                };
                row.server_cpu_us.push(beside.server_cpu_us);
                beside.measured
            }
            What::Disk(clients, false) => getpage(&data.on_disk, &Choice::uniform(blocks), clients, Pace::Closed)?,
            What::Disk(clients, true) => getpage(&data.on_disk, &Choice::zipf(blocks), clients, Pace::Closed)?,
            What::Memory(clients) => one(&data.in_memory, clients)?,
            What::Redo(clients) => one(&data.redo, clients)?,
            What::Rate(rate, _) => getpage(&data.on_disk, &Choice::uniform(blocks), self.most(), Pace::PerSecond(rate))?,
        };
        match row.what {
            What::Raw(_) | What::Echo(_) | What::Least(_) => {}
            _ => {
                let spent = cpu::of_family(self.pid).saturating_sub(before);
                row.server_cpu_us.push(spent.as_secs_f64() * 1e6 / (measured.operations() as f64).max(1.0));
            }
        }
        row.measured.push(measured);
        Ok(())
    }

    fn raw(&self) -> RawTarget {
        RawTarget { path: self.raw.clone(), bytes: super::RAW_BYTES }
    }

    fn getpage(&self, targets: &[Target], choice: &Choice, clients: usize, pace: Pace, seed: usize) -> anyhow::Result<Measured> {
        on_ring(self.load, || async move {
            let clients = getpage::clients(&self.address, targets, choice, clients, seed).await?;
            Ok(drive(clients, pace, self.slice).await?.0)
        })
    }

    fn table(&self, results: &[Results]) -> Section {
        let columns = [
            ("/s", Better::Higher),
            ("p50 µs", Better::Lower),
            ("p99 µs", Better::Lower),
            ("p99.9 µs", Better::Lower),
            ("server CPU µs", Better::Lower),
            ("client CPU µs", Better::Lower),
        ];
        let note = format!(
            "one page a request over TCP, the load on another CPU than the pageserver; uniform unless it says zipf; at a fixed rate \
             latency counts from when a request was due; raw: 8 KiB O_DIRECT reads by a bare ring, its CPU is the client's; echo: 32 bytes to it, \
             8 KiB back; with a read: and a page of the raw file read for each, not looked at; medians of {ROUNDS}, all in turn"
        );
        let mut section = Section::new("Page reads", note, &columns);
        for row in results {
            let all = |figure: fn(&Measured) -> f64| Cell::all(row.measured.iter().map(figure));
            section.row(
                row.name.clone(),
                vec![
                    all(Measured::per_second),
                    all(|one| one.quantiles().p50),
                    all(|one| one.quantiles().p99),
                    all(|one| one.quantiles().p999),
                    Cell::Samples(row.server_cpu_us.clone()),
                    all(Measured::cpu_us),
                ],
            );
        }
        let most = self.most();
        let plotted = |wanted: &[What]| -> Vec<(String, crate::histogram::Histogram)> {
            let rows = results.iter().filter(|row| wanted.contains(&row.what));
            rows.map(|row| (row.name.clone(), Measured::merged(&row.measured))).collect()
        };
        for (title, wanted) in [
            ("One client", vec![What::Raw(1), What::Echo(1), What::Least(1), What::Disk(1, false), What::Memory(1)]),
            (
                "Most clients",
                vec![
                    What::Raw(most),
                    What::Echo(most),
                    What::Least(most),
                    What::Disk(most, false),
                    What::Memory(most),
                    What::Redo(most),
                ],
            ),
        ] {
            let lines = plotted(&wanted);
            section.plot(Plot::latencies(title, lines.iter().map(|(name, histogram)| (name.clone(), histogram))));
        }
        let sweep = |name: &str, what: fn(usize) -> What| Line {
            name: name.into(),
            points: self
                .clients
                .iter()
                .map(|clients| (*clients as f64, median_of(results, &what(*clients), Measured::per_second)))
                .collect(),
        };
        let lines = vec![
            sweep("raw device", What::Raw),
            sweep("echo", What::Echo),
            sweep("echo with a read", What::Least),
            sweep("getpage, image on disk", |clients| What::Disk(clients, false)),
        ];
        section.plot(Plot::sweep("By clients", "clients", "/s", Scale::Linear, lines));
        let disk = results.iter().find(|row| row.what == What::Disk(most, false));
        let lines = disk.into_iter().flat_map(|row| row.measured.iter().zip(1..));
        let lines = lines.map(|(one, round)| one.over_time(&format!("round {round}"))).collect();
        section.plot(Plot::over_time("Images on disk, most clients", "getpage/s", lines));
        section
    }

    fn targets(&self, results: &[Results]) -> Section {
        let most = self.most();
        let figure = |what: What, figure: fn(&Measured) -> f64| median_of(results, &what, figure);
        let server = |what: What| {
            let row = results.iter().find(|row| row.what == what);
            row.and_then(|row| median(&row.server_cpu_us)).unwrap_or(0.0)
        };
        let p50 = |one: &Measured| one.quantiles().p50;
        let p99 = |one: &Measured| one.quantiles().p99;
        let mut targets = Targets::default();
        let work = figure(What::Raw(most), Measured::cpu_us) + server(What::Echo(most));
        let limit = figure(What::Raw(most), Measured::per_second).min(1e6 / work.max(1e-9));
        let rate = figure(What::Disk(most, false), Measured::per_second);
        targets.at_least(
            &format!("image on disk, {most} clients, /s"),
            rate,
            limit,
            0.9,
            "min(device, 1 / (read CPU + echo CPU))",
        );
        let alone = figure(What::Raw(1), p50) + figure(What::Echo(1), p50) + 10.0;
        targets.at_most(
            "image on disk, one client, p50 µs",
            figure(What::Disk(1, false), p50),
            alone,
            1.0,
            "device + round trip + 10",
        );
        targets.at_most(
            "image on disk, one client, p99 µs",
            figure(What::Disk(1, false), p99),
            figure(What::Raw(1), p99),
            2.0,
            "raw p99",
        );
        targets.at_most("from memory, server CPU µs a page", server(What::Memory(most)), 12.0, 1.0, "12 µs");
        targets.section()
    }
}

impl Results {
    fn of(what: What) -> Results {
        let name = match &what {
            What::Raw(depth) => format!("raw device, depth {depth}"),
            What::Echo(clients) => format!("echo, {clients} clients"),
            What::Least(clients) => format!("echo with a read, {clients} clients"),
            What::Disk(clients, false) => format!("image on disk, {clients} clients"),
            What::Disk(clients, true) => format!("image on disk, {clients} clients, zipf"),
            What::Memory(clients) => format!("image in memory, {clients} clients"),
            What::Redo(clients) => format!("records in memory (redo), {clients} clients"),
            What::Rate(_, Some(share)) => format!("image on disk, at {share} of the most"),
            What::Rate(rate, None) => format!("image on disk, at {rate:.0} a second"),
        };
        Results { name, what, measured: Vec::new(), server_cpu_us: Vec::new() }
    }
}

fn median_of(results: &[Results], what: &What, figure: impl Fn(&Measured) -> f64) -> f64 {
    let row = results.iter().find(|row| row.what == *what);
    row.and_then(|row| median(&row.measured.iter().map(figure).collect::<Vec<_>>())).unwrap_or(0.0)
}
