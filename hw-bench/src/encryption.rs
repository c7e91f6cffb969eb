//! The CPU time that encryption adds to uploads. Two clusters have the same data, and one of them has a key.
//!
//! In each round, their pageservers start with buckets that lack all layers, and upload them again. A start with a complete bucket is
//! measured too, and subtracted.

use crate::cluster::Cluster;
use crate::command::run as run_command;
use crate::connect::remote::Remote;
use crate::connect::tenant::ScratchTenant;
use crate::plan::{Size, ensure_fits, in_turn};
use crate::report::{Better, Cell, Report, Section};
use crate::scratch::{self, Scratch};
use crate::{Options, cpu, frame, interrupt, progress};
use anyhow::{Context, ensure};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

#[derive(clap::Args, Clone)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// Data of each cluster.
    #[arg(long, default_value = "512M", value_name = "SIZE")]
    size: Size,
    /// A new directory for both buckets, on another file system than --dir. On the same one, uploads would be hard links.
    #[arg(long, default_value = "/dev/shm/ironpage-bench", value_name = "DIR")]
    buckets: PathBuf,
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..), value_name = "N")]
    rounds: u16,
}

const PORTS_APART: u16 = 20;
/// Space for both clusters and their WAL, without the tables.
const REST_BYTES: u64 = 2 << 30;
const UPLOAD_MAX: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_millis(200);
const GIB: f64 = (1u64 << 30) as f64;

struct Side {
    name: &'static str,
    cluster: Cluster,
    bucket: PathBuf,
    ms_per_gib: Vec<f64>,
}

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    frame::measure("encryption", &arguments.options.output, |report| measure(arguments, report))
}

fn measure(Arguments { options, size, buckets, rounds }: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let _scratch = [Scratch::create(&options.dir)?, Scratch::create(buckets)?];
    ensure!(
        fs::metadata(&options.dir)?.dev() != fs::metadata(buckets)?.dev(),
        "--buckets and --dir are on one file system, where uploads are hard links: choose another place for one of them"
    );
    ensure_fits(&options.dir, REST_BYTES.saturating_add(size.0.saturating_mul(2)))?;
    ensure_fits(buckets, size.0.saturating_mul(2))?;
    progress::begin(Duration::from_secs(30 + 30 * u64::from(*rounds)), &scratch::promise(options.dir.display()));
    report.set("data", size);

    let key = options.dir.join("key").display().to_string();
    run_command(Command::new(options.bin_dir.join("ironpage")).args(["encryption", "create-key", &key, "--save-to", "-"]))?;
    let second = Options { dir: options.dir.join("encrypted"), port_base: options.port_base + PORTS_APART, ..options.clone() };
    let mut sides = [
        Side::start("unencrypted", options, (buckets, *size), &[])?,
        Side::start("encrypted", &second, (buckets, *size), &["--encryption-key", &key])?,
    ];
    for round in 0..usize::from(*rounds) {
        for side in in_turn(&mut sides, round) {
            progress::step(format!("round {} of {rounds}: {}", round + 1, side.name));
            let (start_alone, _) = side.restart(|_| Ok(0))?;
            let (with_uploads, bytes) = side.restart(delete_layers)?;
            side.ms_per_gib.push(with_uploads.saturating_sub(start_alone).as_secs_f64() * 1000.0 * GIB / bytes as f64);
        }
    }
    report.sections.push(section(&sides[0].ms_per_gib, &sides[1].ms_per_gib));
    report
        .note("The buckets are directories. An upload to a store also hashes and sends each object, with or without encryption.");
    Ok(())
}

impl Side {
    fn start(name: &'static str, options: &Options, (buckets, size): (&Path, Size), more: &[&str]) -> anyhow::Result<Side> {
        progress::step(format!("starting the {name} cluster"));
        let bucket = buckets.join(name);
        // Within the grace period, no object is read back.
        let cluster =
            Cluster::up_with(options, &[&["--bucket", &bucket.to_string_lossy(), "--bucket-grace", "24h"], more].concat())?;
        cluster.ironpage(&["endpoint", "stop", "main"])?;
        let remote = Remote::find(&cluster.api_address(), None)?;
        let mut tenant = ScratchTenant::new(&remote)?;
        tenant.fill(size)?;
        tenant.leave();
        let side = Side { name, cluster, bucket, ms_per_gib: Vec::new() };
        side.wait_for_uploads().map(|()| side)
    }

    /// Lets `change` delete objects while the cluster is down. Returns the new pageserver's CPU time, and the deleted bytes.
    fn restart(&self, change: fn(&Path) -> anyhow::Result<u64>) -> anyhow::Result<(Duration, u64)> {
        self.cluster.ironpage(&["down"])?;
        let bytes = change(&self.bucket)?;
        self.cluster.ironpage(&["up", "--detach"])?;
        self.wait_for_uploads()?;
        Ok((cpu::of_process(self.cluster.pid("pageserver")?), bytes))
    }

    fn wait_for_uploads(&self) -> anyhow::Result<()> {
        let (remote, begun) = (Remote::find(&self.cluster.api_address(), None)?, Instant::now());
        loop {
            interrupt::check()?;
            let status: Value = serde_json::from_str(&remote.send("GET", "/v1/bucket", String::new())?.1)?;
            let tenants = status["tenants"].as_array().context("the pageserver does not list its tenants")?;
            let mut branches = tenants.iter().flat_map(|tenant| tenant["branches"].as_array()).flatten().peekable();
            if branches.peek().is_some() && branches.all(|branch| branch["pending_layer_bytes"] == 0) {
                return Ok(());
            }
            ensure!(begun.elapsed() < UPLOAD_MAX, "the uploads do not end: {}", status["problems"]);
            std::thread::sleep(LOOK_EVERY);
        }
    }
}

fn delete_layers(dir: &Path) -> anyhow::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            bytes += delete_layers(&path)?;
        } else if dir.ends_with("layers") {
            bytes += fs::metadata(&path)?.len();
            fs::remove_file(path)?;
        }
    }
    Ok(bytes)
}

fn section(plain: &[f64], encrypted: &[f64]) -> Section {
    let note = "all threads of the pageserver, for reading layer files and writing their objects";
    let mut section = Section::new("CPU time of uploads", note, &[("ms per GiB", Better::Lower)]);
    let by_round = |combine: fn(f64, f64) -> f64| {
        Cell::all(plain.iter().zip(encrypted).map(|(without, with)| combine(*without, *with)).filter(|it| it.is_finite()))
    };
    section.row("unencrypted", vec![by_round(|without, _| without)]);
    section.row("encrypted", vec![by_round(|_, with| with)]);
    section.row("ratio", vec![by_round(|without, with| with / without)]);
    // `compare` works with logarithms, so it must not take a difference for a figure.
    section.row("added by encryption", vec![Cell::text(by_round(|without, with| with - without).to_string())]);
    section
}
