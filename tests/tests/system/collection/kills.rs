//! The pageserver is killed while it compacts and collects under load.

use super::{LONG, Load, end_load, restart_endpoint, restart_pageserver, set_history, wait_collected};
use crate::amount;
use crate::load::check_on;
use ironpage_tests::{Cluster, wait_until};

const TABLE: &str = "create table kinds (id int primary key, numbers int[], span int4range); \
    insert into kinds select g, array[g % 100, g], int4range(g, g + 9) from generate_series(1, 5000) g; \
    create index by_gin on kinds using gin (numbers) with (gin_pending_list_limit = 64); \
    create index by_gist on kinds using gist (span)";
const CHANGE: &str = "\\set id random(1, 5000)\n\\set n random(1, 5000)\n\
    update kinds set numbers = array[:n % 100, :n], span = int4range(:n, :n + 9) where id between :id and :id + 4";
const SEARCHES: [(&str, &str); 2] =
    [("by_gin", "numbers && array(select generate_series(0, 90))"), ("by_gist", "span && int4range(100, 4900)")];

#[test]
fn tables_and_indexes_stay_right_over_kills_with_a_short_window() {
    let cluster = Cluster::up("collection-kills");
    set_history(&cluster, "main", 2);
    cluster.sql("create extension amcheck; create extension pg_visibility");
    cluster.sql(TABLE);
    cluster.pgbench(&["-i", "-q", "-s", amount("1", "5")]);
    cluster.set_and_restart(&[("shared_buffers", "2MB"), ("ironpage.cache_size", "12MB"), ("ironpage.paranoid", "on")]);
    let load = Load::of(&cluster, CHANGE, &["-b", "tpcb-like", "-c", "4", "--max-tries", "10"]);
    for _ in 0..amount(2, 30) {
        let lsn = cluster.sql("select pg_current_wal_insert_lsn()");
        cluster.sql("vacuum kinds");
        wait_collected(&cluster, "main", &lsn);
        wait_until("the pageserver compacts", LONG, || cluster.pageserver_counter("store_compactions") > 0);
        assert_eq!(cluster.pageserver_counter("store_compaction_failures"), 0);
        restart_pageserver(&cluster);
    }
    // pgbench goes on for as long as one of its clients does.
    assert_eq!(cluster.sql("select count(*) from pg_stat_activity where application_name = 'pgbench'"), "4");
    end_load(&cluster, load);
    let found = search(&cluster);
    let compared = cluster.counter("compared");
    assert_eq!(cluster.counter("differing"), 0);
    assert!(compared >= 1000, "only {compared} pages compared");

    cluster.sql("alter system reset ironpage.paranoid");
    restart_endpoint(&cluster);
    assert_eq!(search(&cluster), found);
    check_on(&cluster, "main");
}

/// amcheck knows neither GIN nor GiST, so this compares what they find with a scan of the table.
fn search(cluster: &Cluster) -> [String; 2] {
    SEARCHES.map(|(index, condition)| {
        let query = format!("select count(*), sum(hashtext(kinds::text)) from kinds where {condition}");
        assert!(cluster.sql(&format!("set enable_seqscan = off; explain {query}")).contains(index));
        let found = cluster.sql(&format!("set enable_seqscan = off; {query}"));
        assert_eq!(found, cluster.sql(&format!("set enable_indexscan = off; set enable_bitmapscan = off; {query}")), "{index}");
        found
    })
}
