//! A followed server copies databases, and its WAL lacks the range maps of their BRIN indexes.

use super::{branch, source, wait_level, wait_state};
use crate::copied_databases::{RANGE_MAP, TEMPLATE, assert_brin_finds_changed_rows};
use ironpage_tests::Cluster;

#[test]
fn a_database_that_the_source_copies_gets_the_range_maps_of_its_template() {
    let stock = source("follow-copies", &[]);
    stock.sql("create database src");
    TEMPLATE.iter().for_each(|sql| drop(stock.sql_in("src", sql)));
    let cluster = Cluster::up("follow-copies");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_state(&cluster, "prod", "streaming");
    stock.sql("create database cp template src");
    // Now two databases have an index with this number, and their maps differ.
    stock.sql_in("cp", "select brin_desummarize_range('t_v', 900)");
    stock.sql("alter role current_user set wal_compression = pglz");
    stock.sql("create database second template cp");
    wait_level(&cluster, &stock, "prod");

    branch(&cluster, "now", None);
    let sql_in = |database, sql: &str| cluster.try_sql_on("now", database, sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
    assert_ne!(stock.sql_in("src", RANGE_MAP), stock.sql_in("second", RANGE_MAP));
    for database in ["cp", "second"] {
        assert_eq!(sql_in(database, RANGE_MAP), stock.sql_in(database, RANGE_MAP), "{database}");
    }
    assert_brin_finds_changed_rows(|sql| sql_in("cp", sql));
}
