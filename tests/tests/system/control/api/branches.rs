//! Branches: their data, their passwords and their end.

use super::*;
use ironpage_tests::platform::{as_role, escaped};
use ironpage_tests::wait_until;

fn password(platform: &Platform, branch: &Project) -> String {
    text(&connection(platform, branch, "")["password"]).into()
}

#[test]
fn a_branch_keeps_its_own_connection_string_through_a_reset_and_a_restore() {
    let platform = Platform::shared();
    let main = platform.project("api-rewind");
    platform.sql(&main.uri, "create table t as select 1 as n");
    let dev = platform.branch(&main, &json!({ "name": "feature/x" }));
    let (reset, restore) = (format!("{}/reset", dev.branch_path), format!("{}/restore", dev.branch_path));
    let assert_separate = || {
        assert!(platform.try_sql(&as_role(&main.uri, "app", &password(platform, &dev)), "select").is_err());
        assert!(platform.try_sql(&as_role(&dev.uri, "app", &password(platform, &main)), "select").is_err());
    };
    assert_separate();
    platform.sql(&dev.uri, "update t set n = 2");
    platform.sql(&main.uri, "update t set n = 3");
    let late = platform.must("POST", &format!("{}/roles", main.branch_path), &json!({ "name": "late" }));

    let child = platform.branch(&main, &json!({ "name": "child", "parent": "feature/x", "keep_passwords": true }));
    assert_eq!(password(platform, &child), password(platform, &dev));
    assert!(refused(platform, ("POST", &reset), &NONE, (409, "has_children")).contains("'child'"));
    refused(platform, ("POST", &format!("{}/reset", main.branch_path)), &NONE, (409, "conflict"));
    // A client that connects after the answer waits for the reset, and never sees the old data.
    assert_eq!(platform.call("POST", &reset, &json!({ "recursive": true })).0, 202);
    assert_eq!(platform.sql(&dev.uri, "table t"), "3");
    assert_eq!(names(platform, &main.path, "branches"), ["main", "feature/x"]);
    assert_ne!(connection(platform, &dev, "role=late")["password"], late["password"]);
    assert_separate();

    // At its start the branch still had its parent's password.
    let start = platform.get(&dev.branch_path)["storage"]["start_lsn"].clone();
    platform.sql(&dev.uri, "update t set n = 4");
    let restored = platform.must("POST", &restore, &json!({ "at_lsn": start }));
    assert_eq!(platform.sql(&dev.uri, "table t"), "3");
    assert_separate();
    assert!(text(&restored["backup"]["name"]).starts_with("feature/x-before-20"), "{restored}");
    let backup = format!("{}/branches/{}", main.path, escaped(text(&restored["backup"]["name"])));
    let on_backup = platform.must("POST", &format!("{backup}/endpoints"), &NONE);
    assert_eq!(platform.sql(text(&on_backup["connection"]["uri"]), "table t"), "4");

    // A restore brings back the password of its moment, and a later reset keeps that one.
    platform.sql(&dev.uri, "update t set n = 5");
    let moment = platform.get(&format!("{}/moment?lsn={}", dev.branch_path, lsn(platform, &dev)));
    platform.must("PATCH", &format!("{}/roles/app", dev.branch_path), &json!({ "reset_password": true }));
    assert!(platform.try_sql(&dev.uri, "select").is_err());
    let by_time = platform.get(&format!("{}/moment?time={}", dev.branch_path, text(&moment["committed_at"])));
    assert_eq!(by_time["committed_at"], moment["committed_at"]);
    platform.must("POST", &restore, &json!({ "at_time": moment["committed_at"], "backup_name": "kept" }));
    assert_eq!(platform.sql(&dev.uri, "table t"), "5");
    platform.must("POST", &reset, &NONE);
    assert_eq!(connection(platform, &dev, "")["uri"], dev.uri);
    assert_eq!(platform.sql(&dev.uri, "table t"), "3");

    let message = refused(platform, ("POST", &restore), &json!({ "at_lsn": "0/1" }), (422, "out_of_range"));
    assert!(message.contains("feature/x") && !message.contains("br-"), "{message}");
    assert_consistent(platform, &main);
    platform.must("DELETE", &main.path, &NONE);
}

