//! The cache under everything at once: evict-everything mode, the smallest cache, all statements that change pages and files, and
//! a pageserver that dies meanwhile.

use crate::amount;
use ironpage_tests::{Cluster, Outcome, Session, Stock, wait_until};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const ROWS: u64 = 12_000;
const WORKERS: u64 = 3;
const INDEXES: [&str; 6] = ["btree(id)", "hash(id)", "gin(a)", "gist(p)", "spgist(t)", "brin(id)"];

/// Runs the rounds of a worker, numbered from 1, until it is told to stop. Returns how many there were.
fn rounds(stop: &AtomicBool, mut session: Session, mut round: impl FnMut(&mut Session, u64)) -> u64 {
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        round(&mut session, number);
    }
    number
}

/// Runs a statement that must succeed. Evict-everything mode takes its time on a busy machine, so the limit is five minutes,
/// which still finds a statement that hangs.
fn must(session: &mut Session, sql: &str) -> String {
    match session.run(sql, Duration::from_secs(300)) {
        Outcome::Success(rows) => rows,
        other => panic!("{sql}: {other:?}"),
    }
}

/// Moves money between the worker's own rows, twice. The second time is taken back to a savepoint.
fn transfer(session: &mut Session, worker: u64, round: u64) {
    let first = worker * (ROWS / WORKERS) + round * 37 % (ROWS / WORKERS - 500);
    let moved = |by: &str| {
        let rows = format!("id between {first} and {}", first + 399);
        format!("update bank set balance = balance + {by} * (case id % 2 when 0 then 1 else -1 end), pad = pad where {rows}")
    };
    must(session, "begin");
    must(session, &moved("3"));
    must(session, "savepoint s");
    must(session, &moved("100"));
    must(session, "rollback to s");
    must(
        session,
        &format!(
            "with gone as (delete from bank where id between {first} and {} returning *) insert into bank select * from gone",
            first + 50
        ),
    );
    must(session, if round.is_multiple_of(3) { "rollback" } else { "commit" });
}

/// A cursor sees the rows that were there when it was declared, however many are added meanwhile.
fn look_through_a_cursor(session: &mut Session, round: u64) {
    must(session, "begin");
    let before = must(session, "select count(*) from seen");
    must(session, "declare c cursor for select count(*) from seen");
    must(session, &format!("insert into seen select {round}, repeat('s', 300) from generate_series(1, 2000)"));
    must(session, &format!("update seen set pad = pad || 'u' where round = {round}"));
    assert_eq!(must(session, "fetch all from c"), before);
    must(session, "commit");
    must(session, &format!("delete from seen where round <= {}", round.saturating_sub(3)));
}

/// VACUUM and TRUNCATE cut off the end of a table, which then grows again with other rows.
fn shrink_and_grow(session: &mut Session, round: u64) {
    must(session, &format!("insert into tail select g, {round}, repeat('t', 400) from generate_series(1, 4000) g"));
    must(session, "delete from tail where i > 500 or round % 7 = 1");
    must(session, "vacuum tail");
    must(session, &format!("insert into tail select g, {round}, repeat('v', 200) from generate_series(501, 2500) g"));
    let one = must(session, &format!("select count(*) from tail where round = {round} and i > 500"));
    assert_eq!(one, "2000");
    if round.is_multiple_of(4) {
        must(session, "begin");
        must(session, "truncate tail");
        must(session, "insert into tail select g, 0, 'new' from generate_series(1, 5000) g");
        must(session, "rollback");
        must(session, "truncate tail");
    }
}

