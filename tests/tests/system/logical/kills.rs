//! Subscribers get every change, and no other, however often the endpoint is killed.

use super::{LOGICAL, MINUTE, Receiver, crash, destroy_endpoint, source, subscriber};
use crate::amount;
use ironpage_tests::{Cluster, wait_until};
use std::collections::BTreeSet;

const TABLE: &str = "create table t(id uuid primary key default gen_random_uuid(), round int, n int default 0)";
const SUMMARY: &str = "select count(*), sum(n), md5(string_agg(id || ' ' || n, '' order by id)) from t";

/// One transaction with 1,000 changes.
fn change(round: u32) -> String {
    format!(
        "insert into t(round) select {round} from generate_series(1, 800); \
         update t set n = n + 1 where id in (select id from t where id > gen_random_uuid() order by id limit 200 for update skip locked)"
    )
}

#[test]
fn a_stock_subscriber_ends_equal_and_pg_recvlogical_sees_no_gap() {
    let (kills, transactions) = amount((4, 10), (20, 50));
    let (cluster, stock) = (Cluster::up("logical-kills"), subscriber("logical-kills"));
    cluster.set_and_restart(&[LOGICAL, ("max_wal_size", "64MB"), ("logical_decoding_work_mem", "64kB")]);
    cluster.sql(&format!("{TABLE}; insert into t(round) values (0); create publication p for table t"));
    cluster.sql("select pg_create_logical_replication_slot('received', 'test_decoding')");
    stock.start();
    stock.sql(TABLE);
    stock.sql(&format!("create subscription s connection '{}' publication p", source(&cluster)));
    let receiver = Receiver::of(&cluster, "received");
    wait_until("the first copy is done", MINUTE, || stock.sql("select srsubstate from pg_subscription_rel") == "r");

    for round in 1..=kills {
        // Another client commits until the kill, and some transaction is always running.
        let script = cluster.dir.join("script.sql");
        std::fs::write(&script, format!("begin;\ninsert into t(round) values ({round});\n\\sleep 5 ms\ncommit;\n")).unwrap();
        let mut load = cluster.pgbench_start(&["-n", "-c", "2", "-T", "600", "-f", script.to_str().unwrap()]);
        let mut session = cluster.session();
        (0..transactions).for_each(|_| _ = session.must(&format!("begin; {}; commit", change(round))));
        match round % 4 {
            2 => {
                session.must(&format!("begin; alter table t add extra int; alter table t drop extra; {}; commit", change(round)));
                session.must("vacuum full pg_class");
                crash(&cluster);
            }
            3 => {
                (0..2).for_each(|number| cluster.kill(&cluster.nth("safekeeper", (round as usize + number) % 3)));
                session.must(&format!("set synchronous_commit = off; {}", change(round)));
                destroy_endpoint(&cluster);
                cluster.start();
            }
            _ => crash(&cluster),
        }
        load.wait().unwrap();
    }

    cluster.sql("insert into t(round) values (-1)");
    let expected = cluster.sql(SUMMARY);
    wait_until("the subscriber has the last row", 10 * MINUTE, || stock.sql("select count(*) from t where round = -1") == "1");
    assert_eq!(stock.sql(SUMMARY), expected);
    receiver.wait_for("round[integer]:-1");
    let (text, rows) = (receiver.text(), cluster.sql("select id from t where round <> 0"));
    let received =
        BTreeSet::from_iter(text.lines().filter_map(|line| line.strip_prefix("table public.t: INSERT: id[uuid]:'")?.get(..36)));
    assert!(received == rows.lines().collect(), "{} rows were received, of {}", received.len(), rows.lines().count());
    let changes: u64 = expected.split('|').take(2).map(|count| count.parse::<u64>().unwrap()).sum();
    println!("logical replication: {changes} changes through {kills} kills");
    assert!(changes >= u64::from(kills * transactions) * 990);
}
