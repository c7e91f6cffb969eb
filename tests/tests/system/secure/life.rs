//! Everything that an endpoint does in its life works with its narrow token.

use super::listeners::{self, Protocol};
use super::{
    access_file, client, crash, credential, start_branch, token, token_of_endpoint, up, wait_for, wait_for_answer,
    wait_for_successor,
};
use crate::amount;
use crate::time_travel::beside::parent;
use ironpage_tests::{Cluster, Stock, alive, signal};
use std::fs;

const ROWS: &str = "select string_agg(word, ' ' order by word) from t";

fn add(cluster: &Cluster, endpoint: &str, word: &str) -> String {
    cluster.sql_on(endpoint, &format!("insert into t values ('{word}'); {ROWS}"))
}

#[test]
fn branches_work_with_tokens() {
    let cluster = up("tls-branches");
    cluster.sql("create table t as select 'a' word");

    // The grandchild starts first, so its WAL comes from main.
    cluster.must(&["branch", "create", "kid"]);
    start_branch(&cluster, "early", "kid");
    assert_eq!(add(&cluster, "early", "e"), "a e");
    cluster.must(&["endpoint", "stop", "early"]);
    cluster.must(&["endpoint", "start", "kid", "--branch", "kid"]);
    assert_eq!(add(&cluster, "kid", "k"), "a k");
    start_branch(&cluster, "late", "kid");
    assert_eq!(add(&cluster, "late", "l"), "a k l");

    cluster.must(&["branch", "rename", "late", "leaf"]);
    crash(&cluster, "postgres", "late");
    assert_eq!(add(&cluster, "late", "m"), "a k l m");
    cluster.must(&["branch", "reset", "leaf"]);
    assert_eq!(add(&cluster, "late", "n"), "a k n");
    let (api, admin) = (listeners::first(&cluster, "pageserver", Protocol::Http), token(&cluster, &["--admin"]));
    let (status, body) = api.http(&client(&cluster), "POST /v1/tenants/main/branches/leaf/reset", &admin, "{}");
    assert_eq!(status, 200, "{body}");
    wait_for_answer(&cluster, "late", ROWS, "a k");
    assert_eq!(add(&cluster, "late", "o"), "a k o");
    cluster.must(&["endpoint", "stop", "late"]);

    let before = cluster.sql("select pg_current_wal_insert_lsn()");
    add(&cluster, "main", "b");
    a_reader_outlives_its_snapshot(&cluster, &before);
    cluster.must(&["branch", "restore", "main", "--at", &before]);
    assert_eq!(add(&cluster, "main", "c"), "a c");

    if amount(false, true) {
        diff_export_and_follow_work(&cluster);
    }
    cluster.must(&["status", "--check"]);
}

fn diff_export_and_follow_work(cluster: &Cluster) {
    // A branch without a running endpoint gets a temporary one.
    cluster.sql("create table only_on_main ()");
    let diff = cluster.ironpage(&["branch", "diff", "main", "early"]);
    assert!(diff.status.code() == Some(1) && String::from_utf8_lossy(&diff.stdout).contains("only_on_main"), "{diff:?}");
    let scratch = Stock::scratch("tls-export");
    cluster.must(&["export", "kid", scratch.join("data").to_str().unwrap()]);
    let exported = Stock::on(&scratch.join("data"));
    exported.start();
    assert_eq!(exported.sql(ROWS), "a k");
    a_follower_feeds_a_branch(cluster, &exported);
    exported.stop();
    fs::remove_dir_all(scratch).unwrap();
}

fn a_reader_outlives_its_snapshot(cluster: &Cluster, lsn: &str) {
    let mut start = cluster.command(&["endpoint", "start", "past", "--branch", "main", "--at", lsn]);
    let output = start.env("IRONPAGE_LEASE_SECONDS", "2").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(cluster.sql_on("past", ROWS), "a");
    let old = cluster.process("postgres", "past");
    let supervisor = parent(old.pid.unwrap());
    signal(supervisor, libc::SIGSTOP);
    let has_snapshot = || cluster.must(&["branch", "list"]).contains("at-past");
    wait_for("the snapshot expires", || !has_snapshot());
    signal(supervisor, libc::SIGCONT);
    wait_for_successor(cluster, &old);
    assert_eq!(cluster.sql_on("past", ROWS), "a");
    cluster.must(&["endpoint", "stop", "past"]);
    assert!(!has_snapshot());
}

fn a_follower_feeds_a_branch(cluster: &Cluster, source: &Stock) {
    cluster.must(&["follow", &source.url(), "--tenant", "prod"]);
    source.sql("insert into t values ('z')");
    let end = source.sql("select pg_current_wal_flush_lsn()");
    let create = ["--tenant", "prod", "branch", "create", "copy", "--at", &end];
    wait_for("the follower has the commit", || cluster.ironpage(&create).status.success());
    cluster.must(&["--tenant", "prod", "endpoint", "start", "copy", "--branch", "copy"]);
    assert_eq!(add(cluster, "copy", "y"), "a k y z");
    cluster.must(&["follow", "--stop", "prod"]);
}

#[test]
fn endpoints_survive_crashes_a_new_safekeeper_and_a_day_without_the_signer() {
    let cluster = up("tls-crashes");
    cluster.sql("create table t as select 'a' word");
    cluster.must(&["safekeeper", "replace", "1"]);
    // Without safekeeper 2, a commit needs the new one.
    let second = cluster.process("safekeeper", "safekeeper-2").pid.unwrap();
    signal(second, libc::SIGSTOP);
    let rows = cluster.try_sql(&format!("insert into t values ('b'); {ROWS}"));
    signal(second, libc::SIGCONT);
    assert_eq!(rows.unwrap(), "a b");
    crash(&cluster, "safekeeper", "safekeeper-3");
    crash(&cluster, "pageserver", "pageserver-1");
    let old = cluster.process("postgres", "main");
    signal(parent(old.pid.unwrap()), libc::SIGKILL);
    wait_for_successor(&cluster, &old);
    assert_eq!(add(&cluster, "main", "c"), "a b c");

    let keeper: serde_json::Value = serde_json::from_slice(&fs::read(cluster.dir.join("run/keeper.json")).unwrap()).unwrap();
    let keeper = keeper["pid"].as_i64().unwrap() as i32;
    signal(keeper, libc::SIGKILL);
    wait_for("the keeper is gone", || !alive(keeper));
    // This is what remains of the token after a day.
    let aged = token(&cluster, &["--branch", "main", "--ttl", "23h"]);
    fs::write(access_file(&cluster, "main", "token"), &aged).unwrap();
    let keys = [credential(&cluster, "token.key"), cluster.dir.join("authority/token.key")];
    keys.iter().for_each(|key| fs::rename(key, key.with_extension("away")).unwrap());
    assert_eq!(add(&cluster, "main", "d"), "a b c d");
    crash(&cluster, "postgres", "main");
    assert_eq!(add(&cluster, "main", "e"), "a b c d e");
    cluster.must(&["endpoint", "stop", "main"]);
    let said = cluster.must_fail(0, &["endpoint", "start", "main"]);
    assert!(said.contains("starts with the token that it has") && said.contains("token.key"), "{said}");
    assert_eq!(add(&cluster, "main", "f"), "a b c d e f");
    assert!(cluster.must(&["status"]).contains("token"), "the status warns of the token's end");

    keys.iter().for_each(|key| fs::rename(key.with_extension("away"), key).unwrap());
    cluster.must(&["up", "--detach"]);
    wait_for("the keeper renews the token", || token_of_endpoint(&cluster, "main") != aged);
    cluster.must(&["status", "--check"]);
}
