//! `postgres`: compares Ironpage with stock Postgres in one run: pgbench, bulk load, index build, scan and start.

mod checkpoints;
mod plan;
mod replica;
mod sides;
mod sysbench;
mod wake;

use crate::frame;
use crate::load::Measured;
use crate::pgbench;
use crate::plan::{ensure_fits, in_turn};
use crate::report::{Better, Cell, Line, Plot, Report, Scale, Section, median};
use crate::scratch::{self, Scratch};
use crate::targets::Targets;
use crate::{Options, interrupt, progress};
use plan::{Plan, Work, works};
use sides::{Bulk, SIDES, Servers, Side, bulk};
use std::time::Duration;

#[derive(clap::Args, Clone)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// The whole measurement ends after about this time. If necessary, runs are shorter.
    #[arg(long, default_value = "15m", value_parser = frame::parse_time, value_name = "90s|30m|2h")]
    time: Duration,
    /// pgbench scale: 15 MiB each.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "N")]
    scale: u32,
    /// Clients of TPC-B and sysbench; select-only uses the last two, and the run with checkpoints the last.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8, 32], value_name = "N,...")]
    clients: Vec<u32>,
    /// How often everything is measured, in turn; less often if there is no time.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=20), value_name = "N")]
    rounds: u32,
    /// Number of tables for `--only wake`.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=100_000), value_name = "N")]
    tables: u32,
    /// What to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Part::Tpcb, Part::SelectOnly, Part::Bulk, Part::Start, Part::Branch], value_name = "PART,...")]
    only: Vec<Part>,
    /// The stock servers to compare with.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Side::Alone, Side::AloneOff, Side::Standby, Side::StandbyOff, Side::TwoStandbys], value_name = "SIDE,...")]
    beside: Vec<Side>,
}

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Part {
    Tpcb,
    /// Compared with a stock server alone, because reads do not involve a standby.
    SelectOnly,
    /// COPY, index build and scan.
    Bulk,
    /// Compared with a stock server alone.
    Start,
    /// A scan and select-only with cold caches on both sides, including the kernel's. Only root can do this.
    Cold,
    /// The start of a database with many tables, its first scan and its first VACUUM, beside a stock server alone. The time
    /// for this comes on top of --time.
    Wake,
    /// sysbench's oltp_read_write.
    Oltp,
    /// TPC-B with several checkpoints in each run, and its WAL bytes per transaction.
    Checkpoints,
    /// The first scan of a new branch, beside the second.
    Branch,
    /// A read replica's lag under TPC-B and its start, beside a stock standby's. The time for this comes on top of --time.
    Replica,
}

/// The promise for TPC-B needs runs of this many seconds, which include a checkpoint. Otherwise some of the work would be left
/// for later.
const LONG_ENOUGH: u64 = 300;
/// A start may take this much longer than that of a stock Postgres.
const START_MORE_MS: f64 = 40.0;

/// The repetitions. For pgbench, `figures` has transactions per second and `transactions` the single ones. For starts, `figures`
/// has milliseconds. `bulk` has the durations of the bulk measurements, and `warm` the milliseconds of second scans.
struct Results {
    work: Work,
    side: Side,
    figures: Vec<f64>,
    transactions: Vec<Measured>,
    /// Number of checkpoints in the run that had the fewest.
    checkpoints: Option<u64>,
    bulk: Vec<Bulk>,
    warm: Vec<f64>,
}

impl Arguments {
    /// All sides, with Ironpage first.
    fn sides(&self) -> Vec<Side> {
        [Side::Ironpage].into_iter().chain(self.beside.iter().copied()).collect()
    }
}

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    frame::measure("postgres", &arguments.options.output, |report| measure(arguments, report))
}

