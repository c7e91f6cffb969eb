//! `ingest --cores`: ingest of one tenant that uses all cores.
//!
//! The WAL is written once. Each repetition starts an empty pageserver, and counts its CPU time until it has the WAL and no flush
//! or compaction is due. So no repetition pays for the work of another.

use super::inserts::Inserts;
use super::wal::SMALL;
use super::{Arguments, REST_BYTES};
use crate::daemons::{Daemon, Setup, Storage};
use crate::device::{Direction, Pattern, Target, make_file};
use crate::plan::{Budget, ensure_fits, in_turn};
use crate::proposer::FIRST;
use crate::report::{Better, Cell, Report, Section};
use crate::scaling::Side;
use crate::scaling::curve::{Curve, Promise, Sample, Unit};
use crate::scaling::tenant::{Content, RELATIONS, Tenant};
use crate::scaling::usage::Snapshot;
use crate::scratch::{self, Scratch};
use crate::targets::Targets;
use crate::{Options, bare, client, interrupt, progress};
use anyhow::Context;
use ironpage_layout::Lsn;
use std::time::{Duration, Instant};

const MEGABYTES: Unit = Unit { rate: "MB/s", cost: "ms a MB", second: 1e3, promise: Some(Promise { busiest: 0.45, total: 1.2 }) };
const TENANT: Tenant = Tenant::new("large", 1);
/// The WAL fills about this many memory layers. The last one stays in memory, so with fewer, much would never be flushed. With
/// more, flushes would come faster than compaction looks for work, and ingest would be slowed down.
const LAYERS: u64 = 8;
/// The limits of the pageserver's --memory-layer-mib.
const LAYER_MIB: (u64, u64) = (8, 65_536);
const RAW_BYTES: u64 = 256 << 20;
const RAW_WRITES: Pattern = Pattern::sequential(Direction::DurableWrite, 1 << 20);
const RAW_TIME_MAX: Duration = Duration::from_secs(1);

struct Bench<'a> {
    options: &'a Options,
    safekeeper: Daemon,
    inserts: Inserts,
    end: Lsn,
}

/// The repetitions with one size of memory layers.
struct Load<'a> {
    layer_mib: u64,
    curve: Curve<'a>,
    /// For each side, one entry per round.
    written: Vec<Vec<Written>>,
}

/// The flushes and compaction of one repetition.
struct Written {
    flushes: u64,
    compactions: u64,
    /// Bytes of layer files for each byte of WAL.
    amplification: f64,
    flushed_percent: f64,
    /// The time from the last record until nothing was due.
    settling: Duration,
}

pub fn measure(arguments: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let (options, size) = (&arguments.options, arguments.size);
    let (sides, rounds) = (arguments.scaling.sides(options, report)?, arguments.scaling.rounds());
    let _scratch = Scratch::create(&options.dir)?;
    ensure_fits(&options.dir, size.0 * 5 + REST_BYTES)?;
    let budget = Budget::of(arguments.time);
    progress::begin(arguments.time, &scratch::promise(options.dir.display()));
    report.set("WAL of a repetition", size);
    let bench = Bench::prepare(arguments)?;
    let raw_file = Target { path: options.dir.join("raw.dat"), bytes: RAW_BYTES };
    make_file(&raw_file.path, RAW_BYTES)?;

    let mib = size.0 >> 20;
    let mut loads = [("Ingest with flushes", mib / LAYERS), ("Ingest into memory", mib * 4)].map(|(title, layer_mib)| Load {
        layer_mib: layer_mib.clamp(LAYER_MIB.0, LAYER_MIB.1),
        curve: Curve::new(title, MEGABYTES, &sides),
        written: sides.iter().map(|_| Vec::new()).collect(),
    });
    let (mut order, mut raw): (Vec<usize>, _) = ((0..sides.len()).collect(), Vec::new());
    for round in 0..rounds {
        if budget.is_over() && round > 0 {
            report.note(format!("the time was over after {round} of {rounds} rounds"));
            break;
        }
        for load in &mut loads {
            for side in in_turn(&mut order, round) {
                interrupt::check()?;
                progress::step(format!("round {} of {rounds}: {}, {}", round + 1, load.curve.title, sides[*side].name()));
                let (sample, written) = bench.take(&sides[*side], load.layer_mib)?;
                load.curve.add(*side, sample);
                load.written[*side].push(written);
            }
        }
        progress::step(format!("round {} of {rounds}: the raw disk", round + 1));
        let writes = bare::most_per_second(&raw_file, RAW_WRITES, 4, round, RAW_TIME_MAX.min(arguments.time / 10))?;
        raw.push(writes * RAW_WRITES.block as f64 / 1e6);
    }

    let mut targets = Targets::default();
    for (load, disk) in loads.iter().zip([Some(("raw disk, durable writes", &raw[..])), None]) {
        let note = format!(
            "one tenant on all cores; heap inserts of {SMALL} B, uniform over {} pages in {RELATIONS} relations; memory layers of {} \
             MiB; the rate counts until the last record, CPU time until no flush or compaction is due",
            bench.inserts.relations.pages(),
            load.layer_mib
        );
        report.sections.push(load.curve.section(&note, disk));
        load.curve.add_targets(&mut targets);
    }
    report.sections.push(written_table(&sides, &loads[0].written));
    targets.add_to(report);
    Ok(())
}

