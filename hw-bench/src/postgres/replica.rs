//! Measures a read replica beside a stock standby: how late commits show there, and how soon a new one answers.

use super::sides::{Servers, Side};
use crate::plan::in_turn;
use crate::report::{Better, Cell, Section};
use crate::stock::Server;
use crate::{Options, progress};
use anyhow::Context;

/// Transactions per second of the first load. The second runs at full speed.
const RATE: &str = "200";

/// One procedure commits a row with the time every 20 ms. The other notes when each row appears, and commits often, because its
/// snapshot would hold up replay.
const PROBES: &str = "create table probes(id bigserial primary key, written timestamptz); \
    create procedure write_probes(seconds int) language plpgsql as $$ \
    declare until timestamptz = clock_timestamp() + seconds * interval '1 s'; \
    begin while clock_timestamp() < until loop \
        insert into probes(written) values (clock_timestamp()); commit; perform pg_sleep(0.02); \
    end loop; insert into probes(written) values (null); end $$; \
    create procedure watch_probes(last bigint, out p50 float8, out p99 float8) language plpgsql as $$ \
    declare lags float8[]; probe probes; \
    begin loop \
        select * into probe from probes where id > last order by id limit 1; commit; \
        if probe.id is null then perform pg_sleep(0.001); continue; end if; \
        exit when probe.written is null; \
        last = probe.id; lags = lags || 1000 * extract(epoch from clock_timestamp() - probe.written)::float8; \
    end loop; \
    select percentile_cont(0.5) within group (order by ms), percentile_cont(0.99) within group (order by ms) \
        into p50, p99 from unnest(lags) ms; end $$";

pub fn measure(options: &Options, servers: &Servers<'_>, clients: u32, rounds: u32) -> anyhow::Result<[Section; 2]> {
    let sides = [Side::Ironpage, Side::Standby];
    let mut starts = sides.map(|side| (side, Vec::new()));
    let mut lags = Vec::from_iter([Some(RATE), None].into_iter().flat_map(|rate| sides.map(|side| (side, rate, Vec::new()))));
    for side in sides {
        servers.server(side)?.sql(options, PROBES)?;
    }
    for round in 0..rounds {
        for (side, times) in in_turn(&mut starts, round as usize) {
            progress::step(format!("round {} of {rounds}: a new replica, {}", round + 1, side.name()));
            times.push(servers.time_new_replica(*side)?.as_secs_f64() * 1e3);
        }
        for (side, rate, runs) in in_turn(&mut lags, round as usize) {
            progress::step(format!("round {} of {rounds}: a replica's lag, {}", round + 1, side.name()));
            let primary = servers.server(*side)?;
            runs.push(servers.with_replica(*side, |replica| take(options, [primary, replica], clients, *rate))?);
        }
    }

    let note = format!("from just before a commit until a query on the replica sees it, beside TPC-B with {clients} clients");
    let mut lag =
        Section::new("Lag of a replica", note, &[("p50 ms", Better::Lower), ("p99 ms", Better::Lower), ("tps", Better::Higher)]);
    for (side, rate, runs) in lags {
        let load = rate.map_or("full speed".into(), |rate| format!("{rate} tps"));
        lag.row(format!("{load}: {}", side.name()), (0..3).map(|at| Cell::all(runs.iter().map(|run| run[at]))).collect());
    }
    let mut start =
        Section::new("New replica to first row", "the stock standby needs pg_basebackup first", &[("ms", Better::Lower)]);
    for (side, times) in starts {
        start.row(side.name(), vec![Cell::Samples(times)]);
    }
    Ok([lag, start])
}

/// Returns the median lag, its 99th percentile, and the transactions per second.
fn take(options: &Options, [primary, replica]: [Server; 2], clients: u32, rate: Option<&str>) -> anyhow::Result<[f64; 3]> {
    let last = primary.sql(options, "select coalesce(max(id), 0) from probes")?;
    let arguments = Vec::from_iter(rate.into_iter().flat_map(|rate| ["--rate", rate]));
    let limit = options.seconds + 600;
    std::thread::scope(|scope| {
        let load = scope.spawn(|| primary.pgbench(options, clients, &arguments));
        let writer = scope.spawn(|| primary.sql(options, &format!("call write_probes({})", options.seconds)));
        let mut psql = replica.client(&options.postgres_bindir.join("psql"));
        psql.env("PGOPTIONS", format!("-c statement_timeout={limit}s"));
        let call = format!("call watch_probes({last}, null, null)");
        let watched = crate::command::run(psql.args(["-d", replica.database, "-XAtq", "-c", &call]));
        writer.join().ok().context("the thread of the probes has panicked")??;
        let per_second = load.join().ok().context("the thread of pgbench has panicked")??;
        let watched = watched?;
        let (p50, p99) = watched.trim().split_once('|').context("the replica has seen no commit")?;
        Ok([p50.parse()?, p99.parse()?, per_second])
    })
}
