//! Measures TPC-B with several checkpoints. After each, a stock server logs a whole image of every page that it changes.

use super::sides::{Servers, Side};
use crate::plan::in_turn;
use crate::report::{Better, Cell, Section};
use crate::stock::Server;
use crate::{Options, pgbench, progress};
use anyhow::Context;
use std::time::Duration;

/// Checkpoints of a run. The first is at its start.
const CHECKPOINTS: u32 = 4;

pub fn measure(options: &Options, servers: &Servers<'_>, sides: &[Side], clients: u32, rounds: u32) -> anyhow::Result<Section> {
    let mut rows: Vec<(Side, Vec<[f64; 2]>)> = sides.iter().map(|side| (*side, Vec::new())).collect();
    for round in 0..rounds {
        for (side, runs) in in_turn(&mut rows, round as usize) {
            progress::step(format!("round {} of {rounds}: TPC-B with checkpoints, {}", round + 1, side.name()));
            runs.push(take(options, servers.server(*side)?, clients)?);
        }
    }
    let columns = [("tps", Better::Higher), ("WAL bytes per transaction", Better::Lower)];
    let note = format!("{clients} clients; {CHECKPOINTS} checkpoints at equal intervals in each run of {} s", options.seconds);
    let mut section = Section::new("TPC-B with checkpoints", note, &columns);
    for (side, runs) in rows {
        section.row(side.name(), (0..columns.len()).map(|at| Cell::all(runs.iter().map(|run| run[at]))).collect());
    }
    Ok(section)
}

/// Returns the transactions per second, and the WAL bytes of each.
fn take(options: &Options, server: Server, clients: u32) -> anyhow::Result<[f64; 2]> {
    let checkpoint = || server.sql(options, "checkpoint").map(drop);
    checkpoint()?;
    let before = server.sql(options, "select pg_current_wal_insert_lsn()")?;
    let (begun, interval) = (std::time::Instant::now(), Duration::from_secs(options.seconds) / CHECKPOINTS);
    let run = std::thread::scope(|scope| {
        let run = scope.spawn(|| pgbench::measure(options, server, clients, &[]));
        for number in 1..CHECKPOINTS {
            while !run.is_finished() && begun.elapsed() < interval * number {
                std::thread::sleep(Duration::from_millis(10));
            }
            checkpoint()?;
        }
        run.join().ok().context("the thread of pgbench has panicked")?
    })?;
    let bytes: f64 = server.sql(options, &format!("select pg_current_wal_insert_lsn() - '{before}'"))?.parse()?;
    Ok([run.per_second, bytes / run.measured.operations().max(1) as f64])
}
