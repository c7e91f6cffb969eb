//! The cost of TLS per page and per commit: the loads of `--connect` on two scratch clusters, of which one has TLS and tokens.

use crate::cluster::Cluster;
use crate::connect::remote::Remote;
use crate::connect::runs::{Load, ROUNDS, Runs};
use crate::connect::tenant::ScratchTenant;
use crate::connect::{Amounts, commits, reads};
use crate::cpu::{self, Split};
use crate::plan::{ensure_fits, in_turn};
use crate::report::{Better, Cell, Plot, Report, Section};
use crate::scratch::{self, Scratch};
use crate::{Options, frame, progress};
use std::time::Duration;

#[derive(clap::Args, Clone)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    amounts: Amounts,
}

/// The second cluster's ports begin this far after the first one's.
const PORTS_APART: u16 = 20;
/// Space for both clusters and their WAL, without the tables.
const DATA_BYTES: u64 = 2 << 30;

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    frame::measure("tls", &arguments.options.output, |report| measure(arguments, report))
}

/// One of the two clusters, with the runs of each load.
struct Side<'a> {
    name: &'static str,
    tenant: ScratchTenant<'a>,
    pageserver: Vec<u32>,
    safekeepers: Vec<u32>,
    runs: Vec<Runs>,
}

fn measure(Arguments { options, amounts }: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let _scratch = Scratch::create(&options.dir)?;
    // Each cluster has its table on the pageserver's disk and in its bucket.
    ensure_fits(&options.dir, DATA_BYTES.saturating_add(amounts.size.0.saturating_mul(4)))?;
    progress::begin(amounts.time + Duration::from_secs(10), &scratch::promise(options.dir.display()));
    amounts.describe(report);

    progress::step("starting two clusters");
    let secure = Options { dir: options.dir.join("tls"), port_base: options.port_base + PORTS_APART, ..options.clone() };
    let (plain, secure) = std::thread::scope(|scope| {
        let secure = scope.spawn(|| start(&secure, &["--tls"]));
        (start(options, &[]), secure.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    let (plain, secure) = (plain?, secure?);
    let credentials = options.dir.join("client");
    secure.ironpage(&["tokens", "issue", "--admin", "--ttl", "24h", "--out", &credentials.to_string_lossy()])?;
    let remotes = [Remote::find(&plain.api_address(), None)?, Remote::find(&secure.api_address(), Some(&credentials))?];

    let counts = amounts.client_counts();
    let loads = [&counts.map(Load::Pages)[..], &counts.map(Load::Commits), &[Load::Connect]].concat();
    let mut sides = Vec::new();
    for (name, cluster, remote) in [("unencrypted", &plain, &remotes[0]), ("TLS", &secure, &remotes[1])] {
        let mut tenant = ScratchTenant::new(remote)?;
        tenant.fill(amounts.size)?;
        tenant.leave();
        let (pageserver, safekeepers) = (cluster.pids("pageserver")?, cluster.pids("safekeeper")?);
        sides.push(Side { name, tenant, pageserver, safekeepers, runs: loads.iter().map(|_| Runs::default()).collect() });
    }
    if let Some(split) = Split::of_machine() {
        sides.iter().flat_map(|side| &side.pageserver).for_each(|pid| cpu::pin_process(*pid, split.server));
        cpu::pin(0, split.load);
    }

    let time = amounts.run_time(loads.len() * sides.len()).min(Duration::from_secs(options.seconds.max(1)));
    for round in 0..ROUNDS {
        for (index, load) in loads.iter().enumerate() {
            for side in in_turn(&mut sides, round) {
                progress::step(format!("round {} of {ROUNDS}: {}, {}", round + 1, load.name(side.tenant.remote), side.name));
                let daemons = if matches!(load, Load::Commits(_)) { &side.safekeepers } else { &side.pageserver };
                side.runs[index].add(side.tenant.measure(*load, time, daemons)?);
            }
        }
    }
    for (index, load) in loads.iter().enumerate() {
        report.sections.push(section(*load, &remotes[0], [&sides[0].runs[index], &sides[1].runs[index]]));
    }
    report.note("Each ratio and difference is the median of those of the rounds. CPU times are per operation.");
    Ok(())
}

/// Starts a cluster in which no Postgres competes for the CPUs.
fn start(options: &Options, arguments: &[&str]) -> anyhow::Result<Cluster> {
    let cluster = Cluster::up_with(options, arguments)?;
    cluster.ironpage(&["endpoint", "stop", "main"])?;
    Ok(cluster)
}

fn section(load: Load, remote: &Remote, [plain, tls]: [&Runs; 2]) -> Section {
    let (title, note, daemon) = match load {
        Load::Pages(_) => (format!("TLS per page, {}", load.name(remote)), reads::NOTE, "pageserver"),
        Load::Commits(_) => (format!("TLS per commit, {}", load.name(remote)), commits::NOTE, "all safekeepers"),
        _ => ("TLS per new connection".into(), "TCP's and TLS's handshakes, and the hello with its token", "pageserver"),
    };
    let columns = [
        ("per second", Better::Higher),
        ("p50 µs", Better::Lower),
        ("p99 µs", Better::Lower),
        (&format!("CPU µs, {daemon}"), Better::Lower),
        ("CPU µs, client", Better::Lower),
    ];
    let mut section = Section::new(title, note, &columns);
    let figures = |runs: &Runs| {
        [runs.per_second(), runs.latency_us(0.5), runs.latency_us(0.99), runs.daemon_cpu_us(), runs.client_cpu_us()]
    };
    let (without, with) = (figures(plain), figures(tls));
    let by_round = |combine: fn(f64, f64) -> f64| {
        let cell = |(without, with): (&Vec<f64>, &Vec<f64>)| {
            Cell::all(without.iter().zip(with).map(|(without, with)| combine(*without, *with)).filter(|it| it.is_finite()))
        };
        without.iter().zip(&with).map(cell).collect::<Vec<_>>()
    };
    section.row("unencrypted", by_round(|without, _| without));
    section.row("TLS", by_round(|_, with| with));
    section.row("ratio", by_round(|without, with| with / without));
    // `compare` works with logarithms, so it must not take a difference for a figure.
    section.row("difference", by_round(|without, with| with - without).iter().map(|cell| Cell::text(cell.to_string())).collect());
    section.plot(Plot::latencies("Latencies", [("unencrypted".into(), &plain.latencies), ("TLS".into(), &tls.latencies)]));
    section
}
