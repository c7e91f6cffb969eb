//! Dead and frozen processes, and lost records.

use super::{Joined, MINUTE, host, machine, machine_of, with_compute};
use crate::bucket::assert_says;
use crate::pageservers::{wait_for_problem, wait_healthy};
use ironpage_tests::{Outcome, alive, eventually, signal, wait_until};
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::os::unix::net::UnixStream;

const STARTED: &str = "select pg_postmaster_start_time()";

/// On a busy machine, other threads run on until one of them has taken the signal.
fn freeze(pid: i32) {
    signal(pid, libc::SIGSTOP);
    wait_until("all its threads have stopped", MINUTE, || {
        let mut threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
        threads.all(|thread| fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") T ")))
    });
}

#[test]
fn an_endpoint_runs_on_while_either_agent_restarts_and_wakes_elsewhere_after_down() {
    let (platform, a) = with_compute("m-agents");
    let project = platform.project("shop");
    let mut session = platform.session(&project.uri);
    let started = session.must(STARTED);
    a.kill("agent");
    wait_for_problem(&platform.cluster, "its agent does not");
    platform.cluster.kill(&platform.cluster.nth("agent", 0));
    session.must("create unlogged table u as select 1");
    platform.start();
    a.cluster.must(&["up"]);
    assert_eq!([platform.sql(&project.uri, STARTED), session.must(STARTED)], [&*started; 2]);
    assert_says(&a.cluster.must_fail(1, &["destroy"]), "runs endpoints");

    let b = Joined::new(&platform, "b", "compute");
    a.cluster.must(&["down"]);
    assert_eq!([platform.sql(&project.uri, "table u"), machine_of(&platform, &project)], ["1", "b"]);

    // The scheduler may still take this machine for the best one.
    machine(&platform, "set b --cpus 1000 --memory 1000G");
    machine(&platform, &format!("drain {} --cancel", host(&platform)));
    platform.suspend(&project);
    let relay = b.pid("relay").unwrap();
    signal(relay, libc::SIGSTOP);
    assert_eq!(platform.sql(&project.uri, "table u"), "1");
    signal(relay, libc::SIGCONT);
}

#[test]
fn a_start_that_was_frozen_does_not_take_the_branch_back_from_a_later_placement() {
    let (platform, a) = with_compute("m-late");
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    platform.sql(&project.uri, "create table t as select 1");
    platform.suspend(&project);

    // The supervisor waits for its election when its machine freezes.
    let majority = [0, 1].map(|number| cluster.nth("safekeeper", number).pid.unwrap());
    let (agent, state) = (a.pid("agent").unwrap(), a.cluster.dir.join(format!("run/endpoint-{}.json", project.endpoint)));
    let read = || serde_json::from_slice::<Value>(&fs::read(&state).unwrap()).unwrap();
    majority.into_iter().for_each(freeze);
    // The control plane and a login would need the safekeepers too.
    let mut socket = UnixStream::connect(cluster.dir.join("services/control/agent.sock")).unwrap();
    writeln!(socket, "{}", serde_json::json!({ "wake": { "id": project.endpoint } })).unwrap();
    let waiting =
        eventually("it waits for a quorum", MINUTE, || Some(read()).filter(|it| it["message"].to_string().contains("quorum")));
    let supervisor = waiting["supervisor"]["pid"].as_i64().unwrap() as i32;
    [agent, supervisor].into_iter().for_each(freeze);
    majority.iter().for_each(|pid| signal(*pid, libc::SIGCONT));

    machine(&platform, &format!("drain {} --cancel", host(&platform)));
    assert_says(&cluster.must_fail(1, &["machine", "drain", "a"]), "--force");
    machine(&platform, "drain a --force");
    let mut session = platform.session(&project.uri);
    session.must("insert into t values (2)");
    signal(supervisor, libc::SIGCONT);
    wait_until("the late supervisor gives up", MINUTE, || !alive(supervisor));
    assert_eq!(read()["later_placement"], 1);
    signal(agent, libc::SIGCONT);
    wait_healthy(cluster);
    session.must("insert into t values (3)");

    // A scheduler that has lost the record finds the placement number at the safekeepers.
    platform.suspend(&project);
    cluster.must(&["down"]);
    fs::remove_file(cluster.dir.join(format!("control/endpoints/{}.json", project.endpoint))).unwrap();
    platform.start();
    assert_eq!(eventually("it is defined again", MINUTE, || platform.try_sql(&project.uri, "select count(*) from t").ok()), "3");
}

