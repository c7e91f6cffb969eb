//! Which branch an endpoint serves, which endpoint its start fences, and what its stop waits for.

use crate::branch_starts::log_of;
use ironpage_tests::{Cluster, Outcome, signal, wait_until};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::{Output, Stdio};
use std::time::Duration;

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_start_serves_the_branch_that_is_meant_and_displaces_nobody_by_accident() {
    let cluster = Cluster::up("starts");
    cluster.sql("create table t as select 1 i");
    cluster.must(&["branch", "create", "dev"]);

    // An endpoint named after a branch serves that branch.
    cluster.must(&["endpoint", "start", "dev"]);
    cluster.sql_on("dev", "insert into t values (2)");
    assert_eq!(
        (cluster.sql("select count(*) from t"), cluster.sql_on("dev", "select count(*) from t")),
        ("1".into(), "2".into())
    );

    // There is no branch 'typo', and main has its endpoint.
    let refused = cluster.must_fail(1, &["endpoint", "start", "typo"]);
    assert!(refused.contains("endpoint 'main' already serves branch 'main'") && refused.contains("--take-over"), "{refused}");
    assert!(!cluster.must(&["endpoint", "list"]).contains("typo"), "a start that was refused leaves nothing");
    assert_eq!(cluster.sql("select count(*) from t"), "1", "main's endpoint goes on");

    // If the branch is named, or with --take-over, the start fences the other endpoint, and says which one that was.
    let said = stderr(&cluster.ironpage(&["endpoint", "start", "second", "--branch", "main"]));
    assert!(said.contains("took over branch 'main' from endpoint main"), "{said}");
    assert_eq!(cluster.sql_on("second", "select count(*) from t"), "1");
    let said = stderr(&cluster.ironpage(&["endpoint", "start", "third", "--take-over"]));
    assert!(said.contains("from endpoint second"), "{said}");
    let said = stderr(&cluster.ironpage(&["endpoint", "start", "main"]));
    assert!(said.contains("from endpoint third"), "{said}");
    let said = stderr(&cluster.ironpage(&["endpoint", "start", "main"]));
    assert!(!said.contains("took over"), "it serves the branch already: {said}");
    assert_eq!(cluster.sql("select count(*) from t"), "1");
}

