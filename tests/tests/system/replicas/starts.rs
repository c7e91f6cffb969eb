//! A replica starts at any moment, whatever the primary is doing then.

use super::{MINUTE, catch_up, log, same, start, start_with, wait_for};
use crate::bucket::assert_says;
use crate::collection::Load;
use crate::logical::destroy_endpoint;
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, Outcome, signal, wait_until};
use std::fs;
use std::process::Command;

const IDS: &str = "select string_agg(id::text, ' ' order by id) from t";

#[test]
fn open_transactions_become_visible_when_they_commit_and_never_otherwise() {
    let cluster = Cluster::up("replica-open");
    cluster.sql("create table t(id int primary key); insert into t values (1)");
    let [mut commits, mut aborts, mut crashes] = [2, 3, 4].map(|id| {
        let mut session = cluster.session();
        session.must(&format!("begin; insert into t values ({id})"));
        session
    });
    // More subtransactions than Postgres lists for a standby.
    commits.must(
        "do $$ begin for i in 100..199 loop begin insert into t values (i); exception when others then end; end loop; end $$",
    );
    cluster.sql("begin; insert into t values (5); savepoint s; insert into t values (6); prepare transaction 'p'");
    cluster.sql("insert into t values (7)");

    start(&cluster);
    // This read would mark the rows as aborted, if the replica did not know of their transactions.
    assert_eq!(cluster.sql_on("r", IDS), "1 7");
    commits.must("commit");
    aborts.must("rollback");
    assert_eq!(same(&cluster, "select count(*), sum(id) from t where id < 100"), "3|10");
    assert_eq!(same(&cluster, "select count(*) from t"), "103");

    // Neither needs a running primary.
    cluster.sql("delete from t where id >= 100");
    destroy_endpoint(&cluster);
    assert!(matches!(crashes.run("commit", MINUTE), Outcome::Failed(_)));
    cluster.must(&["endpoint", "start", "late", "--replica"]);
    assert_eq!(cluster.sql_on("late", IDS), "1 2 7");
    cluster.must(&["endpoint", "start", "main"]);
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "later", "--replica"]);
    assert_eq!(cluster.sql_on("later", IDS), "1 2 7");
    assert_eq!(cluster.process("postgres", "main").pid, None);

    cluster.must(&["endpoint", "start", "main"]);
    cluster.sql("commit prepared 'p'");
    for name in ["r", "late", "later"] {
        wait_until(&format!("{name} has the prepared rows"), MINUTE, || cluster.sql_on(name, IDS) == "1 2 5 6 7");
    }
    assert_eq!(log(&cluster).matches("ready after").count(), 1);
}

#[test]
fn a_replica_of_a_new_branch_follows_its_first_primary_and_not_its_parent() {
    let cluster = Cluster::up("replica-new");
    cluster.sql("create table t as select 1 id");
    let mut open = cluster.session();
    open.must("begin; insert into t values (2)");
    cluster.sql("insert into t values (3)");
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "r", "--replica", "--branch", "dev"]);
    open.must("commit");
    assert_eq!(cluster.sql_on("r", IDS), "1 3");
    cluster.must(&["endpoint", "start", "dev"]);
    cluster.sql_on("dev", "insert into t values (4)");
    wait_for(&cluster, IDS, "1 3 4");
}

#[test]
fn a_table_that_was_locked_before_the_start_does_not_change_under_a_reader() {
    let cluster = Cluster::up("replica-lock");
    cluster.sql("create table t as select generate_series(1, 1000) id");
    start_with(&cluster, &[("max_standby_streaming_delay", "100ms")]);
    cluster.must(&["endpoint", "stop", "r"]);
    let mut dropping = cluster.session();
    dropping.must("begin; drop table t");
    cluster.sql("create table other()");
    start(&cluster);
    let mut reader = cluster.session_on("r");
    // The primary lists its locks every 15 seconds, and the reader waits if that has happened.
    reader.send("begin; select count(*) from t; select pg_sleep(60)");
    wait_for(&cluster, "select count(*) from pg_locks where relation = 't'::regclass and mode = 'AccessShareLock'", "1");
    dropping.must("commit");
    let outcome = reader.answer(MINUTE / 2);
    assert!(matches!(&outcome, Outcome::Failed(why) if why.contains("conflict with recovery") || why.contains("does not exist")));
    catch_up(&cluster);
}

