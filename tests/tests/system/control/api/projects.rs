//! Projects, their endpoints, and operations.

use super::*;
use ironpage_tests::platform::escaped;
use ironpage_tests::postgres;
use std::path::Path;

#[test]
fn a_project_serves_its_first_connection_at_once_and_leaves_nothing_when_purged() {
    let platform = Platform::shared();
    let request = json!({ "name": "api-life", "branch": "trunk", "role": "owner", "database": "shop", "history_seconds": 3600 });
    let (status, made) = platform.call("POST", "/v1/projects", &request);
    assert_eq!((status, text(&made["project"]["state"])), (202, "creating"), "{made}");
    // A branch can be asked for before its project is ready.
    let (status, early) = platform.call("POST", "/v1/projects/api-life/branches", &json!({ "name": "early" }));
    assert_eq!(status, 202, "{early}");
    for made in [&early, &made] {
        let who = "select current_user, current_database(), rolsuper, rolcreaterole from pg_roles where rolname = current_user";
        assert_eq!(platform.sql(text(&made["connection"]["uri"]), who), "owner|shop|f|f");
    }
    let operation = platform.get(&format!("/v1/operations/{}?wait=true", text(&early["operation"]["id"])));
    assert_eq!((text(&operation["state"]), &operation["step"]), ("succeeded", &NONE));
    refused(platform, ("POST", "/v1/projects"), &request, (409, "project_exists"));

    let id = text(&made["project"]["id"]);
    let path = format!("/v1/projects/{id}");
    let change = json!({
        "name": "api-life 2", "protected": true, "history_seconds": 60, "default_branch": "early",
        "endpoint_defaults": { "max_cpu": 0.25, "allowed_ips": ["127.0.0.9/8"] },
    });
    platform.must("PATCH", &path, &change);
    let project = platform.get(&format!("/v1/projects/{}", escaped("api-life 2")));
    assert_eq!(project["default_branch_id"], early["branch"]["id"]);
    let tenants = || platform.cluster.json(&["tenant", "list"]).as_array().unwrap().clone();
    assert_eq!(tenants().iter().find(|tenant| tenant["name"] == id).unwrap()["history_seconds"], 60);
    let child = platform.must("POST", &format!("{path}/branches"), &json!({ "name": "child", "keep_passwords": true }));
    let settings = &child["endpoint"]["settings"];
    assert_eq!((text(&child["branch"]["parent"]), text(&child["endpoint"]["state"])), ("early", "suspended"));
    assert_eq!(json!([settings["min_cpu"], settings["max_cpu"], settings["allowed_ips"]]), json!([0.25, 0.25, ["127.0.0.0/8"]]));

    refused(platform, ("DELETE", &path), &NONE, (409, "protected"));
    platform.must("PATCH", &path, &json!({ "protected": false }));
    platform.must("PATCH", &format!("{path}/branches/child"), &json!({ "protected": true }));
    assert!(refused(platform, ("DELETE", &path), &NONE, (409, "protected")).contains("'child'"));
    platform.must("PATCH", &format!("{path}/branches/child"), &json!({ "protected": false }));
    platform.must("DELETE", &format!("{path}?purge=true"), &NONE);
    refused(platform, ("GET", &path), &NONE, (404, "not_found"));
    assert!(tenants().iter().all(|tenant| tenant["name"] != id || tenant["state"] == "deleting"));
    assert!(platform.try_sql(text(&made["connection"]["uri"]), "select").is_err());
    assert!(!platform.cluster.dir.join("endpoints").join(text(&made["endpoint"]["id"])).exists());
    assert_eq!(platform.get(&format!("/v1/operations?project={id}"))["operations"][0]["kind"], "delete_project");
    assert_eq!(platform.get("/v1/check")["differences"], json!([]));
}

#[test]
fn endpoints_are_changed_stopped_replaced_and_show_past_moments() {
    let platform = Platform::shared();
    let main = platform.project("api-endpoints");
    let (path, endpoints) = (main.endpoint_path(), format!("{}/endpoints", main.branch_path));
    platform.sql(&main.uri, "create table t as select 1 as n");
    let past = lsn(platform, &main);
    platform.sql(&main.uri, "update t set n = 2");

    platform.must("PATCH", &path, &json!({ "allowed_ips": ["192.0.2.1"] }));
    assert!(platform.try_sql(&main.uri, "select").is_err());
    let changed = platform.must("PATCH", &path, &json!({ "allowed_ips": [], "min_memory_mib": 4096 }));
    assert_eq!(changed["endpoint"]["settings"]["max_memory_mib"], 4096);
    refused(platform, ("PATCH", &path), &json!({ "min_cpu": 2, "max_cpu": 1 }), (422, "invalid"));
    assert_eq!(platform.must("POST", &format!("{path}/stop"), &NONE)["endpoint"]["state"], "suspended");
    assert_eq!(platform.must("POST", &format!("{path}/start"), &NONE)["endpoint"]["state"], "running");

    refused(platform, ("POST", &endpoints), &NONE, (409, "endpoint_exists"));
    refused(platform, ("POST", &endpoints), &json!({ "at_lsn": "0/1" }), (422, "out_of_range"));
    let reader = platform.must("POST", &endpoints, &json!({ "at_lsn": past }));
    let reader_uri = text(&reader["connection"]["uri"]);
    assert_eq!(platform.sql(reader_uri, "table t"), "1");
    assert!(platform.try_sql(reader_uri, "delete from t").is_err());

    platform.must("DELETE", &path, &NONE);
    refused(platform, ("GET", &path), &NONE, (404, "not_found"));
    refused(platform, ("GET", &format!("{}/connection", main.branch_path)), &NONE, (409, "no_endpoint"));
    let next = platform.must("POST", &endpoints, &NONE);
    assert_eq!(platform.sql(text(&next["connection"]["uri"]), "table t"), "2");

    // The reader shows the timeline that a restore leaves as the backup, and is deleted with that.
    let restored = platform.must("POST", &format!("{}/restore", main.branch_path), &json!({ "at_lsn": past }));
    let reader_path = format!("{}/endpoints/{}", main.path, text(&reader["endpoint"]["id"]));
    assert_eq!(platform.get(&reader_path)["branch_id"], restored["backup"]["id"]);
    assert_eq!(platform.sql(reader_uri, "table t"), "1");
    platform.must("DELETE", &format!("{}/branches/{}", main.path, text(&restored["backup"]["id"])), &NONE);
    refused(platform, ("GET", &reader_path), &NONE, (404, "not_found"));

    // A branch that was never written to can be read too.
    let fresh = platform.branch(&main, &json!({ "name": "fresh", "keep_passwords": true }));
    let reader = platform.must("POST", &format!("{}/endpoints", fresh.branch_path), &json!({ "kind": "read_only" }));
    assert_eq!(platform.sql(text(&reader["connection"]["uri"]), "table t"), "1");
    assert_consistent(platform, &main);
    platform.must("DELETE", &main.path, &NONE);
}

