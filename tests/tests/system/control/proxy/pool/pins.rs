//! State that keeps a session on its backend.

use super::client::{SYNC, message, parse, query};
use super::{Address, branch, clients, on_both, pool_state};
use ironpage_tests::skip_without_root;
use serde_json::json;
use std::io::Read;

#[test]
fn a_session_is_pinned_for_as_long_as_it_holds_state_and_the_api_says_why() {
    let (platform, project) = branch("pins", json!({ "pool_size": 1 }));
    let address = Address::pooled(platform, &project);
    let huge = format!("select '{}'", "x".repeat(1 << 20));
    let mut cases = vec![
        ("advisory_lock", query("do $$ begin perform pg_advisory_lock(5); end $$"), Some(query("select pg_advisory_unlock(5)"))),
        ("listen", query("begin; /* hidden */ listen a; commit"), Some(query("unlisten *"))),
        ("temporary_objects", query("create function pg_temp.f() returns int return 1"), Some(query("drop function pg_temp.f"))),
        ("held_cursor", query("declare c cursor with hold for select"), Some(query("close c"))),
        ("sql_prepare", query("prepare p as select"), Some(query("deallocate p"))),
        ("large_state", [&parse("", &huge), SYNC].concat(), Some(query(""))),
        ("large_state", [&parse("s", &huge), SYNC].concat(), Some([&message(b'C', &[b"Ss\0"]), SYNC].concat())),
        ("large_state", query("select count(set_config('app.n' || n, '', true)) from generate_series(1, 300) n"), None),
        ("random_seed", query("select setseed(0.5)"), None),
    ];
    if !skip_without_root() {
        cases.push(("library", query("load 'auto_explain'"), None));
        cases.push(("replication", query("select pg_create_physical_replication_slot('t', false, true)"), None));
    }
    for (reason, hold, release) in cases {
        let [mut holder, mut other] = clients(&address);
        assert!(!holder.exchange(&hold).contains(": "), "{reason}");
        let pool = pool_state(platform, &project, |pool| pool["pinned_by_reason"] == json!({ reason: 1 }));
        let (pinned, shared) = (&pool["pinned"][0], other.pid());
        assert_eq!([&pinned["role"], &pinned["database"], &pinned["reasons"][0]], ["app", "app", reason]);
        assert_ne!(pinned["pid"], shared);
        match release {
            Some(release) => assert!(!holder.exchange(&release).contains(": "), "{reason}"),
            None => holder.close(),
        }
        pool_state(platform, &project, |pool| pool["pinned_sessions"] == 0);
    }
}

#[test]
fn ordinary_work_pins_no_session() {
    let (platform, project) = branch("unpinned", json!({ "pool_size": 1 }));
    let [mut worker, mut other] = clients(&Address::pooled(platform, &project));
    let pid = other.pid();
    for sql in [
        "create extension pgcrypto; create table t (id serial, hash bytea)",
        "insert into t (hash) values (digest('a', 'sha1')); do $$ begin end $$; select to_tsvector('english', 'pools')",
        "set client_encoding = 'LATIN1'; select pg_advisory_xact_lock(1), random(); notify a",
        "begin; declare c cursor for select; listen a; rollback",
        "select pg_advisory_lock(1), pg_advisory_unlock(1); prepare p as select; deallocate p",
    ] {
        assert!(!worker.ask(sql).contains(": "), "{sql}");
        assert_eq!(other.pid(), pid, "{sql}");
    }
}

#[test]
fn a_notification_of_another_client_has_neither_process_id_of_the_listener() {
    let (platform, project) = branch("notifier", json!({ "pool_size": 2 }));
    let [mut listener, mut notifier] = clients(&Address::pooled(platform, &project));
    let announced = listener.pid();
    notifier.run("begin");
    assert_eq!(notifier.pid(), announced);
    listener.run("listen a");
    let present = listener.pid();
    notifier.run("notify a; commit");
    let mut start = [0; 9];
    listener.raw.0.read_exact(&mut start).unwrap();
    let [tag, _, _, _, _, sender @ ..] = start;
    assert!(tag == b'A' && ![announced, present].contains(&i32::from_be_bytes(sender)), "{start:?}");
}

#[test]
fn locks_exclude_other_clients_and_end_with_their_session() {
    on_both("locks", "", |address| {
        let [mut first, mut second] = clients(address);
        assert_eq!([&mut first, &mut second].map(|client| client.ask("select 1, pg_try_advisory_lock(5)")), ["1,t", "1,f"]);
        first.close();
        assert_eq!(second.ask("select pg_try_advisory_lock(5)"), "t");
        second.close();
    });
}

#[test]
fn a_backend_that_has_had_temporary_tables_or_a_seed_serves_no_other_client() {
    on_both("traces", "", |address| {
        let [mut first, mut second] = clients(address);
        first.run("create temp table t on commit drop as select 1");
        assert_eq!(second.ask("set temp_buffers = '20MB'; select pg_my_temp_schema()"), "0");
        let seeded = first.ask("select setseed(0.5); select random(); select random()");
        first.run("set seed = 0.5");
        let numbers = [first.ask("select random()"), second.ask("select random()"), first.ask("select random()")];
        assert_eq!(format!(" {} {}", numbers[0], numbers[2]), seeded);
    });
}

#[test]
fn no_sql_and_no_message_of_a_client_reaches_the_pool() {
    on_both("forged", "", |address| {
        let [mut forger, mut other] = clients(address);
        let report = r"'\x21000000157200000000000000000000000000000000'::bytea";
        forger.ask("select pg_advisory_lock(1)");
        forger.ask(&format!("copy (select {report}) to stdout (format binary); do $$ begin raise notice '%', {report}; end $$"));
        assert_eq!(other.ask("select pg_try_advisory_lock(1)"), "f");
        // As a frame of the pool, this would begin a new session.
        assert_eq!(other.exchange(b"l\0\0\0\x04"), "08P01: invalid frontend message type 108 (closed)");
        for (parameters, options) in [("ironpage_pool|1|", ""), ("\u{ff}ironpage_pool|1|", ""), ("", "-c ironpage_pool=1")] {
            let error = address.try_connect(parameters, options).err().unwrap();
            assert!(error.contains("unrecognized configuration parameter"), "{error}");
        }
        forger.close();
    });
}