/// Relations that are made and dropped: with every type of index, within and across transactions, logged, unlogged and temporary.
fn come_and_go(session: &mut Session, worker: u64, round: u64) {
    let name = format!("gone_{worker}");
    let rows = |from: u64, to: u64| {
        format!("select g id, md5(g::text) t, array[g % 9, g] a, point(g, g % 90) p from generate_series({from}, {to}) g")
    };
    let kind = ["", "unlogged ", "temporary "][(round % 3) as usize];
    must(session, "begin");
    must(session, &format!("create {kind}table {name} as {}", rows(1, 1500)));
    for index in INDEXES {
        must(session, &format!("create index on {name} using {index}"));
    }
    must(session, "savepoint s");
    must(session, &format!("truncate {name}"));
    must(session, &format!("insert into {name} {}", rows(1, 300)));
    if round.is_multiple_of(2) {
        must(session, "rollback to s");
    }
    must(session, "commit");
    must(session, &format!("insert into {name} {}", rows(5001, 6500)));
    if kind == "unlogged " {
        must(session, &format!("alter table {name} set logged"));
    }
    let kept = if round.is_multiple_of(2) { 3000 } else { 1800 };
    assert_eq!(must(session, &format!("select count(*) from {name}")), kept.to_string());
    must(session, "set enable_seqscan = off");
    assert_eq!(
        must(session, &format!("select count(*) from {name} where id between 100 and 5099")),
        (kept - 1500 - 99 + 99).to_string()
    );
    assert_eq!(must(session, &format!("select count(*) from {name} where a @> array[5100]")), "1");
    assert_eq!(must(session, &format!("select count(*) from {name} where t = md5('5200')")), "1");
    must(session, "reset enable_seqscan");
    must(session, &format!("drop table {name}"));
}

/// Values of many pages, checked against their digests.
fn toast(session: &mut Session, round: u64) {
    let value = format!("(select string_agg(md5((g * {round})::text), '') from generate_series(1, 1500) g)");
    must(session, &format!("insert into large(b) select {value}"));
    must(session, "update large set d = md5(b) where d is null");
    must(session, &format!("update large set b = b || '{round}', d = md5(b || '{round}') where id % 5 = {}", round % 5));
    assert_eq!(must(session, "select count(*) from large where d is distinct from md5(b)"), "0");
    must(session, &format!("delete from large where id <= (select max(id) from large) - {}", 20 + round % 5));
}

/// Changes a table that has an index of every type.
fn churn(session: &mut Session, round: u64) {
    let next = round * 1000 + 100_000;
    must(
        session,
        &format!(
            "insert into six select g, md5(g::text), array[g % 9, g], point(g, g % 90) from generate_series({next}, {}) g",
            next + 400
        ),
    );
    must(session, &format!("update six set id = id where id % 17 = {}", round % 17));
    must(session, &format!("delete from six where id % 23 = {} and id > 3000", round % 23));
}

/// Maintenance during all that. Two workers have different tables, because two commands for one table could deadlock.
fn maintain(session: &mut Session, statements: &[&str], round: u64) {
    must(session, statements[(round % statements.len() as u64) as usize]);
}

fn maintain_six(session: &mut Session, round: u64) {
    let statements = [
        "vacuum six",
        "select pg_prewarm('six', 'prefetch')",
        "reindex index concurrently six_id_idx",
        "select pg_prewarm('six', 'read')",
        "analyze six",
        "reindex table concurrently six",
    ];
    maintain(session, &statements, round);
}

fn maintain_others(session: &mut Session, round: u64) {
    let statements = [
        "vacuum (freeze) bank",
        "vacuum full seen",
        "select pg_prewarm('bank', 'buffer')",
        "cluster bank using bank_pkey",
        "vacuum large",
        "checkpoint",
        "vacuum (index_cleanup on) bank",
        "analyze bank",
    ];
    maintain(session, &statements, round);
}