fn measure(arguments: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let (works, wakes) = (works(arguments), arguments.only.contains(&Part::Wake));
    let has_oltp = works.iter().any(|(work, _)| matches!(work, Work::Oltp(_)));
    let with_checkpoints =
        arguments.clients.last().filter(|clients| **clients > 0 && arguments.only.contains(&Part::Checkpoints));
    let with_replica = arguments.clients.last().filter(|clients| **clients > 0 && arguments.only.contains(&Part::Replica));
    anyhow::ensure!(with_replica.is_none() || arguments.beside.contains(&Side::Standby), "--only replica needs --beside standby");
    anyhow::ensure!(
        !works.is_empty() || wakes || with_checkpoints.is_some() || with_replica.is_some(),
        "nothing is to be done: --clients or --only names nothing"
    );
    if has_oltp {
        sysbench::check_installed()?;
    }
    let Plan { rounds, seconds, expected } = Plan::of(arguments);
    let options = &Options { seconds, ..arguments.options.clone() };
    let _scratch = Scratch::create(&options.dir)?;
    // Space for nine stock copies, Ironpage with its cache, and the WAL of all.
    ensure_fits(&options.dir, u64::from(arguments.scale) * if has_oltp { 30 } else { 15 } * (16 << 20) + (16 << 30))?;
    progress::begin(expected, &scratch::promise(options.dir.display()));
    report.set("scale", arguments.scale);
    report.set("rounds", rounds);
    report.set("seconds of a pgbench run", seconds);
    report.set("shared_buffers", "16MB");

    let servers = Servers::start(options, &arguments.beside)?;
    for side in arguments.sides() {
        progress::step(format!("{}: initialising pgbench", side.name()));
        servers.server(side)?.pgbench_init(options, arguments.scale)?;
        if has_oltp {
            sysbench::prepare(options, servers.server(side)?, arguments.scale)?;
        }
    }
    let mut results = Vec::new();
    for (work, sides) in works {
        results.extend(sides.into_iter().map(|side| Results::of(work, side)));
    }
    for round in 0..rounds {
        for row in in_turn(&mut results, round as usize) {
            interrupt::check()?;
            progress::step(format!("round {} of {rounds}: {}, {}", round + 1, row.work.name(), row.side.name()));
            take(options, &servers, arguments.scale, row)?;
        }
    }
    let sections = [
        table("pgbench TPC-B", "tps", Better::Higher, &results, |work| matches!(work, Work::TpcB(_))),
        table("pgbench select-only", "tps", Better::Higher, &results, |work| matches!(work, Work::SelectOnly(_))),
        table("sysbench oltp_read_write", "tps", Better::Higher, &results, |work| matches!(work, Work::Oltp(_))),
        bulk_table(&results),
        branch_table(&results),
        table("Start to first row", "ms", Better::Lower, &results, |work| work == Work::Start),
        table("Scan, nothing cached", "ms", Better::Lower, &results, |work| work == Work::ColdScan),
        table("pgbench select-only, nothing cached", "tps", Better::Higher, &results, |work| {
            matches!(work, Work::ColdSelectOnly(_))
        }),
        targets(&results, seconds),
    ];
    report.sections.extend(sections.into_iter().filter(|section| !section.rows.is_empty()));
    if let Some(clients) = with_checkpoints {
        report.sections.push(checkpoints::measure(options, &servers, &arguments.sides(), *clients, rounds)?);
    }
    if let Some(clients) = with_replica {
        report.sections.extend(replica::measure(options, &servers, *clients, rounds)?);
    }
    // This comes last, because its tables would slow down the other starts.
    if wakes {
        let sides: Vec<_> = arguments.sides().into_iter().filter(|side| matches!(side, Side::Ironpage | Side::Alone)).collect();
        report.sections.push(wake::measure(options, &servers, &sides, arguments.tables, rounds)?);
    }
    Ok(())
}

