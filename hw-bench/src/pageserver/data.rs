//! The pages to read: images in layer files, images in the memory layer, and pages that need redo.

use super::head;
use crate::branches::data::{self, DATABASE};
use crate::cluster::Cluster;
use crate::getpage::{Target, relation};
use crate::plan::{Budget, Size};
use crate::stock::Stock;
use crate::{Options, progress};

/// Rows of the table that is created through WAL. Its index arrives as page images, which take 21 MiB.
const HOT_ROWS: u32 = 1_000_000;

pub struct Data {
    /// For each tenant, an imported table, which lies in layer files.
    pub on_disk: Vec<Target>,
    /// An index that was just built, so its images are in the memory layer.
    pub in_memory: Target,
    /// A table that was filled row by row, so its pages must be made from records.
    pub redo: Target,
    pub table: Size,
    pub rows: u64,
}

/// Imports the same data directory as several tenants of a cluster. The first tenant also gets the other data.
pub fn prepare(options: &Options, size: Size, tenants: u16, budget: Budget) -> anyhow::Result<(Cluster, Data)> {
    progress::step(format!("{size}: loading it into stock Postgres"));
    let settings = "max_wal_size = 1GB\nwal_level = minimal\nmax_wal_senders = 0\nmaintenance_work_mem = 256MB";
    let stock = Stock::start(options, "stock", options.port_base + 90, settings, 0)?;
    let loaded = data::load(options, &stock, size, budget)?;
    let relation_of_table = relation(options, stock.server.of(DATABASE), "numbers")?;
    stock.stop_primary()?;
    progress::step("starting Ironpage");
    let cluster = Cluster::up(options)?;
    cluster.ironpage(&["endpoint", "stop", "main"])?;
    let source = stock.primary()?.display().to_string();
    let names: Vec<String> = (0..tenants).map(|number| format!("bench{number}")).collect();
    for name in &names {
        progress::step(format!("importing it as tenant {name}"));
        cluster.ironpage(&["import", &source, "--tenant", name])?;
    }
    drop(stock);

    progress::step("a table and an index through WAL");
    let cluster = cluster.with_tenant("bench0");
    cluster.ironpage(&["endpoint", "start", "bench", "--branch", "main"])?;
    let server = cluster.server_of("main")?.of(DATABASE);
    server.sql(options, "create table hot (id int) with (autovacuum_enabled = off)")?;
    server.sql(options, &format!("insert into hot select generate_series(1, {HOT_ROWS})"))?;
    server.sql(options, "create index hot_id on hot (id)")?;
    let (index, table) = (relation(options, server, "hot_id")?, relation(options, server, "hot")?);
    // After a clean stop, all WAL is committed, and the command returns only when the pageserver has it.
    cluster.ironpage(&["endpoint", "stop", "bench"])?;

    let target = |name: &str, (rel, blocks)| {
        let (tenant, timeline, lsn) = head(&cluster, name)?;
        anyhow::Ok(Target { tenant, timeline, lsn, rel, blocks })
    };
    let on_disk = names.iter().map(|name| target(name, relation_of_table)).collect::<anyhow::Result<_>>()?;
    let (in_memory, redo) = (target("bench0", index)?, target("bench0", table)?);
    Ok((cluster, Data { on_disk, in_memory, redo, table: loaded.bytes, rows: loaded.rows }))
}