impl<'a> Bench<'a> {
    fn prepare(arguments: &'a Arguments) -> anyhow::Result<Bench<'a>> {
        let (options, size) = (&arguments.options, arguments.size);
        progress::step(format!("writing {size} of WAL"));
        let safekeeper = Daemon::safekeeper(options, &Setup::one_core(options), 1)?;
        let mut inserts = Inserts::new(size);
        let end = TENANT.write_wal(&safekeeper, |wal| {
            inserts.add(wal);
            wal.position() < FIRST + size.0
        })?;
        Ok(Bench { options, safekeeper, inserts, end })
    }

    fn take(&self, side: &Side, layer_mib: u64) -> anyhow::Result<(Sample, Written)> {
        let storage = Storage { safekeeper: &self.safekeeper.address, mib_per_core: Some(0), memory_layer_mib: Some(layer_mib) };
        let pageserver = Daemon::pageserver(self.options, &side.setup, 2, storage)?;
        // Ingest begins before the import is answered, so the import's few milliseconds of CPU time have to count too.
        let before = Snapshot::of(pageserver.pid())?;
        TENANT.import(&pageserver, &[Content::Empty(self.inserts.relations)])?;
        let begun = Instant::now();
        TENANT.wait_for(&pageserver, self.end)?;
        let time = begun.elapsed();
        let status = TENANT.wait_until_settled(&pageserver)?;
        let (usage, settling) = (before.until_now()?, begun.elapsed() - time);
        self.inserts.check(&pageserver, TENANT, self.end)?;

        let bytes = self.end.since(FIRST) as f64;
        let counter = |name| client::counter(&status, name).unwrap_or(0);
        let flushed = status.timelines.first().context("the timeline is gone")?.disk_consistent_lsn.since(FIRST);
        let written = Written {
            // The first flush is the import's.
            flushes: counter("store_flushes").saturating_sub(1),
            compactions: counter("store_compactions"),
            amplification: counter("store_layer_bytes_written") as f64 / bytes,
            flushed_percent: 100.0 * flushed as f64 / bytes,
            settling,
        };
        Ok((Sample { units: bytes / 1e6, time, usage }, written))
    }
}

fn written_table(sides: &[Side], written: &[Vec<Written>]) -> Section {
    let note = "the work that 'Ingest with flushes' includes; CPU times compare well only between rows that wrote about as much; \
                settling: from the last record until nothing was due";
    let columns =
        ["flushes", "WAL flushed %", "compaction steps", "MB written a MB", "settling s"].map(|name| (name, Better::Neither));
    let mut section = Section::new("Flushes and compaction", note, &columns);
    for (side, runs) in sides.iter().zip(written) {
        let all = |figure: fn(&Written) -> f64| Cell::all(runs.iter().map(figure));
        let cells = vec![
            all(|run| run.flushes as f64),
            all(|run| run.flushed_percent),
            all(|run| run.compactions as f64),
            all(|run| run.amplification),
            all(|run| run.settling.as_secs_f64()),
        ];
        section.row(side.name(), cells);
    }
    section
}