#[test]
fn a_branch_from_the_past_or_without_an_endpoint_gets_its_own_passwords() {
    let platform = Platform::shared();
    let main = platform.project("api-past");
    platform.sql(&main.uri, "create table t as select 1 as n");
    let past = lsn(platform, &main);
    platform.sql(&main.uri, "drop table t");
    let made =
        platform.must("POST", &format!("{}/branches", main.path), &json!({ "name": "old", "at_lsn": past, "no_endpoint": true }));
    assert_eq!(json!([made["endpoint"], made["connection"]]), json!([null, null]));
    let endpoints = format!("{}/branches/old/endpoints", main.path);
    // A read-only endpoint cannot get other passwords, and the parent's are not given away.
    assert_eq!(platform.must("POST", &endpoints, &json!({ "kind": "read_only" }))["connection"]["password"], NONE);
    let (_, late) = platform.call("POST", &endpoints, &NONE);
    let uri = text(&late["connection"]["uri"]);
    assert_eq!(platform.sql(uri, "table t"), "1");
    assert!(platform.try_sql(&as_role(uri, "app", &password(platform, &main)), "select").is_err());
    platform.must("DELETE", &main.path, &NONE);
}

#[test]
fn branches_expire_unless_protected_and_their_children_stay() {
    let platform = Platform::shared();
    let main = platform.project("api-expiry");
    platform.sql(&main.uri, "create table t as select 1 as n");
    let branch =
        |name: &str, parent: &str| platform.branch(&main, &json!({ "name": name, "parent": parent, "keep_passwords": true }));
    let [one, two, three, four] =
        [("one", "main"), ("two", "one"), ("three", "two"), ("four", "three")].map(|(n, p)| branch(n, p));
    let (soon, protect) = (json!({ "ttl_seconds": 1 }), json!({ "protected": true }));

    platform.must("PATCH", &four.branch_path, &protect);
    for (method, route) in [("DELETE", ""), ("POST", "/reset"), ("DELETE", "/databases/app")] {
        refused(platform, (method, &format!("{}{route}", four.branch_path)), &NONE, (409, "protected"));
    }
    refused(platform, ("POST", &format!("{}/restore", four.branch_path)), &json!({ "at_lsn": "0/1" }), (409, "protected"));
    refused(platform, ("DELETE", &four.endpoint_path()), &NONE, (409, "protected"));
    refused(platform, ("PATCH", &four.branch_path), &soon, (409, "protected"));
    refused(platform, ("DELETE", &format!("{}?recursive=true", two.branch_path)), &NONE, (409, "protected"));
    refused(platform, ("POST", &format!("{}/reset", two.branch_path)), &json!({ "recursive": true }), (409, "protected"));
    refused(platform, ("DELETE", &format!("{}?keep_children=true", main.branch_path)), &NONE, (409, "conflict"));
    refused(platform, ("PATCH", &main.branch_path), &soon, (409, "conflict"));
    refused(platform, ("PATCH", &one.branch_path), &json!({ "expires_at": "2001-01-01T00:00:00Z" }), (422, "invalid"));

    platform.must("PATCH", &three.branch_path, &json!({ "ttl_seconds": 3600 }));
    refused(platform, ("PATCH", &three.branch_path), &protect, (409, "protected"));
    assert!(platform.must("PATCH", &three.branch_path, &json!({ "name": "3" }))["branch"]["expires_at"].is_string());
    assert_eq!(platform.must("PATCH", &three.branch_path, &json!({ "expires_at": null }))["branch"]["expires_at"], NONE);
    platform.must("PATCH", &one.branch_path, &soon);
    wait_until("the branch expires", MINUTE, || platform.call("GET", &one.branch_path, &NONE).0 == 404);
    assert_eq!(platform.get(&two.branch_path)["parent"], NONE);

    assert!(refused(platform, ("DELETE", &two.branch_path), &NONE, (409, "has_children")).contains("'3', 'four'"));
    platform.must("DELETE", &format!("{}?keep_children=true", two.branch_path), &NONE);
    assert_eq!(platform.sql(&three.uri, "table t"), "1");
    platform.must("PATCH", &four.branch_path, &json!({ "protected": false }));
    platform.must("DELETE", &format!("{}?recursive=true", three.branch_path), &NONE);
    assert_eq!(names(platform, &main.path, "branches"), ["main"]);
    assert_consistent(platform, &main);
    platform.must("DELETE", &main.path, &NONE);
}