fn prepare(cluster: &Cluster) {
    cluster.sql("create extension amcheck; create extension pg_prewarm; create extension pg_visibility");
    cluster.set_and_restart(&[
        ("shared_buffers", "2MB"),
        ("ironpage.cache_size", "8MB"),
        ("ironpage.paranoid", "on"),
        ("maintenance_work_mem", "1MB"),
        ("autovacuum_naptime", "1s"),
        ("autovacuum_vacuum_threshold", "200"),
        ("min_parallel_table_scan_size", "0"),
        ("parallel_setup_cost", "0"),
        ("checkpoint_timeout", "30s"),
    ]);
    cluster.sql(&format!(
        "create table bank as select g - 1 id, 1000 balance, repeat('b', 150) pad from generate_series(1, {ROWS}) g; \
         alter table bank add primary key (id); create index on bank(balance); \
         create table seen(round bigint, pad text); create table tail(i int, round bigint, pad text); create index on tail(i); \
         create table large(id serial primary key, b text, d text); alter table large alter b set storage external; \
         create table six as select g id, md5(g::text) t, array[g % 9, g] a, point(g, g % 90) p from generate_series(1, 6000) g"
    ));
    for index in INDEXES {
        cluster.sql(&format!("create index on six using {index}"));
    }
}

/// Checks every invariant of the tables above, and runs Postgres's own checkers.
fn verify(cluster: &Cluster) {
    assert_eq!(
        cluster.sql("select count(*), sum(balance), count(distinct id) from bank"),
        format!("{ROWS}|{}|{ROWS}", ROWS * 1000)
    );
    assert_eq!(cluster.sql("select count(*) from large where d is distinct from md5(b)"), "0");
    let indexes = "select count(bt_index_parent_check(c.oid, true)) from pg_class c join pg_am a on a.oid = c.relam \
                   where a.amname = 'btree' and c.relkind = 'i' and c.relpersistence = 'p'";
    assert_ne!(cluster.sql(indexes), "0");
    let tables = "c.relkind in ('r', 't', 'm') and c.relpersistence = 'p'";
    for check in ["verify_heapam", "pg_check_visible", "pg_check_frozen"] {
        let found = format!("select count(*) from pg_class c, lateral {check}(c.oid) where {tables}");
        assert_eq!(cluster.sql(&found), "0", "{check}");
    }
    let queries = [
        ("bitmapscan", "select count(*), sum(id) from six where id between 500 and 150000"),
        ("indexscan", "select count(*), sum(id) from six where id = 2000"),
        ("indexscan", "select count(*), sum(id) from six where a @> array[7]"),
        ("indexscan", "select count(*), sum(id) from six where p <@ box '((10,10),(200000,40))'"),
        ("indexscan", "select count(*), sum(id) from six where t between 'a' and 'b'"),
    ];
    let sequential = "set enable_indexscan = off; set enable_bitmapscan = off; set enable_indexonlyscan = off; ";
    for (off, query) in queries {
        let indexed = cluster.sql(&format!("set enable_seqscan = off; set enable_{off} = off; {query}"));
        assert_eq!(indexed, cluster.sql(&(sequential.to_string() + query)), "{query}");
    }
}

#[test]
fn everything_at_once_in_evict_everything_mode_while_the_pageserver_dies() {
    let cluster = Cluster::up("cache-stress");
    prepare(&cluster);
    let stop = AtomicBool::new(false);
    let done: Vec<u64> = std::thread::scope(|scope| {
        let stop = &stop;
        let cluster = &cluster;
        let mut workers = Vec::new();
        for worker in 0..WORKERS {
            workers.push(scope.spawn(move || rounds(stop, cluster.session(), |s, round| transfer(s, worker, round))));
        }
        for worker in 0..2 {
            workers.push(scope.spawn(move || rounds(stop, cluster.session(), |s, round| come_and_go(s, worker, round + worker))));
        }
        for work in [look_through_a_cursor, shrink_and_grow, toast, churn, maintain_six, maintain_others] {
            workers.push(scope.spawn(move || rounds(stop, cluster.session(), work)));
        }
        let begun = Instant::now();
        let time = Duration::from_secs(amount(12, 300));
        let alive = || workers.iter().all(|worker| !worker.is_finished());
        let mut kills = 0;
        while begun.elapsed() < time && alive() {
            if begun.elapsed() > time * (kills + 1) / 4 {
                cluster.kill(&cluster.nth("pageserver", 0));
                cluster.start();
                kills += 1;
            }
            std::thread::park_timeout(Duration::from_millis(50));
        }
        stop.store(true, Ordering::Relaxed);
        workers.into_iter().map(|worker| worker.join().unwrap_or_else(|_| panic!("a worker failed"))).collect()
    });
    println!("rounds: {done:?}");

    verify(&cluster);
    let counted =
        ["compared", "paranoid_unpinned_reads", "punches", "differing", "crc_mismatches"].map(|name| cluster.counter(name));
    println!("compared, unpinned reads, punches, differing, mismatches: {counted:?}");
    assert_eq!(counted[3..], [0, 0]);
    assert!(counted[0] >= 1000 && counted[0] * 10 >= counted[1] * 9 && counted[2] >= 5000, "{counted:?}");

    // The same when everything is read from the daemons.
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    verify(&cluster);
    assert_eq!(cluster.counter("differing"), 0);
}

