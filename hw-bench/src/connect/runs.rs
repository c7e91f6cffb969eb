//! The kinds of load, and the figures of their timed runs.

use super::remote::Remote;
use crate::cpu;
use crate::histogram::Histogram;
use std::time::{Duration, Instant};

/// How often each load runs. `compare` needs the spread between repetitions.
pub const ROUNDS: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Load {
    /// New connections to the pageserver.
    Connect,
    PageserverTrip,
    /// Round trips to the safekeeper with this index.
    SafekeeperTrip(usize),
    /// This many readers.
    Pages(usize),
    /// This many committers on one branch.
    Commits(usize),
}

impl Load {
    pub fn name(self, remote: &Remote) -> String {
        match self {
            Load::Connect => "new connection".into(),
            Load::PageserverTrip => remote.pageserver.name.clone(),
            Load::SafekeeperTrip(index) => remote.safekeepers[index].name.clone(),
            Load::Pages(1) => "1 reader".into(),
            Load::Pages(count) => format!("{count} readers"),
            Load::Commits(1) => "1 committer".into(),
            Load::Commits(count) => format!("{count} committers"),
        }
    }
}

/// One timed run, which has at least one operation.
pub struct Run {
    latencies: Histogram,
    took: Duration,
    client_cpu: Duration,
    daemon_cpu: Duration,
}

impl Run {
    /// Times `work`, and the CPU of this process and of the processes `daemons` meanwhile.
    pub fn of(daemons: &[u32], work: impl FnOnce() -> anyhow::Result<Histogram>) -> anyhow::Result<Run> {
        let daemon_cpu = || daemons.iter().map(|pid| cpu::of_process(*pid)).sum::<Duration>();
        let (daemon_before, client_before, begun) = (daemon_cpu(), cpu::of_this_process(), Instant::now());
        let latencies = work()?;
        let (took, client_cpu) = (begun.elapsed(), cpu::of_this_process() - client_before);
        Ok(Run { latencies, took, client_cpu, daemon_cpu: daemon_cpu().saturating_sub(daemon_before) })
    }
}

/// The repetitions of one load. Each method returns one figure per repetition.
#[derive(Default)]
pub struct Runs {
    runs: Vec<Run>,
    /// Of all repetitions together.
    pub latencies: Histogram,
}

impl Runs {
    pub fn add(&mut self, run: Run) {
        self.latencies.merge(&run.latencies);
        self.runs.push(run);
    }

    pub fn per_second(&self) -> Vec<f64> {
        self.runs.iter().map(|run| run.latencies.count() as f64 / run.took.as_secs_f64()).collect()
    }

    pub fn latency_us(&self, quantile: f64) -> Vec<f64> {
        self.runs.iter().map(|run| run.latencies.quantile(quantile) as f64 / 1e3).collect()
    }

    /// CPU time per operation.
    pub fn client_cpu_us(&self) -> Vec<f64> {
        self.per_operation_us(|run| run.client_cpu)
    }

    pub fn daemon_cpu_us(&self) -> Vec<f64> {
        self.per_operation_us(|run| run.daemon_cpu)
    }

    fn per_operation_us(&self, time: impl Fn(&Run) -> Duration) -> Vec<f64> {
        self.runs.iter().map(|run| time(run).as_secs_f64() * 1e6 / run.latencies.count() as f64).collect()
    }
}
