//! The sessions behind requests: their state, their number and their end.

use super::super::raw::Raw;
use super::super::{PASSWORD, both, branch, change, in_database, new_role};
use super::{assert_error, batch, begin, outcome, post, query, value};
use crate::control::{MINUTE, state};
use ironpage_tests::wait_until;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

#[test]
fn a_request_leaves_nothing_for_the_next() {
    let (platform, project) = branch("http-state", json!({}));
    query(platform, &project.uri, "create table kept (n serial)").unwrap();
    let litter = batch(&[
        "set work_mem = '77MB'",
        "set role pg_database_owner",
        "create temp table litter ()",
        "select pg_advisory_lock(1)",
        "prepare p as select",
        "listen a",
        "declare c cursor with hold for select",
    ]);
    let traces = "select concat_ws(' ', current_setting('work_mem') = '77MB', current_user, to_regclass('litter'), \
        (select count(*) from pg_locks where locktype = 'advisory'), (select count(*) from pg_prepared_statements), \
        (select count(*) from pg_listening_channels()), (select count(*) from pg_cursors where name = 'c'))";
    for (uri, is_shared) in both(&project).into_iter().zip([false, true]) {
        post(platform, uri, &[], &litter).unwrap();
        assert_eq!(value(platform, uri, traces), "f app 0 0 0 0");
        let process = value(platform, uri, "select pg_backend_pid()");
        post(platform, uri, &[], &batch(&["set work_mem = '77MB'", "set app.tenant = 1"])).unwrap();
        assert_eq!(value(platform, uri, traces), "f app 0 0 0 0");
        assert_eq!(value(platform, uri, "select current_setting('app.tenant', true) is null"), true);
        assert_error(post(platform, uri, &[], &batch(&["select 1", "select 1 / 0"])), "22012", "division by zero");
        query(platform, uri, "begin read only").unwrap();
        query(platform, uri, "insert into kept default values").unwrap();
        assert_error(query(platform, uri, "select lastval()"), "55000", "not yet defined");
        assert_eq!(value(platform, uri, "select pg_backend_pid()") == process, is_shared);
    }
    assert_eq!(platform.sql(&project.uri, "select count(*) from kept"), "2");

    // Another login gets another session, and a session that has ended is replaced.
    assert_eq!(value(platform, &new_role(platform, &project, "other").pooled_uri, "select session_user"), "other");
    assert_eq!(value(platform, &format!("{}+-c+work_mem%3D5MB", project.pooled_uri), "show work_mem"), "5MB");
    assert_eq!(value(platform, &in_database(&project.pooled_uri, "postgres"), "select current_database()"), "postgres");
    query(platform, &project.pooled_uri, "select").unwrap();
    platform.suspend(&project);
    assert_eq!(value(platform, &project.pooled_uri, "select count(*) from kept"), "2");
}

#[test]
fn direct_requests_are_refused_at_the_limit_and_pooled_ones_wait_their_turn() {
    let (platform, project) =
        branch("http-limits", json!({ "max_connections": 5, "max_pooled_connections": 12, "pool_size": 2 }));
    let open = |endpoint: &str, count| {
        let log_in = |mut client: Raw| client.log_in(endpoint, PASSWORD).map(|_| client).unwrap();
        (0..count).map(|_| log_in(Raw::connect(platform, 1))).collect::<Vec<_>>()
    };
    let direct = open(&project.endpoint, 5);
    assert_error(query(platform, &project.uri, "select"), "53300", "allows 5 direct connections");
    drop(direct);
    let pooled = open(&format!("{}-pooler", project.endpoint), 12);
    assert_error(query(platform, &project.pooled_uri, "select"), "53300", "allows 12 pooled connections");
    drop(pooled);

    let nap = json!({ "query": "select pg_backend_pid() as process, pg_sleep(0.05)" });
    let crowd: Vec<_> = (0..12).map(|_| begin(platform, 1, &project.pooled_uri, &nap)).collect();
    let processes: BTreeSet<_> =
        crowd.into_iter().map(|stream| outcome(stream).unwrap()["rows"][0]["process"].as_i64()).collect();
    assert!(processes.len() <= 2, "{processes:?}");
    // Requests with other parameters share these backends too, so direct clients keep all their places.
    for name in 0..6 {
        query(platform, &format!("{}&application_name={name}", project.pooled_uri), "select").unwrap();
    }
    open(&project.endpoint, 5);
}

#[test]
fn pooled_requests_need_no_direct_places_and_idle_backends_give_theirs_up() {
    let (platform, project) = branch("http-places", json!({ "max_connections": 5, "pool_size": 1 }));
    let other = new_role(platform, &project, "other");
    let log_in = || {
        let mut client = Raw::connect(platform, 1);
        client.log_in(&project.endpoint, PASSWORD).map(|_| client).unwrap()
    };
    // The second role's backend takes a direct place, which the fifth direct client gets back.
    [&project, &other].iter().for_each(|role| _ = query(platform, &role.pooled_uri, "select").unwrap());
    let _direct: Vec<_> = (0..5).map(|_| log_in()).collect();
    assert_error(query(platform, &project.uri, "select"), "53300", "allows 5 direct connections");
    // Both roles take turns at the pool's one backend.
    let ask = json!({ "query": "select session_user" });
    let roles = [(&project, "app"), (&other, "other")];
    let crowd: Vec<_> = roles.iter().cycle().take(6).map(|(it, name)| (begin(platform, 1, &it.pooled_uri, &ask), name)).collect();
    for (stream, name) in crowd {
        assert_eq!(outcome(stream).unwrap()["rows"][0]["session_user"], *name);
    }
}

#[test]
fn a_client_that_hangs_up_cancels_its_query() {
    let (platform, project) = branch("http-cancel", json!({}));
    let mut observer = platform.session(&project.uri);
    observer.must("create table t (n int)");
    let sleepers = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";
    for uri in both(&project) {
        let client = begin(platform, 1, uri, &json!({ "query": "insert into t select 1 from pg_sleep(100)" }));
        wait_until("the query runs", MINUTE, || observer.must(sleepers) == "1");
        drop(client);
        wait_until("the query has ended", MINUTE, || observer.must(sleepers) == "0");
    }
    assert_eq!(observer.must("select count(*) from t"), "0");
}

#[test]
fn requests_keep_an_endpoint_awake_and_idle_sessions_do_not() {
    let (platform, project) = branch("http-awake", json!({}));
    let ask = |uri| value(platform, uri, "select pg_postmaster_start_time()");
    let started = ask(&project.uri);
    change(platform, &project, json!({ "suspend_seconds": 2 }));
    let begun = Instant::now();
    // Only requests that reuse a session come, so no new connection counts as use.
    while begun.elapsed() < Duration::from_secs(3) {
        assert_eq!(ask(&project.pooled_uri), started);
        std::thread::sleep(Duration::from_millis(100));
    }
    wait_until("the endpoint sleeps", MINUTE, || state(platform, &project) == "suspended");
}
