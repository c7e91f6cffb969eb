//! Relations get their files on first use. Each check runs right after a start, while the relations have no files yet.

use super::{COLD, Endpoint};
use crate::amount;
use ironpage_tests::stock::{must, tool};
use ironpage_tests::{Outcome, Stock, Tenant, postgres, wait_until};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

const FORK_SIZES: &str = "select string_agg(pg_relation_size(oid, fork)::text, ' ' order by oid, fork) \
                          from pg_class, unnest('{main,fsm,vm,init}'::text[]) fork where oid >= 16384";

/// Files of main forks and visibility maps in database postgres, without those of catalogs.
fn files_of_users(data_dir: &Path) -> usize {
    let names = fs::read_dir(data_dir.join("base/5")).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.trim_end_matches("_vm").parse::<u32>().is_ok_and(|number| number >= 16384)).count()
}

#[test]
fn a_start_creates_no_files_of_tables_and_their_sizes_stay_the_same() {
    let endpoint = Endpoint::new("first-use", &COLD);
    let tables = amount(50, 2000);
    endpoint.for_each(tables, "create table t%1$s(i int primary key, t text); insert into t%1$s select generate_series(1, 300)");
    endpoint.sql("vacuum");
    let sizes = endpoint.sql(FORK_SIZES);
    // Other files in a database's directory differ from start to start, and so does the size of the directory itself.
    let surplus = |total: &str| {
        let relations = "select sum(pg_relation_size(oid, fork)) from pg_class, unnest('{main,fsm,vm}'::text[]) fork \
                         where not relisshared";
        let [total, relations] = [&format!("select {total}"), relations].map(|sql| endpoint.sql(sql).parse::<i64>().unwrap());
        total - relations
    };

    // The server in between uses no table. The free space maps must outlast it.
    endpoint.restart();
    endpoint.restart();
    assert_eq!(endpoint.sql("select count(*) from pg_class where relname ~ '^t[0-9]+$'"), tables.to_string());
    assert_eq!(files_of_users(&endpoint.data_dir()), 0);
    // Of about 840 forks of catalogs, the start prewarms 384 blocks at most.
    assert!(endpoint.counter("created_forks") < 400);
    assert_eq!(endpoint.sql("select sum(i) from t7"), "45150");
    assert!(files_of_users(&endpoint.data_dir()) <= 3, "the table, its visibility map and its index");
    // Code that the JIT compiler inlines would call libc past the extension.
    let inlined = "set jit_above_cost = 0; set jit_inline_above_cost = 0";
    assert_eq!(endpoint.sql(&format!("{inlined}; {FORK_SIZES}")), sizes);

    endpoint.restart();
    let of_database = surplus("pg_database_size('postgres')");
    assert!((0..200_000).contains(&of_database), "{of_database}");
    endpoint.restart();
    let of_tablespace =
        surplus("pg_tablespace_size('pg_default') - pg_database_size('template0') - pg_database_size('template1')");
    assert!((0..amount(300_000, 1_000_000)).contains(&of_tablespace), "{of_tablespace}");

    let reader = endpoint.tenant.endpoint("reader");
    let now = endpoint.sql("select pg_current_wal_flush_lsn()");
    endpoint.sql("create table later()");
    endpoint.tenant.must(&["endpoint", "start", &reader, "--branch", "main", "--at", &now]);
    let cluster = endpoint.tenant.cluster;
    assert_eq!(files_of_users(&cluster.process("postgres", &reader).data_dir), 0);
    let sizes = "select pg_relation_size('t1'), pg_relation_size('t2', 'vm'), pg_indexes_size('t3'), sum(i) from t4";
    assert_eq!(cluster.sql_on(&reader, sizes), endpoint.sql(sizes));
}

