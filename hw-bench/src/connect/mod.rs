//! `ironpage-bench --connect`: round trips, page reads and commits of a running cluster, from any machine.
//!
//! `remote` finds the cluster's daemons. `tenant` makes a scratch tenant there and removes it. `reads` and `commits` put load on
//! that tenant, and `runs` times it. The benchmark `tls` uses the same parts.

pub mod commits;
pub mod reads;
pub mod remote;
pub mod runs;
pub mod tenant;

use crate::frame::{self, Output};
use crate::plan::Size;
use crate::progress;
use crate::report::{Better, Cell, Plot, Report, Section};
use anyhow::Context;
use remote::Remote;
use runs::{Load, ROUNDS, Runs};
use std::path::PathBuf;
use std::time::Duration;
use tenant::ScratchTenant;

#[derive(clap::Args, Clone)]
pub struct Arguments {
    /// Measure a running cluster through its pageserver's HTTP API [default port: 25437]. Only a scratch tenant is used, which is
    /// removed at the end.
    #[arg(long, required = true, value_name = "HOST[:PORT]")]
    connect: Option<String>,
    /// For a cluster with TLS: the directory that `ironpage tokens issue --admin --out DIR` writes, or a daemon's credentials.
    #[arg(long, value_name = "DIR")]
    credentials: Option<PathBuf>,
    #[command(flatten)]
    amounts: Amounts,
    #[command(flatten)]
    output: Output,
}

/// How much is measured.
#[derive(clap::Args, Clone)]
pub struct Amounts {
    /// The timed runs take about this long together.
    #[arg(long, default_value = "1m", value_parser = frame::parse_time, value_name = "90s|30m|2h")]
    pub time: Duration,
    /// Size of the table whose pages are read.
    #[arg(long, default_value = "256M", value_name = "SIZE")]
    pub size: Size,
    /// Number of readers, and of committers, in the runs that measure throughput.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(2..=256), value_name = "N")]
    pub clients: u16,
}

impl Amounts {
    /// One client shows the latency, and many show the throughput.
    pub fn client_counts(&self) -> [usize; 2] {
        [1, self.clients.into()]
    }

    /// The length of one run, if there are `count` in each round.
    pub fn run_time(&self, count: usize) -> Duration {
        (self.time / (count * ROUNDS) as u32).max(Duration::from_millis(10))
    }

    pub fn describe(&self, report: &mut Report) {
        report.set("size", self.size);
        report.set("clients", self.clients);
        report.set("rounds", ROUNDS);
    }
}

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    frame::measure("connect", &arguments.output, |report| measure(arguments, report))
}

fn measure(Arguments { connect, credentials, amounts, .. }: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let host = connect.as_deref().context("name a cluster with --connect HOST, or a benchmark: --help lists them")?;
    let remote = Remote::find(host, credentials.as_deref())?;
    let mut tenant = ScratchTenant::new(&remote)?;
    progress::begin(amounts.time, &format!("data in tenant {} at {}, removed at the end", tenant.name, remote.api));
    amounts.describe(report);
    report.set("connect", remote.api);
    report.set("tls", credentials.is_some());
    report.set("cluster version", &remote.version);
    report.note("The machine named above is the one that measured. The cluster's other work counts in all figures.");
    tenant.fill(amounts.size)?;

    let trips = [Load::Connect, Load::PageserverTrip].into_iter().chain((0..remote.safekeepers.len()).map(Load::SafekeeperTrip));
    let tables = [
        ("Round trips", "a request that needs no disk; a new connection includes its handshakes and the hello", trips.collect()),
        ("Page reads", reads::NOTE, amounts.client_counts().map(Load::Pages).to_vec()),
        ("Commits", commits::NOTE, amounts.client_counts().map(Load::Commits).to_vec()),
    ];
    let mut all: Vec<_> = tables.iter().flat_map(|(_, _, loads)| loads).map(|load| (*load, Runs::default())).collect();
    let time = amounts.run_time(all.len());
    for round in 1..=ROUNDS {
        for (load, runs) in &mut all {
            progress::step(format!("round {round} of {ROUNDS}: {}", load.name(&remote)));
            runs.add(tenant.measure(*load, time, &[])?);
        }
    }
    tenant.remove()?;

    for (title, note, loads) in tables {
        let rows = all.iter().filter(|(load, _)| loads.contains(load));
        report.sections.push(section(title, note, rows.map(|(load, runs)| (load.name(&remote), runs)).collect()));
    }
    Ok(())
}

fn section(title: &str, note: &str, rows: Vec<(String, &Runs)>) -> Section {
    let columns =
        [("per second", Better::Higher), ("p50 µs", Better::Lower), ("p99 µs", Better::Lower), ("p99.9 µs", Better::Lower)];
    let mut section = Section::new(title, note, &columns);
    for (name, runs) in &rows {
        let figures = [runs.per_second(), runs.latency_us(0.5), runs.latency_us(0.99), runs.latency_us(0.999)];
        section.row(name, figures.map(Cell::all).to_vec());
    }
    section.plot(Plot::latencies("Latencies", rows.into_iter().map(|(name, runs)| (name, &runs.latencies))));
    section
}
