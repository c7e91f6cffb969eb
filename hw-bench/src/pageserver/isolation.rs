//! Measures whether a small tenant that saturates its core slows down the reads of another small tenant.
//!
//! A busy thread also delays others through the machine: its CPUs, its caches, and a hypervisor's quota. To tell that from the
//! pageserver's own part, the same load also runs on a twin: a second pageserver with the same cores, CPUs and tenants.

use super::cores::Plan;
use super::readers::{Readers, write_images};
use crate::daemons::{Daemon, Storage};
use crate::load::{Measured, Pace};
use crate::plan::in_turn;
use crate::report::{Better, Cell, Plot, Section, median};
use crate::scaling::Side;
use crate::scaling::crowd::{self, Ring, spread};
use crate::scaling::tenant::{Content, Relations, Tenant};
use crate::scaling::usage::Usage;
use crate::targets::Targets;
use crate::{interrupt, progress};
use ironpage_layout::Lsn;
use std::time::Duration;

const LIGHT: Tenant = Tenant::new("light", 2);
const BUSY: Tenant = Tenant::new("busy", 3);
/// 8 MiB, which is far too little for a second core.
const SMALL: Relations = Relations { first: 20_000, blocks: 1 };
const LIGHT_PER_SECOND: f64 = 1000.0;
/// With this many connections, a slow read rarely delays the next one.
const LIGHT_CONNECTIONS: usize = 16;
/// The p99 counts as unchanged up to this factor.
const TOLERANCE: f64 = 1.2;

/// Where the busy tenant is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Busy {
    Nowhere,
    Beside,
    OnTwin,
}

const ALL: [Busy; 3] = [Busy::Nowhere, Busy::Beside, Busy::OnTwin];

/// The pageserver of a side, and its twin.
struct Pair<'a> {
    side: &'a Side,
    pageserver: Daemon,
    twin: Daemon,
    runs: Vec<Run>,
}

struct Run {
    busy: Busy,
    light: Measured,
    busy_pages_per_second: f64,
    /// Of the pageserver that has the most load.
    usage: Usage,
}

/// Number of timed slices in all rounds.
pub fn slices(sides: &[Side], rounds: usize) -> usize {
    rounds * ALL.len() * sides.iter().filter(|side| !side.is_peer).count()
}

pub fn measure(plan: &Plan, slice: Duration, targets: &mut Targets) -> anyhow::Result<Section> {
    progress::step("two small tenants");
    let ends = [write_images(plan.safekeeper, LIGHT, SMALL)?, write_images(plan.safekeeper, BUSY, SMALL)?];
    let mut pairs = Vec::new();
    for (side, number) in plan.sides.iter().filter(|side| !side.is_peer).zip((2..).step_by(2)) {
        let (pageserver, twin) = (start(plan, side, number, ends)?, start(plan, side, number + 1, ends)?);
        pairs.push(Pair { side, pageserver, twin, runs: Vec::new() });
    }
    let mut order = ALL;
    for round in 0..plan.rounds {
        for pair in in_turn(&mut pairs, round) {
            for busy in in_turn(&mut order, round) {
                interrupt::check()?;
                progress::step(format!("round {} of {}: {}", round + 1, plan.rounds, pair.name(*busy)));
                let run = pair.take(plan, *busy, ends, slice)?;
                pair.runs.push(run);
            }
        }
    }
    for pair in pairs.iter().filter(|pair| pair.side.setup.cores > 1) {
        let name = format!("{}: p99 µs", pair.name(Busy::Beside));
        targets.at_most(&name, pair.p99(Busy::Beside), pair.p99(Busy::OnTwin), TOLERANCE, "beside a busy twin");
    }
    Ok(table(&pairs))
}

