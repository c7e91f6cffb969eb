//! No commit is reported as a success before a quorum has it, whatever a client, an operator or a setting does.

use ironpage_tests::{Cluster, Outcome, signal, wait_until};
use std::time::Duration;

const SHORT: Duration = Duration::from_secs(2);

/// A cluster with two of three safekeepers dead.
fn without_quorum(name: &str) -> Cluster {
    let cluster = Cluster::up(name);
    cluster.set_and_restart(&[("ironpage.fence_after_ms", "600000")]);
    cluster.sql("create table t(i int primary key)");
    let both = [cluster.nth("safekeeper", 0), cluster.nth("safekeeper", 1)];
    both.iter().for_each(|safekeeper| cluster.kill(safekeeper));
    cluster
}

fn assert_no_success(what: &str, outcome: Outcome) {
    assert!(!matches!(outcome, Outcome::Success(_)), "{what}: {outcome:?}");
}

#[test]
fn neither_cancel_nor_terminate_nor_settings_report_success_early() {
    let cluster = without_quorum("commit-gate");
    let mut cancelled = cluster.session();
    let mut interrupted = cluster.session();
    let mut terminated = cluster.session();
    let mut gone = cluster.session();
    let mut local = cluster.session();
    let mut prepared = cluster.session();
    let pids: Vec<i32> = [&mut cancelled, &mut interrupted, &mut terminated, &mut gone]
        .map(|session| session.must("select pg_backend_pid()").parse().unwrap())
        .to_vec();
    local.must("set synchronous_commit = local");
    assert_eq!(local.must("select count(*) from t"), "0");
    prepared.must("begin");
    cancelled.send("insert into t values (1)");
    interrupted.send("insert into t values (2)");
    terminated.send("insert into t values (3)");
    gone.send("insert into t values (4)");
    local.send("insert into t values (5)");
    prepared.must("insert into t values (6)");
    prepared.send("prepare transaction 'six'");
    let mut operator = cluster.session();
    let waiting = |count: usize| {
        let sql = "select count(*) from pg_stat_activity where state = 'active' and pid <> pg_backend_pid() and backend_type = 'client backend'";
        cluster.sql(sql).parse::<usize>().unwrap() >= count
    };
    wait_until("all six wait", Duration::from_secs(10), || waiting(6));

    operator.must(&format!("select pg_cancel_backend({})", pids[0]));
    signal(interrupted.client_pid(), libc::SIGINT);
    operator.must(&format!("select pg_terminate_backend({})", pids[2]));
    signal(gone.client_pid(), libc::SIGKILL);
    assert_no_success("pg_cancel_backend", cancelled.answer(SHORT));
    assert_no_success("Ctrl-C", interrupted.answer(SHORT));
    assert_no_success("pg_terminate_backend", terminated.answer(SHORT));
    assert_no_success("client killed", gone.answer(SHORT));
    assert_no_success("synchronous_commit = local", local.answer(SHORT));
    assert_eq!(cluster.sql("select count(*) from t where i = 5"), "0", "others read what a quorum does not have");
    assert_no_success("PREPARE TRANSACTION", prepared.answer(SHORT));
    operator.must(&format!("select pg_cancel_backend({})", pids[0]));
    assert_no_success("pg_cancel_backend, twice", cancelled.answer(SHORT));

    // With the quorum back, the sessions that still wait get an answer, and it is true.
    cluster.start();
    assert_eq!(local.answer(Duration::from_secs(60)), Outcome::Success(String::new()));
    assert_eq!(prepared.answer(Duration::from_secs(60)), Outcome::Success(String::new()));
    assert_eq!(local.must("show synchronous_commit"), "local");
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(cluster.sql("select count(*) from t where i = 5"), "1");
    cluster.sql("commit prepared 'six'");
    assert_eq!(cluster.sql("select count(*) from t where i = 6"), "1");
}

