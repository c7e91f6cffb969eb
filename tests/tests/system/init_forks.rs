//! Unlogged relations begin anew from their init forks, which only WAL brings to a branch, or over a crash.

use crate::time_travel::beside::kill_supervisor;
use ironpage_tests::Cluster;

/// An index of each access method, and a condition that it answers.
const INDEXES: [(&str, &str); 7] = [
    ("btree(i)", "i = 7"),
    ("hash(h)", "h = 7"),
    ("gin(a)", "a @> '{7}'"),
    ("gist(p)", "p <@ box '(7,7),(7,7)'"),
    ("spgist(t)", "t = '7'"),
    ("brin(r)", "r = 7"),
    ("bloom(b)", "b = 7"),
];
const TABLES: [&str; 6] = ["plain", "truncated", "reindexed", "altered", "prepared", "saved"];

pub fn create(table: &str, persistence: &str) -> String {
    let indexes = INDEXES.map(|(index, _)| format!("create index on {table} using {index};")).concat();
    format!("create {persistence} table {table}(n serial, i int, h int, a int[], p point, t text, r int, b int); {indexes}")
}

fn assert_usable(cluster: &Cluster, endpoint: &str, database: &str) {
    TABLES.iter().for_each(|table| assert_usable_in(cluster, endpoint, database, table));
}

pub fn assert_usable_in(cluster: &Cluster, endpoint: &str, database: &str, table: &str) {
    let counts = INDEXES.map(|(_, condition)| format!("(select count(*) from {table} where {condition})")).join(", ");
    let fill = format!("insert into {table}(i, h, a, p, t, r, b)");
    let rows = "select i, i, array[i], point(i, i), i, i, i from generate_series(1, 50) i";
    let sql = format!("set enable_seqscan = off; {fill} {rows}; select {counts}");
    assert_eq!(cluster.try_sql_on(endpoint, database, &sql).as_deref(), Ok("1|1|1|1|1|1|1"), "{endpoint}, {database}, {table}");
}

#[test]
fn unlogged_indexes_of_every_access_method_work_on_a_branch_and_after_a_crash() {
    let cluster = Cluster::up("init-forks");
    cluster.sql("create extension bloom");
    cluster.sql(&["plain", "truncated", "reindexed"].map(|table| create(table, "unlogged")).concat());
    cluster.sql("truncate truncated");
    cluster.sql("reindex table concurrently reindexed");
    cluster.sql(&create("altered", ""));
    cluster.sql("alter table altered set unlogged");
    cluster.sql(&format!("begin; {} prepare transaction 'made'", create("prepared", "unlogged")));
    cluster.sql("commit prepared 'made'");
    cluster.sql(&format!("begin; savepoint s; {saved} rollback to s; {saved} commit", saved = create("saved", "unlogged")));
    cluster.try_sql_in("template1", "create database copied template postgres").unwrap();

    cluster.must(&["branch", "create", "child"]);
    cluster.must(&["endpoint", "start", "child"]);
    assert_usable(&cluster, "child", "postgres");
    assert_usable(&cluster, "child", "copied");
    kill_supervisor(&cluster, "main");
    cluster.must(&["endpoint", "start", "main"]);
    assert_usable(&cluster, "main", "postgres");
}

#[test]
fn an_unlogged_table_whose_init_fork_was_deleted_fails_instead_of_looking_empty() {
    let cluster = Cluster::up("init-deleted");
    cluster.sql("create unlogged table u as select generate_series(1, 1000) i");
    cluster.set_and_restart(&[("autovacuum", "off"), ("allow_in_place_tablespaces", "on"), ("shared_buffers", "1MB")]);
    let file = cluster.sql("select pg_relation_filepath('u')") + "_init";
    std::fs::remove_file(cluster.process("postgres", "main").data_dir.join(&file)).unwrap();
    for statement in ["select count(*) from u", "alter table u set logged", "vacuum full u"] {
        let said = cluster.try_sql(statement).unwrap_err();
        assert!(said.contains(&file), "{said}");
    }
    cluster.sql("create tablespace other location ''");
    cluster.sql("alter table u set tablespace other");
    assert!(cluster.try_sql("select count(*) from u").unwrap_err().contains("an unlogged relation is lost"));

    // These indexes do not fit into the buffers, so their builds read pages before there is an init fork.
    cluster.sql("truncate u; insert into u select generate_series(1, 60000)");
    for method in
        ["btree (i)", "hash (i)", "gin ((array[i]))", "gist (int4range(i, i + 1))", "spgist (point(i, i % 97))", "brin (i)"]
    {
        cluster.sql(&format!("create index concurrently on u using {method}"));
    }
    assert_eq!(cluster.sql("select count(*) from u where array[i] @> '{5}'"), "1");
}
