//! `pageserver`: measures page reads with its own client, and compares them with the limits of the disk and the socket.

mod cores;
mod data;
mod isolation;
mod readers;
mod rows;

use crate::api::Api;
use crate::cluster::Cluster;
use crate::device;
use crate::frame;
use crate::plan::{Budget, Size, ensure_fits, least, slice};
use crate::report::Report;
use crate::scaling::Scaling;
use crate::scratch::{self, Scratch};
use crate::{Options, cpu, progress};
use rows::Bench;
use std::time::Duration;

#[derive(clap::Args, Clone)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// The whole measurement ends after about this time.
    #[arg(long, default_value = "4m", value_parser = frame::parse_time, value_name = "90s|30m|2h")]
    time: Duration,
    /// Data of each tenant, whose pages are read from layer files.
    #[arg(long, default_value = "1G", value_name = "SIZE")]
    size: Size,
    /// Tenants the clients are spread over, each with data of its own.
    #[arg(long, conflicts_with = "cores", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=16), value_name = "N")]
    tenants: u16,
    /// Clients, each with a connection and one request at a time. With --cores: the largest number is that of the connections.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8, 64], value_name = "N,...")]
    clients: Vec<u16>,
    /// Pages per second of the fixed rate; by default half and four fifths of what the most clients reach.
    #[arg(long, conflicts_with = "cores", value_delimiter = ',', value_name = "N,...")]
    rate: Vec<f64>,
    #[command(flatten)]
    scaling: Scaling,
    /// With --cores: requests that each connection sends together. A pageserver works on up to 16 of them at once.
    #[arg(long, requires = "cores", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=16), value_name = "N")]
    depth: u16,
}

/// Time for two Postgres servers, an import and the raw file, even with little data.
const REST: Duration = Duration::from_secs(12);
const RAW_BYTES: u64 = 1 << 30;
/// The data needs space for the source and one copy per tenant. This is for WAL and everything else.
const REST_BYTES: u64 = 4 << 30;

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let measure = if arguments.scaling.is_wanted() { cores::measure } else { measure };
    frame::measure("pageserver", &arguments.options.output, |report| measure(arguments, report))
}

fn measure(arguments: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let options = &arguments.options;
    let clients: Vec<usize> =
        arguments.clients.iter().map(|clients| usize::from(*clients)).filter(|clients| *clients > 0).collect();
    anyhow::ensure!(!clients.is_empty(), "--clients names none");
    let _scratch = Scratch::create(&options.dir)?;
    let tenants = u64::from(arguments.tenants);
    ensure_fits(&options.dir, arguments.size.0 * (1 + tenants) + RAW_BYTES + REST_BYTES)?;
    let loops = rows::slices(clients.len());
    progress::begin(arguments.time.max(REST + least(loops)), &scratch::promise(options.dir.display()));
    report.set("clients", format!("{clients:?}"));
    report.set("tenants", tenants);

    // Use at most half of the time for preparing the data.
    let budget = Budget::of(arguments.time / 2);
    let (cluster, data) = data::prepare(options, arguments.size, arguments.tenants, budget)?;
    report.set("data", format!("{} and an index, {} rows each", data.table, data.rows));
    progress::step(format!("a raw file of {}", Size(RAW_BYTES)));
    let raw = options.dir.join("raw.dat");
    device::make_file(&raw, RAW_BYTES)?;

    let pid = cluster.pid("pageserver")?;
    let split = cpu::Split::of_machine();
    if let Some(split) = split {
        cpu::pin_family(pid, split.server);
    }
    let slice = slice(report.left_of(arguments.time), Duration::ZERO, loops).min(Duration::from_secs(options.seconds));
    report.set("slice", format!("{:.2} s", slice.as_secs_f64()));
    let (address, api) = (cluster.address("pageserver")?, cluster.api_address());
    let bench = Bench { address, api, pid, raw, clients, slice, load: split.map(|split| split.load) };
    bench.measure(&data, &arguments.rate, report)?;
    drop(cluster);
    Ok(())
}

/// The current head of a tenant's branch according to the pageserver's API. The reads use it.
fn head(
    cluster: &Cluster,
    tenant: &str,
) -> anyhow::Result<(ironpage_layout::TenantId, ironpage_layout::TimelineId, ironpage_layout::Lsn)> {
    let api = Api::new(&cluster.api_address(), tenant);
    let branch = api.branch("main")?;
    Ok((api.tenant()?.id, branch.id, branch.last_record_lsn))
}
