//! `pageserver --cores`: page reads of one tenant that uses all cores.

use super::isolation;
use super::readers::{Readers, write_images};
use super::{Arguments, RAW_BYTES};
use crate::daemons::{Daemon, Setup, Storage};
use crate::device::{Pattern, Target, make_file};
use crate::load::Measured;
use crate::plan::{Size, ensure_fits, in_turn, least, slice};
use crate::report::Report;
use crate::scaling::Side;
use crate::scaling::crowd::{self, spread};
use crate::scaling::curve::{Curve, Promise, Sample, Unit};
use crate::scaling::tenant::{Content, RELATIONS, Relations, Tenant};
use crate::scratch::{self, Scratch};
use crate::targets::Targets;
use crate::{Options, bare, client, interrupt, progress};
use ironpage_layout::Lsn;
use ironpage_layout::rel::PAGE_SIZE;
use std::time::Duration;

const PAGES: Unit =
    Unit { rate: "pages/s", cost: "µs a page", second: 1e6, promise: Some(Promise { busiest: 0.35, total: 1.2 }) };
const TENANT: Tenant = Tenant::new("large", 1);
/// The relations in memory have at most this many blocks each, 64 MiB in all.
const MEMORY_BLOCKS_MAX: u32 = 8;
/// Time for starting and filling the pageservers of one side, even with little data.
const REST: Duration = Duration::from_secs(2);
/// Space for the safekeeper and the small tenants.
const REST_BYTES: u64 = 1 << 30;
/// An uncounted first run on each side opens the layer files and fills the caches of their indexes.
const WARM_UP_MAX: Duration = Duration::from_secs(1);

/// What all measurements of `pageserver --cores` share.
pub struct Plan<'a> {
    pub options: &'a Options,
    pub sides: &'a [Side],
    pub safekeeper: &'a Daemon,
    pub rounds: usize,
    pub connections: usize,
    pub depth: usize,
}

/// The filled pageservers, one for each side.
struct Bench<'a> {
    plan: &'a Plan<'a>,
    pageservers: Vec<Daemon>,
    on_disk: Relations,
    in_memory: Relations,
    lsn: Lsn,
    raw: Target,
}

pub fn measure(arguments: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let options = &arguments.options;
    let sides = arguments.scaling.sides(options, report)?;
    let connections = arguments.clients.iter().copied().max().map_or(0, usize::from);
    anyhow::ensure!(connections > 0, "--clients names none");
    let (rounds, depth) = (arguments.scaling.rounds(), usize::from(arguments.depth));
    let blocks = (arguments.size.0 / PAGE_SIZE as u64).div_ceil(u64::from(RELATIONS)) as u32;
    let on_disk = Relations { first: 20_000, blocks };
    let size = Size(on_disk.pages() * PAGE_SIZE as u64);
    let _scratch = Scratch::create(&options.dir)?;
    // Compaction may rewrite an import.
    ensure_fits(&options.dir, 2 * size.0 * sides.len() as u64 + RAW_BYTES + REST_BYTES)?;
    let slices = (rounds + 1) * sides.len() * 2 + rounds + isolation::slices(&sides, rounds);
    let rest = REST * sides.len() as u32;
    progress::begin(arguments.time.max(rest + least(slices)), &scratch::promise(options.dir.display()));
    report.set("data", format!("{size} in {RELATIONS} relations"));
    report.set("connections", connections);
    report.set("depth", depth);

    let safekeeper = Daemon::safekeeper(options, &Setup::one_core(options), 1)?;
    let plan = Plan { options, sides: &sides, safekeeper: &safekeeper, rounds, connections, depth };
    let bench = Bench::prepare(&plan, on_disk)?;
    let slice = slice(report.left_of(arguments.time), rest, slices).min(Duration::from_secs(options.seconds));
    report.set("slice", format!("{:.2} s", slice.as_secs_f64()));
    let mut targets = Targets::default();
    bench.measure(slice, report, &mut targets)?;
    drop(bench);
    report.sections.push(isolation::measure(&plan, slice, &mut targets)?);
    targets.add_to(report);
    Ok(())
}

