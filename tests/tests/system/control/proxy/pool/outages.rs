//! Pooled clients while their backends and their endpoint end.

use super::client::{Client, query};
use super::{Address, branch, clients};
use crate::amount;
use crate::control::{MINUTE, state};
use crate::durability::children;
use ironpage_tests::{Outcome, Platform, Project, alive, signal, wait_until};
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

fn kill_postgres(platform: &Platform, project: &Project, backend: i32, with: i32) {
    signal(platform.cluster.process("postgres", &project.endpoint).pid.unwrap(), with);
    wait_until("the backend has ended", MINUTE, || !alive(backend));
}

#[test]
fn an_idle_client_keeps_its_session_through_a_suspension_a_restart_and_a_crash() {
    for mode in ["transaction", "session"] {
        let (platform, project) = branch(&format!("outlives-{mode}"), json!({ "pool_mode": mode }));
        let address = Address::pooled(platform, &project);
        let mut client = address.try_connect("application_name|shop|", "").unwrap();
        client.run("create table t (id serial); insert into t default values; set timezone = 'Japan'");
        client.prepare("s", "select count(*), current_setting('timezone'), current_setting('application_name') from t");
        let outages: [&dyn Fn(i32); 4] = [
            &|_| platform.suspend(&project),
            &|backend| kill_postgres(platform, &project, backend, libc::SIGQUIT),
            &|backend| kill_postgres(platform, &project, backend, libc::SIGKILL),
            &|backend| {
                signal(backend, libc::SIGKILL);
                wait_until("the backend has ended", MINUTE, || !alive(backend));
            },
        ];
        for (outage, last_value) in outages.into_iter().zip(["1", "55000", "55000", "55000"]) {
            let mut pinned = address.connect();
            pinned.run("listen a");
            outage(client.pid());
            // A pinned session has lost its state, so its client must hear of that.
            assert!(pinned.answer().ends_with("(closed)"));
            assert_eq!(client.call("s", &[]), "1,Japan,shop");
            assert_eq!(client.ask("select lastval()").split([' ', ':']).next(), Some(last_value));
        }
        platform.suspend(&project);
        client.close();
        assert_eq!(state(platform, &project), "suspended", "the end of a client wakes nothing");
    }
}

#[test]
fn lastval_never_names_the_row_of_another_client_after_a_crash() {
    let (platform, project) = branch("pool-lastval", json!({}));
    let [mut before, mut after] = clients(&Address::pooled(platform, &project));
    before.run("create unlogged table t (id serial); insert into t default values");
    kill_postgres(platform, &project, before.pid(), libc::SIGKILL);
    assert_eq!(after.ask("insert into t default values returning id"), "1");
    // Later clean stops neither hide the crash nor count as one.
    for _ in 0..3 {
        for value in ["lastval()", "currval('t_id_seq')"] {
            assert!(before.ask(&format!("delete from t where id = {value}")).starts_with("55000"));
        }
        platform.suspend(&project);
    }
    assert_eq!(after.ask("select count(*) from t where id = lastval()"), "1");
    assert_eq!(before.ask("select nextval('t_id_seq'), lastval()"), "2,2");
}

#[test]
fn a_client_goes_on_after_a_restart_only_if_its_asynchronous_commits_have_survived() {
    let (platform, project) = branch("pool-async", json!({}));
    let [mut hasty, mut careful] = clients(&Address::pooled(platform, &project));
    hasty.run("create table t (n int)");
    hasty.run("set synchronous_commit = off; insert into t values (1)");
    platform.suspend(&project);
    assert_eq!(hasty.ask("select count(*) from t"), "1");

    let proposer = children(platform.cluster.process("postgres", &project.endpoint).pid.unwrap(), "walproposer")[0];
    careful.run("insert into t values (2)");
    signal(proposer, libc::SIGSTOP);
    hasty.run("insert into t values (3)");
    let backend = hasty.pid();
    signal(proposer, libc::SIGKILL);
    wait_until("the backend has ended", MINUTE, || !alive(backend));
    assert_eq!(careful.ask("select count(*) from t"), "2");
    let answer = hasty.ask("select count(*) from t");
    assert!(answer.starts_with("57P02: ") && answer.ends_with("synchronous_commit = off; connect again (closed)"), "{answer}");
}

#[test]
fn a_client_does_not_go_on_after_its_branch_was_reset() {
    let (platform, project) = branch("pool-reset", json!({}));
    let mut client = Address::pooled(platform, &project).connect();
    platform.must("POST", &format!("{}/reset", project.branch_path), &json!({}));
    assert_eq!(
        client.ask("select 1"),
        "57P01: terminating connection because the branch was reset or restored; connect again (closed)"
    );
}

