//! Measures how long it takes to create a branch and run its first query, and how fast its pages can be read, for several sizes
//! of data.
//!
//! The data is loaded into a stock Postgres, where other ways to copy a database are measured for comparison. Then its data
//! directory becomes a tenant (`ironpage import`), from which the branches are created.

mod create;
pub mod data;
mod depth;
mod first_query;
mod peers;
mod plan;
mod table;

use crate::api::Api;
use crate::cluster::Cluster;
use crate::plan::{Budget, Size};
use crate::report::Report;
use crate::scratch::{self, Scratch, free_bytes};
use crate::stock::Stock;
use crate::targets::Targets;
use crate::{Options, device, frame, progress};
use create::CreateRow;
use depth::GetpageRow;
use first_query::FirstQuery;
use peers::Peers;
use std::time::Duration;

/// Name of the imported tenant.
const TENANT: &str = "bench";
const RAW_FILE_BYTES: u64 = 1 << 30;

#[derive(clap::Args, Clone)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// Size of the data to branch, like 1M or 10G. If the disk or the time is too short for it, it is reduced, and the report
    /// says so.
    #[arg(long, value_delimiter = ',', default_values = ["1M", "10G"], value_name = "SIZE,...")]
    size: Vec<Size>,
    /// The whole measurement ends after about this time. If necessary, runs are shorter, tables smaller and branches fewer.
    #[arg(long, default_value = "45m", value_parser = frame::parse_time, value_name = "90s|30m|2h")]
    time: Duration,
    /// Also measure with this many branches.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000), value_name = "N")]
    branches: u32,
}

/// The results for one size.
pub struct SizeReport {
    asked: Size,
    /// Size of the table and its index, in bytes.
    used: Size,
    rows: u64,
    /// Length of a timed run.
    seconds: u64,
    /// What was not done as requested, with the reason.
    notes: Vec<String>,
    create: Vec<CreateRow>,
    peers: Peers,
    first_query: FirstQuery,
    getpage: Vec<GetpageRow>,
}

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    frame::measure("branches", &arguments.options.output, |report| measure_all(arguments, report))
}

fn measure_all(arguments: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let options = &arguments.options;
    let _scratch = Scratch::create(&options.dir)?;
    let estimate: Duration = arguments.size.iter().map(|size| plan::estimate(*size, options.seconds)).sum();
    progress::begin(estimate.min(arguments.time), &scratch::promise(options.dir.display()));
    progress::step(format!("a raw file of {}", Size(RAW_FILE_BYTES)));
    device::make_file(&depth::raw_file(options), RAW_FILE_BYTES)?;

    let (whole, mut targets) = (Budget::of(arguments.time), Targets::default());
    for (number, size) in arguments.size.iter().enumerate() {
        // The larger sizes come later. This one may use its share of the time that is left, which includes what the earlier ones
        // did not use.
        let later: Duration = arguments.size.iter().skip(number + 1).map(|size| plan::estimate(*size, options.seconds)).sum();
        let own = plan::estimate(*size, options.seconds);
        let share = whole.left().mul_f64(own.as_secs_f64() / (own + later).as_secs_f64());
        let size = measure(arguments, *size, Budget::of(share))?;
        table::add(&size, report);
        table::add_targets(&size, &mut targets);
    }
    report.sections.push(targets.section());
    Ok(())
}

fn measure(arguments: &Arguments, asked: Size, budget: Budget) -> anyhow::Result<SizeReport> {
    let options = &arguments.options;
    let (mut notes, free) = (Vec::new(), free_bytes(&options.dir)?);
    let size = plan::fitting(asked, free)?;
    if size < asked {
        notes.push(format!("smaller than asked for: {} were free on the disk", Size(free)));
    }
    progress::step(format!("{size}: loading it into stock Postgres, at most {} s for all of it", budget.left().as_secs()));
    let settings = "max_wal_size = 1GB\nwal_level = minimal\nmax_wal_senders = 0\nmaintenance_work_mem = 256MB";
    let stock = Stock::start(options, "stock", options.port_base + 90, settings, 0)?;
    let wanted_rows = data::rows_of(size);
    let data = data::load(options, &stock, size, budget.part(4))?;
    if data.rows < wanted_rows {
        notes.push(format!("only {} of {wanted_rows} rows were loaded: there was no time for more", data.rows));
    }
    let seconds = plan::run_seconds(options.seconds, budget.left());
    let peers = peers::measure(options, &stock, data, seconds, budget)?;

    progress::step("starting Ironpage, importing the data directory");
    let cluster = Cluster::up(options)?;
    cluster.ironpage(&["endpoint", "stop", "main"])?;
    let source = stock.primary()?.display().to_string();
    cluster.ironpage(&["import", &source, "--tenant", TENANT])?;
    drop(stock);
    let cluster = cluster.with_tenant(TENANT);
    cluster.ironpage(&["endpoint", "start", "bench", "--branch", "main"])?;
    let (api, parent) = (Api::new(&cluster.api_address(), TENANT), cluster.server_of("main")?);

    let seconds = plan::run_seconds(options.seconds, budget.left());
    let mut create = create::rows(options, &api, parent, data, seconds, budget)?;
    let first_query = first_query::measure(options, &cluster, data, Duration::from_secs(seconds), budget)?;
    let getpage = depth::rows(options, &cluster, &api, data, seconds, budget)?;
    let wanted = arguments.branches as usize;
    create::fill(&api, wanted, budget.part(2))?;
    let branches = api.tenant()?.branches as usize;
    if branches < wanted {
        notes.push(format!("only {branches} of {wanted} branches were made: there was no time for more"));
    }
    if budget.is_over() {
        notes.push("the time was over before everything was measured".into());
    }
    // If no branches could be added, another measurement would show nothing new.
    if create.iter().all(|row| row.branches != branches) {
        create.extend(create::rows(options, &api, parent, data, seconds, budget)?);
    }
    Ok(SizeReport { asked, used: data.bytes, rows: data.rows, seconds, notes, create, peers, first_query, getpage })
}
