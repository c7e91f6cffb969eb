//! Measures what a user feels when a database with many tables wakes: the start, the first scan and the first VACUUM.

use super::sides::{self, Servers, Side};
use crate::report::{Better, Cell, Section};
use crate::stock::Server;
use crate::{Options, interrupt, progress};
use anyhow::Context;
use std::time::{Duration, Instant};

/// Counters of `ironpage_stats()`, in the order of the columns.
const COUNTERS: [&str; 4] = ["round_trips", "fetches", "fetched_pages", "created_forks"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Start,
    Scan,
    Vacuum,
}

/// A row of the table. Each repetition has its milliseconds and, for Ironpage, the growth of the [`COUNTERS`].
struct Row {
    step: Step,
    side: Side,
    /// `ironpage.prewarm_size`; `None` for its default.
    prewarm: Option<&'static str>,
    ms: Vec<f64>,
    counts: Vec<Vec<f64>>,
}

pub fn measure(options: &Options, servers: &Servers<'_>, sides: &[Side], tables: u32, rounds: u32) -> anyhow::Result<Section> {
    for &side in sides {
        progress::step(format!("{}: creating {tables} tables", side.name()));
        fill(options, servers.server(side)?, tables)?;
    }
    servers.server(Side::Ironpage)?.sql(
        options,
        "create function wake_stats(out name text, out value bigint) returns setof record \
         language c strict as 'ironpage', 'ironpage_stats'",
    )?;
    let mut rows = Vec::new();
    for step in [Step::Start, Step::Scan, Step::Vacuum] {
        let variants = sides.iter().map(|side| (*side, None)).chain([(Side::Ironpage, Some("0"))]);
        rows.extend(variants.map(|(side, prewarm)| Row { step, side, prewarm, ms: Vec::new(), counts: Vec::new() }));
    }
    for round in 1..=rounds {
        for row in &mut rows {
            interrupt::check()?;
            progress::step(format!("round {round} of {rounds}: {}", row.name()));
            row.take(options, servers)?;
        }
    }

    let columns = ["ms", "round trips", "requests", "pages", "files created"].map(|name| (name, Better::Lower));
    let note = format!(
        "{tables} tables with a primary key and TOAST, and pgbench's; each step follows a clean stop, before which it ran once; \
         the kernel's cache stays warm"
    );
    let mut section = Section::new("After a start", note, &columns);
    for row in &rows {
        let count =
            |at: usize| if row.counts.is_empty() { Cell::none() } else { Cell::all(row.counts.iter().map(|all| all[at])) };
        section.row(row.name(), [Cell::Samples(row.ms.clone())].into_iter().chain((0..COUNTERS.len()).map(count)).collect());
    }
    Ok(section)
}

fn fill(options: &Options, server: Server, tables: u32) -> anyhow::Result<()> {
    let table = "create table wake_%1$s(id int primary key, note text); insert into wake_%1$s select generate_series(1, 10)";
    let all = format!(
        "do $$ begin for i in 1..{tables} loop execute format('{table}', i); if i % 100 = 0 then commit; end if; end loop; end $$"
    );
    // Autovacuum would do a part of the work that is to be measured.
    [&all, "vacuum analyze", "alter system set autovacuum = off"]
        .into_iter()
        .try_for_each(|sql| server.sql(options, sql).map(drop))
}

fn counters(options: &Options, server: Server) -> anyhow::Result<Vec<f64>> {
    let text = server.sql(options, "select name, value from wake_stats()")?;
    let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('|')?.parse().ok());
    COUNTERS.into_iter().map(|name| value(name).with_context(|| format!("the endpoint has no counter {name}"))).collect()
}

impl Row {
    fn name(&self) -> String {
        let step = match self.step {
            Step::Start => "start to first row",
            Step::Scan => "first scan",
            Step::Vacuum => "first VACUUM",
        };
        format!("{step}: {}{}", self.side.name(), if self.prewarm.is_some() { ", prewarm_size = 0" } else { "" })
    }

    fn take(&mut self, options: &Options, servers: &Servers<'_>) -> anyhow::Result<()> {
        let (server, is_ours) = (servers.server(self.side)?, self.side == Side::Ironpage);
        let count = || if is_ours { counters(options, server) } else { Ok(Vec::new()) };
        let run = || match self.step {
            Step::Start => Ok(Duration::ZERO),
            Step::Scan => sides::scan(options, server),
            Step::Vacuum => {
                let begun = Instant::now();
                server.sql(options, "vacuum").map(|_| begun.elapsed())
            }
        };
        if is_ours {
            servers.set_prewarm_size(self.prewarm)?;
        }
        // This server does the same as the measured one, so the next start knows what to prewarm.
        servers.restart(self.side)?;
        count()?;
        run()?;

        let start = servers.restart(self.side)?;
        let at_start = count()?;
        let (took, counts) = match self.step {
            Step::Start => (start, at_start),
            _ => (run()?, count()?.iter().zip(at_start).map(|(after, before)| after - before).collect()),
        };
        self.ms.push(took.as_secs_f64() * 1e3);
        self.counts.extend(is_ours.then_some(counts));
        Ok(())
    }
}