#[test]
fn with_thousands_of_open_subtransactions_a_start_waits_for_their_end() {
    let cluster = Cluster::up("replica-many");
    cluster.sql("create table t(id int)");
    let mut session = cluster.session();
    session.must("begin; do $$ begin for i in 1..3000 loop begin insert into t values (i); exception when others then end; end loop; end $$");
    cluster.sql("insert into t values (0)");
    std::thread::scope(|scope| {
        scope.spawn(|| start(&cluster));
        let path = cluster.process("postgres", "main").log.with_file_name("postgres-r.log");
        wait_until("the start waits", MINUTE, || {
            std::fs::read_to_string(&path).is_ok_and(|log| log.contains("waits until they end"))
        });
        session.must("commit; checkpoint");
    });
    assert_eq!(same(&cluster, "select count(*) from t"), "3001");
}

#[test]
fn nothing_reads_the_state_of_an_outdated_directory_of_the_pageserver() {
    let cluster = Cluster::up("replica-outdated");
    cluster.sql("create table t as select 1 i");
    cluster.must(&["branch", "create", "kid"]);
    let (pageserver, copy) = (cluster.nth("pageserver", 0), cluster.dir.join("copy"));
    cluster.must(&["down"]);
    must(Command::new("cp").arg("-a").arg(&pageserver.data_dir).arg(&copy));
    cluster.start();
    cluster.sql("insert into t values (2)");
    cluster.must(&["branch", "reset", "kid"]);
    start(&cluster);
    cluster.kill(&cluster.nth("pageserver", 0));
    fs::remove_dir_all(&pageserver.data_dir).unwrap();
    fs::rename(&copy, &pageserver.data_dir).unwrap();
    cluster.ironpage(&["up", "--detach", "--no-restart"]);
    let cause = "the pageserver's directory is older than";
    wait_until("the replica has stopped, and cannot start again", MINUTE, || log(&cluster).contains(cause));
    assert!(cluster.try_sql_on("r", "postgres", "select 1").is_err());
    let exported = cluster.dir.join("exported");
    for command in [&["export", "kid", exported.to_str().unwrap()][..], &["lsn", "kid", "now"]] {
        assert_says(&cluster.must_fail(1, command), cause);
    }
    assert_says(&cluster.must_fail(1, &["endpoint", "start", "past", "--branch", "kid", "--at", "now"]), cause);
}

#[test]
fn no_replica_starts_at_the_last_flush_of_a_crashed_pageserver_that_hears_only_an_outdated_safekeeper() {
    let cluster = Cluster::up("replica-flushed");
    cluster.sql("create table t(i int)");
    cluster.wait_safekeepers_level(MINUTE);
    let crashing = [cluster.nth("safekeeper", 2), cluster.nth("pageserver", 0)];
    let mut commands = crashing.each_ref().map(|daemon| cluster.command_of(daemon));
    let frozen = [0, 1].map(|number| cluster.nth("safekeeper", number).pid.unwrap());
    cluster.kill(&crashing[0]);
    cluster.sql("insert into t values (1)");
    destroy_endpoint(&cluster);
    frozen.iter().for_each(|pid| signal(*pid, libc::SIGSTOP));
    cluster.kill(&crashing[1]);
    let _daemons = commands.each_mut().map(|command| Load(command.spawn().unwrap()));
    wait_until("the pageserver answers", MINUTE, || cluster.ironpage(&["branch", "list"]).status.success());
    let log = cluster.dir.join("logs/postgres-r.log");
    let mut starting = cluster.command(&["endpoint", "start", "r", "--replica"]).spawn().unwrap();
    let waits = || fs::read_to_string(&log).is_ok_and(|log| log.contains("1 of 3 safekeepers say how far they are"));
    wait_until("the start waits", MINUTE, waits);
    frozen.iter().for_each(|pid| signal(*pid, libc::SIGCONT));
    assert!(starting.wait().unwrap().success());
    assert_eq!(cluster.sql_on("r", "table t"), "1");
}
