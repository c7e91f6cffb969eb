//! A start fetches the blocks that the last server has used.

use super::{COLD, Endpoint, counter};
use crate::amount;
use ironpage_tests::stock::amcheck;
use ironpage_tests::{Cluster, signal, wait_until};
use std::fs;
use std::time::{Duration, Instant};

const LIST: &str = "kept/files/pg_stat/ironpage.blocks";

fn big_table(name: &str, rows: u32) -> String {
    format!("create table {name} as select g i, repeat('x', 700) pad from generate_series(1, {rows}) g")
}

/// The round trips of a first session. On a busy machine, the session may have stopped waiting for the janitor, so the best of
/// three starts counts.
fn first_round_trips(endpoint: &Endpoint, most: i64, start: impl Fn()) {
    let mut counts = Vec::new();
    while counts.last().is_none_or(|count| *count > most) {
        assert!(counts.len() < 3, "{counts:?} round trips");
        start();
        counts.push(endpoint.counter("round_trips"));
    }
    println!("round trips before the first row: {counts:?}");
}

#[test]
fn the_first_session_finds_its_catalog_pages_in_the_cache() {
    let endpoint = Endpoint::new("first-session", &COLD);
    // Now this catalog has the number of an ordinary table.
    endpoint.sql("vacuum full pg_authid");
    // There is no list after a crash. Without the guess, this session makes more than 50 round trips.
    first_round_trips(&endpoint, 25, || endpoint.crash());
    first_round_trips(&endpoint, 0, || endpoint.restart());
    // A server that nobody has used passes the list on.
    first_round_trips(&endpoint, 0, || (0..2).for_each(|_| endpoint.restart()));

    // Another endpoint gets the list from the pageserver.
    endpoint.stop();
    let other = endpoint.tenant.endpoint("other");
    endpoint.tenant.must(&["endpoint", "start", &other, "--branch", "main"]);
    let count = endpoint.tenant.cluster.sql_on(&other, &counter("round_trips"));
    assert!(count.parse::<i64>().unwrap() < 5, "{count}");
}

#[test]
fn the_cache_of_the_last_stop_comes_back_in_the_background_up_to_its_limit() {
    let endpoint = Endpoint::new("prewarmed", &[("shared_buffers", "2MB")]);
    endpoint.sql(&big_table("unused", 11_000));
    endpoint.crash();
    endpoint.sql(&big_table("used", 22_000));
    // The server in between has hardly had the time to prewarm anything.
    endpoint.restart();
    endpoint.restart();
    endpoint.wait_prewarmed();
    let (sum, [pages]) = endpoint.counting("select sum(i) from used", ["fetched_pages"]);
    assert!(sum == "242011000" && pages < 100, "{sum} with {pages} of 2000 pages");
    let (_, [pages]) = endpoint.counting("select sum(i) from unused", ["fetched_pages"]);
    assert!(pages >= 1000, "{pages} of 1000 pages");

    endpoint.sql("alter system set ironpage.prewarm_size = '4MB'");
    endpoint.restart();
    endpoint.wait_prewarmed();
    let pages = endpoint.counter("prewarmed_pages");
    assert!((400..=512 + 384).contains(&pages), "{pages}");
}

#[test]
fn a_forged_or_damaged_list_changes_no_result() {
    let endpoint = Endpoint::new("forged-list", &[("ironpage.paranoid", "on")]);
    endpoint.sql(&big_table("t", 1100));
    endpoint.sql("create unlogged table u as table t");
    let [table, unlogged] =
        ["t", "u"].map(|name| endpoint.sql(&format!("select pg_relation_filenode('{name}')")).parse().unwrap());
    let list = endpoint.data_dir().with_file_name(LIST);
    let runs: [[u32; 6]; 8] = [
        [1663, 5, table, 0, 90, u32::MAX],
        [1663, 5, table, 0, u32::MAX, u32::MAX],
        [1663, 5, table, 1, 0, 3],
        [1663, 5, table, u32::MAX, 0, 1],
        [1663, 5, unlogged, 0, 0, 100],
        [1663, 5, 999_999, 0, 0, 100],
        [0; 6],
        [1663, 5, table, 0, 0, 100],
    ];
    let forged = |urgent: u32| -> Vec<u8> {
        let numbers = [urgent].into_iter().chain(runs.into_iter().flatten());
        b"IRPGWRM1".iter().copied().chain(numbers.flat_map(u32::to_le_bytes)).collect()
    };
    let noise = (0..100_000u32).map(|at| (at.wrapping_mul(0x9E37_79B9) >> 24) as u8);
    for bytes in [forged(0), forged(u32::MAX), forged(3)[..50].to_vec(), forged(0).into_iter().chain(noise).collect(), Vec::new()]
    {
        endpoint.stop();
        assert!(list.exists());
        fs::write(&list, bytes).unwrap();
        endpoint.start();
        endpoint.wait_prewarmed();
        let state = "select (select sum(i) from t), (select sum(i) from u), pg_relation_size('t') / 8192";
        assert_eq!(endpoint.sql(state), "605550|605550|100");
    }
    let log = endpoint.log();
    assert!(!log.contains("ERROR") && !log.contains("WARNING") && !log.contains("signal"), "{log}");
}

