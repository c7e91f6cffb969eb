//! More and fewer safekeepers, and more and fewer copies.

use super::{Idle, assert_settled, dir_of, kill, replace, safekeeper, said, wipe};
use crate::amount;
use crate::bucket::assert_says;
use crate::bucket::writer::Writer;
use ironpage_tests::Cluster;
use serde_json::json;
use std::collections::BTreeSet;

#[test]
fn branches_spread_over_added_safekeepers_and_leave_removed_ones() {
    let cluster = Cluster::up("spread");
    let mut idle = Idle::make(&cluster, amount(7, 40));
    let writer = Writer::start(&cluster, "main");
    assert_says(&said(&cluster, &["safekeeper", "add"]), "branches are in place");
    assert_eq!(cluster.json(&["safekeeper", "add"])["added"], json!([5]));
    assert_settled(&cluster, &[1, 2, 3, 4, 5], 3);
    assert_eq!(safekeeper(&cluster, 5).listen, [format!("127.0.0.1:{}", cluster.port_base + 7)]);
    // There are ten sets of three, so one run in ten million gives all eight branches the same.
    let sets: BTreeSet<_> = cluster.status().branches.into_iter().map(|branch| branch.safekeepers).collect();
    assert!(sets.len() > 1, "{sets:?}");

    // Only the branches of the removed safekeeper move.
    let before = cluster.status().branches;
    cluster.must(&["safekeeper", "remove", "safekeeper-1"]);
    for (before, after) in before.iter().zip(cluster.status().branches) {
        assert!(before.safekeepers.iter().all(|id| *id == 1 || after.safekeepers.contains(id)), "{before:?} {after:?}");
    }
    wipe(&cluster, 2);
    assert_says(&cluster.must_fail(1, &["safekeeper", "remove", "3"]), "ironpage safekeeper replace 2");
    cluster.must(&["safekeeper", "remove", "2"]);
    assert_settled(&cluster, &[3, 4, 5], 3);
    assert_says(&said(&cluster, &["safekeeper", "remove", "2"]), "has left already");
    let written = writer.stop();

    // The whole set moves to other ports, which another cluster would have got.
    let elsewhere = Cluster::prepare("spread-ports");
    cluster.must(&["down"]);
    cluster.must(&["up", "--detach", "--no-restart", "--port-base", &elsewhere.port_base.to_string()]);
    kill(&cluster, 3);
    written.check(&cluster);
    idle.check(&cluster);
    cluster.must(&["destroy"]);
    assert!(!cluster.dir.exists());
}

#[test]
fn five_copies_survive_two_failures_and_go_back_to_three() {
    let cluster = Cluster::up("five-copies");
    let writer = Writer::start(&cluster, "main");
    assert_eq!(cluster.json(&["safekeeper", "add", "--copies", "5"])["added"], json!([4, 5]));
    assert_settled(&cluster, &[1, 2, 3, 4, 5], 5);
    assert_says(&cluster.must(&["status", "--check"]), "1,2,3,4,5   2 failures");
    kill(&cluster, 1);
    wipe(&cluster, 2);
    writer.wait_for_commits();
    assert_eq!(cluster.branch("main").survives_failures, Some(0));

    // A replacement needs neither the other safekeeper that is down, nor the one that it replaces.
    assert_eq!(replace(&cluster, 2), 6);
    assert!(dir_of(&cluster, 1).exists());
    assert_eq!(replace(&cluster, 1), 7);
    assert_says(&cluster.must_fail(1, &["safekeeper", "remove", "3"]), "--copies 3");
    cluster.must(&["safekeeper", "remove", "3", "--copies", "3"]);
    cluster.must(&["safekeeper", "remove", "4"]);
    assert_settled(&cluster, &[5, 6, 7], 3);
    kill(&cluster, 5);
    writer.stop().check(&cluster);
}