#[test]
fn a_start_that_a_restore_overtakes_serves_the_restored_branch_and_not_its_backup() {
    let cluster = Cluster::up("overtaken-start");
    cluster.sql("create table t as select 1 i");
    let past = cluster.sql("select pg_current_wal_flush_lsn()");
    cluster.sql("insert into t values (2)");
    cluster.must(&["endpoint", "stop", "main"]);
    let safekeepers = [0, 1].map(|number| cluster.nth("safekeeper", number).pid.unwrap());
    safekeepers.into_iter().for_each(|pid| signal(pid, libc::SIGSTOP));
    let mut start = cluster.command(&["endpoint", "start", "main"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    wait_until("the election waits", Duration::from_secs(60), || log_of(&cluster, "main").contains("no quorum for an election"));
    let state: Value = serde_json::from_slice(&std::fs::read(cluster.dir.join("run/endpoint-main.json")).unwrap()).unwrap();
    let supervisor = state["supervisor"]["pid"].as_i64().unwrap() as i32;

    signal(supervisor, libc::SIGSTOP);
    safekeepers.into_iter().for_each(|pid| signal(pid, libc::SIGCONT));
    let answer = cluster.http("POST", "/v1/tenants/main/branches/main/restore", &json!({ "at_lsn": past }).to_string());
    signal(supervisor, libc::SIGCONT);
    assert_eq!(answer.status, 200, "{}", answer.body);
    assert!(start.wait().unwrap().success());
    assert_eq!(cluster.sql("select count(*) from t"), "1");
}

#[test]
fn a_branch_with_many_prepared_transactions_starts_on_a_new_endpoint() {
    let cluster = Cluster::up("prepared-many");
    cluster.set_and_restart(&[("max_prepared_transactions", "100")]);
    cluster.sql("create table t(i int)");
    for number in 0..70 {
        cluster.sql(&format!("begin; insert into t values ({number}); prepare transaction 'p{number}'"));
    }
    cluster.must(&["endpoint", "start", "other", "--branch", "main"]);
    assert_eq!(cluster.sql_on("other", "select count(*) from pg_prepared_xacts"), "70");
    // The new endpoint has room for as many as the last server had.
    assert_eq!(cluster.sql_on("other", "show max_prepared_transactions"), "100");
    // Too little room, if a user sets that, does not keep the endpoint down.
    cluster.sql_on("other", "alter system set max_prepared_transactions = 10");
    cluster.must(&["endpoint", "stop", "other"]);
    cluster.must(&["endpoint", "start", "other"]);
    assert_eq!(cluster.sql_on("other", "select count(*) from pg_prepared_xacts"), "70");
    cluster.sql_on("other", "commit prepared 'p3'");
    assert_eq!(cluster.sql_on("other", "select i from t"), "3");
}

#[test]
fn destroy_asks_for_the_clusters_name_at_a_terminal_while_it_runs() {
    let cluster = Cluster::up("destroy-asks");
    let name = cluster.dir.file_name().unwrap().to_str().unwrap();
    // `script` gives the command a terminal.
    let at_a_terminal = |answer: &str, arguments: &str| {
        let program = Cluster::program("ironpage");
        let command = format!("{} --dir {} destroy {arguments}", program.display(), cluster.dir.display());
        let typed = format!("printf '{answer}\\n' | script -qec '{command}' /dev/null");
        let output = std::process::Command::new("sh").args(["-c", &typed]).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let (destroyed, said) = at_a_terminal("yes", "");
    assert!(!destroyed && said.contains(name) && said.contains("nothing was deleted"), "{said}");
    assert_eq!(cluster.sql("select 1"), "1");
    let (destroyed, said) = at_a_terminal(name, "");
    assert!(destroyed && !cluster.dir.exists(), "{said}");
    // Without a terminal, or with --yes, `destroy` asks nothing.
    cluster.start();
    let (destroyed, said) = at_a_terminal("", "--yes");
    assert!(destroyed && !cluster.dir.exists(), "{said}");
    cluster.start();
    cluster.must(&["destroy"]);
    assert!(!cluster.dir.exists());
}

#[test]
fn a_stop_continues_frozen_processes_and_says_that_it_waits_for_a_quorum() {
    let cluster = Cluster::up("held-up-stops");
    cluster.sql("create unlogged table u as select 1");
    let freeze = || {
        let postmaster = cluster.process("postgres", "main").pid.unwrap();
        let stat = std::fs::read_to_string(format!("/proc/{postmaster}/stat")).unwrap();
        let supervisor = stat.rsplit_once(") ").unwrap().1.split(' ').nth(1).unwrap().parse().unwrap();
        let child = cluster.sql("select pid from pg_stat_activity where backend_type = 'checkpointer'").parse().unwrap();
        [postmaster, supervisor, child].into_iter().for_each(|pid| signal(pid, libc::SIGSTOP));
    };
    for (options, rows) in [(&[][..], "1"), (&["--immediate"], "0")] {
        freeze();
        cluster.must(&[&["endpoint", "stop", "main"], options].concat());
        cluster.must(&["endpoint", "start", "main"]);
        assert_eq!(cluster.sql("select count(*) from u"), rows);
    }

    let mut session = cluster.session();
    session.must("select");
    (0..2).for_each(|number| cluster.kill(&cluster.nth("safekeeper", number)));
    assert_eq!(session.run("create table t ()", Duration::from_millis(200)), Outcome::Waiting);
    let mut stop = cluster.command(&["endpoint", "stop", "main"]).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(stop.stderr.take().unwrap()).lines().map(Result::unwrap);
    let line = said.find(|line| line.contains("waiting for a quorum of safekeepers")).unwrap();
    assert!(line.contains("`ironpage endpoint stop main --immediate`"), "{line}");
    cluster.must(&["endpoint", "stop", "main", "--immediate"]);
    assert!(stop.wait().unwrap().success());
}
