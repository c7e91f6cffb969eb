//! Commands that are refused change nothing, and say what to do instead.

use super::{assert_settled, dir_of, kill, replace, wipe};
use crate::bucket::assert_says;
use ironpage_tests::Cluster;
use serde_json::Value;
use std::fs;
use std::path::Path;

#[track_caller]
fn refused(cluster: &Cluster, line: &str, code: i32, expected: &str) {
    let line = format!("safekeeper {line}").replace("CLUSTER", cluster.dir.to_str().unwrap());
    assert_says(&cluster.must_fail(code, &line.split(' ').collect::<Vec<_>>()), expected);
}

/// Runs `work` while a JSON file lacks `from` and has `to` instead.
fn while_edited(file: &Path, (from, to): (&str, &str), work: impl FnOnce()) {
    let text = fs::read_to_string(file).unwrap();
    assert_says(&text, from);
    fs::write(file, text.replace(from, to).replace("\"checksum\"", "\"edited\"")).unwrap();
    work();
    fs::write(file, text).unwrap();
}

#[test]
fn bad_arguments_and_unsafe_changes_are_refused() {
    let cluster = Cluster::up("safekeeper-refusals");
    let roster = || fs::read_to_string(cluster.dir.join("run/roster")).unwrap();
    let before = roster();
    for (line, code, expected) in [
        ("replace", 2, "<N>"),
        ("replace 0", 2, "like 2 or safekeeper-2"),
        ("replace pageserver-1", 2, "like 2 or safekeeper-2"),
        ("remove 99999999999999999999999", 2, "like 2 or safekeeper-2"),
        ("add --copies 4", 2, "write 3"),
        ("abandon --yes", 2, "<N>"),
        ("replace 9", 1, "there is no safekeeper-9; the cluster has safekeeper-1, safekeeper-2, safekeeper-3"),
        ("abandon 1 9 --yes", 1, "there is no safekeeper-9"),
        ("remove 2", 1, "2 safekeepers would be left for 3 copies"),
        ("remove 2 --copies 5", 1, "for 5 copies"),
        ("abandon 1 2 --yes", 1, "safekeeper-1 still runs"),
        ("add --data-dir CLUSTER/none", 1, "Mount its disk"),
        ("add --data-dir CLUSTER/logs", 1, "outside the cluster's"),
        ("add --copies 5 --data-dir CLUSTER", 1, "2 times, not 1"),
    ] {
        refused(&cluster, line, code, expected);
    }
    fs::write(dir_of(&cluster, 4), "somebody's file").unwrap();
    refused(&cluster, "add", 1, "safekeeper-4 exists");
    fs::remove_file(dir_of(&cluster, 4)).unwrap();

    // These files look like this while processes of an earlier release run.
    while_edited(&cluster.dir.join("run/endpoint-main.json"), ("follows_members", "unknown"), || {
        refused(&cluster, "add", 1, "`ironpage endpoint stop main`");
    });
    while_edited(&cluster.dir.join("cluster.json"), ("\"format\": 5", "\"format\": 4"), || {
        refused(&cluster, "replace 1", 1, "started by an earlier release");
    });
    while_edited(&cluster.dir.join("cluster.json"), ("\"copies\": 3", "\"copies\": 5"), || {
        refused(&cluster, "list", 1, "cluster.json");
    });
    assert_settled(&cluster, &[1, 2, 3], 3);

    cluster.must(&["endpoint", "stop", "main"]);
    kill(&cluster, 2);
    refused(&cluster, "add", 1, "safekeeper-2 does not answer");
    wipe(&cluster, 1);
    refused(&cluster, "replace 1", 1, "First start safekeeper-2");
    refused(&cluster, "abandon 1 2 --yes", 1, "safekeeper-2 is only down");
    refused(&cluster, "abandon 1 --yes", 1, "run `ironpage safekeeper replace 1`");
    wipe(&cluster, 2);
    refused(&cluster, "replace 1", 1, "`ironpage safekeeper abandon 1 2`");
    refused(&cluster, "replace 3", 1, "`ironpage safekeeper abandon 1 2`");
    refused(&cluster, "abandon 1 --yes", 1, "run `ironpage safekeeper abandon 1 2`");
    refused(&cluster, "abandon 1 2", 1, "no terminal");
    wipe(&cluster, 3);
    refused(&cluster, "abandon 1 2 --yes", 1, "run `ironpage safekeeper abandon 1 2 3`");
    assert_eq!(roster(), before);

    cluster.must(&["down"]);
    refused(&cluster, "replace 1", 1, "run `ironpage up` first");
    let states = |listing: Value| [0, 1, 2].map(|at| listing["safekeepers"][at]["state"].clone());
    assert_eq!(states(cluster.json(&["safekeeper", "list"])), ["lost"; 3]);
    // Without its directory, the pageserver would wait for the registers for ever.
    fs::remove_dir_all(cluster.dir.join("pageserver-1")).unwrap();
    assert_says(&cluster.must_fail(1, &["up", "--detach", "--no-restart"]), "`ironpage restore --bucket");
}

#[test]
fn a_branch_begins_only_on_a_majority_of_safekeepers_that_stay() {
    let cluster = Cluster::up("first-members");
    cluster.must(&["branch", "create", "dev"]);
    replace(&cluster, 2);
    for (members, status) in [("[1]", 400), ("[1,1]", 400), ("[1,2]", 503), ("[1,3,9]", 503)] {
        let answer = cluster.http("PUT", "/v1/tenants/main/branches/dev/safekeepers", &format!("{{\"members\":{members}}}"));
        assert_eq!(answer.status, status, "{members}: {answer:?}");
    }
    cluster.must(&["endpoint", "start", "dev"]);
    assert_settled(&cluster, &[1, 3, 4], 3);
}

#[test]
fn no_branch_gets_a_membership_while_an_endpoint_of_an_earlier_release_runs() {
    let cluster = Cluster::up("mixed-releases");
    let revision = |branch: &str| {
        let answer = cluster.http("GET", &format!("/v1/tenants/main/branches/{branch}"), "");
        serde_json::from_str::<Value>(&answer.body).unwrap()["safekeepers_revision"].as_u64().unwrap()
    };
    while_edited(&cluster.dir.join("run/endpoint-main.json"), ("follows_members", "unknown"), || {
        cluster.kill(&cluster.nth("pageserver", 0));
        cluster.start();
    });
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    cluster.sql_on("dev", "create table t as select 7 i");
    assert_eq!(revision("dev"), 0);
    refused(&cluster, "replace 1", 1, "`ironpage down`, and then `ironpage up`");

    cluster.must(&["down"]);
    cluster.start();
    replace(&cluster, 1);
    assert!(revision("dev") > 0);
    cluster.must(&["endpoint", "start", "dev"]);
    assert_eq!(cluster.sql_on("dev", "select i from t"), "7");
}
