//! More clients than backends: queries a second through each pool, and the CPU time that a query costs in front of Postgres and in it.

use super::Way;
use crate::command::run;
use crate::plan::in_turn;
use crate::report::{Better, Cell, Section};
use crate::{Options, cpu, pgbench, progress};
use std::time::Duration;

pub const CLIENTS: u32 = 50;
pub const MODES: [&str; 3] = ["simple", "extended", "prepared"];
pub const ROUNDS: usize = 3;
/// Queries of each client in the first round, and the fewest in any other.
const QUERIES_MIN: u64 = 100;

/// One way of pooling.
pub struct Side {
    pub way: Way,
    /// Finds the processes between the clients and Postgres.
    pub in_front: Box<dyn Fn() -> Vec<u32>>,
    pub postmaster: u32,
    /// PgBouncer before 1.21 mixes up prepared statements.
    pub can_prepare: bool,
}

impl Side {
    fn cpu(&self) -> [Duration; 2] {
        [
            (self.in_front)().into_iter().map(cpu::of_process).sum(),
            cpu::of_family(self.postmaster) + cpu::of_ended_children(self.postmaster),
        ]
    }

    /// Queries a second, and microseconds of CPU for each in front of Postgres and in it. The CPU times include the logins.
    ///
    /// A run has a number of queries, not a time limit. pgbench's limit includes the logins, which can use up all of it.
    fn measure(&self, options: &Options, mode: &str, per_client: u64) -> anyhow::Result<[f64; 3]> {
        let mut command = self.way.client(options, "pgbench");
        command.args(["-n", "-S", "-M", mode, "-j", "2", "-c", &CLIENTS.to_string(), "-t", &per_client.to_string()]);
        let before = self.cpu();
        let said = run(command.arg(&self.way.address))?;
        let (after, queries) = (self.cpu(), per_client * u64::from(CLIENTS));
        let for_each = |part: usize| after[part].saturating_sub(before[part]).as_secs_f64() * 1e6 / queries as f64;
        Ok([pgbench::rate(&said)?, for_each(0), for_each(1)])
    }
}

/// How many queries each client must send, so that a run at `per_second` takes about `seconds`.
fn queries_per_client(per_second: f64, seconds: u64) -> u64 {
    ((per_second * seconds as f64 / f64::from(CLIENTS)) as u64).max(QUERIES_MIN)
}

/// The first side is the one that the others are compared with. Each has pgbench's tables.
pub fn sections(options: &Options, sides: &[Side]) -> anyhow::Result<Vec<Section>> {
    let columns = [
        ("queries/s", Better::Higher),
        ("pool CPU µs", Better::Lower),
        ("Postgres CPU µs", Better::Lower),
        ("both", Better::Lower),
        ("ratio", Better::Neither),
    ];
    let section = |mode: &str| {
        let mut runs: Vec<_> =
            sides.iter().filter(|side| side.can_prepare || mode != "prepared").map(|it| (it, Vec::new())).collect();
        let measure = |side: &Side, per_client| {
            progress::step(format!("{CLIENTS} clients, {mode}: {}", side.way.name));
            side.measure(options, mode, per_client)
        };
        // The first round opens the backends, and is not counted. All sides then get the same number of queries for each login.
        let first = runs.iter().map(|(side, _)| measure(side, QUERIES_MIN)).collect::<anyhow::Result<Vec<_>>>()?;
        let per_client = queries_per_client(first.iter().map(|[rate, ..]| *rate).fold(0.0, f64::max), options.seconds);
        for round in 1..=ROUNDS {
            for (side, figures) in in_turn(&mut runs, round) {
                figures.push(measure(side, per_client)?);
            }
        }
        let note =
            format!("pgbench -S with {CLIENTS} clients; the last column compares the CPU time of both with the first row's");
        let mut section = Section::new(format!("Pooled queries, {mode}"), note, &columns);
        for (side, figures) in &runs {
            let row = |([rate, pool, postgres], first): (&[f64; 3], &[f64; 3])| {
                [*rate, *pool, *postgres, pool + postgres, (pool + postgres) / (first[1] + first[2])]
            };
            let rounds: Vec<_> = figures.iter().zip(&runs[0].1).map(row).collect();
            section.row(side.way.name, (0..columns.len()).map(|column| Cell::all(rounds.iter().map(|it| it[column]))).collect());
        }
        Ok(section)
    };
    MODES.into_iter().map(section).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_has_queries_however_slow_the_machine_is() {
        assert_eq!(queries_per_client(6000.0, 2), 240);
        assert_eq!(queries_per_client(0.5, 1), QUERIES_MIN);
    }
}
