//! What the SQL proxy costs: a wake-up beside `ironpage endpoint start`, and connections and queries beside a plain TLS forwarder.
//! [`throughput`] measures its pool beside PgBouncer.

mod forwarder;
mod pgbouncer;
mod throughput;

use crate::cluster::Cluster;
use crate::command::run as run_program;
use crate::latency::{self, Samples};
use crate::plan::{Budget, ensure_fits, in_turn};
use crate::report::{Better, Cell, Plot, Report, Section};
use crate::scratch::{self, Scratch};
use crate::{Options, cpu, frame, load::Measured, machine, pgbench, progress};
use anyhow::Context;
use forwarder::Forwarder;
use pgbouncer::{PgBouncer, Settings};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use throughput::Side;

#[derive(clap::Args, Clone)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// The whole measurement ends after about this time.
    #[arg(long, default_value = "4m", value_parser = frame::parse_time, value_name = "90s|30m|2h")]
    time: Duration,
    /// Also measures the pooled address of the build in this directory, such as one that has PgBouncer behind its proxy. Its
    /// cluster takes the next 100 ports.
    #[arg(long, value_name = "DIR")]
    former: Option<PathBuf>,
}

const PROJECT: &str = "bench";
const DATA_BYTES: u64 = 2 << 30;
const ROUNDS: usize = 5;
const WAKES_MAX: usize = 30;
/// The port in the name of the socket of every endpoint that the agent runs.
const SOCKET_PORT: u16 = 5432;
const POOL_SIZE: u32 = 20;
const QUERY: &str = "select 1";

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    frame::measure("proxy", &arguments.options.output, |report| measure(arguments, report))
}

/// A way to reach Postgres.
#[derive(Clone)]
struct Way {
    name: &'static str,
    /// The connection string, without the password.
    address: String,
    password: String,
}

impl Way {
    fn client(&self, options: &Options, program: &str) -> Command {
        let mut command = Command::new(options.postgres_bindir.join(program));
        command.env("PGPASSWORD", &self.password);
        command
    }

    fn sql(&self, options: &Options, sql: &str) -> anyhow::Result<String> {
        Ok(run_program(self.client(options, "psql").args(["-XAtqw", "-d", &self.address, "-c", sql]))?.trim().into())
    }
}

/// A cluster with a control plane and one project.
struct Service {
    cluster: Cluster,
    direct: Way,
    pooled: Way,
    role: String,
    /// The role and the database, as part of a connection string.
    login: String,
}

impl Service {
    fn start(options: &Options) -> anyhow::Result<Service> {
        progress::step("starting a cluster with a control plane");
        let cluster = Cluster::up_with(options, &["--control"])?;
        let created = cluster.ironpage_without_tenant(&["project", "create", PROJECT, "--json"])?;
        let created: Value = serde_json::from_str(&created).context("reading the new project")?;
        let field = |name: &str| created["connection"][name].as_str().with_context(|| format!("the new project has no {name}"));
        let (login, proxy) =
            (format!("user={} dbname={}", field("role")?, field("database")?), encrypted(&created["connection"]["port"]));
        let way = |name, option| {
            anyhow::Ok(Way {
                name,
                address: format!("{proxy} options={} {login}", field(option)?),
                password: field("password")?.into(),
            })
        };
        let (direct, pooled) = (way("proxy", "options")?, way("proxy, pooled", "pooled_options")?);
        Ok(Service { cluster, direct, pooled, role: field("role")?.into(), login })
    }

    fn way(&self, name: &'static str, place: &str) -> Way {
        Way { name, address: format!("{place} {}", self.login), password: self.direct.password.clone() }
    }

    /// A forwarder cannot wake the endpoint, so that must not go to sleep. Nor may its size change between two runs.
    fn prepare_for_load(&self, options: &Options) -> anyhow::Result<()> {
        let (cpus, size) = (cpu::allowed().len().to_string(), POOL_SIZE.to_string());
        let settings = ["--suspend-after", "never", "--min-cpu", &cpus, "--pool-size", &size];
        self.cluster.ironpage_without_tenant(&[&["--project", PROJECT, "endpoint", "set", "main"][..], &settings].concat())?;
        run_program(self.direct.client(options, "pgbench").args(["-i", "-q", &self.direct.address])).map(drop)
    }