#[test]
fn a_query_whose_backend_dies_is_not_sent_again() {
    let (platform, project) = branch("once", json!({}));
    let mut client = Address::pooled(platform, &project).connect();
    client.run("create table t (n int)");
    let backend = client.pid();
    // Postgres has sent nothing of this query's answer when it dies.
    client.raw.write(&query("begin; insert into t values (1); commit; select pg_sleep(100)"));
    wait_until("the row is committed", MINUTE, || platform.sql(&project.uri, "select count(*) from t") == "1");
    signal(backend, libc::SIGKILL);
    assert_eq!(client.answer(), "(closed)");
    wait_until("the endpoint is back", MINUTE, || platform.try_sql(&project.uri, "select").is_ok());
    assert_eq!(platform.sql(&project.uri, "select count(*) from t"), "1");
}

#[test]
fn each_query_runs_at_most_once_while_backends_are_terminated_all_the_time() {
    let (platform, project) = branch("terminated", json!({ "pool_size": 2 }));
    let (address, is_over) = (&Address::pooled(platform, &project), &AtomicBool::new(false));
    let mut killer = address.direct().connect();
    killer.run("create table t (n int)");
    let write = |first: usize| {
        let (mut client, mut acknowledged): (Option<Client>, _) = (None, Vec::new());
        for number in (first..).step_by(4).take_while(|_| !is_over.load(Relaxed)) {
            match client.get_or_insert_with(|| address.connect()).ask(&format!("insert into t values ({number})")).as_str() {
                "" => acknowledged.push(number.to_string()),
                _ => client = None,
            }
            std::thread::sleep(std::time::Duration::from_millis(number as u64 % 7));
        }
        acknowledged
    };
    let acknowledged = std::thread::scope(|scope| {
        let writers = [0, 1, 2, 3].map(|first| scope.spawn(move || write(first)));
        // On a busy machine, only the longer pauses let a new backend get as far as a commit.
        for round in 0..amount(40, 1000) {
            killer.ask(if round % 10 == 9 { "select pg_sleep(1)" } else { "select pg_sleep(0.05)" });
            killer
                .ask("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app' and pid <> pg_backend_pid()");
        }
        is_over.store(true, Relaxed);
        writers.map(|writer| writer.join().unwrap()).concat()
    });
    assert!(acknowledged.len() > 20, "{acknowledged:?}");
    let check = format!("select count(*) - count(distinct n), count(*) filter (where n in ({})) from t", acknowledged.join(","));
    assert_eq!(killer.ask(&check), format!("0,{}", acknowledged.len()));
}

#[test]
fn no_query_fails_when_it_comes_just_as_the_endpoint_goes_to_sleep() {
    let (platform, project) = branch("drowsy", json!({ "suspend_seconds": 1 }));
    let [mut client] = clients(&Address::pooled(platform, &project));
    let mut starts = std::collections::BTreeSet::new();
    for _ in 0..amount(2, 50) {
        let answer = client.ask("select extract(epoch from pg_postmaster_start_time())");
        starts.insert(answer.parse::<f64>().expect(&answer).to_bits());
        let began = std::time::Instant::now();
        while state(platform, &project) == "running" {
            assert!(began.elapsed() < MINUTE, "the endpoint does not go to sleep");
        }
    }
    assert_eq!(client.ask("select 1"), "1");
    assert_eq!(starts.len(), amount(2, 50));
}

#[test]
fn queued_clients_of_a_frozen_endpoint_all_fail_after_two_minutes() {
    let (platform, project) = branch("frozen-queue", json!({ "pool_size": 1 }));
    let mut sessions = [(); 3].map(|()| platform.session(&project.pooled_uri));
    sessions.iter_mut().for_each(|session| drop(session.must("\\set VERBOSITY verbose\nselect 1")));
    platform.suspend(&project);
    platform.sql(&project.uri, "select");
    let postmaster = platform.cluster.process("postgres", &project.endpoint).pid.unwrap();
    signal(postmaster, libc::SIGSTOP);
    for session in &mut sessions {
        // The second client gets its turn to connect just before its time is up.
        assert_eq!(session.run("select 1", MINUTE / 30), Outcome::Waiting);
    }
    let deadline = std::time::Instant::now() + MINUTE * 5 / 2;
    let answers = sessions.map(|mut session| format!("{:?}", session.answer(deadline - std::time::Instant::now())));
    signal(postmaster, libc::SIGCONT);
    assert!(answers.iter().all(|answer| answer.contains("57P03") && answer.contains("is not ready after 120 s")), "{answers:?}");
}
