//! Runs pgbench, and reads its log of transactions.

use crate::Options;
use crate::command::run;
use crate::load::Measured;
use crate::stock::Server;
use anyhow::Context;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The results of a run.
pub struct Transactions {
    pub per_second: f64,
    pub measured: Measured,
    /// The times from one transaction's end to the next one's. With one client and `--connect` they include the connection, which
    /// the latencies in pgbench's log leave out.
    pub cycles: Measured,
}

/// Runs pgbench's TPC-B with `clients` clients for `options.seconds`. `arguments` may select another script.
pub fn measure(options: &Options, server: Server, clients: u32, arguments: &[&str]) -> anyhow::Result<Transactions> {
    let mut pgbench = server.client(&options.postgres_bindir.join("pgbench"));
    pgbench.args(arguments);
    measure_with(options, pgbench, clients, server.database)
}

/// Like [`measure`], with a command that has its own options. `database` may be a connection string.
pub fn measure_with(options: &Options, mut pgbench: Command, clients: u32, database: &str) -> anyhow::Result<Transactions> {
    let (clients, seconds) = (clients.to_string(), options.seconds.to_string());
    let log = options.dir.join("transactions");
    pgbench.args(["-n", "-c", &clients, "-j", "2", "-T", &seconds, "--log", "--log-prefix"]).arg(&log);
    let said = run(pgbench.arg(database))?;
    let mut transactions = Vec::new();
    for entry in std::fs::read_dir(&options.dir).with_context(|| format!("reading {}", options.dir.display()))? {
        let path = entry.with_context(|| format!("reading {}", options.dir.display()))?.path();
        // There is one file per thread, with the process's number in its name.
        if is_log(&path, &log) {
            let text = std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
            transactions.extend(text.lines().filter_map(transaction));
            std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
        }
    }
    let time = Duration::from_secs(options.seconds);
    Ok(Transactions { per_second: rate(&said)?, measured: of(&transactions, time), cycles: of(&cycles(&transactions), time) })
}

fn cycles(transactions: &[(Duration, Duration)]) -> Vec<(Duration, Duration)> {
    transactions.windows(2).map(|pair| (pair[1].1.saturating_sub(pair[0].1), pair[1].1)).collect()
}

/// Transactions per second, from pgbench's output.
pub fn rate(said: &str) -> anyhow::Result<f64> {
    let line = said.lines().find(|line| line.starts_with("tps = ")).context("pgbench printed no tps")?;
    line.split_whitespace().nth(2).and_then(|tps| tps.parse().ok()).with_context(|| format!("no number in '{line}'"))
}

fn is_log(path: &Path, prefix: &Path) -> bool {
    let name = |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    name(path).starts_with(&name(prefix))
}

/// Duration of a transaction, and the time at which it ended. A line has the client, the transaction's number, microseconds, the
/// script, and the end in seconds and microseconds.
fn transaction(line: &str) -> Option<(Duration, Duration)> {
    let mut fields = line.split(' ');
    let took = Duration::from_micros(fields.nth(2)?.parse().ok()?);
    let seconds = Duration::from_secs(fields.nth(1)?.parse().ok()?);
    Some((took, seconds + Duration::from_micros(fields.next()?.parse().ok()?)))
}

fn of(transactions: &[(Duration, Duration)], time: Duration) -> Measured {
    let mut measured = Measured::of(time);
    let begun = transactions.iter().map(|(took, ended)| ended.saturating_sub(*took)).min().unwrap_or_default();
    transactions.iter().for_each(|(took, ended)| measured.note(*took, ended.saturating_sub(begun)));
    measured
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cycle_includes_the_time_between_transactions() {
        let transactions: Vec<_> = ["0 1 500 0 7 001000", "0 2 500 0 7 009000"].into_iter().filter_map(transaction).collect();
        assert_eq!(cycles(&transactions), [(Duration::from_millis(8), Duration::from_millis(7009))]);
    }

    #[test]
    fn its_log_and_its_last_words_are_read() {
        let log = "0 1 1500 0 1794700000 001500\n1 1 500 0 1794700000 250000\n0 2 2500 0 1794700001 900000 \nskipped\n";
        let transactions: Vec<_> = log.lines().filter_map(transaction).collect();
        let measured = of(&transactions, Duration::from_secs(2));
        assert_eq!((measured.operations(), measured.quantiles().max), (3, 2500.0));
        assert!((measured.per_second() - 1.5).abs() < 1e-9);
        assert_eq!(rate("number of clients: 2\ntps = 451.25 (without initial connection time)\n").unwrap(), 451.25);
        assert!(rate("").is_err());
    }
}
