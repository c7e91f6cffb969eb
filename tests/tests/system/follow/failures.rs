//! The source or the cluster goes away, and comes back.

use super::{LONG, Load, branch, follower, number, source, wait_level, wait_state};
use crate::moving::Frozen;
use ironpage_tests::stock::{Stock, dump};
use ironpage_tests::{Cluster, eventually, signal, wait_until};

/// Bytes of WAL that the slot keeps.
fn kept(stock: &Stock) -> u64 {
    let kept = stock.sql("select pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn)::bigint from pg_replication_slots");
    kept.parse().unwrap_or_else(|_| panic!("the slot keeps '{kept}'"))
}

fn kill_follower(cluster: &Cluster) {
    let pid = follower(cluster, "prod").pid.expect("a follower runs");
    signal(pid, libc::SIGKILL);
    wait_state(cluster, "prod", "stopped");
}

#[test]
fn a_follower_goes_on_after_any_process_was_killed() {
    let stock = source("follow-kills", &[]);
    let cluster = Cluster::up("follow-kills");
    // The load is small enough for the lag to go while it runs, even on a slow disk.
    let load = Load::with(&stock, &["-c", "4", "-R", "100"]);
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_state(&cluster, "prod", "streaming");

    for round in 0..crate::amount(1, 5) {
        // The source keeps the WAL that the follower does not have.
        kill_follower(&cluster);
        let before = kept(&stock);
        eventually("the slot keeps more", LONG, || (kept(&stock) > before + 200_000).then_some(()));
        cluster.must(&["follow", "--tenant", "prod"]);
        wait_state(&cluster, "prod", "streaming");
        eventually("the slot keeps little", LONG, || (kept(&stock) < 200_000).then_some(()));

        for number in [round % 3, (round + 1) % 3] {
            cluster.kill(&cluster.process("safekeeper", &format!("safekeeper-{}", number + 1)));
        }
        // Without a quorum nothing is confirmed, and the status shows the lag.
        eventually("the lag is told", LONG, || {
            let follower = follower(&cluster, "prod");
            (follower.lag_bytes > 200_000 && follower.message.contains("safekeeper")).then_some(())
        });
        cluster.start();
        eventually("the lag goes", LONG, || (follower(&cluster, "prod").lag_bytes < 200_000).then_some(()));
        cluster.kill(&cluster.nth("pageserver", 0));
        kill_follower(&cluster);
        cluster.start();
        wait_state(&cluster, "prod", "streaming");
    }
    drop(load);
    wait_level(&cluster, &stock, "prod");
    branch(&cluster, "after", None);
    assert_eq!(dump(cluster.client("pg_dumpall", "after")), dump(stock.client("pg_dumpall")));
}

#[test]
fn a_source_that_restarts_or_is_away_is_followed_on() {
    let stock = source("follow-restarts", &[]);
    let cluster = Cluster::up("follow-restarts");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_state(&cluster, "prod", "streaming");
    for mode in ["fast", "immediate"] {
        let load = Load::on(&stock, "4");
        let before = number(&follower(&cluster, "prod").committed_lsn);
        eventually("some WAL", LONG, || (number(&follower(&cluster, "prod").committed_lsn) > before + 200_000).then_some(()));
        stock.stop_in(mode);
        drop(load);
        let away = wait_state(&cluster, "prod", "waiting");
        assert!(!away.message.is_empty());
        stock.start();
        wait_state(&cluster, "prod", "streaming");
    }
    // Now the whole cluster goes down and up.
    cluster.must(&["down"]);
    stock.sql("create table meanwhile as select generate_series(1, 10000) i");
    cluster.start();
    wait_state(&cluster, "prod", "streaming");
    wait_level(&cluster, &stock, "prod");
    branch(&cluster, "after", None);
    assert_eq!(dump(cluster.client("pg_dumpall", "after")), dump(stock.client("pg_dumpall")));

    // The follower is stopped for good, and the source keeps nothing for it any more.
    cluster.must(&["follow", "--stop", "prod", "--drop-slot"]);
    assert_eq!(stock.sql("select count(*) from pg_replication_slots"), "0");
}

