//! A followed branch lacks the source's latest commits.

use super::{LONG, follower, source, wait_level};
use crate::moving::Frozen;
use ironpage_tests::{Cluster, wait_until};

#[test]
fn a_restore_fails_for_a_time_that_a_followed_branch_had_not_received() {
    let stock = source("follow-restore", &[]);
    let cluster = Cluster::up("follow-restore");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_level(&cluster, &stock, "prod");
    wait_level(&cluster, &stock, "prod");
    let received = stock.sql("select clock_timestamp()");
    wait_level(&cluster, &stock, "prod");
    cluster.must(&["follow", "--stop", "prod"]);
    stock.sql("create table missed()");
    let missed = stock.sql("select clock_timestamp()");
    for (name, from) in [("child", "main"), ("grandchild", "child")] {
        cluster.must(&["--tenant", "prod", "branch", "create", name, "--from", from]);
        let said = cluster.must_fail(1, &["--tenant", "prod", "branch", "restore", name, "--at", &missed]);
        assert!(said.contains("come from the followed server"), "{said}");
        for (suffix, at) in [("then", received.as_str()), ("now", "now")] {
            cluster.must(&["--tenant", "prod", "branch", "create", &format!("{name}-{suffix}"), "--from", name, "--at", at]);
        }
    }
    cluster.must(&["down"]);

    let new = Cluster::prepare("follow-restored");
    let (bucket, port) = (format!("file://{}/bucket", cluster.dir.display()), new.port_base.to_string());
    let output = new.ironpage(&["restore", "--bucket", &bucket, "--port-base", &port, "--no-restart", "--at", &missed]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("of tenant 'prod' cannot go back"), "{output:?}");
    let said = new.must_fail(1, &["--tenant", "prod", "branch", "create", "then", "--at", &missed]);
    assert!(said.contains("come from the followed server"), "{said}");
    new.must(&["--tenant", "prod", "branch", "restore", "main", "--at", &received]);
}

#[test]
fn a_new_branch_a_reset_and_an_export_warn_if_the_follower_does_not_stream() {
    let stock = source("follow-behind", &[]);
    let cluster = Cluster::up("follow-behind");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_level(&cluster, &stock, "prod");
    let warns = |arguments: &[&str]| {
        let output = cluster.ironpage(&[&["--tenant", "prod", "branch"], arguments].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("the followed server may have later commits")
    };
    assert!(!warns(&["create", "fresh"]));
    let frozen = Frozen::new(follower(&cluster, "prod").pid);
    assert!(warns(&["create", "frozen"]));
    drop(frozen);
    cluster.must(&["follow", "--stop", "prod"]);
    assert!(warns(&["reset", "fresh"]));
    assert!(!warns(&["create", "child", "--from", "fresh"]));
    let output = cluster.ironpage(&["--tenant", "prod", "export", "main", stock.dir.with_file_name("out").to_str().unwrap()]);
    assert!(output.status.success() && String::from_utf8_lossy(&output.stderr).contains("may have later commits"), "{output:?}");
}

#[test]
fn the_lag_includes_the_time_in_which_the_source_was_silent_or_the_follower_stopped() {
    let stock = source("follow-lag", &[]);
    let cluster = Cluster::up("follow-lag");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_level(&cluster, &stock, "prod");
    let lag = || follower(&cluster, "prod").lag_seconds;
    let walsender = stock.sql("select pid from pg_stat_replication order by backend_start desc limit 1").parse().unwrap();
    let frozen = Frozen::new(Some(walsender));
    wait_until("the silence counts", LONG, || lag() >= 5);
    assert_eq!(follower(&cluster, "prod").state, "streaming");
    drop(frozen);
    wait_until("the lag is over", LONG, || lag() == 0);

    cluster.must(&["follow", "--stop", "prod"]);
    stock.sql("select count(pg_logical_emit_message(true, 'filler', repeat('x', 1 << 20))) from generate_series(1, 300)");
    wait_until("the stop counts", LONG, || lag() >= 6);
    cluster.must(&["follow", "--tenant", "prod"]);
    let resumed = follower(&cluster, "prod");
    assert!(resumed.lag_seconds >= 5 || resumed.lag_bytes < 1 << 20, "{} s, {} bytes", resumed.lag_seconds, resumed.lag_bytes);
    wait_until("the follower has caught up", LONG, || lag() == 0);
}

#[test]
fn status_says_how_to_replace_a_slot_that_was_dropped_while_following() {
    let stock = source("follow-no-slot", &[]);
    let cluster = Cluster::up("follow-no-slot");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_level(&cluster, &stock, "prod");
    let drop = "select pg_drop_replication_slot(slot_name) from pg_replication_slots";
    wait_until("the slot is dropped", LONG, || {
        stock.client("psql").args(["-Xc", drop, "postgres"]).output().unwrap().status.success()
    });
    wait_level(&cluster, &stock, "prod");
    let message = || follower(&cluster, "prod").message;
    wait_until("the follower misses its slot", LONG, || message().contains("keeps no WAL"));
    stock.sql(message().split_once("again there: ").unwrap().1);
    wait_until("the slot moves again", LONG, || message().is_empty());
}
