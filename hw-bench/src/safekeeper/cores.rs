//! `safekeeper --cores`: commits on many timelines, because each timeline lives on one core.

use super::{Arguments, BLOCK, Committer, RAW_BYTES, TIMELINE_BYTES, WAL_BYTES_PER_SECOND};
use crate::daemons::Daemon;
use crate::device::{Direction, Pattern, Target, make_file};
use crate::load::Measured;
use crate::plan::{ensure_fits, in_turn, least, slice};
use crate::proposer::{Proposer, create, identity};
use crate::random::Random;
use crate::report::Report;
use crate::scaling::Side;
use crate::scaling::crowd::{self, Crowd, spread};
use crate::scaling::curve::{Curve, Sample, Unit};
use crate::scratch::{self, Scratch};
use crate::targets::Targets;
use crate::{bare, interrupt, progress};
use ironpage_layout::{Lsn, Term};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const COMMITS: Unit = Unit { rate: "commits/s", cost: "µs a commit", second: 1e6, promise: None };
/// Time for starting a safekeeper and creating its timelines.
const REST: Duration = Duration::from_secs(3);
/// A safekeeper counts as idle once it uses less than a hundredth of a CPU for this long.
const IDLE_FOR: Duration = Duration::from_millis(200);
/// The measurement goes on after this many times `IDLE_FOR`, even if the safekeeper is still busy.
const IDLE_LOOKS_MAX: usize = 100;

/// A safekeeper with one committer for each of its timelines.
struct Timelines {
    safekeeper: Daemon,
    record_bytes: usize,
    /// Start of the last record of each timeline.
    last: Vec<AtomicU64>,
}

pub fn measure(arguments: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let options = &arguments.options;
    let sides = arguments.scaling.sides(options, report)?;
    let (count, rounds) = (usize::from(arguments.clients), arguments.scaling.rounds());
    let _scratch = Scratch::create(&options.dir)?;
    let segments = (count * sides.len()) as u64 * TIMELINE_BYTES;
    ensure_fits(&options.dir, RAW_BYTES + segments + arguments.time.as_secs() / 2 * WAL_BYTES_PER_SECOND)?;
    let slices = rounds * (sides.len() + 1);
    progress::begin(arguments.time.max(REST * sides.len() as u32 + least(slices)), &scratch::promise(options.dir.display()));
    report.set("timelines", count);
    report.set("record bytes", arguments.record_bytes);

    let raw_file = Target { path: options.dir.join("raw.dat"), bytes: RAW_BYTES };
    make_file(&raw_file.path, RAW_BYTES)?;
    let all = sides.iter().zip(1..).map(|(side, number)| Timelines::prepare(arguments, side, number));
    let all = all.collect::<anyhow::Result<Vec<_>>>()?;
    // Electing the committers and ending their runs takes time too.
    let left = report.left_of(arguments.time);
    let slice = slice(left, left / 8, slices).min(Duration::from_secs(options.seconds));
    report.set("slice", format!("{:.2} s", slice.as_secs_f64()));

    let (mut curve, mut raw) = (Curve::new("Commits", COMMITS, &sides), Vec::new());
    let mut order: Vec<usize> = (0..sides.len()).collect();
    let writes = Pattern::random(Direction::DurableWrite, (arguments.record_bytes as usize).next_multiple_of(BLOCK));
    for round in 0..rounds {
        for side in in_turn(&mut order, round) {
            interrupt::check()?;
            progress::step(format!("round {} of {rounds}: {}", round + 1, sides[*side].name()));
            curve.add(*side, all[*side].take(&sides[*side], slice)?);
        }
        progress::step(format!("round {} of {rounds}: the raw disk", round + 1));
        raw.push(bare::most_per_second(&raw_file, writes, count, round, slice)?);
    }
    let load = format!(
        "{count} timelines with one committer each, {} B a commit; raw disk: O_DSYNC writes of whole blocks, {count} in flight on \
         each CPU",
        arguments.record_bytes
    );
    report.sections.push(curve.section(&load, Some(("raw disk", &raw))));
    let mut targets = Targets::default();
    curve.add_targets(&mut targets);
    targets.add_to(report);
    Ok(())
}

impl Timelines {
    fn prepare(arguments: &Arguments, side: &Side, number: u16) -> anyhow::Result<Timelines> {
        progress::step(format!("{}: a safekeeper with {} timelines", side.name(), arguments.clients));
        let safekeeper = Daemon::safekeeper(&arguments.options, &side.setup, number)?;
        for (tenant, timeline) in (0..usize::from(arguments.clients)).map(identity) {
            interrupt::check()?;
            create(&safekeeper.address, tenant, timeline)?;
        }
        let last = (0..arguments.clients).map(|_| AtomicU64::new(0)).collect();
        let timelines = Timelines { safekeeper, record_bytes: arguments.record_bytes as usize, last };
        // The first commits make the safekeeper fill segments with zeros. That must not fall into a measured slice.
        timelines.take(side, least(1))?;
        timelines.wait_until_idle()?;
        Ok(timelines)
    }

    fn wait_until_idle(&self) -> anyhow::Result<()> {
        for _ in 0..IDLE_LOOKS_MAX {
            interrupt::check()?;
            let before = self.safekeeper.cpu();
            std::thread::sleep(IDLE_FOR);
            if self.safekeeper.cpu().saturating_sub(before) < IDLE_FOR / 100 {
                break;
            }
        }
        Ok(())
    }

    fn take(&self, side: &Side, time: Duration) -> anyhow::Result<Sample> {
        let (measured, usage) = crowd::run(&spread(self, self.last.len(), &side.load), self.safekeeper.pid(), time)?;
        Ok(Sample { units: measured.iter().map(Measured::operations).sum::<u64>() as f64, time: usage.time, usage })
    }
}

impl Crowd for Timelines {
    type Client = Committer;

    async fn connect(&self, number: usize) -> anyhow::Result<Committer> {
        let ((tenant, timeline), last) = (identity(number), Lsn(self.last[number].load(Ordering::Relaxed)));
        let proposer = Proposer::lead(&self.safekeeper.address, tenant, timeline, last, Term(0)).await?;
        Ok(Committer { proposer, random: Random::new(number), bytes: self.record_bytes })
    }

    async fn leave(&self, number: usize, mut committer: Committer) -> anyhow::Result<()> {
        self.last[number].store(committer.proposer.last().0, Ordering::Relaxed);
        committer.proposer.settle().await
    }
}
