//! A change goes on when the command or the pageserver is killed.

use super::{MINUTE, assert_settled, ids, kill, replace, wipe};
use crate::bucket::writer::Writer;
use ironpage_tests::{Cluster, wait_until};
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

/// Runs a command until it says `text`, and then kills it.
fn kill_after(cluster: &Cluster, arguments: &[&str], text: &str) {
    let mut child = cluster.command(arguments).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains(text)), "{arguments:?} ended without saying '{text}'");
    child.kill().unwrap();
    child.wait().unwrap();
}

fn wait_settled(cluster: &Cluster) {
    wait_until("the change is complete", MINUTE, || cluster.json(&["safekeeper", "list"])["changing"] == false);
}

#[test]
fn the_keeper_completes_the_change_of_a_killed_command() {
    let cluster = Cluster::prepare("killed-command");
    cluster.must(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    let writer = Writer::start(&cluster, "main");
    kill_after(&cluster, &["safekeeper", "replace", "1"], "takes the place of");
    cluster.kill(&cluster.nth("pageserver", 0));
    kill(&cluster, 4);
    wait_settled(&cluster);
    assert_settled(&cluster, &[2, 3, 4], 3);

    // The keeper gives a lost safekeeper no new directory.
    wipe(&cluster, 2);
    let log = cluster.dir.join("logs/keeper.log");
    wait_until("the keeper has noticed", MINUTE, || fs::read_to_string(&log).unwrap().contains("safekeeper-2 has lost its disk"));
    assert!(!super::dir_of(&cluster, 2).exists());

    // This kill comes just before or just after the change is saved. Either way, the same command again completes it.
    kill_after(&cluster, &["safekeeper", "replace", "2"], "safekeeper-5 started");
    cluster.must(&["safekeeper", "replace", "2"]);
    let newcomer = ids(&cluster)[2];
    if newcomer == 6 {
        fs::remove_file(cluster.dir.join("logs/safekeeper-5.log")).unwrap();
    }
    assert_settled(&cluster, &[3, 4, newcomer], 3);
    writer.stop().check(&cluster);
}

#[test]
fn a_pageserver_that_loses_its_disk_finds_the_registers_at_the_new_safekeepers() {
    let cluster = Cluster::up("moved-registers");
    let writer = Writer::start(&cluster, "main");
    // The first start of `kid` needs WAL of its deleted parent.
    cluster.must(&["branch", "create", "parent"]);
    cluster.must(&["endpoint", "start", "parent"]);
    cluster.sql_on("parent", "create table inherited as select 7 i");
    cluster.must(&["branch", "create", "kid", "--from", "parent"]);
    cluster.must(&["endpoint", "stop", "parent", "--immediate"]);
    cluster.must(&["branch", "delete", "parent", "--keep-children"]);
    assert_eq!([1, 2, 3].map(|id| replace(&cluster, id)), [4, 5, 6]);

    cluster.must(&["branch", "create", "late"]);
    cluster.must(&["endpoint", "start", "late"]);
    let late = Writer::start(&cluster, "late").stop();
    let pageserver = cluster.nth("pageserver", 0);
    cluster.kill(&pageserver);
    fs::remove_dir_all(pageserver.data_dir).unwrap();
    cluster.start();
    assert_settled(&cluster, &[4, 5, 6], 3);
    [writer.stop(), late].iter().for_each(|written| written.check(&cluster));
    cluster.must(&["endpoint", "start", "kid"]);
    assert_eq!(cluster.sql_on("kid", "select i from inherited"), "7");
    crate::bucket::wait_uploaded(&cluster);
}
