//! Every snapshot on a replica is one that the primary had, however often that is killed.

use super::{EVICTING, MINUTE, counter, log, same, start_with};
use crate::amount;
use crate::logical::destroy_endpoint;
use ironpage_tests::{Cluster, wait_until};
use std::sync::atomic::{AtomicBool, Ordering};

/// The sums must agree. The last one is read through an index, and the count never falls.
const BALANCES: &str = "select (select count(*) from pgbench_history), (select sum(abalance) from pgbench_accounts), \
    (select sum(tbalance) from pgbench_tellers), (select sum(bbalance) from pgbench_branches), \
    (select coalesce(sum(delta), 0) from pgbench_history), \
    (select coalesce(sum(abalance), 0) from pgbench_accounts where aid = any (array(select aid from pgbench_history)))";
const AMCHECK: &str = "select bt_index_check(indexrelid, true), (select count(*) from verify_heapam(indrelid)) \
    from pg_index where indrelid::regclass::text like 'pgbench%'";

#[test]
fn balances_agree_and_amcheck_passes_through_kills_of_the_primary() {
    let (kills, snapshots) = amount((3, 2), (20, 5));
    let cluster = Cluster::up("replica-kills");
    cluster.counter("hits");
    cluster.sql("create extension amcheck");
    cluster.pgbench(&["-i", "-q", "-s", "1"]);
    cluster.set_and_restart(&[("autovacuum_naptime", "1s")]);
    start_with(&cluster, &[EVICTING[0], EVICTING[1], ("hot_standby_feedback", "on")]);
    let check = |least: u64| {
        let answer = cluster.sql_on("r", BALANCES);
        let numbers = Vec::from_iter(answer.split('|'));
        let count = numbers[0].parse().unwrap();
        assert!(numbers[2..].iter().all(|sum| *sum == numbers[1]) && count >= least, "{answer} after {least} transactions");
        count
    };
    let has_ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let checks = scope.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                assert_eq!(cluster.sql_on("r", AMCHECK), "|0\n|0\n|0");
            }
        });
        let rounds = scope.spawn(|| {
            let mut seen = 0;
            for round in 0..kills {
                let mut load = cluster.pgbench_start(&["-n", "-c", "3", "-T", "600"]);
                let before = seen;
                wait_until("the replica shows new commits", MINUTE, || check(seen) > before);
                (0..snapshots).for_each(|_| seen = check(seen));
                if round % 3 == 1 {
                    cluster.kill(&cluster.nth("safekeeper", round / 3 % 3));
                    seen = check(seen);
                }
                destroy_endpoint(&cluster);
                load.wait().unwrap();
                seen = check(seen);
                cluster.start();
            }
        });
        let outcome = rounds.join();
        has_ended.store(true, Ordering::Relaxed);
        outcome.and(checks.join()).unwrap();
    });
    println!("replica: {} through {kills} kills", same(&cluster, BALANCES));
    assert!(counter(&cluster, "skipped_records") > 0 && counter(&cluster, "punches") > 0);
    assert_eq!(log(&cluster).matches("ready after").count(), 2);
}
