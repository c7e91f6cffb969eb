//! Without a history window, garbage goes at once, while endpoints and exports keep what they read.

use super::{LONG, NOISE, restart_endpoint, restart_pageserver, set_history, stored_bytes, wait_collected};
use ironpage_tests::stock::amcheck;
use ironpage_tests::{Cluster, Stock, wait_until};

const MB: u64 = 1_000_000;

fn digest(table: &str) -> String {
    format!("select count(*), sum(hashtextextended(x::text, 0)) from {table} x")
}

#[test]
fn space_comes_back_and_readers_keep_their_pages() {
    let cluster = Cluster::up("collection-readers");
    let create = |table: &str, rows: u32| {
        cluster.sql(&format!(
            "create table {table} with (autovacuum_enabled = off) as select g, {NOISE} from generate_series(1, {rows}) g"
        ));
        cluster.sql(&digest(table))
    };
    let lsn = || cluster.sql("select pg_current_wal_insert_lsn()");
    cluster.sql("create extension amcheck");
    let (unchanged, changed, gone) = (create("unchanged", 1000), create("changed", 1100), create("gone", 1200));
    // Neither endpoint reads these tables before their moment is collected.
    cluster.sql("alter system set ironpage.prewarm_size = 0");
    restart_endpoint(&cluster);
    cluster.must(&["endpoint", "start", "past", "--branch", "main", "--at", &lsn()]);
    cluster.sql("update changed set g = -g; drop table gone");
    cluster.sql("vacuum changed");

    create("dropped", 20_000);
    create("rewritten", 20_000);
    let loaded = lsn();
    cluster.sql("delete from rewritten where g % 100 <> 0");
    let rewritten = cluster.sql(&digest("rewritten"));
    // The pageserver collects right after its start, before endpoint past has renewed its lease.
    set_history(&cluster, "main", 0);
    restart_pageserver(&cluster);
    cluster.sql("checkpoint");
    wait_collected(&cluster, "main", &loaded);
    let said = cluster.must_fail(1, &["branch", "create", "late", "--at", &loaded]);
    assert!(said.contains(&loaded), "{said}");

    // The two tables have 41 MB. Each alone has more than all that stays, with the catalogs.
    let dir = cluster.nth("pageserver", 0).data_dir;
    let full = stored_bytes(&dir);
    assert!(full > 41 * MB, "{full} bytes");
    cluster.sql("drop table dropped");
    cluster.sql("vacuum full rewritten");
    wait_until("both tables have freed their space", LONG, || stored_bytes(&dir) < 20 * MB);
    println!("{} MB before, {} MB after", full / MB, stored_bytes(&dir) / MB);

    restart_pageserver(&cluster);
    for (endpoint, table, wanted) in [("main", "unchanged", &unchanged), ("past", "changed", &changed), ("past", "gone", &gone)] {
        let served = cluster.pageserver_counter("pages_served");
        assert_eq!(&cluster.sql_on(endpoint, &digest(table)), wanted, "{table} on {endpoint}");
        assert!(cluster.pageserver_counter("pages_served") >= served + 140, "{endpoint} had {table} in its cache");
    }

    let scratch = Stock::scratch("collection-export");
    cluster.must(&["export", "main", &scratch.join("data").to_string_lossy()]);
    let stock = Stock::on(&scratch.join("data"));
    stock.start();
    assert_eq!([stock.sql(&digest("unchanged")), stock.sql(&digest("rewritten"))], [unchanged, rewritten]);
    amcheck(stock.client("pg_amcheck"));
    drop(stock);
    std::fs::remove_dir_all(scratch).unwrap();
}
