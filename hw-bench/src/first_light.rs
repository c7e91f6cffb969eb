//! The first measurement: does a database on Ironpage hold its own beside stock Postgres?

use crate::cluster::Cluster;
use crate::getpage::{self, Target};
use crate::load::Measured;
use crate::plan::ensure_fits;
use crate::report::{Better, Cell, Plot, Report, Section};
use crate::scratch::{self, Scratch};
use crate::stock::{Server, Stock};
use crate::{Options, client, device, frame, progress};
use anyhow::Context;
use std::time::{Duration, Instant};

#[derive(clap::Args, Clone)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// pgbench scale: 15 MiB each.
    #[arg(long, default_value_t = 20)]
    scale: u32,
    /// The whole measurement ends after about this time. If necessary, runs are shorter.
    #[arg(long, default_value = "8m", value_parser = frame::parse_time, value_name = "90s|30m|2h")]
    time: Duration,
}

const CLIENTS: [u32; 3] = [1, 8, 32];
const STARTS: usize = 5;
/// Space for the raw file, WAL, and other data that does not grow with the scale.
const DATA_BYTES: u64 = 6 << 30;

/// Number of timed runs: pgbench and page reads, each for Ironpage and its peer.
const RUNS: u64 = CLIENTS.len() as u64 * 2 + 4;
/// Time for everything that is not timed: two initialisations, a standby, starts, and the raw file.
const REST_SECONDS: u64 = 120;

/// Measures both sides in turn on the same disk, for one number of clients after the other.
pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    frame::measure("first-light", &arguments.options.output, |report| measure(arguments, report))
}

fn measure(arguments: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let left = arguments.time.as_secs().saturating_sub(REST_SECONDS);
    let seconds = arguments.options.seconds.min(left / RUNS).max(1);
    let options = &Options { seconds, ..arguments.options.clone() };
    let _scratch = Scratch::create(&options.dir)?;
    ensure_fits(&options.dir, DATA_BYTES + u64::from(arguments.scale) * 6 * (16 << 20))?;
    progress::begin(Duration::from_secs(seconds * RUNS + REST_SECONDS), &scratch::promise(options.dir.display()));
    report.set("scale", arguments.scale);
    report.set("seconds", seconds);
    report.set("shared_buffers", "16MB");

    progress::step("starting stock Postgres with a synchronous standby");
    let settings = "shared_buffers=16MB";
    let stock = Stock::start(options, "stock", options.port_base + 30, settings, 1)?;
    stock.server.pgbench_init(options, arguments.scale)?;
    progress::step("starting Ironpage");
    let cluster = Cluster::up(options)?;
    let ours = cluster.server();
    ours.sql(options, "alter system set shared_buffers = '16MB'")?;
    restart(&cluster)?;
    ours.pgbench_init(options, arguments.scale)?;

    report.sections.push(pgbench(options, ours, stock.server)?);
    report.sections.push(starts(options, &cluster, ours, &stock)?);
    report.sections.push(getpages(options, &cluster, ours)?);
    Ok(())
}

fn pgbench(options: &Options, ours: Server, stock: Server) -> anyhow::Result<Section> {
    let mut section = Section::new(
        "pgbench TPC-B",
        format!("{} s a run, stock and ours in turn; stock has one synchronous standby on the same machine", options.seconds),
        &[("ironpage tps", Better::Higher), ("stock tps", Better::Higher), ("ratio", Better::Higher)],
    );
    for clients in CLIENTS {
        progress::step(format!("pgbench with {clients} clients, stock then ours"));
        let stock_tps = stock.pgbench(options, clients, &[])?;
        let our_tps = ours.pgbench(options, clients, &[])?;
        let cells = [our_tps, stock_tps, our_tps / stock_tps].map(Cell::one);
        section.row(format!("{clients} clients"), cells.to_vec());
    }
    Ok(section)
}

fn restart(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.ironpage(&["endpoint", "stop", "main"])?;
    cluster.ironpage(&["endpoint", "start", "main"]).map(drop)
}

/// Measures several starts after a clean stop, until the first row comes back.
fn starts(options: &Options, cluster: &Cluster, ours: Server, stock: &Stock) -> anyhow::Result<Section> {
    progress::step("endpoint start to first row");
    let (mut ironpage, mut plain) = (Vec::new(), Vec::new());
    for _ in 0..STARTS {
        cluster.ironpage(&["endpoint", "stop", "main"])?;
        let begun = Instant::now();
        cluster.ironpage(&["endpoint", "start", "main"])?;
        ironpage.push(ours.first_row(options, begun)?);
        stock.stop_primary()?;
        plain.push(stock.timed_start(options)?);
    }
    let mut section = Section::new("Start to first row", "after a clean stop, in turn", &[("ms", Better::Lower)]);
    for (name, times) in [("ironpage", ironpage), ("stock", plain)] {
        section.row(name, vec![Cell::all(times.iter().map(|time| time.as_secs_f64() * 1e3))]);
    }
    Ok(section)
}

fn getpages(options: &Options, cluster: &Cluster, ours: Server) -> anyhow::Result<Section> {
    let address = cluster.address("pageserver")?;
    let status = client::status(&address)?;
    let timeline = status.timelines.first().context("the pageserver has no timeline")?;
    let (rel, blocks) = getpage::relation(options, ours, "pgbench_accounts")?;
    let lsn = timeline.last_record_lsn;
    let target = Target { tenant: timeline.tenant, timeline: timeline.timeline, lsn, rel, blocks };

    progress::step("raw device file");
    let file = options.dir.join("raw.dat");
    device::make_file(&file, 1 << 30)?;
    let time = Duration::from_secs(options.seconds.min(15));
    let mut section = beside_raw(
        "getpage beside the raw device",
        "uniform random blocks of pgbench_accounts as of the head, one page a request over TCP, closed loop; raw: 8 KiB O_DIRECT reads",
    );
    let mut all = Vec::new();
    for clients in [1, 64] {
        progress::step(format!("the raw device at a depth of {clients}"));
        let raw = device::random_reads(&file, clients, time)?;
        progress::step(format!("getpage with {clients} clients"));
        let getpage = getpage::random_reads(&address, target, clients, time)?;
        section.row(format!("{clients} clients"), beside_raw_cells(&getpage, &raw));
        all.push((format!("raw, {clients}"), raw));
        all.push((format!("getpage, {clients}"), getpage));
    }
    section.plot(Plot::latencies("Latencies", all.iter().map(|(name, measured)| (name.clone(), &measured.latencies))));
    std::fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
    Ok(section)
}

/// A table that compares page reads with reads of the raw device.
pub fn beside_raw(title: &str, note: &str) -> Section {
    let columns = [
        ("getpage/s", Better::Higher),
        ("p50 µs", Better::Lower),
        ("p99 µs", Better::Lower),
        ("p99.9 µs", Better::Lower),
        ("raw reads/s", Better::Higher),
        ("raw p50 µs", Better::Lower),
        ("raw p99 µs", Better::Lower),
        ("ratio", Better::Higher),
    ];
    Section::new(title, note, &columns)
}

pub fn beside_raw_cells(ours: &Measured, raw: &Measured) -> Vec<Cell> {
    let (rate, raw_rate, ours, raw) = (ours.per_second(), raw.per_second(), ours.quantiles(), raw.quantiles());
    [rate, ours.p50, ours.p99, ours.p999, raw_rate, raw.p50, raw.p99, rate / raw_rate.max(1e-9)].map(Cell::one).to_vec()
}
