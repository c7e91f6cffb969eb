//! A read-only endpoint and the snapshot that holds its moment, when one of the two is gone: a dead endpoint keeps nobody
//! waiting, and an endpoint without its snapshot shows nothing that is wrong.

use super::beside::{kill_supervisor, parent};
use super::{digest, lsn};
use ironpage_tests::{Cluster, eventually, signal};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const MINUTE: Duration = Duration::from_secs(60);

fn names(cluster: &Cluster) -> Vec<String> {
    let branches = cluster.json(&["branch", "list"]);
    branches.as_array().unwrap().iter().map(|branch| branch["name"].as_str().unwrap().to_string()).collect()
}

/// The messages of a command that must succeed.
fn said(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.ironpage(arguments);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{arguments:?}: {said}");
    said
}

/// The line of an endpoint in `endpoint list`.
fn line(cluster: &Cluster, endpoint: &str) -> String {
    let list = cluster.must(&["endpoint", "list"]);
    let line = list.lines().find(|line| line.split_whitespace().next() == Some(endpoint));
    line.unwrap_or_else(|| panic!("no {endpoint} in {list}")).to_string()
}

#[test]
fn the_snapshot_of_a_killed_endpoint_holds_nobody_up() {
    let cluster = Cluster::up("dead-lease");
    cluster.sql("create table t as select 1 i");
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev", "--branch", "dev"]);
    let at = cluster.sql_on("dev", "select pg_current_wal_insert_lsn()");
    cluster.sql_on("dev", "update t set i = 2");
    let read = || {
        cluster.must(&["endpoint", "start", "past", "--branch", "dev", "--at", &at]);
        assert_eq!(cluster.sql_on("past", "select i from t"), "1");
    };
    let given_back = |said: &str| said.contains("'at-past' is deleted");

    // After a restore the endpoint still shows the same data: the timeline belongs to the backup now.
    read();
    kill_supervisor(&cluster, "past");
    let told = said(&cluster, &["branch", "restore", "dev", "--at", &at]);
    assert!(given_back(&told), "{told}");
    assert!(!names(&cluster).contains(&"at-past".to_string()));
    assert_eq!(cluster.sql_on("dev", "select i from t"), "1");
    cluster.must(&["endpoint", "start", "past"]);
    assert_eq!(cluster.sql_on("past", "select i from t"), "1");
    cluster.must(&["endpoint", "stop", "past"]);

    // A reset deletes the timeline, so the endpoint has nothing to show any more.
    cluster.must(&["endpoint", "delete", "past"]);
    let at = cluster.sql_on("dev", "select pg_current_wal_insert_lsn()");
    cluster.must(&["endpoint", "start", "past", "--branch", "dev", "--at", &at]);
    let refused = cluster.must_fail(1, &["branch", "reset", "dev"]);
    assert!(refused.contains("past"), "one that runs is not overlooked: {refused}");
    kill_supervisor(&cluster, "past");
    let told = said(&cluster, &["branch", "reset", "dev"]);
    assert!(given_back(&told), "{told}");
    assert!(line(&cluster, "past").contains("orphaned"));
    cluster.must(&["endpoint", "delete", "past"]);

    let at = cluster.sql_on("dev", "select pg_current_wal_insert_lsn()");
    cluster.must(&["endpoint", "start", "past", "--branch", "dev", "--at", &at]);
    cluster.must(&["endpoint", "stop", "dev"]);
    kill_supervisor(&cluster, "past");
    let told = said(&cluster, &["branch", "delete", "dev"]);
    assert!(given_back(&told), "{told}");
    assert!(!cluster.must(&["endpoint", "list"]).contains("past"), "it goes with its branch");
    assert!(!names(&cluster).iter().any(|name| name == "dev" || name == "at-past"));
}

