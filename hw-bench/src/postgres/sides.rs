//! The databases that are compared, and the measurements on each.

use crate::cluster::Cluster;
use crate::random::Random;
use crate::stock::{Server, Stock};
use crate::{Options, command, interrupt, progress};
use anyhow::Context;
use std::fmt::Write as _;
use std::io::Write;
use std::time::{Duration, Instant};

/// Rows of the table for bulk load, index build and scan.
const BULK_ROWS: u32 = 300_000;
const BULK_COLUMNS: &str = "id int, k int, filler text";

/// Ironpage or a stock Postgres.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    #[value(skip)]
    Ironpage,
    /// A single server, with full_page_writes on, which is the default.
    Alone,
    /// The same with full_page_writes off.
    AloneOff,
    /// A server with one synchronous standby.
    Standby,
    /// The same with full_page_writes off.
    StandbyOff,
    /// A server with two standbys and `ANY 1`. Like Ironpage, it commits once two of three copies are flushed.
    TwoStandbys,
}

pub const SIDES: [Side; 6] = [Side::Ironpage, Side::Alone, Side::AloneOff, Side::Standby, Side::StandbyOff, Side::TwoStandbys];

impl Side {
    pub fn name(self) -> &'static str {
        match self {
            Side::Ironpage => "ironpage",
            Side::Alone => "stock alone",
            Side::AloneOff => "stock alone, full_page_writes off",
            Side::Standby => "stock with standby",
            Side::StandbyOff => "stock with standby, full_page_writes off",
            Side::TwoStandbys => "stock with two standbys",
        }
    }

    fn standbys(self) -> u16 {
        match self {
            Side::Ironpage | Side::Alone | Side::AloneOff => 0,
            Side::Standby | Side::StandbyOff => 1,
            Side::TwoStandbys => 2,
        }
    }
}

/// All servers, running on one disk. Each side has its own: switching full_page_writes on a shared server would need a
/// checkpoint, and every page would then need a new page image.
pub struct Servers<'a> {
    options: &'a Options,
    cluster: Cluster,
    stocks: Vec<(Side, Stock)>,
}

/// Number of ports for each side.
const PORTS: u16 = 3;

impl<'a> Servers<'a> {
    /// Starts Ironpage and the stock servers in `stock`.
    pub fn start(options: &'a Options, stock: &[Side]) -> anyhow::Result<Servers<'a>> {
        let mut stocks = Vec::new();
        for (side, number) in stock.iter().copied().zip(0..) {
            progress::step(format!("starting {}", side.name()));
            let value = if matches!(side, Side::AloneOff | Side::StandbyOff) { "off" } else { "on" };
            let settings = format!("shared_buffers=16MB\nfull_page_writes={value}");
            let port = options.port_base + 40 + number * PORTS;
            stocks.push((side, Stock::start(options, &format!("stock-{number}"), port, &settings, side.standbys())?));
        }
        progress::step("starting Ironpage");
        let cluster = Cluster::up(options)?;
        cluster.server().sql(options, "alter system set shared_buffers = '16MB'")?;
        cluster.ironpage(&["endpoint", "stop", "main"])?;
        cluster.ironpage(&["endpoint", "start", "main"])?;
        Ok(Servers { options, cluster, stocks })
    }

    fn stock(&self, side: Side) -> anyhow::Result<&Stock> {
        let stock = self.stocks.iter().find(|(one, _)| *one == side);
        stock.map(|(_, stock)| stock).with_context(|| format!("{} does not run", side.name()))
    }

    pub fn server(&self, side: Side) -> anyhow::Result<Server> {
        Ok(if side == Side::Ironpage { self.cluster.server() } else { self.stock(side)?.server })
    }

    /// Number of checkpoints that a stock server has made so far. Always 0 for Ironpage, whose pageserver writes at its own pace.
    pub fn checkpoints(&self, side: Side) -> anyhow::Result<u64> {
        if side == Side::Ironpage {
            return Ok(0);
        }
        let ask = |query| self.server(side)?.sql(self.options, query);
        let count = ask("select num_timed + num_requested from pg_stat_checkpointer")
            .or_else(|_| ask("select checkpoints_timed + checkpoints_req from pg_stat_bgwriter"))?;
        count.parse().context("the number of checkpoints")
    }

    /// Stops a server cleanly, and measures the time from its start to the first row.
    pub fn restart(&self, side: Side) -> anyhow::Result<Duration> {
        if side == Side::Ironpage {
            self.cluster.ironpage(&["endpoint", "stop", "main"])?;
            let begun = Instant::now();
            self.cluster.ironpage(&["endpoint", "start", "main"])?;
            return self.cluster.server().first_row(self.options, begun);
        }
        let stock = self.stock(side)?;
        stock.stop_primary()?;
        stock.timed_start(self.options)
    }

    /// Scans a new branch twice. Returns the time of the first scan, which fetches all pages, and of the second.
    pub fn scan_new_branch(&self) -> anyhow::Result<[Duration; 2]> {
        // The branch would otherwise fetch the pages that its parent used last, before the scan.
        self.set_prewarm_size(Some("0"))?;
        self.cluster.ironpage(&["branch", "create", "scan"])?;
        self.set_prewarm_size(None)?;
        self.cluster.ironpage(&["endpoint", "start", "scan"])?;
        let server = self.cluster.server_of("scan")?;
        let times = [scan(self.options, server)?, scan(self.options, server)?];
        self.cluster.ironpage(&["endpoint", "stop", "scan"])?;
        self.cluster.ironpage(&["branch", "delete", "scan"])?;
        Ok(times)
    }

    /// Measures the time until a replica that did not exist gives its first row.
    pub fn time_new_replica(&self, side: Side) -> anyhow::Result<Duration> {
        let begun = Instant::now();
        let first_row = |replica: Server| replica.first_row(self.options, begun);
        if side == Side::Ironpage { self.with_replica(side, first_row) } else { self.stock(side)?.with_new_standby(first_row) }
    }

    /// Does `work` with a new replica of Ironpage, or with a stock server's first standby.
    pub fn with_replica<T>(&self, side: Side, work: impl FnOnce(Server) -> anyhow::Result<T>) -> anyhow::Result<T> {
        if side != Side::Ironpage {
            let primary = self.server(side)?;
            return work(Server { port: primary.port + 1, ..primary });
        }
        let done = work(Server::at(&self.cluster.ironpage(&["endpoint", "start", "replica", "--replica"])?)?);
        self.cluster.ironpage(&["endpoint", "stop", "replica"])?;
        self.cluster.ironpage(&["endpoint", "delete", "replica"])?;
        done
    }

    /// Sets `ironpage.prewarm_size` for the next start, or resets it.
    pub fn set_prewarm_size(&self, size: Option<&str>) -> anyhow::Result<()> {
        let value = size.map_or("default".into(), |size| format!("'{size}'"));
        self.cluster.server().sql(self.options, &format!("alter system set ironpage.prewarm_size = {value}")).map(drop)
    }

    /// Restarts a side with cold caches, both its own and the kernel's.
    pub fn restart_cold(&self, side: Side) -> anyhow::Result<()> {
        self.set_prewarm_size(Some("0"))?;
        self.restart(side)?;
        self.set_prewarm_size(None)?;
        // Sync first, because the kernel only drops what is written.
        rustix::fs::sync();
        std::fs::write("/proc/sys/vm/drop_caches", "3").context("dropping the kernel's caches, which only root may")
    }
}

/// Scans the whole table that pgbench reads, in a single process.
pub fn scan(options: &Options, server: Server) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    server.sql(options, "set max_parallel_workers_per_gather = 0; select sum(abalance) from pgbench_accounts")?;
    Ok(begun.elapsed())
}