#[test]
fn commit_prepared_waits_for_the_quorum() {
    let cluster = Cluster::up("commit-prepared");
    cluster.set_and_restart(&[("ironpage.fence_after_ms", "600000")]);
    cluster.sql("create table t(i int primary key)");
    cluster.sql("begin; insert into t values (1); prepare transaction 'one'");
    cluster.sql("begin; insert into t values (2); prepare transaction 'two'");
    let both = [cluster.nth("safekeeper", 1), cluster.nth("safekeeper", 2)];
    both.iter().for_each(|safekeeper| cluster.kill(safekeeper));
    let mut one = cluster.session();
    assert_eq!(one.run("commit prepared 'one'", SHORT), Outcome::Waiting);
    let mut two = cluster.session();
    two.must("set synchronous_commit = local");
    assert_eq!(two.run("commit prepared 'two'", SHORT), Outcome::Waiting);
    cluster.start();
    assert_eq!(one.answer(Duration::from_secs(60)), Outcome::Success(String::new()));
    assert_eq!(two.answer(Duration::from_secs(60)), Outcome::Success(String::new()));
    assert_eq!(cluster.sql("select count(*) from t"), "2");
}

/// The procedure spends most of its time waiting for commits, and cancels are held during these waits.
#[test]
fn a_procedure_that_commits_keeps_to_its_timeout() {
    let cluster = Cluster::up("commit-procedure");
    cluster.sql("create table t(i int)");
    cluster.sql(
        "create procedure fill() language plpgsql as $$ declare stop timestamptz = clock_timestamp() + interval '20 s'; \
         begin while clock_timestamp() < stop loop insert into t values (1); commit; end loop; end $$",
    );
    for _ in 0..5 {
        let mut session = cluster.session();
        session.must("set statement_timeout = '300ms'");
        let answer = session.run("call fill()", Duration::from_secs(10));
        assert!(matches!(&answer, Outcome::Failed(why) if why.contains("statement timeout")), "{answer:?}");
    }
}

/// ANALYZE commits each table within the command. After the last of these commits, nothing in the command looks for cancels.
#[test]
fn a_timeout_during_the_last_commit_of_a_command_is_not_the_next_ones() {
    let cluster = Cluster::up("commit-timeout");
    cluster.sql("create table empty(i int)");
    cluster.sql("create table t as select generate_series(1, 100) i");
    let mut session = cluster.session();
    session.must("select count(*) from pg_statistic");
    session.must("set statement_timeout = '1s'");
    let both = [cluster.nth("safekeeper", 0), cluster.nth("safekeeper", 1)];
    both.iter().for_each(|safekeeper| cluster.kill(safekeeper));
    session.send("\\set ON_ERROR_STOP off\nanalyze empty, t");
    assert_eq!(session.answer(Duration::from_secs(2)), Outcome::Waiting);
    cluster.start();
    assert_eq!(session.answer(Duration::from_secs(30)), Outcome::Success(String::new()));
    assert_eq!(session.must("select 1"), "1");
}

#[test]
fn synchronous_standby_names_cannot_be_emptied() {
    let cluster = Cluster::up("standby-names");
    let error = cluster.try_sql("alter system set synchronous_standby_names = ''").unwrap_err();
    assert!(error.contains("synchronous_standby_names"), "{error}");
    assert!(cluster.try_sql("alter system reset synchronous_standby_names").is_err());
    cluster.sql("select pg_reload_conf()");
    assert_eq!(cluster.sql("show synchronous_standby_names"), "walproposer");
}

#[test]
fn asynchronous_commits_survive_a_fast_stop() {
    let cluster = Cluster::up("async-stop");
    cluster.sql("create table t(i int)");
    let mut session = cluster.session();
    session.must("set synchronous_commit = off");
    for number in 0..500 {
        session.must(&format!("insert into t values ({number})"));
    }
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(cluster.sql("select count(*) from t"), "500");
}

#[test]
fn a_commit_that_outlasts_the_loss_of_contact_gets_no_warning_of_a_cancel() {
    let cluster = Cluster::up("commit-silence");
    cluster.set_and_restart(&[("ironpage.fence_after_ms", "4000")]);
    let mut session = cluster.session();
    session.must("create table t(i int); begin; insert into t values (1)");
    let both = [cluster.nth("safekeeper", 0), cluster.nth("safekeeper", 1)];
    both.iter().for_each(|safekeeper| cluster.kill(safekeeper));
    session.send("commit");
    let log = cluster.process("postgres", "main").log;
    let has_logged = |text: &str| std::fs::read_to_string(&log).unwrap().contains(text);
    wait_until("the contact is lost", Duration::from_secs(30), || has_logged("nothing is served until one does"));
    cluster.start();
    assert_eq!(session.answer(Duration::from_secs(60)), Outcome::Success(String::new()));
    assert!(!has_logged("came too late"));
}