#[test]
fn endpoints_of_a_branch_that_expired_are_told_and_their_names_are_free() {
    let cluster = Cluster::up("orphans");
    cluster.sql("create table t as select 1 i");
    cluster.must(&["branch", "create", "other"]);
    cluster.must(&["branch", "create", "brief"]);
    for name in ["one", "two", "three"] {
        cluster.must(&["endpoint", "start", name, "--branch", "brief"]);
        if name != "three" {
            cluster.must(&["endpoint", "stop", name]);
        }
    }
    assert!(!cluster.must(&["endpoint", "list"]).contains("orphaned"));
    // One of them is running when the branch expires.
    let told = cluster.http("PATCH", "/v1/tenants/main/branches/brief", r#"{"ttl_seconds":1}"#);
    assert_eq!(told.status, 200, "{told:?}");
    eventually("the branch is gone", MINUTE, || (!names(&cluster).contains(&"brief".to_string())).then_some(()));
    for name in ["one", "two", "three"] {
        eventually("it is told", MINUTE, || line(&cluster, name).contains("orphaned").then_some(()));
    }
    let list = cluster.must(&["endpoint", "list"]);
    assert!(list.contains("endpoint delete two"), "{list}");
    let status: serde_json::Value = serde_json::from_str(&cluster.must(&["status", "--json"])).unwrap();
    let orphaned = status["processes"].as_array().unwrap().iter().filter(|process| process["orphaned"] == true);
    assert_eq!(orphaned.map(|process| process["name"].as_str().unwrap()).collect::<Vec<_>>(), ["one", "two", "three"]);
    assert!(cluster.must(&["status"]).contains("orphaned"));
    assert!(status["problems"].to_string().contains("endpoint delete three"), "{status}");

    let refused = cluster.must_fail(1, &["endpoint", "start", "one"]);
    assert!(refused.contains("brief"), "{refused}");
    let told = said(&cluster, &["endpoint", "start", "one", "--branch", "other"]);
    assert!(told.contains("free again"), "{told}");
    assert_eq!(cluster.sql_on("one", "select i from t"), "1");
    let refused = cluster.must_fail(1, &["endpoint", "start", "one", "--branch", "main"]);
    assert!(refused.contains("an endpoint stays on its branch"), "{refused}");
    cluster.must(&["endpoint", "delete", "two"]);
    assert!(!cluster.must(&["endpoint", "list"]).contains("two"));
    // Deleting the branch by its name removes the endpoint that is left.
    cluster.must(&["branch", "delete", "brief"]);
    assert!(!cluster.must(&["endpoint", "list"]).contains("three"));

    // An endpoint that runs is not deleted, and neither is the cluster's own.
    let refused = cluster.must_fail(1, &["endpoint", "delete", "one"]);
    assert!(refused.contains("endpoint stop one"), "{refused}");
    cluster.must_fail(1, &["endpoint", "delete", "main"]);
    cluster.must_fail(1, &["endpoint", "delete", "nobody"]);
}

#[test]
fn a_lease_that_runs_out_under_its_endpoint_is_taken_again_and_nothing_wrong_is_read() {
    let cluster = Cluster::up("lost-lease");
    cluster.sql("create table t as select g id, md5(g::text) word from generate_series(1, 30000) g");
    let (then, at) = (digest(&cluster, "main"), lsn(&cluster));
    cluster.sql("update t set word = 'new'");
    let mut start = cluster.command(&["endpoint", "start", "past", "--branch", "main", "--at", &at]);
    let output = start.env("IRONPAGE_LEASE_SECONDS", "3").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let before = cluster.process("postgres", "past");
    let postmaster = before.pid.expect("it runs");
    let supervisor = parent(postmaster);

    // While the pageserver is away, nobody can renew the lease. If that takes longer than the lease lasts, its holder gets some
    // time to renew it afterwards.
    let pageserver = cluster.nth("pageserver", 0);
    signal(supervisor, libc::SIGSTOP);
    cluster.kill(&pageserver);
    std::thread::sleep(Duration::from_secs(3));
    cluster.start();
    cluster.must(&["branch", "create", "brief", "--ttl", "1s"]);
    eventually("what has expired is gone", MINUTE / 2, || (!names(&cluster).contains(&"brief".to_string())).then_some(()));
    assert!(names(&cluster).contains(&"at-past".to_string()));
    signal(supervisor, libc::SIGCONT);
    eventually("it is renewed", MINUTE, || {
        let branches = cluster.json(&["branch", "list"]);
        let lease = branches.as_array().unwrap().iter().find(|branch| branch["name"] == "at-past").expect("a lease");
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64;
        (lease["expires_at_us"].as_i64().expect("it has an end") > now).then_some(())
    });
    assert_eq!((digest(&cluster, "past"), cluster.process("postgres", "past").pid), (then.clone(), Some(postmaster)));

    // Now the supervisor itself is too slow.
    signal(supervisor, libc::SIGSTOP);
    eventually("the lease is gone", MINUTE, || (!names(&cluster).contains(&"at-past".to_string())).then_some(()));

    // The endpoint may still show the pages that it has. It must not make up those that it lacks.
    let limited = "set statement_timeout = '5s'; select count(*), count(distinct word) from t";
    match cluster.try_sql_on("past", "postgres", limited) {
        Ok(answer) => assert_eq!(answer, "30000|30000"),
        Err(said) => assert!(said.contains("ERROR") || said.contains("FATAL"), "{said}"),
    }
    signal(supervisor, libc::SIGCONT);
    eventually("it starts anew", MINUTE, || {
        let now = cluster.process("postgres", "past");
        (now.pid.is_some() && now.pid != Some(postmaster) && now.state == "running").then_some(())
    });
    assert_eq!(parent(cluster.process("postgres", "past").pid.unwrap()), supervisor, "by the same supervisor");
    assert_eq!(digest(&cluster, "past"), then);
    assert!(names(&cluster).contains(&"at-past".to_string()));
    let log = std::fs::read_to_string(&before.log).unwrap();
    assert!(log.contains("its snapshot is gone"), "{log}");

    cluster.must(&["endpoint", "stop", "past"]);
    assert!(!names(&cluster).contains(&"at-past".to_string()), "given back");
}

#[test]
fn commands_do_not_silently_take_another_endpoint_of_the_same_name() {
    let cluster = Cluster::up("namesakes");
    cluster.must(&["endpoint", "start", "past", "--branch", "main", "--at", "now"]);
    cluster.must(&["branch", "create", "past"]);
    assert!(said(&cluster, &["endpoint", "start", "past"]).contains("is read-only, and shows branch 'main'"));
    for verb in ["start", "stop", "delete"] {
        let refused = cluster.must_fail(1, &["--tenant", "other", "endpoint", verb, "past"]);
        assert!(refused.contains("belongs to tenant 'main'"), "{refused}");
    }
    assert_eq!(cluster.sql_on("past", "select 1"), "1");

    cluster.must(&["tenant", "create", "shop"]);
    cluster.must(&["--tenant", "shop", "endpoint", "start", "app"]);
    assert!(said(&cluster, &["endpoint", "start", "app"]).contains("of tenant 'shop'"));
    for command in [&["start", "app", "--branch", "main"][..], &["start", "app"], &["stop", "app"], &["delete", "app"]] {
        let refused = cluster.must_fail(1, &[&["--tenant", "main", "endpoint"], command].concat());
        assert!(refused.contains("tenant 'shop'"), "{refused}");
    }
}
