//! Runs sysbench's `oltp_read_write`.

use crate::Options;
use crate::command::run;
use crate::stock::Server;
use anyhow::Context;
use std::process::Command;

const TABLES: u32 = 4;
/// Rows of each table for each unit of pgbench's scale, so that both have about the same size.
const ROWS_PER_SCALE: u32 = 15_000;

fn command(server: Server, scale: u32) -> Command {
    let mut command = Command::new("sysbench");
    command.args(["oltp_read_write", "--db-driver=pgsql", "--pgsql-host=127.0.0.1", "--pgsql-user=postgres"]);
    command.arg(format!("--pgsql-port={}", server.port)).arg(format!("--pgsql-db={}", server.database));
    command.arg(format!("--tables={TABLES}")).arg(format!("--table-size={}", scale * ROWS_PER_SCALE));
    command
}

pub fn check_installed() -> anyhow::Result<()> {
    run(Command::new("sysbench").arg("--version")).map(drop).context("`--only oltp` needs sysbench: apt-get install sysbench")
}

pub fn prepare(options: &Options, server: Server, scale: u32) -> anyhow::Result<()> {
    run(command(server, scale).arg("prepare"))?;
    server.sql(options, "vacuum analyze").map(drop)
}

/// Returns the transactions per second.
pub fn measure(options: &Options, server: Server, scale: u32, clients: u32) -> anyhow::Result<f64> {
    rate(&run(command(server, scale).arg(format!("--threads={clients}")).arg(format!("--time={}", options.seconds)).arg("run"))?)
}

fn rate(said: &str) -> anyhow::Result<f64> {
    let line = said.lines().find(|line| line.trim_start().starts_with("transactions:")).context("sysbench printed no rate")?;
    let rate = line.split_once('(').and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    rate.with_context(|| format!("no number in '{line}'"))
}