fn start(plan: &Plan, side: &Side, number: u16, ends: [Lsn; 2]) -> anyhow::Result<Daemon> {
    let storage = Storage { safekeeper: &plan.safekeeper.address, ..Storage::default() };
    let pageserver = Daemon::pageserver(plan.options, &side.setup, number, storage)?;
    for (tenant, end) in [LIGHT, BUSY].into_iter().zip(ends) {
        tenant.import(&pageserver, &[Content::Empty(SMALL)])?;
        tenant.wait_for(&pageserver, end)?;
    }
    Ok(pageserver)
}

impl Pair<'_> {
    fn take(&self, plan: &Plan, busy: Busy, [light_end, busy_end]: [Lsn; 2], time: Duration) -> anyhow::Result<Run> {
        let (address, seed) = (&self.pageserver.address, self.runs.len());
        let light = Readers { address, tenant: LIGHT, relations: SMALL, lsn: light_end, depth: 1, seed };
        let loaded = if busy == Busy::OnTwin { &self.twin } else { &self.pageserver };
        let heavy = Readers { address: &loaded.address, tenant: BUSY, lsn: busy_end, depth: plan.depth, ..light };
        // The light reader has its own ring, and a CPU of its own if the load has more than one.
        let cpu = self.side.load.get(1).copied().flatten();
        let pace = Pace::PerSecond(LIGHT_PER_SECOND);
        let mut rings = vec![Ring { crowd: &light, cpu, numbers: (0..LIGHT_CONNECTIONS).collect(), pace }];
        if busy != Busy::Nowhere {
            rings.extend(spread(&heavy, plan.connections, &self.side.load[..1]));
        }
        let (mut measured, usage) = crowd::run(&rings, loaded.pid(), time)?;
        let light = measured.remove(0);
        let busy_pages_per_second = measured.first().map_or(0.0, Measured::per_second) * plan.depth as f64;
        Ok(Run { busy, light, busy_pages_per_second, usage })
    }

    fn name(&self, busy: Busy) -> String {
        let place = match busy {
            Busy::Nowhere => "alone",
            Busy::Beside => "beside a busy tenant",
            Busy::OnTwin => "beside a busy twin",
        };
        format!("{}, {place}", self.side.name())
    }

    fn runs(&self, busy: Busy) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(move |run| run.busy == busy)
    }

    fn p99(&self, busy: Busy) -> f64 {
        median(&self.runs(busy).map(|run| run.light.quantiles().p99).collect::<Vec<_>>()).unwrap_or(0.0)
    }
}

fn table(pairs: &[Pair]) -> Section {
    let note = format!(
        "{LIGHT_PER_SECOND} reads a second of a small tenant, latency from when each was due; another small tenant is read at full \
         speed on the same pageserver, or on a twin process, which shows what the machine alone adds; all pages are in memory; \
         busiest core: the light reader's if it is alone, else the busy tenant's; medians, all in turn"
    );
    let columns = [
        ("p50 µs", Better::Lower),
        ("p99 µs", Better::Lower),
        ("p99/alone", Better::Neither),
        ("busy pages/s", Better::Neither),
        ("busiest core", Better::Neither),
        ("saturated %", Better::Neither),
    ];
    let mut section = Section::new("A light reader beside a busy tenant", note, &columns);
    let mut lines = Vec::new();
    for pair in pairs {
        for busy in ALL {
            let all = |figure: fn(&Run) -> f64| Cell::all(pair.runs(busy).map(figure));
            let cells = vec![
                all(|run| run.light.quantiles().p50),
                all(|run| run.light.quantiles().p99),
                Cell::one(pair.p99(busy) / pair.p99(Busy::Nowhere).max(1e-9)),
                all(|run| run.busy_pages_per_second),
                Cell::text(pair.runs(busy).last().map_or(0, |run| run.usage.busiest_core()).to_string()),
                all(|run| run.usage.saturation_percent()),
            ];
            section.row(pair.name(busy), cells);
            lines.push((pair.name(busy), Measured::merged(&pair.runs(busy).map(|run| run.light.clone()).collect::<Vec<_>>())));
        }
    }
    section.plot(Plot::latencies("The light reader", lines.iter().map(|(name, histogram)| (name.clone(), histogram))));
    section
}
