//! The time from the loss of a machine to the first commit, beside Patroni. Each round has a new cluster on a new `rack`.

mod ironpage;
mod patroni;
mod rack;

use crate::report::{Better, Cell, Report, Section};
use crate::scratch::{self, Scratch};
use crate::{Options, command, frame, progress};
use anyhow::{Context, ensure};
use rack::{MACHINES, Rack, SWITCH, address, eventually};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Commits before the fault take at least this long. The rounds spread a further period of Patroni's loop among them.
const WRITE_TIME: Duration = Duration::from_secs(10);
const ROUND_TIME: Duration = Duration::from_secs(70);

#[derive(clap::Args, Clone)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// How often each failure is measured.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
}

/// The machine that takes the writes, and the parts of the connection string around its hosts.
struct Primary {
    machine: usize,
    login: String,
    port: u16,
    rest: String,
}

impl Primary {
    fn sql(&self, rack: &Rack, options: &Options, machines: &[usize], sql: &str) -> anyhow::Result<String> {
        let hosts = Vec::from_iter(machines.iter().map(|machine| format!("{}:{}", address(*machine), self.port))).join(",");
        let uri = format!("{}@{hosts}/{}&connect_timeout=2&target_session_attrs=read-write", self.login, self.rest);
        command::run(rack.command(SWITCH, options.postgres_bindir.join("psql")).args(["-XAtqw", "-d", &uri, "-c", sql]))
    }

    /// Returns the seconds without commits. Fails if one is lost.
    fn lose(&self, rack: &Rack, options: &Options, write_time: Duration) -> anyhow::Result<f64> {
        let (began, mut commits) = (Instant::now(), 0);
        self.sql(rack, options, &[self.machine], "create table t (is_early bool)")?;
        while began.elapsed() < write_time {
            self.sql(rack, options, &[self.machine], "insert into t values (true)")?;
            commits += 1;
        }
        let (survivors, struck_at) = (Vec::from_iter((0..MACHINES).filter(|it| *it != self.machine)), Instant::now());
        rack.power_off(self.machine)?;
        eventually("a commit", || self.sql(rack, options, &survivors, "insert into t values (false)"))?;
        let seconds = struck_at.elapsed().as_secs_f64();
        let found = eventually("the rows", || self.sql(rack, options, &survivors, "select count(*) from t where is_early"))?;
        ensure!(found.trim() == commits.to_string(), "{} of {commits} acknowledged commits are left", found.trim());
        Ok(seconds)
    }
}

fn find(name: &str) -> Option<PathBuf> {
    std::path::absolute(std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join(name)).find(|path| path.is_file())?)
        .ok()
}

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    frame::measure("failover", &arguments.options.output, |report| measure(arguments, report))
}

fn measure(Arguments { options, rounds }: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the machines are network namespaces, which need root");
    let need =
        |name| find(name).with_context(|| format!("the program {name} is missing: install it, or add its directory to PATH"));
    let (minio, patroni) = (need("ip").and(need("etcd")).and(need("minio"))?, find("patroni"));
    let [dir, bin_dir, postgres_bindir] = [&options.dir, &options.bin_dir, &options.postgres_bindir].map(std::path::absolute);
    let options = &Options { dir: dir?, bin_dir: bin_dir?, postgres_bindir: postgres_bindir?, ..options.clone() };
    let _scratch = Scratch::create(&options.dir)?;
    let mut sides = vec![
        ("Ironpage, the pageserver host".to_string(), Some(0), Vec::new()),
        ("Ironpage, another machine".into(), Some(1), Vec::new()),
    ];
    match &patroni {
        Some(program) => {
            sides.push((command::run(std::process::Command::new(program).arg("--version"))?.trim().into(), None, Vec::new()))
        }
        None => report.note("Patroni is left out, because PATH has no `patroni`."),
    }
    progress::begin(ROUND_TIME * *rounds * sides.len() as u32, &scratch::promise(options.dir.display()));
    report.set("rounds", rounds);
    for round in 0..*rounds {
        for (name, victim, times) in &mut sides {
            progress::step(format!("round {} of {rounds}: {name}", round + 1));
            let mut rack = Rack::new(&options.dir.join("rack"))?;
            let primary = match victim {
                Some(victim) => ironpage::start(&mut rack, options, &minio, *victim),
                None => patroni::start(&mut rack, options, patroni.as_deref().expect("its side needs the program")),
            };
            let time = primary.and_then(|primary| primary.lose(&rack, options, WRITE_TIME + WRITE_TIME * round / *rounds));
            victim.iter().for_each(|_| ironpage::clean_up(&rack, options));
            times.push(time?);
        }
    }
    let note = "The primary's machine loses power, and a client tries the other two. With Ironpage, it also had all tenants.";
    let mut section =
        Section::new("From the fault to the first commit", note, &[("median s", Better::Lower), ("maximum s", Better::Lower)]);
    for (name, _, times) in sides {
        section.row(name, vec![Cell::all(times.clone()), Cell::one(times.into_iter().fold(0.0, f64::max))]);
    }
    report.sections.push(section);
    Ok(())
}