/// Reads everything that select-only may need, the table and its index, so that it is in local files. Ironpage starts without any
/// of it, while a stock server starts with whatever the kernel still has in its cache.
pub fn warm(options: &Options, server: Server) -> anyhow::Result<()> {
    let index = "set enable_seqscan = off; set enable_bitmapscan = off; select count(aid) from pgbench_accounts";
    server.sql(options, &format!("select sum(abalance) from pgbench_accounts; {index}")).map(drop)
}

/// Durations of loading, indexing and scanning.
#[derive(Clone, Copy, Debug)]
pub struct Bulk {
    pub bytes: u64,
    pub copy: Duration,
    pub index: Duration,
    pub scan: Duration,
}

/// Creates a table, fills it with COPY, builds an index, scans it and drops it.
pub fn bulk(options: &Options, server: Server) -> anyhow::Result<Bulk> {
    server.sql(
        options,
        &format!("drop table if exists bulk; create table bulk ({BULK_COLUMNS}) with (autovacuum_enabled = off)"),
    )?;
    let mut psql = server.client(&options.postgres_bindir.join("psql"));
    psql.args(["-d", server.database, "-XAtq", "-v", "ON_ERROR_STOP=1", "-f", "-"]);
    let begun = Instant::now();
    let (bytes, _) = command::feed(&mut psql, |input| {
        writeln!(input, "copy bulk from stdin;")?;
        let bytes = rows(input)?;
        writeln!(input, "\\.")?;
        Ok(bytes)
    })?;
    let copy = begun.elapsed();
    let timed = |sql: &str| {
        let begun = Instant::now();
        server.sql(options, sql)?;
        anyhow::Ok(begun.elapsed())
    };
    let index = timed("create index on bulk (k)")?;
    let scan = timed("set max_parallel_workers_per_gather = 0; select count(*), max(length(filler)) from bulk")?;
    server.sql(options, "drop table bulk")?;
    Ok(Bulk { bytes, copy, index, scan })
}

/// Writes the rows, about 45 MB.
fn rows(input: &mut dyn Write) -> anyhow::Result<u64> {
    let (mut random, mut row, mut bytes) = (Random::new(13), String::new(), 0);
    for id in 0..BULK_ROWS {
        if id % 4096 == 0 {
            interrupt::check()?;
        }
        row.clear();
        write!(row, "{id}\t{}\t", random.below(1 << 30))?;
        for _ in 0..8 {
            write!(row, "{:016x}", random.word())?;
        }
        row.push('\n');
        bytes += row.len() as u64;
        input.write_all(row.as_bytes())?;
    }
    Ok(bytes)
}