    /// Earlier releases have a PgBouncer among the agent's children.
    fn pooled_side(&self, options: &Options, name: &'static str) -> anyhow::Result<Side> {
        let (proxy, agent) = (self.cluster.pid("proxy")?, self.cluster.pid("agent")?);
        let is_pgbouncer = |pid: &u32| machine::file(&format!("/proc/{pid}/comm")).trim() == "pgbouncer";
        let in_front = Box::new(move || cpu::children(agent).into_iter().filter(is_pgbouncer).chain([proxy]).collect());
        Ok(Side {
            way: Way { name, ..self.pooled.clone() },
            in_front,
            postmaster: postmaster(options, &self.direct)?.0,
            can_prepare: true,
        })
    }
}

fn encrypted(port: &dyn std::fmt::Display) -> String {
    format!("host=127.0.0.1 port={port} sslmode=require gssencmode=disable")
}

fn measure(Arguments { options, time, former }: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let _scratch = Scratch::create(&options.dir)?;
    ensure_fits(&options.dir, DATA_BYTES)?;
    progress::begin(*time + Duration::from_secs(10), &scratch::promise(options.dir.display()));
    let service = Service::start(options)?;
    report.sections.push(wakes(options, &service.cluster, [&service.direct, &service.pooled], Budget::of(*time / 6))?);

    service.prepare_for_load(options)?;
    let (_, sockets) = postmaster(options, &service.direct)?;
    let identity = service.cluster.data_dir("proxy")?.join("server.pem");
    let forwarder = Forwarder::start(&identity, sockets.join(format!(".s.PGSQL.{SOCKET_PORT}")))?;
    let ways = [
        service.way("unix socket, no TLS", &format!("host='{}' port={SOCKET_PORT}", sockets.display())),
        service.way("TLS forwarder", &encrypted(&forwarder.port)),
        service.direct.clone(),
        service.pooled.clone(),
    ];
    let with_runs = |time: Duration, runs: usize| Options {
        seconds: (time.as_secs() / runs as u64).clamp(1, options.seconds.max(1)),
        ..options.clone()
    };
    let short = with_runs(*time / 3, 2 * ROUNDS * ways.len());
    report.set("seconds", short.seconds);
    report.sections.extend(latencies(&short, ways)?);
    report.note("The forwarder uses the proxy's runtime, TLS library and certificate. It only copies bytes, and Postgres checks the password.");

    let mut sides = vec![service.pooled_side(options, service.pooled.name)?];
    let settings = Settings {
        postgres: (&sockets, SOCKET_PORT),
        role: &service.role,
        password: &service.direct.password,
        pool_size: POOL_SIZE,
    };
    let bouncer =
        pgbouncer::program().map(|program| PgBouncer::start(&program, &options.dir.join("pgbouncer"), &settings)).transpose()?;
    let before_bouncer = bouncer.as_ref().map(|bouncer| Forwarder::start(&identity, bouncer.socket.clone())).transpose()?;
    match bouncer.as_ref().map(PgBouncer::pid).zip(before_bouncer.as_ref()) {
        Some((pid, forwarder)) => sides.push(Side {
            way: service.way("TLS forwarder and PgBouncer", &encrypted(&forwarder.port)),
            in_front: Box::new(move || vec![std::process::id(), pid]),
            postmaster: sides[0].postmaster,
            can_prepare: false,
        }),
        None => report.note("PgBouncer is not installed, so the pool is not compared with it."),
    }
    let former = former.as_ref().map(|dir| start_former(options, dir)).transpose()?;
    sides.extend(former.as_ref().map(|former| former.pooled_side(options, "former proxy, pooled")).transpose()?);
    let runs = throughput::MODES.len() * throughput::ROUNDS * sides.len();
    report.sections.extend(throughput::sections(&with_runs(*time * 2 / 5, runs), &sides)?);
    Ok(())
}

fn start_former(options: &Options, bin_dir: &Path) -> anyhow::Result<Service> {
    let dir = options.dir.join("former");
    let options = Options { bin_dir: bin_dir.into(), dir, port_base: options.port_base.saturating_add(100), ..options.clone() };
    let service = Service::start(&options)?;
    service.prepare_for_load(&options)?;
    Ok(service)
}