fn take(options: &Options, servers: &Servers<'_>, scale: u32, row: &mut Results) -> anyhow::Result<()> {
    let server = servers.server(row.side)?;
    let mut pgbench = |clients, arguments: &[&str]| {
        let before = servers.checkpoints(row.side)?;
        let run = pgbench::measure(options, server, clients, arguments)?;
        let checkpoints = servers.checkpoints(row.side)?.saturating_sub(before);
        row.checkpoints = Some(row.checkpoints.map_or(checkpoints, |least| least.min(checkpoints)));
        row.figures.push(run.per_second);
        row.transactions.push(run.measured);
        anyhow::Ok(())
    };
    match row.work {
        Work::TpcB(clients) => pgbench(clients, &[])?,
        Work::SelectOnly(clients) => {
            sides::warm(options, server)?;
            pgbench(clients, &["-S"])?;
        }
        Work::Oltp(clients) => row.figures.push(sysbench::measure(options, server, scale, clients)?),
        Work::BranchScan => {
            let [first, second] = servers.scan_new_branch()?.map(|time| time.as_secs_f64() * 1e3);
            row.figures.push(first);
            row.warm.push(second);
        }
        Work::Bulk => row.bulk.push(bulk(options, server)?),
        Work::Start => row.figures.push(servers.restart(row.side)?.as_secs_f64() * 1e3),
        Work::ColdScan => {
            servers.restart_cold(row.side)?;
            row.figures.push(sides::scan(options, server)?.as_secs_f64() * 1e3);
        }
        Work::ColdSelectOnly(clients) => {
            servers.restart_cold(row.side)?;
            pgbench(clients, &["-S"])?;
        }
    }
    Ok(())
}

impl Results {
    fn of(work: Work, side: Side) -> Results {
        let (figures, transactions, bulk) = (Vec::new(), Vec::new(), Vec::new());
        Results { work, side, figures, transactions, checkpoints: None, bulk, warm: Vec::new() }
    }
}

fn table(title: &str, unit: &str, better: Better, results: &[Results], has: fn(Work) -> bool) -> Section {
    let rows: Vec<&Results> = results.iter().filter(|row| has(row.work)).collect();
    let transactions = rows.iter().any(|row| !row.transactions.is_empty());
    let mut columns = vec![(unit, better), ("ironpage over this", Better::Neither)];
    if transactions {
        columns.extend([("p50 µs", Better::Lower), ("p99 µs", Better::Lower), ("p99.9 µs", Better::Lower)]);
    }
    let mut section =
        Section::new(title, "all sides in turn on one disk; standbys are synchronous, on the same machine", &columns);
    for row in &rows {
        let ours = figure(results, row.work, Side::Ironpage);
        let theirs = median(&row.figures).unwrap_or(0.0);
        let ratio = if theirs > 0.0 { Cell::one(ours / theirs) } else { Cell::none() };
        let mut cells = vec![Cell::Samples(row.figures.clone()), ratio];
        if transactions {
            let all = |figure: fn(&Measured) -> f64| Cell::all(row.transactions.iter().map(figure));
            cells.extend([all(|one| one.quantiles().p50), all(|one| one.quantiles().p99), all(|one| one.quantiles().p999)]);
        }
        section.row(format!("{}: {}", row.work.name(), row.side.name()), cells);
    }
    let sides = SIDES.into_iter().filter_map(|side| {
        let points: Vec<_> = rows
            .iter()
            .filter(|row| row.side == side)
            .filter_map(|row| {
                let (Work::TpcB(clients) | Work::SelectOnly(clients) | Work::Oltp(clients)) = row.work else { return None };
                Some((f64::from(clients), median(&row.figures)?))
            })
            .collect();
        (points.len() > 1).then(|| Line { name: side.name().into(), points })
    });
    let lines: Vec<_> = sides.collect();
    if !lines.is_empty() {
        section.plot(Plot::sweep(title, "clients", unit, Scale::Linear, lines));
    }
    // The rows with the most clients, which come last.
    let last = rows.last().map(|row| row.work);
    let of_last = || rows.iter().filter(|row| Some(row.work) == last && !row.transactions.is_empty());
    if let Some(work) = last.filter(|_| transactions) {
        let merged: Vec<_> = of_last().map(|row| (row.side.name().to_string(), Measured::merged(&row.transactions))).collect();
        let lines = merged.iter().map(|(name, histogram)| (name.clone(), histogram));
        section.plot(Plot::latencies(&format!("Latencies, {}", work.name()), lines));
        let lines = of_last().filter_map(|row| Some(row.transactions.last()?.over_time(row.side.name())));
        section.plot(Plot::over_time(&format!("Over time, {}, last round", work.name()), unit, lines.collect()));
    }
    section
}

