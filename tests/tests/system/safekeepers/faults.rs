//! The pageserver ends between the steps of a move. This needs a build with fault points.

use super::{MINUTE, assert_settled, dir_of, ids, kill, replace, said};
use crate::bucket::assert_says;
use crate::bucket::writer::Writer;
use ironpage_tests::{Cluster, wait_until};
use std::process::Command;

/// Begins a change during which the pageserver ends at `point`.
fn end_during(cluster: &Cluster, point: &str, change: &[&str]) {
    let pageserver = cluster.nth("pageserver", 0);
    cluster.kill(&pageserver);
    let up = cluster.command(&["up", "--detach", "--no-restart"]).env("IRONPAGE_FAULT", point).output().unwrap();
    assert!(up.status.success(), "{up:?}");
    cluster.must(&[&["safekeeper"], change, &["--no-wait"]].concat());
    wait_until(&format!("the pageserver ends at {point}"), MINUTE, || cluster.nth("pageserver", 0).pid.is_none());
    let log = std::fs::read_to_string(&pageserver.log).unwrap();
    assert!(log.trim_end().ends_with(&format!("fault point {point}: the process ends here")), "{point}");
}

#[test]
fn a_replacement_is_completed_wherever_the_pageserver_ends() {
    let listed = Command::new(Cluster::program("pageserver")).arg("--list-fault-points").output().unwrap().stdout;
    let listed = String::from_utf8(listed).unwrap();
    let points: Vec<_> = listed.lines().filter(|point| point.starts_with("members-")).collect();
    assert!(!points.is_empty(), "the pageserver is built without fault points: `./dev test` builds it with them");
    let cluster = Cluster::up("move-faults");
    let writer = Writer::start(&cluster, "main");
    for (old, point) in (1..).zip(points) {
        end_during(&cluster, point, &["replace", &old.to_string()]);
        writer.wait_for_commits();
        let main = cluster.branch("main");
        assert_eq!(main.next_safekeepers.is_empty(), !point.contains("joint"), "{point}: {main:?}");
        assert!(dir_of(&cluster, old).exists() && cluster.json(&["safekeeper", "list"])["changing"] == true);
        cluster.start();
        cluster.must(&["safekeeper", "replace", &old.to_string()]);
        assert_settled(&cluster, &[old + 1, old + 2, old + 3], 3);
    }
    kill(&cluster, ids(&cluster)[0]);
    writer.stop().check(&cluster);
}

#[test]
fn a_newcomer_that_dies_is_named_as_the_obstacle_and_can_be_removed_again() {
    let cluster = Cluster::up("newcomer-dies");
    let writer = Writer::start(&cluster, "main");
    end_during(&cluster, "members-joint-announced", &["replace", "3"]);
    assert_says(&cluster.must(&["status"]), "1,2,3>1,2,4 1 failure");
    // `up` would start the newcomer too, so it is frozen instead of killed.
    let newcomer = super::safekeeper(&cluster, 4);
    ironpage_tests::signal(newcomer.pid.unwrap(), libc::SIGSTOP);
    cluster.start();
    cluster.kill(&newcomer);
    let stuck = cluster.must_fail(1, &["safekeeper", "replace", "3"]);
    for part in ["already being replaced by safekeeper-4", "safekeeper 4 does not answer", "The pageserver keeps trying"] {
        assert_says(&stuck, part);
    }
    assert_says(&cluster.must(&["status"]), "note: safekeeper-3 is leaving: 0 of 1 branches are in place");
    assert_says(&said(&cluster, &["safekeeper", "remove", "4"]), "safekeeper-3 stays");
    assert_settled(&cluster, &[1, 2, 3], 3);

    // The same command again waits for an unfinished addition, and adds no second safekeeper.
    end_during(&cluster, "members-joint-journalled", &["add", "--copies", "5"]);
    let newcomer = super::safekeeper(&cluster, 5);
    ironpage_tests::signal(newcomer.pid.unwrap(), libc::SIGSTOP);
    cluster.start();
    cluster.kill(&newcomer);
    assert_says(&said(&cluster, &["safekeeper", "add", "--no-wait"]), "still adding safekeeper-5, safekeeper-6");
    assert_eq!(replace(&cluster, 5), 7);
    assert_settled(&cluster, &[1, 2, 3, 6, 7], 5);
    writer.stop().check(&cluster);
}
