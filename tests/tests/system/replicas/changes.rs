//! A replica shows every kind of change, and fetches no page just to replay it.

use super::{EVICTING, catch_up, counter, log, same, start, start_with};
use ironpage_tests::Cluster;
use ironpage_tests::stock::dump;

const FILL: &str = "create table t(id int primary key, n int, tags int[], pad char(100)) with (fillfactor = 50, autovacuum_enabled = off); \
    insert into t select g, 0, array[g % 7], '' from generate_series(1, 20000) g";

#[test]
fn changes_of_pages_that_it_does_not_hold_are_skipped_and_seen() {
    let cluster = Cluster::up("replica-skips");
    cluster.counter("hits");
    cluster.sql(FILL);
    cluster.sql("vacuum freeze t");
    start_with(&cluster, &EVICTING[2..]);
    // The catalogs for these are read first.
    catch_up(&cluster);
    counter(&cluster, "fetched_pages");
    let before = counter(&cluster, "fetched_pages");
    for sql in [
        "update t set n = 1 where id % 10 = 0",
        "delete from t where id % 100 = 1",
        "select from t where id % 100 = 2 for update",
        "vacuum (freeze, index_cleanup on) t",
        "update t set n = 2 where id % 1000 = 0",
    ] {
        cluster.sql(sql);
    }
    catch_up(&cluster);
    let (fetched, skipped) = (counter(&cluster, "fetched_pages") - before, counter(&cluster, "skipped_records"));
    // The table has over 700 pages.
    assert!(fetched < 20 && skipped > 3000, "{fetched} pages fetched, {skipped} records skipped");
    // An index-only scan trusts the visibility map.
    cluster.sql("delete from t where id % 100 = 3");
    assert_eq!(same(&cluster, "set enable_seqscan = off; set enable_bitmapscan = off; select count(id) from t"), "19600");
    assert_eq!(same(&cluster, "select sum(n) from t"), "2020");
    cluster.sql("create extension pg_visibility");
    same(&cluster, "select md5(string_agg(v::text, '')) from pg_visibility_map('t') v");
}

#[test]
fn a_replica_that_evicts_everything_ends_with_the_dump_of_its_primary() {
    let cluster = Cluster::up("replica-ddl");
    cluster.counter("hits");
    cluster.sql(FILL);
    cluster.sql("create database old");
    start_with(&cluster, &EVICTING);
    let searches = "set enable_seqscan = off; select (select count(*) from t where tags @> '{3}'), (select sum(id) from t where n = 5), \
        (select count(*) from t where point(id, n) <@ box '(0,0),(5000,5)')";
    for sql in [
        "create index on t using gin(tags); create index on t using hash(n); create index on t using gist(point(id, n))",
        "create index on t using brin(id); create index on t using spgist((id::text))",
        "update t set n = id % 9, tags = array[id % 5] where id % 3 = 0",
        "delete from t where id > 12000",
        "vacuum t",
        "insert into t select g, 5, '{3}', '' from generate_series(30001, 33000) g",
        "vacuum full pg_class",
        "create unlogged table u(id serial primary key); insert into u default values; alter table u set logged",
        "create tablespace s location '/nowhere'",
        "alter table t set tablespace s",
        "create database new template old",
        "drop database old",
        "checkpoint",
    ] {
        cluster.sql(sql);
        same(&cluster, searches);
    }
    assert_eq!(log(&cluster).matches("ready after").count(), 2);
    assert!(counter(&cluster, "compared") > 0 && counter(&cluster, "punches") > 0 && counter(&cluster, "differing") == 0);
    assert!(dump(cluster.client("pg_dumpall", "r")) == dump(cluster.client("pg_dumpall", "main")));
}

#[test]
fn it_restarts_for_what_it_cannot_replay() {
    let cluster = Cluster::up("replica-restarts");
    cluster.sql("create database old");
    cluster.try_sql_in("old", "create table t as select 7 id").unwrap();
    start(&cluster);
    cluster.sql("create tablespace s location '/nowhere'");
    for tablespace in ["s", "pg_default", "s", "pg_default"] {
        cluster.sql(&format!("alter database old set tablespace {tablespace}"));
        catch_up(&cluster);
        assert_eq!(cluster.try_sql_on("r", "old", "table t").unwrap(), "7");
    }
    cluster.set_and_restart(&[("max_connections", "250"), ("wal_level", "logical")]);
    assert_eq!(same(&cluster, "show max_connections"), "250");
    let log = log(&cluster);
    assert_eq!(log.matches("this replica restarts, because").count(), 5, "{log}");
    assert!(!log.contains("starting it again"), "{log}");
}
