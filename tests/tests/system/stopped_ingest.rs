//! A WAL record that the pageserver cannot take: nothing after it is acknowledged, and nothing before it is lost.

use ironpage_tests::{Cluster, eventually, wait_until};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Replaces the running pageserver by another one, whose behaviour `fault` changes (fault.rs there).
pub fn replace_pageserver(cluster: &Cluster, fault: &str) {
    cluster.kill(&cluster.nth("pageserver", 0));
    let up =
        cluster.command(&["up", "--detach", "--no-restart"]).env("IRONPAGE_FAULT", fault).output().expect("running ironpage");
    assert!(up.status.success(), "{}", String::from_utf8_lossy(&up.stderr));
}

#[test]
fn nothing_is_committed_behind_a_record_that_the_pageserver_cannot_take_until_it_can() {
    let cluster = Cluster::up("stopped-ingest");
    cluster.sql("create table t(i int primary key); insert into t select generate_series(1, 1000); create table other()");
    cluster.sql("begin; insert into t values (1001); prepare transaction 'p'");
    // This pageserver acts like an older one that does not know the logical messages of users yet.
    replace_pageserver(&cluster, "logical-message-unknown");
    cluster.sql("insert into t values (1002)");
    cluster.sql("select pg_logical_emit_message(true, 'test', 'of a later version')");

    let mut told = 1002;
    let refused = eventually("commits are refused", MINUTE, || {
        let outcome = cluster.try_sql(&format!("insert into t values ({})", told + 1));
        told += i32::from(outcome.is_ok());
        outcome.err()
    });
    for words in ["nothing can be committed", "ingest stopped at", "LogicalMessage", "ironpage branch restore"] {
        assert!(refused.contains(words), "'{words}' is missing: {refused}");
    }
    let statements = [
        "select pg_logical_emit_message(true, 'test', 'a')",
        "create database d",
        "drop table other",
        "commit prepared 'p'",
        "begin; insert into t values (0); prepare transaction 'q'",
        "set synchronous_commit = off; delete from t",
    ];
    for statement in statements {
        let error = cluster.try_sql(statement).expect_err(statement);
        assert!(error.contains("nothing can be committed"), "{statement}: {error}");
    }
    assert_eq!(cluster.sql("select count(*) from t"), (told - 1).to_string(), "all but the prepared one");
    let why = cluster.branch("main").ingest_stopped.expect("status says why");
    assert!(why.contains("LogicalMessage") && why.contains(&cluster.branch("main").last_record_lsn), "{why}");
    assert!(cluster.must(&["status"]).contains(&why));

    // The next pageserver knows them.
    replace_pageserver(&cluster, "");
    wait_until("commits go on by themselves", MINUTE, || cluster.try_sql("commit prepared 'p'").is_ok());
    cluster.sql("insert into t values (0)");
    assert_eq!(cluster.branch("main").ingest_stopped, None);
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(cluster.sql("select count(*), min(i), max(i) from t"), format!("{}|0|{told}", told + 1));
}