/// The janitor stores pages without a lock on their relation.
#[test]
fn tables_may_shrink_change_move_and_go_while_they_are_prewarmed() {
    let endpoint = Endpoint::new("prewarm-races", &[("shared_buffers", "1MB"), ("ironpage.paranoid", "on")]);
    endpoint.sql("create extension amcheck");
    endpoint.sql("create tablespace other location '/other'");
    endpoint.sql("create database d");
    endpoint.sql_in("d", &big_table("t", 5500));
    for round in 0..amount(2, 30) {
        for name in ["shrinks", "changes", "goes"] {
            endpoint.sql(&format!("drop table if exists {name}; {}", big_table(name, 5500)));
        }
        endpoint.sql("delete from shrinks where i > 110");
        endpoint.sql_in("d", "select count(*) from t");
        endpoint.restart();
        let place = ["other", "pg_default"][round % 2];
        std::thread::scope(|scope| {
            scope.spawn(|| endpoint.sql("vacuum shrinks"));
            scope.spawn(|| endpoint.sql("update changes set i = -i where i % 7 = 0; drop table goes"));
            scope.spawn(|| endpoint.sql(&format!("alter database d set tablespace {place}")));
        });
        endpoint.wait_prewarmed();
        assert_eq!(endpoint.sql("select pg_relation_size('shrinks') / 8192"), "10");
        endpoint.sql("insert into shrinks select 0, repeat('y', 700) from generate_series(1, 5000)");
        assert_eq!(endpoint.sql("select count(*), sum(i) from shrinks"), "5110|6105");
        assert_eq!(endpoint.sql("select count(*), count(*) filter (where i < 0) from changes"), "5500|785");
        assert_eq!(endpoint.sql_in("d", "select sum(i) from t"), "15127750");
    }
    assert_eq!(endpoint.counter("differing") + endpoint.counter("crc_mismatches"), 0);
    let mut check = endpoint.tenant.cluster.client("pg_amcheck", &endpoint.name);
    check.args(["--exclude-database", "d", "--exclude-database", "template1"]);
    amcheck(check);
}

#[test]
fn a_silent_pageserver_does_not_keep_a_prewarming_server_from_stopping() {
    let cluster = Cluster::up("prewarm-stop");
    cluster.counter("prewarming");
    cluster.sql(&big_table("t", 55_000));
    cluster.set_and_restart(&[]);
    let [pageserver, postmaster] = [cluster.nth("pageserver", 0), cluster.process("postgres", "main")].map(|it| it.pid.unwrap());
    signal(pageserver, libc::SIGSTOP);
    let began = Instant::now();
    let mut stop = cluster.command(&["endpoint", "stop", "main"]).spawn().unwrap();
    wait_until("postgres ends", Duration::from_secs(60), || !ironpage_tests::alive(postmaster));
    let took = began.elapsed();
    signal(pageserver, libc::SIGCONT);
    assert!(stop.wait().unwrap().success());
    assert!(took < Duration::from_secs(10), "{took:?}");
    cluster.must(&["endpoint", "start", "main"]);
    wait_until("prewarming ends", Duration::from_secs(120), || cluster.counter("prewarming") == 0);
    assert!(cluster.counter("prewarmed_pages") > 4000);
}