#[test]
fn databases_and_tablespaces_with_unused_tables_are_copied_moved_and_dropped_as_usual() {
    let endpoint = Endpoint::new("unused-databases", &COLD);
    for name in ["a", "b"] {
        endpoint.sql(&format!("create tablespace {name} location '/{name}'"));
    }
    endpoint.sql("create database d oid 50000");
    endpoint.sql_in("d", "create table t as select generate_series(1, 5000) i; create index on t(i)");
    endpoint.sql_in("d", "create table apart tablespace a as table t; create unlogged table u as table t");
    endpoint.sql_in("d", "vacuum");
    let check = |database: &str| {
        let sums =
            "select (select sum(i) from t), (select sum(i) from apart), (select sum(i) from u), pg_relation_size('t', 'vm')";
        assert_eq!(endpoint.sql_in(database, sums), "12502500|12502500|12502500|8192", "{database}");
    };
    let refused = |sql: &str, why: &str| {
        let error = endpoint.try_sql_in("postgres", sql).unwrap_err();
        assert!(error.contains(why), "{sql}: {error}");
    };

    endpoint.restart();
    endpoint.sql("create database copied template d strategy file_copy");
    check("copied");
    endpoint.sql("drop database copied");
    endpoint.restart();
    endpoint.sql("alter database d set tablespace b");
    check("d");
    endpoint.restart();
    check("d");

    // Without a clean stop, there are no free space maps either, so the directories are empty.
    endpoint.crash();
    refused("drop tablespace a", "is not empty");
    endpoint.crash();
    refused("alter database d set tablespace a", "are already in tablespace");
    endpoint.sql_in("d", "insert into u table t; alter table t set tablespace pg_default");
    check("d");

    // A new database gets the names of the dropped one's files.
    endpoint.crash();
    let created = endpoint.counter("created_forks");
    endpoint.sql("drop database d");
    assert!(endpoint.counter("created_forks") < created + 50, "files were created only to be removed");
    endpoint.sql("create database d oid 50000 tablespace b");
    assert_eq!(endpoint.sql("select pg_tablespace_size('a') < 8192"), "t");
    endpoint.sql("drop tablespace a");
    assert_eq!(endpoint.sql_in("d", "select count(*) from pg_class where oid >= 16384"), "0");
    assert!(!endpoint.log().contains("WARNING"), "{}", endpoint.log());
}

#[test]
fn an_unused_table_that_is_dropped_or_truncated_does_not_come_back() {
    let endpoint = Endpoint::new("unused-dropped", &COLD);
    endpoint.sql("create extension pg_visibility");
    endpoint.for_each(5, "create table t%1$s as select generate_series(1, 5000) i");
    endpoint.sql("vacuum");
    endpoint.sql("delete from t3 where i > 100");
    let paths = endpoint.sql("select pg_relation_filepath('t' || i) from generate_series(1, 2) i");
    endpoint.restart();
    endpoint.sql("drop table t1; truncate t2");
    endpoint.sql("vacuum t3");
    endpoint.sql("select pg_truncate_visibility_map('t4')");
    endpoint.sql("begin; drop table t5; rollback");
    endpoint.sql("checkpoint");
    let state = "select pg_relation_size('t2'), pg_relation_size('t3'), pg_relation_size('t4', 'vm'), (select count(*) from t5)";
    for _ in 0..2 {
        endpoint.sql("select pg_database_size('postgres')");
        for path in paths.lines().flat_map(|path| [path.to_string(), format!("{path}_vm")]) {
            assert!(!endpoint.data_dir().join(&path).exists(), "{path}");
        }
        assert_eq!(endpoint.sql(state), "0|8192|0|5000");
        endpoint.restart();
    }
}

/// After the counter of OIDs has wrapped around, only the file shows that a number is taken.
#[test]
fn a_new_table_never_gets_the_file_of_an_unused_one() {
    let scratch = Stock::scratch("wrapped-oids");
    let stock = Stock::init(&scratch.join("data"), &[]);
    stock.start();
    stock.sql("create table old as select generate_series(1, 1000) i");
    stock.sql("vacuum full old");
    // The dead row of the transient table has the same number, and would keep it from being used.
    stock.sql("vacuum (index_cleanup on) pg_class");
    let taken = stock.sql("select pg_relation_filenode('old')");
    stock.stop();
    must(tool("pg_resetwal").args(["-o", &taken]).arg(&stock.dir));
    let tenant = Tenant::named("wrapped-oids");
    tenant.must(&["import", &stock.dir.to_string_lossy()]);
    tenant.start("main");
    assert_eq!(tenant.sql("select next_oid from pg_control_checkpoint()"), taken);
    tenant.sql("create table new as select 1 i");
    assert_eq!(tenant.sql(&format!("select 'new'::regclass::int - {taken}")), "1", "the taken number is skipped");
    assert_eq!(tenant.sql("select (select sum(i) from old), (select sum(i) from new)"), "500500|1");
    fs::remove_dir_all(scratch).unwrap();
}