#[test]
fn a_repeated_request_has_one_effect_and_lists_come_in_pages() {
    let platform = Platform::shared();
    let main = platform.project("api-repeat");
    let branches = format!("{}/branches", main.path);
    let send = |path: &str, key: &str, body: &Value| platform.call_with("POST", path, &[("Idempotency-Key", key)], body);
    let request = json!({ "name": "once" });
    let answers: Vec<_> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..4).map(|_| scope.spawn(|| send(&branches, "api-key-1", &request))).collect();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    let (status, last) = send(&format!("{branches}?wait=true"), "api-key-1", &request);
    assert_eq!(status, 201, "{last}");
    for (_, answer) in answers {
        assert_eq!((&answer["operation"]["id"], &answer["connection"]), (&last["operation"]["id"], &last["connection"]));
    }
    assert_eq!(send(&branches, "api-key-1", &json!({ "name": "other" })).1["error"]["code"], "idempotency_key_reused");
    assert_eq!(send(&branches, "api-key-2", &request).1["error"]["code"], "branch_exists");
    let delete =
        || platform.call_with("DELETE", &format!("{branches}/once?wait=true"), &[("Idempotency-Key", "api-key-3")], &NONE);
    assert_eq!([delete().0, delete().0], [200, 200]);

    // Of several requests for one name, one succeeds.
    let statuses: Vec<_> = std::thread::scope(|scope| {
        let race = || platform.call("POST", &format!("{branches}?wait=true"), &json!({ "name": "b0", "no_endpoint": true })).0;
        let clients: Vec<_> = (0..4).map(|_| scope.spawn(race)).collect();
        clients.into_iter().map(|client| client.join().unwrap()).filter(|status| *status != 409).collect()
    });
    assert_eq!(statuses, [201]);

    for name in ["b1", "b2", "b3"] {
        platform.must("POST", &branches, &json!({ "name": name, "no_endpoint": true }));
    }
    let (mut seen, mut cursor) = (Vec::new(), json!(""));
    while let Some(after) = cursor.as_str() {
        let page = platform.get(&format!("{branches}?limit=2&cursor={after}"));
        seen.push(page["branches"].as_array().unwrap().iter().map(|branch| text(&branch["name"])).collect::<Vec<_>>().join(" "));
        if seen.len() == 1 {
            platform.must("DELETE", &format!("{branches}/b0"), &NONE);
        }
        cursor = page["next_cursor"].clone();
    }
    assert_eq!(seen, ["main b0", "b1 b2", "b3"]);
    let newest = platform.get("/v1/operations?project=api-repeat&limit=7");
    let oldest = platform.get(&format!("/v1/operations?project=api-repeat&cursor={}", text(&newest["next_cursor"])));
    assert_eq!(json!([oldest["operations"][0]["kind"], oldest["next_cursor"]]), json!(["create_project", null]));
    platform.must("DELETE", &main.path, &NONE);
}

#[test]
fn a_version_of_postgres_that_is_not_installed_is_the_clients_mistake() {
    let is_missing =
        |major: &u32| *major != postgres::major() && !Path::new(&format!("/usr/lib/postgresql/{major}/bin/postgres")).exists();
    for major in postgres::MAJORS.into_iter().filter(is_missing) {
        let (status, answer) = Platform::shared().call(
            "POST",
            "/v1/projects?wait=true",
            &json!({ "name": "api-version", "postgres_version": major }),
        );
        assert!(status == 422 && answer.to_string().contains(&format!("postgresql-{major}")), "{status} {answer}");
    }
    let (status, answer) =
        Platform::shared().call("POST", "/v1/projects", &json!({ "name": "api-version", "postgres_version": 9 }));
    assert!(status == 422 && answer.to_string().contains("is not supported"), "{status} {answer}");
}