#[test]
fn what_is_read_in_order_comes_in_large_pieces() {
    let cluster = Cluster::up("cache-ahead");
    cluster.sql("create table t as select g i, repeat('x', 700) pad from generate_series(1, 50000) g");
    // The scans are to fetch the pages themselves.
    cluster.set_and_restart(&[("ironpage.prewarm_size", "0")]);
    // From Postgres 17 on, the load has left unused blocks at the end, which the start has dropped.
    let pages: i64 = cluster.sql("select pg_relation_size('t') / 8192").parse().unwrap();
    let mut session = cluster.session();
    session.must("set max_parallel_workers_per_gather = 0");
    let counted = || ["fetches", "fetched_pages"].map(|name| cluster.counter(name));
    let before = counted();
    // Two scans take turns, and rows change after their pages were read ahead and before they are used.
    session.must("begin");
    session.must("declare a cursor for select i from t order by ctid");
    session.must("declare b cursor for select sum(i) from t");
    assert_eq!(session.must("fetch 1 from a"), "1");
    cluster.sql("update t set i = -i where i % 100 = 0");
    assert_eq!(session.must("fetch 1 from b"), "1250025000");
    session.must("commit");
    assert_eq!(cluster.sql("select sum(i), count(*) from t"), format!("{}|50000", 1250025000 - 2 * 12525000));
    let after = counted();

    // Several processes want the same blocks: one asks for blocks that another has just stored.
    cluster.set_and_restart(&[]);
    let sums: Vec<String> = std::thread::scope(|scope| {
        let readers: Vec<_> = (0..4).map(|_| scope.spawn(|| cluster.sql("select sum(i), count(*) from t"))).collect();
        readers.into_iter().map(|reader| reader.join().unwrap()).collect()
    });
    assert_eq!(sums, vec![format!("{}|50000", 1250025000 - 2 * 12525000); 4]);
    let (fetches, fetched) = (after[0] - before[0], after[1] - before[1]);
    assert!(fetched >= pages && fetches < pages / 8, "{fetched} pages in {fetches} pieces, the table has {pages}");
}

/// Such a build writes the pages of the index first, then their WAL, and never writes the pages again.
#[test]
fn a_sorted_gist_index_above_the_size_of_the_cache_leaves_it() {
    let cluster = Cluster::up("cache-gist");
    cluster.set_and_restart(&[("shared_buffers", "2MB"), ("ironpage.cache_size", "8MB"), ("ironpage.paranoid", "on")]);
    cluster.sql("create table t as select point(g % 1000, g / 1000) p from generate_series(1, 300000) g");
    cluster.sql("create index i on t using gist(p)");
    let room = cluster.counter("cache_size_blocks");
    let pages: i64 = cluster.sql("select pg_relation_size('i') / 8192").parse().unwrap();
    assert!(pages > 2 * room, "{pages} pages, room for {room}");
    wait_until("the cache is down to its size", Duration::from_secs(20), || cluster.counter("cached_blocks") <= room);

    let found = |kind: &str, other: &str| {
        cluster.sql(&format!(
            "set enable_{kind} = on; set enable_{other} = off; set enable_indexscan = off; set enable_indexonlyscan = off; \
             select count(*), sum(p[0]), sum(p[1]) from t where p <@ box '((0,0),(998,290))'"
        ))
    };
    assert_eq!(found("bitmapscan", "seqscan"), found("seqscan", "bitmapscan"));
    assert_eq!(cluster.counter("differing"), 0);
}