#[test]
fn sessions_that_use_a_table_first_at_the_same_time_lose_no_rows() {
    let endpoint = Endpoint::new("first-at-once", &[("shared_buffers", "1MB"), ("ironpage.paranoid", "on")]);
    let tables = amount(60, 1000);
    endpoint.for_each(tables, "create table t%1$s(i int primary key); insert into t%1$s select generate_series(1, 300)");
    endpoint.restart();
    std::thread::scope(|scope| {
        for session in 1..=4 {
            let insert = format!("insert into t%1$s select {session}000 + generate_series(1, 300)");
            let endpoint = &endpoint;
            scope.spawn(move || endpoint.for_each(tables, &insert));
        }
    });
    for _ in 0..2 {
        endpoint.for_each(tables, "select 1 / (count(*) = 1500 and sum(i) = 3225750)::int from t%1$s");
        endpoint.restart();
    }
}

#[test]
fn a_table_can_be_read_while_its_file_cannot_be_created() {
    let endpoint = Endpoint::new("no-room-for-files", &COLD);
    endpoint.sql("create table t as select generate_series(1, 5000) i");
    endpoint.sql("vacuum freeze t");
    endpoint.restart();
    let directory = endpoint.data_dir().join("base/5");
    fs::set_permissions(&directory, Permissions::from_mode(0o500)).unwrap();
    assert_eq!(endpoint.sql("select sum(i) from t"), "12502500");
    let error = endpoint.try_sql_in("postgres", "select pg_relation_size('t')").unwrap_err();
    assert!(error.contains("could not create file") && error.contains("Permission denied"), "{error}");
    fs::set_permissions(&directory, Permissions::from_mode(0o700)).unwrap();
    assert_eq!(endpoint.sql("insert into t table t; select sum(i) from t"), "25005000");
}

#[test]
#[ignore = "writes more than 1 GB"]
fn an_unused_table_of_two_segments_gets_both() {
    let endpoint = Endpoint::new("two-segments", &COLD);
    endpoint.sql("create table t with (fillfactor = 10) as select g i, repeat('x', 500) pad from generate_series(1, 131100) g");
    endpoint.sql("vacuum t");
    endpoint.restart();
    endpoint.restart();
    assert_eq!(endpoint.sql("select i from t where ctid = '(131099,1)'"), "131100");
    // From version 16 on, a bulk insert adds up to 64 pages at once (RelationAddBlocks in hio.c), so the last ones stay empty.
    let pages = if postgres::major() < 16 { "131100" } else { "131136" };
    assert_eq!(endpoint.sql("select pg_relation_size('t') / 8192"), pages);
}

#[test]
fn a_database_that_is_renamed_while_a_drop_waits_for_it_keeps_its_blocks() {
    let endpoint = Endpoint::new("renamed-under-drop", &[]);
    endpoint.sql("create database a");
    endpoint.sql_in("a", "create table t as select generate_series(1, 100000) i; checkpoint");
    let cached = endpoint.counter("cached_blocks");
    let [mut renames, mut drops] = [(); 2].map(|()| endpoint.tenant.cluster.session_on(&endpoint.name));
    let (minute, done) = (Duration::from_secs(60), Outcome::Success(String::new()));
    renames.send("begin; alter database a rename to kept");
    assert_eq!(renames.answer(minute), done);
    drops.send("drop database if exists a");
    // An autovacuum worker may wait for the database too.
    let waiting = "select count(*) from pg_stat_activity where wait_event_type = 'Lock' and query like 'drop database%'";
    wait_until("the drop waits", minute, || endpoint.sql(waiting) == "1");
    renames.send("commit");
    assert_eq!([renames.answer(minute), drops.answer(minute)], [done.clone(), done]);
    assert!(endpoint.counter("cached_blocks") >= cached, "blocks that the pageserver may still lack were forgotten");
    assert_eq!(endpoint.sql_in("kept", "select count(*) from t"), "100000");
}
