//! The stock redo worker, for comparison: a Postgres in a sandbox, which gets one request for one page at a time.

use super::measure::{Spread, TypeRow};
use super::sample::{CHAIN, Sample, Samples};
use crate::Options;
use crate::version;
use anyhow::{Context, ensure};
use ironpage_pageserver::worker::{PageTag, RedoRecord, Worker, WorkerConfig, pin};
use std::time::Instant;

/// Pages with several records each, with one request per page.
pub struct Chains {
    /// Nanoseconds per record, including the way of the page there and back.
    pub worker_ns: Spread,
}

pub fn worker(options: &Options) -> anyhow::Result<Worker> {
    let (postgres, library) = (options.postgres_bindir.join("postgres"), options.bin_dir.join(version::major().library("redo")));
    Ok(Worker::new(WorkerConfig::new(version::major(), pin(&postgres, &library, &options.dir.join("redo-worker"))?)))
}

/// Measures the worker with the samples of each type, and adds the results to `types`. The worker's pages must equal those from
/// native redo.
pub fn measure(options: &Options, samples: &Samples, types: &mut [TypeRow]) -> anyhow::Result<Option<Chains>> {
    let worker = worker(options)?;
    let outcome = ironpage_io::run(ironpage_io::Config::default(), || async {
        let outcome = compare(&worker, samples, types).await;
        worker.stop();
        outcome
    });
    outcome.context("starting the ring of the redo worker")?
}

async fn compare(worker: &Worker, samples: &Samples, types: &mut [TypeRow]) -> anyhow::Result<Option<Chains>> {
    worker.check().await?;
    for row in types {
        let mut times = Vec::new();
        for sample in samples.types.get(&(row.rmgr, row.name)).into_iter().flatten() {
            times.push(ask(worker, sample).await?);
        }
        row.worker_ns = Spread::of(&mut times);
    }
    let mut times = Vec::new();
    for sample in &samples.chains {
        times.push(ask(worker, sample).await? / CHAIN as f64);
    }
    let spread = Spread::of(&mut times);
    Ok(spread.map(|worker_ns| Chains { worker_ns }))
}

/// Sends one request, and returns how many nanoseconds it took.
async fn ask(worker: &Worker, sample: &Sample) -> anyhow::Result<f64> {
    let tag = PageTag { rel: sample.tag.rel, fork: sample.tag.fork, block: sample.tag.block };
    let records = sample.records.iter().map(|(bytes, end_lsn)| RedoRecord { end_lsn: *end_lsn, bytes: bytes.clone() }).collect();
    let base = sample.before.clone();
    let begin = Instant::now();
    let page = worker.redo(tag, base, records).await?;
    let took = begin.elapsed().as_nanos() as f64;
    ensure!(page == sample.after, "the worker makes another page of {tag}");
    Ok(took)
}