#[test]
fn a_long_vacuum_does_not_keep_what_is_written_meanwhile() {
    let cluster = Cluster::up("cache-vacuum");
    cluster.set_and_restart(&[("shared_buffers", "2MB"), ("ironpage.cache_size", "8MB"), ("autovacuum", "off")]);
    cluster.sql("create table slow as select repeat('x', 1900) from generate_series(1, 3000)");
    cluster.sql("create table t(i int primary key, pad text)");
    let mut vacuum = cluster.session();
    vacuum.must("set vacuum_cost_delay = 100");
    vacuum.must("set vacuum_cost_limit = 1");
    vacuum.send("vacuum (freeze) slow");
    let runs = || cluster.sql("select count(*) from pg_stat_progress_vacuum") == "1";
    wait_until("the vacuum runs", Duration::from_secs(10), runs);
    cluster.sql("insert into t select i, repeat('x', 1900) from generate_series(1, 12000) i");
    let room = cluster.counter("cache_size_blocks");
    let pages: i64 = cluster.sql("select pg_table_size('t') / 8192").parse().unwrap();
    assert!(pages > 2 * room, "{pages} pages, room for {room}");
    wait_until("the cache is down to its size", Duration::from_secs(20), || cluster.counter("cached_blocks") <= room);
    assert!(runs(), "the vacuum was over before");
}

#[test]
fn a_bulk_load_does_not_pause_for_blocks_that_it_pins_itself() {
    let cluster = Cluster::up("cache-bulk");
    cluster.set_and_restart(&[("shared_buffers", "2MB"), ("ironpage.cache_size", "8MB"), ("autovacuum", "off")]);
    cluster.sql("create table t(pad text)");
    let (mut load, room) = (cluster.session(), cluster.counter("cache_size_blocks"));
    let insert = |pages: i64| format!("insert into t select repeat('x', 1900) from generate_series(1, {})", 4 * pages);
    load.must("begin");
    load.must(&insert(4 * room));
    let seen = cluster.counter("pinned_xid");
    wait_until("the evictor has seen the pins", Duration::from_secs(20), || cluster.counter("pinned_xid") > seen + 12 * room);
    let paused = cluster.counter("cache_throttled_us");
    load.must(&insert(2 * room));
    assert_eq!(cluster.counter("cache_throttled_us"), paused);
    load.must("commit");
    wait_until("the cache is down to its size", Duration::from_secs(20), || cluster.counter("cached_blocks") <= room);
}

