//! With an empty cache, scans and tours of many tables rarely wait for a request that they have only just sent.

use super::{COLD, Endpoint};
use crate::amount;
use ironpage_tests::wait_until;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

const COUNTERS: [&str; 3] = ["round_trips", "fetches", "fetched_pages"];

#[test]
fn the_first_scan_of_a_table_needs_few_round_trips_and_fetches_each_page_about_once() {
    let endpoint = Endpoint::new("first-scan", &COLD);
    let blocks: i64 = amount(5000, 90_000);
    endpoint.sql(&format!(
        "create table t with (fillfactor = 10) as select g i, repeat('x', 500) pad from generate_series(1, {blocks}) g"
    ));
    let sum = (blocks * (blocks + 1) / 2).to_string();
    let cold = |sql: &str| {
        endpoint.restart();
        let (output, counts) = endpoint.counting(sql, COUNTERS);
        println!("{sql}: {COUNTERS:?} = {counts:?}");
        (output, counts)
    };
    // The planner reads some catalog pages too.
    let (output, [trips, requests, pages]) = cold("set max_parallel_workers_per_gather = 0; select sum(i) from t");
    assert!(output == sum && trips < 50 && requests < blocks / 32 + 60 && pages < blocks + 200);
    let (output, [trips, _, pages]) = cold("set parallel_setup_cost = 0; select sum(i) from t");
    assert!(output == sum && trips < blocks / 8 && pages < blocks * 3);
    let (_, [_, _, pages]) = cold("select i from t limit 20");
    assert!(pages < 200);
}

#[test]
fn the_first_vacuum_of_many_tables_needs_few_round_trips() {
    let endpoint = Endpoint::new("first-vacuum", &COLD);
    let tables = amount(300, 20_000);
    endpoint.for_each(tables, "create table t%1$s(i int, t text); insert into t%1$s select generate_series(1, 10)");
    // As after pg_restore, the indexes are younger than all tables.
    endpoint.for_each(tables, "alter table t%1$s add primary key (i)");
    endpoint.sql("vacuum");
    endpoint.restart();
    let (_, counts @ [trips, requests, _]) = endpoint.counting("vacuum", COUNTERS);
    println!("{COUNTERS:?} = {counts:?}");
    // Each table has four forks with pages. The catalogs have about 200. Their further pages come in runs, because the tables do
    // not push their scans out of the slots.
    assert!(requests > i64::from(tables) * 3 && trips < 400 + i64::from(tables) / 8);

    // One table does not bring its neighbours along.
    endpoint.restart();
    let (_, [created]) = endpoint.counting("select count(*) from t100", ["created_forks"]);
    assert!(created < 20, "{created}");
}

/// The replies wait in the socket while the session is idle, and other sessions change their pages meanwhile.
#[test]
fn pages_that_were_requested_ahead_never_bring_back_the_past() {
    // With ironpage.paranoid, every read would receive the replies at once.
    let settings = [COLD[0], ("shared_buffers", "1MB"), ("ironpage.cache_size", "1MB")];
    let endpoint = Endpoint::new("late-replies", &settings);
    endpoint.for_each(3, "create table t%1$s as select g i, repeat('x', 700) pad from generate_series(1, 4400) g");
    endpoint.restart();
    let [mut changed, mut shrunk, mut regrown] = [1, 2, 3].map(|table| {
        let mut session = endpoint.tenant.cluster.session_on(&endpoint.name);
        session.must(&format!("select count(*) from (select from t{table} limit 1000) part"));
        session
    });
    endpoint.sql("update t1 set i = 1; delete from t2 where i > 1100; delete from t3 where i > 1100");
    endpoint.sql("vacuum t2, t3");
    endpoint.sql("insert into t3 select 0, repeat('y', 700) from generate_series(1, 3300)");
    endpoint.sql("checkpoint");
    let (data_dir, paths) = (endpoint.data_dir(), endpoint.sql("select pg_relation_filepath(unnest('{t1,t3}'::regclass[]))"));
    wait_until("the changed blocks leave the cache", Duration::from_secs(60), || {
        endpoint.sql("drop table if exists filler; create table filler as select repeat('z', 700) from generate_series(1, 2000)");
        // The file system may keep a block of its own.
        paths.lines().all(|path| data_dir.join(path).metadata().unwrap().blocks() < 16)
    });
    // From now on, an outdated page would stay in the cache.
    endpoint.sql("alter system set ironpage.cache_size = '1GB'");
    endpoint.sql("select pg_reload_conf()");

    assert_eq!(changed.must("select count(*), sum(i) from t1"), "4400|4400");
    assert_eq!(shrunk.must("select count(*), pg_relation_size('t2') / 8192 from t2"), "1100|100");
    assert_eq!(regrown.must("select count(*), sum(i) from t3"), "4400|605550");
}
