//! Measures the creation of branches: with few and with many branches, and with an idle and a busy parent.

use super::data::{DATABASE, Data};
use crate::api::Api;
use crate::device::DurableWrites;
use crate::latency::Samples;
use crate::plan::Budget;
use crate::stock::Server;
use crate::{Options, interrupt, progress};
use anyhow::Context;
use std::time::{Duration, Instant};

/// Number of clients that write to the parent.
pub const LOAD_CLIENTS: u32 = 4;
/// How long the load runs before the measurement begins.
const WARM_UP: Duration = Duration::from_secs(2);
/// Fewer samples would mean nothing. So this many are taken even if that takes longer than a run, but not beyond the time for the
/// whole measurement.
const SAMPLES_MIN: usize = 10;

pub struct CreateRow {
    /// Number of branches that the tenant had.
    pub branches: usize,
    /// Transactions per second on the parent; `None` if it was idle.
    pub load_tps: Option<f64>,
    pub create: Samples,
    pub delete: Samples,
    /// The raw limit, measured in between: an append of 4 KiB with fdatasync.
    pub durable_write: Samples,
}

impl CreateRow {
    pub fn name(&self) -> String {
        format!("{} branches, {}", self.branches, if self.load_tps.is_some() { "under load" } else { "idle" })
    }
}

/// Creates one branch after the other at the parent's head, and deletes each again. Makes a durable write after each.
struct Sampling<'a> {
    api: &'a Api,
    disk: DurableWrites,
    time: Duration,
    budget: Budget,
}

/// Measures with an idle parent, then under load.
pub fn rows(
    options: &Options,
    api: &Api,
    parent: Server,
    data: Data,
    seconds: u64,
    budget: Budget,
) -> anyhow::Result<Vec<CreateRow>> {
    let branches = api.tenant()?.branches as usize;
    let disk = DurableWrites::create(&options.dir.join("durable.dat"))?;
    let samples = Sampling { api, disk, time: Duration::from_secs(seconds), budget };
    progress::step(format!("creates with {branches} branches, idle"));
    let idle = samples.take(branches)?;
    progress::step(format!("creates with {branches} branches, {LOAD_CLIENTS} clients writing to the parent"));
    let (loaded, tps) = under_load(options, parent, data, seconds, || samples.take(branches))?;
    Ok(vec![idle, CreateRow { load_tps: Some(tps), ..loaded }])
}

impl Sampling<'_> {
    fn take(&self, branches: usize) -> anyhow::Result<CreateRow> {
        let begun = Instant::now();
        let [mut creates, mut deletes, mut writes] = [const { Vec::new() }; 3];
        while begun.elapsed() < self.time || (creates.len() < SAMPLES_MIN && !self.budget.is_over()) {
            interrupt::check()?;
            let asked = Instant::now();
            self.api.create("sample", "main")?;
            creates.push(asked.elapsed());
            let asked = Instant::now();
            self.api.delete("sample")?;
            deletes.push(asked.elapsed());
            writes.push(self.disk.write()?);
        }
        let [create, delete, durable_write] = [creates, deletes, writes].map(Samples::from);
        Ok(CreateRow { branches, load_tps: None, create, delete, durable_write })
    }
}

/// Creates branches until there are `wanted`, or the time is over.
pub fn fill(api: &Api, wanted: usize, budget: Budget) -> anyhow::Result<()> {
    let have = api.tenant()?.branches as usize;
    progress::step(format!("up to {wanted} branches"));
    for number in have..wanted {
        interrupt::check()?;
        if budget.is_over() {
            progress::step(format!("only {number}: the time is over"));
            break;
        }
        api.create(&format!("fill-{number}"), "main")?;
    }
    Ok(())
}

/// Runs `work` while clients update random rows. Also returns their transactions per second.
fn under_load<T>(
    options: &Options,
    server: Server,
    data: Data,
    seconds: u64,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, f64)> {
    let script = options.dir.join("update.sql");
    let text = format!("\\set id random(1, {})\nupdate numbers set n = n + 1 where id = :id;\n", data.rows);
    std::fs::write(&script, text).with_context(|| format!("writing {}", script.display()))?;
    let script = script.to_str().context("--dir is no text")?;
    let load = Options { seconds: seconds + WARM_UP.as_secs() + 1, ..options.clone() };
    let server = server.of(DATABASE);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| server.pgbench(&load, LOAD_CLIENTS, &["-f", script]));
        std::thread::sleep(WARM_UP);
        let done = work();
        let tps = load.join().map_err(|_| anyhow::anyhow!("the load's thread panicked"))?;
        Ok((done?, tps?))
    })
}