/// A fast shutdown of Postgres waits until all followers have confirmed all WAL. It must not wait for safekeepers that are away.
#[test]
fn a_source_shuts_down_though_nothing_can_be_committed() {
    let stock = source("follow-shutdown", &[]);
    let cluster = Cluster::up("follow-shutdown");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_state(&cluster, "prod", "streaming");
    for number in 1..=2 {
        cluster.kill(&cluster.process("safekeeper", &format!("safekeeper-{number}")));
    }
    // First a little WAL, which is received but not committed. Then more than is received at all.
    for rows in [1000, 100_000] {
        stock.sql(&format!("create table t{rows} as select i, repeat('x', 900) from generate_series(1, {rows}) i"));
        wait_until("the follower is behind", LONG, || follower(&cluster, "prod").lag_bytes > 200_000);
        stock.stop_in("fast");
        stock.start();
    }
    cluster.start();
    wait_state(&cluster, "prod", "streaming");
    // A single record that is larger than all WAL that may be received before some of it is committed.
    stock.sql("select pg_logical_emit_message(false, '', repeat('x', 40000000))");
    wait_level(&cluster, &stock, "prod");
    branch(&cluster, "after", None);
    assert_eq!(cluster.sql_on("after", "select count(*) from t100000"), "100000");
}

/// The pageserver ends when it has the whole base backup: before it has made the branch, or before anybody has heard of the
/// branch.
#[test]
fn an_import_that_was_cut_off_at_its_end_is_found_or_made_again() {
    let stock = source("follow-cut-off", &[]);
    let cluster = Cluster::up("follow-cut-off");
    for (point, backups) in [("import-made", 2), ("import-active", 1)] {
        cluster.kill(&cluster.nth("pageserver", 0));
        let up = cluster.command(&["up", "--detach", "--no-restart"]).env("IRONPAGE_FAULT", point).output().unwrap();
        assert!(up.status.success(), "{}", String::from_utf8_lossy(&up.stderr));
        cluster.must(&["follow", &stock.url(), "--tenant", point]);
        let pageserver = cluster.nth("pageserver", 0);
        wait_until("the pageserver ends", LONG, || cluster.nth("pageserver", 0).state == "dead");
        let log = std::fs::read_to_string(&pageserver.log).unwrap();
        assert!(log.contains(&format!("fault point {point}")), "{log}");
        cluster.start();
        wait_state(&cluster, point, "streaming");
        let log = std::fs::read_to_string(cluster.dir.join(format!("logs/follow-{point}.log"))).unwrap();
        assert_eq!(log.matches("base backup: redo at").count(), backups, "{log}");
        let branches = cluster.json(&["--tenant", point, "branch", "list"]);
        assert_eq!(branches.as_array().unwrap().len(), 1, "{branches}");
        wait_level(&cluster, &stock, point);
        cluster.must(&["--tenant", point, "branch", "create", "after"]);
        cluster.must(&["--tenant", point, "endpoint", "start", point, "--branch", "after"]);
        assert_eq!(dump(cluster.client("pg_dumpall", point)), dump(stock.client("pg_dumpall")));
    }
    assert_eq!(stock.sql("select count(*) from pg_replication_slots"), "2");
}

#[test]
fn a_follower_leaves_a_frozen_walsender_for_a_new_one() {
    let stock = source("follow-frozen", &[]);
    let cluster = Cluster::up("follow-frozen");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_level(&cluster, &stock, "prod");
    let walsender = stock.sql("select pid from pg_stat_replication order by backend_start desc limit 1").parse().unwrap();
    let _frozen = Frozen::new(Some(walsender));
    wait_level(&cluster, &stock, "prod");
}