/// The endpoint that is started by hand belongs to the cluster's own tenant, on the same storage.
fn wakes(options: &Options, cluster: &Cluster, ways: [&Way; 2], budget: Budget) -> anyhow::Result<Section> {
    progress::step("wake-ups, and starts by hand");
    let address = cluster.ironpage(&["connstr", "main"])?.trim().into();
    let by_hand = Way { name: "endpoint start", address, password: String::new() };
    let mut sides = [&by_hand, ways[0], ways[1]].map(|way| (way, Vec::new()));
    // The first round is not counted: a start prepares the next one.
    for round in (0..=WAKES_MAX).take_while(|round| *round < 2 || !budget.is_over()) {
        for (way, times) in in_turn(&mut sides, round) {
            let is_by_hand = way.name == by_hand.name;
            let owner = if is_by_hand { ["--tenant", "main"] } else { ["--project", PROJECT] };
            cluster.ironpage_without_tenant(&[&owner[..], &["endpoint", "stop", "main"]].concat())?;
            let begun = Instant::now();
            if is_by_hand {
                cluster.ironpage(&["endpoint", "start", "main"])?;
            }
            way.sql(options, QUERY)?;
            times.extend((round > 0).then(|| begun.elapsed()));
        }
    }
    let sides = sides.map(|(way, times)| (way.name, Samples::from(times)));
    let note = "after a clean stop, in turn, until psql has its first row and has ended";
    let mut section = Section::new("Wake-up", note, &[&latency::COLUMNS[..], &[("ratio", Better::Lower)]].concat());
    for (name, samples) in &sides {
        let ratio = samples.p50_ms().zip(sides[0].1.p50_ms()).map_or(Cell::none(), |(own, by_hand)| Cell::one(own / by_hand));
        section.row(*name, [samples.cells(), vec![ratio]].concat());
    }
    Ok(section)
}

/// Its process id, and the directory of its socket: the first and the fifth line of postmaster.pid (Postgres's pidfile.h).
fn postmaster(options: &Options, way: &Way) -> anyhow::Result<(u32, PathBuf)> {
    let checkpointer = way.sql(options, "select min(pid) from pg_stat_activity where datname is null")?;
    let path = format!("/proc/{checkpointer}/cwd/postmaster.pid");
    let text = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let pid = text.lines().next().and_then(|line| line.parse().ok());
    pid.zip(text.lines().nth(4).map(PathBuf::from)).with_context(|| format!("{path} names no process or no socket"))
}

/// The second way is the one that the others are compared with.
fn latencies(options: &Options, ways: [Way; 4]) -> anyhow::Result<[Section; 2]> {
    let script = options.dir.join("query.sql");
    std::fs::write(&script, QUERY).with_context(|| format!("writing {}", script.display()))?;
    let mut sides = ways.map(|way| (way, [Vec::new(), Vec::new()]));
    for round in 0..ROUNDS {
        for (way, [connections, queries]) in in_turn(&mut sides, round) {
            progress::step(format!("round {} of {ROUNDS}: {}", round + 1, way.name));
            connections.push(one_client(options, way, &script, &["--connect"])?.cycles);
            queries.push(one_client(options, way, &script, &[])?.measured);
        }
    }
    let titles = [
        ("New connection", "one client; TCP, TLS, SCRAM and the first `select 1`"),
        ("Query", "one client; `select 1` on an open connection"),
    ];
    let columns = [("p50 µs", Better::Lower), ("p99 µs", Better::Lower), ("added µs", Better::Neither), ("ratio", Better::Lower)];
    Ok([0, 1].map(|load| {
        let (title, note) = titles[load];
        let mut section = Section::new(title, format!("{note}; the last two columns compare p50 with the forwarder's"), &columns);
        for (way, runs) in &sides {
            let rounds = runs[load].iter().zip(&sides[1].1[load]).map(|(own, peer)| (own.quantiles(), peer.quantiles().p50));
            let rounds: Vec<_> = rounds.map(|(own, peer)| [own.p50, own.p99, own.p50 - peer, own.p50 / peer]).collect();
            let [p50, p99, added, ratio] = [0, 1, 2, 3].map(|column| Cell::all(rounds.iter().map(|round| round[column])));
            // `compare` works with logarithms, so it must not take a difference for a figure.
            section.row(way.name, vec![p50, p99, Cell::text(added.to_string()), ratio]);
        }
        let merged = sides.each_ref().map(|(way, runs)| (way.name, Measured::merged(&runs[load])));
        section.plot(Plot::latencies("Latencies", merged.iter().map(|(name, all)| (name.to_string(), all))));
        section
    }))
}

fn one_client(options: &Options, way: &Way, script: &Path, arguments: &[&str]) -> anyhow::Result<pgbench::Transactions> {
    let mut command = way.client(options, "pgbench");
    command.arg("-f").arg(script).args(arguments);
    pgbench::measure_with(options, command, 1, &way.address)
}
