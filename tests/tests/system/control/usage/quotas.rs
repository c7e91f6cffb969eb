//! Quotas warn, take effect without the control plane, and leave a way out.

use super::{ORGANISATION, number};
use crate::control::MINUTE;
use ironpage_tests::platform::text;
use ironpage_tests::{Platform, eventually, wait_until};
use serde_json::{Value, json};

fn quota(platform: &Platform, owner: &str, kind: &str) -> Value {
    platform.get(&format!("{owner}/quotas"))["quotas"].as_array().unwrap().iter().find(|it| it["kind"] == kind).unwrap().clone()
}

/// What psql shows on stderr when it connects.
fn greeting(platform: &Platform, uri: &str) -> String {
    let output = platform.client("psql").args(["-XAtqw", "-d", uri, "-c", "select"]).output().unwrap();
    String::from_utf8_lossy(&output.stderr).into()
}

#[test]
fn a_quota_warns_before_it_takes_effect_and_loses_no_data() {
    let platform = &Platform::up("usage-quotas", &[]);
    let (cluster, main) = (&platform.cluster, &platform.project("shop"));
    let set = |owner: &str, change: Value| {
        let (status, answer) = platform.call("PATCH", &format!("{owner}/quotas"), &change);
        assert_eq!(status, 200, "{answer}");
    };
    let enforce = |owner: &str, kind: &str| {
        set(owner, json!({ "grace_seconds": 1 }));
        wait_until("the quota is in effect", MINUTE, || quota(platform, owner, kind)["state"] == "enforced");
    };
    let refusal = |path: &str, body: Value| {
        let (status, answer) = platform.call("POST", path, &body);
        assert_eq!((status, text(&answer["error"]["code"])), (409, "over_quota"), "{answer}");
        text(&answer["error"]["message"]).to_string()
    };
    let (branches, bare) =
        (format!("{}/branches", main.path), |name: &str| json!({ "name": name, "no_endpoint": true, "keep_passwords": true }));
    platform.sql(&main.uri, "create table kept as select 7; create table large as select generate_series(1, 1000)");

    // Requests at the same time cannot pass a limit together.
    set(ORGANISATION, json!({ "branches": 3 }));
    let statuses = std::thread::scope(|scope| {
        let create = |name| platform.call("POST", &format!("{branches}?wait=true"), &bare(name)).0;
        ["a", "b", "c", "d", "e"].map(|name| scope.spawn(move || create(name))).map(|thread| thread.join().unwrap())
    });
    assert_eq!(statuses.iter().filter(|status| **status == 201).count(), 2, "{statuses:?}");
    assert!(refusal(&branches, bare("f")).contains("its quota of 3 branches"));
    cluster.must(&["quota", "set", "--branches", "none", "--projects", "1"]);
    assert_eq!(quota(platform, ORGANISATION, "projects")["state"], "exceeded");
    enforce(ORGANISATION, "projects");
    assert!(refusal("/v1/projects", json!({ "name": "second" })).contains("Delete projects"));

    let stored = number(&quota(platform, &main.path, "stored_bytes")["used"]);
    set(&main.path, json!({ "stored_bytes": stored + stored / 5 }));
    assert!(greeting(platform, &main.uri).contains("WARNING:  project 'shop' has used 80 % or more of its quota"));
    let shown = cluster.must(&["--project", "shop", "quota", "set", "--stored", "1KiB"]);
    assert!(shown.contains("exceeded") && shown.contains("transactions are read-only"), "{shown}");
    assert!(
        text(&platform.get(&main.endpoint_path())["warnings"][0]).contains("has used up its quota of 1024 stored bytes. From 2")
    );
    let metrics = platform.get("/metrics");
    assert!(text(&metrics).contains("control_quotas{state=\"exceeded\"} 1"), "{metrics}");
    let mut open = platform.session(&main.uri);
    open.must("insert into kept values (8);");

    enforce(&main.path, "stored_bytes");
    assert!(refusal(&branches, bare("g")).contains("stored bytes"));
    let error = platform.try_sql(&main.uri, "insert into kept values (9)").unwrap_err();
    assert!(error.contains("read-only transaction") && error.contains("BEGIN READ WRITE"), "{error}");
    assert!(
        !matches!(open.run("insert into kept values (9);", MINUTE), ironpage_tests::Outcome::Success(_)),
        "an open session writes on"
    );
    platform.sql(&main.uri, "begin read write; drop table large; commit");
    platform.must("PATCH", &main.path, &json!({ "history_seconds": 0 }));
    set(&main.path, json!({ "stored_bytes": null }));
    platform.sql(&main.uri, "insert into kept values (10)");

    set(ORGANISATION, json!({ "compute_seconds": 0, "grace_seconds": 3600 }));
    assert!(
        greeting(platform, &main.uri).contains("WARNING:  organisation 'default' has used up its quota of 0 compute seconds")
    );
    enforce(ORGANISATION, "compute_seconds");
    wait_until("the endpoint sleeps", MINUTE, || crate::control::state(platform, main) == "suspended");
    assert!(refusal(&format!("{}/start", main.endpoint_path()), Value::Null).contains("Wait for the next month"));
    let log = std::fs::read_to_string(cluster.process("control", "control").log).unwrap();
    assert!(log.contains("compute seconds a month. From") && log.contains("so endpoints accept no connections"), "{log}");
    // The API can still free space, and the endpoint sleeps again afterwards.
    platform.must("POST", &format!("{}/databases", main.branch_path), &json!({ "name": "other" }));
    platform.must("DELETE", &format!("{}/databases/other", main.branch_path), &Value::Null);
    eventually("the endpoint sleeps", MINUTE, || (crate::control::state(platform, main) == "suspended").then_some(()));

    let agent = cluster.process("agent", "agent");
    let mut restart = cluster.command_of(&agent);
    cluster.kill(&cluster.process("control", "control"));
    cluster.kill(&agent);
    let mut agent = restart.spawn().unwrap();
    let (error, stranger) =
        (greeting(platform, &main.uri), greeting(platform, &ironpage_tests::platform::as_role(&main.uri, "app", "wrong")));
    let _ = (agent.kill(), agent.wait());
    assert!(error.contains("FATAL:  organisation 'default' has used up its quota of 0 compute seconds"), "{error}");
    assert!(stranger.contains("password") && !stranger.contains("quota"), "{stranger}");
    platform.start();
    set(ORGANISATION, json!({ "compute_seconds": null }));
    assert_eq!((platform.sql(&main.uri, "table kept"), greeting(platform, &main.uri)), ("7\n8\n10".into(), String::new()));
}
