//! Each wake-up gets a machine with room, and an endpoint there works as on the pageserver host.

use super::{Joined, MINUTE, host, list, machine, machine_of, with_compute};
use crate::bucket::assert_says;
use crate::control::{state, usage};
use ironpage_tests::platform::text;
use ironpage_tests::wait_until;
use serde_json::{Value, json};
use std::process::Command;

#[test]
fn each_wake_up_gets_a_machine_with_room_and_none_is_promised_more_than_it_has() {
    let (platform, a) = with_compute("m-room");
    machine(&platform, "set a --cpus 1");
    let [one, two] = ["one", "two"].map(|name| platform.project(name));
    platform.sql(&one.uri, "create table t as select 1; create unlogged table u as select 2");
    assert_eq!([&one, &two].map(|it| machine_of(&platform, it)), ["a", "a"]);
    let secrets = Command::new("grep")
        .args(["-rlE", "k4.secret|AWS_SECRET", "--exclude=*.so", "--exclude-dir=servers", "-s"])
        .arg(&a.cluster.dir)
        .output();
    assert_eq!(String::from_utf8(secrets.unwrap().stdout).unwrap(), "");

    platform.suspend(&one);
    platform.must("PATCH", &two.endpoint_path(), &json!({ "min_cpu": 0.75 }));
    assert_eq!(platform.sql(&two.uri, "select 1"), "1");
    assert_says(&platform.try_sql(&one.uri, "select").unwrap_err(), "no machine has room for its minimum of 0.5 CPUs");
    platform.must("PATCH", &two.endpoint_path(), &json!({ "min_cpu": 1.5 }));
    assert_says(&platform.get(&two.endpoint_path()).to_string(), "no room for its new minimum");
    assert_eq!(list(&platform)[1]["promised"]["millicpus"], 750);
    let shown = &platform.get("/v1/machines")["machines"][1];
    assert_eq!([&shown["promised"]["cpu"], &shown["endpoints"][0]["project"]], [&json!(0.75), &json!("two")]);
    assert_says(text(&platform.get("/metrics")), "ironpage_machine_unpromised_cpus{machine=\"a\"} 0.25");

    let _b = Joined::new(&platform, "b", "compute");
    assert_eq!([platform.sql(&one.uri, "select (table t) + (table u)"), machine_of(&platform, &one)], ["3", "b"]);
    // The first machine still has the files of its own last stop.
    platform.sql(&one.uri, "insert into u values (3)");
    platform.suspend(&two);
    machine(&platform, "drain b");
    assert_eq!([machine_of(&platform, &one), platform.sql(&one.uri, "select count(*) from u")], ["a", "2"]);
}

#[test]
fn an_endpoint_on_another_machine_sleeps_is_counted_reset_stopped_and_deleted() {
    let (platform, a) = with_compute("m-life");
    let main = platform.project_from(&json!({ "name": "shop", "endpoint_defaults": { "suspend_seconds": 2 } }));
    platform.sql(&main.uri, "create table t as select 1 g; select pg_sleep(3)");
    let dev = platform.branch(&main, &json!({ "name": "dev" }));
    platform.sql(&dev.uri, "insert into t values (2)");
    platform.must("POST", &format!("{}/reset", dev.branch_path), &Value::Null);
    assert_eq!(platform.sql(&dev.uri, "table t"), "1");
    let past = platform.must("POST", &format!("{}/endpoints", main.branch_path), &json!({ "kind": "read_only" }));
    platform.sql(&main.uri, "update t set g = 5");
    assert_eq!(platform.sql(&main.uri.replace(&main.endpoint, text(&past["endpoint"]["id"])), "table t"), "1");

    let mut pooled = platform.session(&main.pooled_uri);
    pooled.must("set work_mem = '7MB'");
    wait_until("it sleeps", MINUTE, || state(&platform, &main) == "suspended");
    assert_eq!(a.pid(&main.endpoint), None);
    assert_eq!(pooled.must("show work_mem"), "7MB");
    let seconds: u64 = usage::usage(&platform, &main.path, "").iter().filter_map(|row| row["compute_seconds"].as_u64()).sum();
    assert!(seconds >= 5, "{seconds}");

    let files = a.cluster.dir.join("endpoints").join(&dev.endpoint);
    assert!(files.exists());
    platform.must("DELETE", &dev.branch_path, &Value::Null);
    wait_until("its files are gone", MINUTE, || !files.exists());

    // After `down`, the endpoint needs no answer from its last machine.
    platform.must("PATCH", &main.endpoint_path(), &json!({ "suspend_seconds": 300 }));
    platform.sql(&main.uri, "create unlogged table u as select 7");
    platform.cluster.must(&["down"]);
    assert_eq!(a.pid(&main.endpoint), None);
    a.cluster.must(&["down"]);
    platform.start();
    machine(&platform, &format!("drain {} --cancel", host(&platform)));
    assert_eq!(platform.sql(&main.uri, "table u"), "7");
    a.cluster.must(&["up"]);
    machine(&platform, "remove a");
}