#[test]
fn a_forced_removal_ends_the_sessions_that_hang_on_a_frozen_machine() {
    let (platform, a) = with_compute("m-frozen");
    let project = platform.project("shop");
    let [mut direct, mut idle] = [&project.uri, &project.pooled_uri].map(|uri| platform.session(uri));
    direct.must("create table t as select 1");
    idle.must("select");
    machine(&platform, &format!("drain {} --cancel", host(&platform)));
    let [relay, postmaster] = ["relay", &project.endpoint].map(|name| a.pid(name).unwrap());
    freeze(postmaster);
    wait_for_problem(&platform.cluster, "Run `ironpage status --local` on machine a");
    wait_for_problem(&a.cluster, &format!("kill -CONT {postmaster}"));
    signal(postmaster, libc::SIGCONT);
    freeze(relay);
    direct.send("insert into t values (2)");
    machine(&platform, "remove a --force");
    assert!(matches!(direct.answer(MINUTE), Outcome::Failed(_)));
    signal(relay, libc::SIGCONT);
    wait_until("the old primary has ended", MINUTE, || !alive(postmaster));
    assert_eq!(idle.must("table t"), "1");
    wait_healthy(&platform.cluster);
}

#[test]
fn a_scheduler_that_has_lost_a_record_fences_the_primary_on_a_silent_machine() {
    let (platform, a) = with_compute("m-lost");
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    platform.sql(&project.uri, "create table t as select 1");
    machine(&platform, &format!("drain {} --cancel", host(&platform)));
    let postmaster = a.pid(&project.endpoint).unwrap();
    a.kill("relay");
    ["control", "agent"].iter().for_each(|kind| cluster.kill(&cluster.nth(kind, 0)));
    fs::write(cluster.dir.join(format!("control/endpoints/{}.json", project.endpoint)), "").unwrap();
    platform.start();
    wait_until("the old primary has ended", MINUTE, || !alive(postmaster));
    assert_eq!(platform.sql(&project.uri, "table t"), "1");
}

#[test]
fn a_wake_up_waits_for_the_only_copy_of_its_unlogged_tables_and_leaves_a_machine_that_cannot_start_it() {
    let (platform, a) = with_compute("m-kept");
    let (cluster, project, host) = (&platform.cluster, platform.project("shop"), host(&platform));
    platform.sql(&project.uri, "create unlogged table u as select 1");
    cluster.kill(&cluster.nth("pageserver", 0));
    a.cluster.must(&["down"]);
    platform.start();
    machine(&platform, &format!("drain {host} --cancel"));
    let mut session = platform.session(&project.uri);
    session.send("table u");
    wait_until("it waits", MINUTE, || platform.get(&project.endpoint_path()).to_string().contains("the only copy"));
    a.cluster.must(&["up"]);
    assert_eq!(session.answer(MINUTE), Outcome::Success("1".into()));

    platform.suspend(&project);
    machine(&platform, "set a --cpus 1000 --memory 1000G");
    machine(&platform, &format!("set {host} --cpus 1"));
    let log = a.cluster.dir.join(format!("logs/postgres-{}.log", project.endpoint));
    fs::remove_file(&log).and_then(|()| fs::create_dir(&log)).unwrap();
    assert_eq!([platform.sql(&project.uri, "table u"), machine_of(&platform, &project)], ["1", &host]);
}

#[test]
fn an_old_copy_of_a_record_ends_no_session_and_blocks_no_login() {
    let (platform, _a) = with_compute("m-old");
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    let record = cluster.dir.join(format!("control/endpoints/{}.json", project.endpoint));
    platform.sql(&project.uri, "create unlogged table u as select 1");
    let awake = fs::read(&record).unwrap();
    platform.suspend(&project);
    let asleep = fs::read(&record).unwrap();
    let put_back = |old: &[u8]| {
        cluster.kill(&cluster.nth("agent", 0));
        fs::write(&record, old).unwrap();
        platform.start();
    };
    let mut session = platform.session(&project.uri);
    let started = session.must(STARTED);
    for old in [&awake, &asleep] {
        put_back(old);
        assert_eq!([platform.sql(&project.uri, STARTED), session.must(STARTED)], [&*started; 2]);
    }
    platform.suspend(&project);
    put_back(&awake);
    assert_eq!(platform.sql(&project.uri, "table u"), "1");
    cluster.must(&["project", "delete", "shop", "--recursive", "--purge"]);
    put_back(&awake);
    wait_until("the deleted endpoint is gone again", MINUTE, || !record.exists());
    wait_healthy(cluster);
}