impl<'a> Bench<'a> {
    fn prepare(plan: &'a Plan<'a>, on_disk: Relations) -> anyhow::Result<Bench<'a>> {
        progress::step("writing WAL and a raw file");
        let in_memory = Relations { first: 30_000, blocks: on_disk.blocks.min(MEMORY_BLOCKS_MAX) };
        let lsn = write_images(plan.safekeeper, TENANT, in_memory)?;
        let raw = Target { path: plan.options.dir.join("raw.dat"), bytes: RAW_BYTES.min(on_disk.pages() * PAGE_SIZE as u64) };
        make_file(&raw.path, raw.bytes)?;
        let storage = Storage { safekeeper: &plan.safekeeper.address, mib_per_core: Some(0), memory_layer_mib: None };
        let mut pageservers = Vec::new();
        for (side, number) in plan.sides.iter().zip(2..) {
            progress::step(format!("{}: filling a pageserver", side.name()));
            let pageserver = Daemon::pageserver(plan.options, &side.setup, number, storage)?;
            TENANT.import(&pageserver, &[Content::Pages(on_disk), Content::Empty(in_memory)])?;
            TENANT.wait_for(&pageserver, lsn)?;
            pageservers.push(pageserver);
        }
        progress::step("waiting for compaction");
        pageservers.iter().try_for_each(|pageserver| TENANT.wait_until_settled(pageserver).map(drop))?;
        Ok(Bench { plan, pageservers, on_disk, in_memory, lsn, raw })
    }

    fn measure(&self, slice: Duration, report: &mut Report, targets: &mut Targets) -> anyhow::Result<()> {
        let Plan { sides, rounds, connections, depth, .. } = *self.plan;
        let mut loads = [("Pages on disk", self.on_disk), ("Pages in memory", self.in_memory)]
            .map(|(title, relations)| (Curve::new(title, PAGES, sides), relations));
        let (mut order, mut raw): (Vec<usize>, _) = ((0..sides.len()).collect(), Vec::new());
        progress::step("warming up");
        for (_, relations) in &loads {
            order.iter().try_for_each(|side| self.take(*side, *relations, slice.min(WARM_UP_MAX), rounds).map(drop))?;
        }
        for round in 0..rounds {
            for (curve, relations) in &mut loads {
                for side in in_turn(&mut order, round) {
                    interrupt::check()?;
                    progress::step(format!("round {} of {rounds}: {}, {}", round + 1, curve.title, sides[*side].name()));
                    curve.add(*side, self.take(*side, *relations, slice, round)?);
                }
            }
            progress::step(format!("round {} of {rounds}: the raw disk", round + 1));
            raw.push(bare::most_per_second(&self.raw, Pattern::PAGE_READS, 128, round, slice)?);
        }
        for (side, pageserver) in sides.iter().zip(&self.pageservers) {
            if client::status(&pageserver.address)?.timelines.iter().any(|one| one.disk_consistent_lsn >= self.lsn) {
                report.note(format!("{}: the pages in memory were flushed during the run; use a shorter --time", side.name()));
            }
        }
        let load = format!(
            "one tenant on all cores; incompressible page images, chosen uniformly; {connections} connections with up to {depth} \
             requests each"
        );
        for ((curve, _), disk) in loads.iter().zip([Some(("raw disk", &raw[..])), None]) {
            report.sections.push(curve.section(&load, disk));
            curve.add_targets(targets);
        }
        Ok(())
    }

    fn take(&self, side: usize, relations: Relations, time: Duration, seed: usize) -> anyhow::Result<Sample> {
        let (pageserver, Plan { sides, connections, depth, .. }) = (&self.pageservers[side], self.plan);
        let readers = Readers { address: &pageserver.address, tenant: TENANT, relations, lsn: self.lsn, depth: *depth, seed };
        let (measured, usage) = crowd::run(&spread(&readers, *connections, &sides[side].load), pageserver.pid(), time)?;
        let pages = measured.iter().map(Measured::operations).sum::<u64>() * *depth as u64;
        Ok(Sample { units: pages as f64, time: usage.time, usage })
    }
}
