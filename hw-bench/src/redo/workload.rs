//! Runs a stock Postgres that writes the WAL.

use super::Arguments;
use crate::progress;
use crate::stock::{Server, Stock};
use anyhow::{Context, ensure};
use ironpage_layout::Lsn;
use std::path::PathBuf;

/// Keep all WAL, and make checkpoints only on request.
const SETTINGS: &str = "fsync=off\nmax_wal_size=64GB\nwal_keep_size=64GB\ncheckpoint_timeout=1h\n";

/// The names of all TPC-B measurements begin with this.
pub const TPCB: &str = "TPC-B";

/// A workload, whose WAL ends at `end`. It begins at the end of the phase before.
pub struct Phase {
    pub name: &'static str,
    pub end: Lsn,
    /// Name of the measurement. Phases without one only prepare pages for later ones.
    pub measured: Option<&'static str>,
}

/// The stopped server. Its data directory and its WAL still exist.
pub struct Done {
    /// Kept because dropping it removes the directory.
    pub stock: Stock,
    /// A copy of the data directory from before the first phase.
    pub initial: PathBuf,
    pub phases: Vec<Phase>,
}

pub fn run(arguments: &Arguments) -> anyhow::Result<Done> {
    let options = &arguments.options;
    progress::step("starting stock Postgres");
    let stock = Stock::start(options, "redo", options.port_base, SETTINGS, 0)?;
    stock.stop_primary()?;
    let initial = options.dir.join("initial");
    crate::command::run(std::process::Command::new("cp").arg("-a").arg(stock.primary()?).arg(&initial))?;
    stock.timed_start(options)?;

    let server = stock.server;
    let mut phases = Vec::new();
    let mut phase = |name, measured| -> anyhow::Result<()> {
        progress::step(name);
        let text = server.sql(options, "select pg_switch_wal()")?;
        // The switch is itself a record: the last one of its segment.
        let end = text.parse::<Lsn>().ok().with_context(|| format!("no LSN in '{text}'"))?;
        phases.push(Phase { name, end, measured });
        Ok(())
    };
    phase("nothing", None)?;
    progress::step("pgbench -i");
    server.pgbench_init(options, arguments.scale)?;
    phase("pgbench -i", Some("COPY, VACUUM and index builds of pgbench -i"))?;

    tpcb(arguments, server)?;
    phase("TPC-B", Some("TPC-B, full_page_writes on"))?;

    let file = options.dir.join("redo/rows");
    let file = file.to_str().context("the directory's name is not UTF-8")?;
    ensure!(!file.contains('\''), "a directory with ' in its name");
    server.sql(options, &format!("copy pgbench_accounts to '{file}'"))?;
    server.sql(options, "create table copied (like pgbench_accounts)")?;
    phase("rows to copy", None)?;
    server.sql(options, &format!("copy copied from '{file}'"))?;
    phase("COPY", Some("COPY"))?;
    server.sql(options, "create index on copied (aid)")?;
    server.sql(options, "create index on copied (bid)")?;
    phase("index builds", Some("btree builds"))?;
    server.sql(options, "update copied set abalance = abalance + 1 where aid % 7 = 0")?;
    server.sql(options, "delete from copied where aid % 11 = 0")?;
    phase("update and delete", Some("UPDATE and DELETE of many rows"))?;
    server.sql(options, "vacuum copied")?;
    server.sql(options, "vacuum (freeze) copied")?;
    phase("vacuum", Some("VACUUM and VACUUM FREEZE"))?;

    server.sql(options, "alter system set full_page_writes = off")?;
    server.sql(options, "select pg_reload_conf()")?;
    server.sql(options, "checkpoint")?;
    phase("full_page_writes off", None)?;
    tpcb(arguments, server)?;
    phase("TPC-B without images", Some("TPC-B, full_page_writes off"))?;
    stock.stop_primary()?;
    Ok(Done { stock, initial, phases })
}

/// Runs pgbench's own script, with a checkpoint at the start and one after half of the time.
fn tpcb(arguments: &Arguments, server: Server) -> anyhow::Result<()> {
    let options = crate::Options { seconds: arguments.options.seconds.div_ceil(2), ..arguments.options.clone() };
    for half in ["first", "second"] {
        server.sql(&options, "checkpoint")?;
        progress::step(format!("pgbench, {half} half"));
        server.pgbench(&options, arguments.clients, &[])?;
    }
    Ok(())
}
