//! CREATE DATABASE logs only a part of some pages. The copy must still equal its template after a restart.

use ironpage_tests::Cluster;

/// Fills a template. The range map of its index has one page, and needs a second one after [`assert_brin_finds_changed_rows`].
pub const TEMPLATE: [&str; 5] = [
    "create extension pageinspect; create extension pg_visibility",
    "create table t(v int, pad char(500)) with (fillfactor = 50, autovacuum_enabled = off)",
    "insert into t select generate_series(1, 7000), ''",
    "create index t_v on t using brin(v) with (pages_per_range = 1)",
    "vacuum freeze t",
];
pub const RANGE_MAP: &str = "select md5(array_agg(pages)::text) from brin_revmap_data(get_raw_page('t_v', 1))";
const VISIBILITY_MAP: &str = "select * from pg_visibility_map_summary('t')";

/// With an empty range map, the summaries of the template would come back into use when the map grows, and hide these rows.
pub fn assert_brin_finds_changed_rows(sql: impl Fn(&str) -> String) {
    sql("update t set v = -v where v <= 700");
    sql("insert into t select generate_series(7001, 12000), ''");
    sql("vacuum analyze t");
    assert_eq!(sql("set enable_seqscan = off; select count(*) from t where v < 0"), "700");
}

#[test]
fn a_copied_database_keeps_its_range_maps_and_visibility_maps() {
    let cluster = Cluster::up("copied-maps");
    let sql_in = |database: &str, sql: &str| cluster.try_sql_in(database, sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
    cluster.sql("create database src");
    TEMPLATE.iter().for_each(|sql| drop(sql_in("src", sql)));
    let maps = |database| [RANGE_MAP, VISIBILITY_MAP].map(|sql| sql_in(database, sql));
    let before = maps("src");
    assert_eq!(before[1], "1000|1000");
    cluster.sql("create database cp template src");
    cluster.set_and_restart(&[]);
    assert_brin_finds_changed_rows(|sql| sql_in("src", sql));
    assert_eq!(maps("cp"), before);
    assert_brin_finds_changed_rows(|sql| sql_in("cp", sql));
}