/// A table that was loaded under wal_level = minimal has pages without LSNs. Reading them changes their hint bits.
#[test]
fn an_imported_table_without_lsns_leaves_the_cache() {
    let dir = Stock::scratch("cache-import");
    let stock = Stock::init(&dir.join("source"), &[]);
    let conf = stock.dir.join("postgresql.conf");
    let text = std::fs::read_to_string(&conf).unwrap();
    std::fs::write(&conf, text + "wal_level = minimal\nmax_wal_senders = 0\nfsync = off\nautovacuum = off\n").unwrap();
    stock.start();
    stock.sql("create table t as select repeat('x', 1900) from generate_series(1, 12000)");
    stock.stop();

    let cluster = Cluster::up("cache-import");
    cluster.must(&["import", &stock.dir.to_string_lossy(), "--tenant", "shop"]);
    cluster.must(&["endpoint", "start", "shop", "--tenant", "shop"]);
    let sql = |sql: &str| cluster.sql_on("shop", sql);
    for setting in ["shared_buffers = '2MB'", "ironpage.cache_size = '8MB'", "autovacuum = off"] {
        sql(&format!("alter system set {setting}"));
    }
    cluster.must(&["endpoint", "stop", "shop"]);
    cluster.must(&["endpoint", "start", "shop"]);
    sql("create function ironpage_stats(out name text, out value bigint) returns setof record \
         language c strict as 'ironpage', 'ironpage_stats'");
    assert_eq!(sql("select count(*) from t"), "12000");
    sql("checkpoint");
    let count =
        |name: &str| -> i64 { sql(&format!("select value from ironpage_stats() where name = '{name}'")).parse().unwrap() };
    let room = count("cache_size_blocks");
    wait_until("the cache is down to its size", Duration::from_secs(20), || count("cached_blocks") <= room);
    drop(cluster);
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_database_that_was_not_made_leaves_the_cache() {
    let cluster = Cluster::up("cache-not-made");
    cluster.sql("create database template");
    cluster.try_sql_in("template", "create table t as select repeat('x', 900) from generate_series(1, 24000)").unwrap();
    cluster.sql("create database made template template");
    cluster.sql("drop database made");
    let before = cluster.counter("cached_blocks");
    let mut watcher = cluster.session();
    for end in ["cancel", "terminate", "cancel"] {
        let ended_in_time = (0..10).any(|_| {
            let mut session = cluster.session();
            session.send("create database made template template");
            watcher.must(&format!(
                "do $$ begin while (select value from ironpage_stats() where name = 'cached_blocks') < {before} + 2000 loop \
                 perform pg_sleep(0.001); end loop; \
                 perform pg_{end}_backend(pid) from pg_stat_activity where query like 'create database%'; end $$"
            ));
            let answer = session.answer(Duration::from_secs(30));
            if watcher.must("select count(*) from pg_database where datname = 'made'") == "1" {
                // The watcher was scheduled too late: the database is complete.
                watcher.must("drop database made");
                return false;
            }
            assert!(matches!(answer, Outcome::Failed(_)), "{answer:?}");
            true
        });
        assert!(ended_in_time, "made before it could be ended");
        wait_until("its blocks are forgotten", Duration::from_secs(10), || cluster.counter("cached_blocks") < before + 100);
    }
}

#[test]
fn catalogs_and_visibility_maps_that_nobody_uses_make_room_for_data() {
    let cluster = Cluster::up("idle-catalogs");
    cluster.set_and_restart(&[("ironpage.cache_size", "24MB"), ("shared_buffers", "1MB"), ("autovacuum", "off")]);
    // Either kind alone would leave too little room for the table: 22 MB of catalogs, and 12 MB of maps.
    for number in 0..3 {
        cluster.sql(&format!("create database idle{number}"));
    }
    cluster.sql(
        "do $$ begin for i in 1..1500 loop execute format('create table small%s as select 1 i', i); commit; end loop; end $$",
    );
    cluster.sql("vacuum");
    cluster.sql("create table t with (fillfactor = 10) as select generate_series(1, 22000) i");
    cluster.sql("vacuum t");
    cluster.sql("checkpoint");
    wait_until("a scan fetches nothing", Duration::from_secs(60), || {
        let before = cluster.counter("fetched_pages");
        assert_eq!(cluster.sql("select count(*) from t"), "22000");
        cluster.counter("fetched_pages") == before && cluster.counter("cached_blocks") <= 24 * 128
    });
    // The maps come back as they were, and with the changes of a transaction that ran when they were written.
    let mut writer = cluster.session();
    writer.must("create extension pg_visibility");
    writer.must("begin; delete from small1");
    cluster.sql("checkpoint");
    writer.must("commit");
    let visible = |table: &str| cluster.sql(&format!("select all_visible from pg_visibility_map_summary('{table}')"));
    assert_eq!([visible("small1"), visible("small2")], ["0", "1"]);
    assert_eq!(cluster.try_sql_in("idle0", "select count(*) > 0 from pg_proc").as_deref(), Ok("t"));
}