fn bulk_table(results: &[Results]) -> Section {
    let columns = [("COPY MB/s", Better::Higher), ("index ms", Better::Lower), ("scan ms", Better::Lower)];
    let note = "300,000 rows of 150 bytes: COPY from a client, an index on a random column, a sequential scan by one process";
    let mut section = Section::new("Bulk load, index build, scan", note, &columns);
    for row in results.iter().filter(|row| row.work == Work::Bulk) {
        let all = |figure: fn(&Bulk) -> f64| Cell::all(row.bulk.iter().map(figure));
        section.row(row.side.name(), vec![all(Bulk::copy_rate), all(Bulk::index_ms), all(Bulk::scan_ms)]);
    }
    section
}

fn branch_table(results: &[Results]) -> Section {
    let note = "pgbench_accounts, by one process, without prewarming; the first scan fetches every page, the second none";
    let mut section = Section::new("Scan of a new branch", note, &[("ms", Better::Lower)]);
    for row in results.iter().filter(|row| row.work == Work::BranchScan) {
        section.row("first scan", vec![Cell::Samples(row.figures.clone())]);
        section.row("second scan", vec![Cell::Samples(row.warm.clone())]);
    }
    section
}

impl Bulk {
    fn copy_rate(&self) -> f64 {
        self.bytes as f64 / self.copy.as_secs_f64() / 1e6
    }

    fn index_ms(&self) -> f64 {
        self.index.as_secs_f64() * 1e3
    }

    fn scan_ms(&self) -> f64 {
        self.scan.as_secs_f64() * 1e3
    }
}

fn figure(results: &[Results], work: Work, side: Side) -> f64 {
    let row = results.iter().find(|row| row.work == work && row.side == side);
    row.and_then(|row| median(&row.figures)).unwrap_or(0.0)
}

/// Compares the results with the promised numbers.
fn targets(results: &[Results], seconds: u64) -> Section {
    let mut targets = Targets::default();
    let ours = |work| figure(results, work, Side::Ironpage);
    for row in results {
        let (theirs, name) = (figure(results, row.work, row.side), row.work.name());
        match (row.work, row.side) {
            (Work::TpcB(_), Side::Standby | Side::StandbyOff) => {
                targets.at_least(&format!("{name}, tps, beside {}", row.side.name()), ours(row.work), theirs, 1.0, "stock");
                if seconds < LONG_ENOUGH || row.checkpoints.unwrap_or(0) == 0 {
                    targets.too_short();
                }
            }
            (Work::TpcB(clients), Side::TwoStandbys) => {
                let times = if clients == 1 { 1.5 } else { 1.3 };
                targets.at_least(&format!("{name}, tps, beside {}", row.side.name()), ours(row.work), theirs, times, "stock");
            }
            (Work::BranchScan, _) => {
                targets.at_most(
                    "first scan of a new branch, ms",
                    theirs,
                    median(&row.warm).unwrap_or(0.0),
                    2.0,
                    "the second scan",
                );
            }
            (Work::SelectOnly(_), Side::Alone) => {
                targets.at_least(&format!("{name}, tps"), ours(row.work), theirs, 0.9, "stock, warm cache");
            }
            (Work::ColdSelectOnly(_), Side::Alone) => {
                targets.at_least(&format!("{name}, tps"), ours(row.work), theirs, 0.5, "stock, nothing cached either");
            }
            (Work::Start, Side::Alone) => {
                let limit = theirs + START_MORE_MS;
                targets.at_most("endpoint start to first row, ms", ours(row.work), limit, 1.0, "stock's own start + 40 ms");
            }
            (Work::Bulk, Side::AloneOff) => {
                let off = "stock alone, full_page_writes off";
                let middle = |figure: fn(&Bulk) -> f64| {
                    let of = |row: &Results| median(&row.bulk.iter().map(figure).collect::<Vec<_>>()).unwrap_or(0.0);
                    (results.iter().find(|one| one.work == Work::Bulk && one.side == Side::Ironpage).map_or(0.0, of), of(row))
                };
                let (ours, theirs) = middle(Bulk::copy_rate);
                targets.at_least("COPY, MB/s", ours, theirs, 0.8, off);
                for (name, figure) in [("index build, ms", Bulk::index_ms as fn(&Bulk) -> f64), ("scan, ms", Bulk::scan_ms)] {
                    let (ours, theirs) = middle(figure);
                    targets.at_most(name, ours, theirs, 1.25, off);
                }
            }
            _ => {}
        }
    }
    targets.section()
}
