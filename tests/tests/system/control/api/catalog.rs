//! Roles and databases.

use super::*;
use ironpage_tests::platform::{as_role, escaped};

#[test]
fn roles_and_databases_follow_both_the_api_and_sql() {
    let platform = Platform::shared();
    let main = platform.project("api-catalog");
    let (roles, databases) = (format!("{}/roles", main.branch_path), format!("{}/databases", main.branch_path));
    let made = platform.must("POST", &roles, &json!({ "name": "reports" }));
    let password = text(&made["password"]);
    refused(platform, ("POST", &roles), &json!({ "name": "reports" }), (409, "role_exists"));
    platform.must("POST", &databases, &json!({ "name": "facts", "owner": "reports" }));
    refused(platform, ("POST", &databases), &json!({ "name": "facts" }), (409, "database_exists"));
    refused(platform, ("POST", &databases), &json!({ "name": "other", "owner": "nobody" }), (404, "not_found"));
    let uri = text(&connection(platform, &main, "role=reports&database=facts")["uri"]).to_string();
    platform.sql(&uri, "create table t()");
    assert!(
        platform.try_sql(&uri.replace("/facts?", "/postgres?"), "create table t()").unwrap_err().contains("permission denied")
    );

    // The stored password counts as long as it fits, whatever the salt.
    platform.sql(&uri, &format!("alter role reports password '{password}'"));
    assert_eq!(connection(platform, &main, "role=reports")["password"], password);
    platform.sql(&uri, "create database by_sql");
    platform.sql(&uri, "alter role reports password 'set by SQL'");
    platform.suspend(&main);
    let unknown = connection(platform, &main, "role=reports");
    assert!(unknown["password"].is_null() && text(&unknown["note"]).contains("reset_password"), "{unknown}");
    assert!(text(&unknown["uri"]).starts_with("postgresql://reports@"));
    assert_eq!(names(platform, &main.branch_path, "roles"), ["app", "reports"]);
    assert_eq!(names(platform, &main.branch_path, "databases"), ["app", "by_sql", "facts"]);
    let first = platform.get(&format!("{databases}?limit=2"));
    let rest = platform.get(&format!("{databases}?cursor={}", text(&first["next_cursor"])));
    assert_eq!(rest, json!({ "databases": [{ "name": "facts", "owner": "reports" }], "next_cursor": null }));
    assert_eq!(platform.get(&main.endpoint_path())["state"], "suspended");

    let chosen = "it's \\ a pässword";
    assert_eq!(platform.must("PATCH", &format!("{roles}/reports"), &json!({ "password": chosen }))["password"], NONE);
    let uri = as_role(&uri, "reports", chosen);
    let mut open = platform.session(&uri);
    open.must("select 1");
    let message = refused(platform, ("DELETE", &format!("{roles}/reports")), &NONE, (409, "conflict"));
    assert!(message.contains("owner of database facts"), "{message}");
    assert_eq!(platform.get("/v1/operations?project=api-catalog")["operations"][0]["state"], "failed");
    let renamed = platform.must("PATCH", &format!("{databases}/facts"), &json!({ "name": "figures" }));
    assert_eq!(renamed["database"], json!({ "name": "figures", "owner": "reports" }));
    platform.must("PATCH", &format!("{databases}/by_sql"), &json!({ "owner": "app" }));
    let mut open = platform.session(&uri.replace("/facts?", "/figures?"));
    open.must("table t");
    platform.must("DELETE", &format!("{databases}/figures"), &NONE);
    platform.must("DELETE", &format!("{roles}/reports"), &NONE);
    refused(platform, ("GET", &format!("{roles}/reports")), &NONE, (404, "not_found"));
    assert_eq!(platform.get(&format!("{databases}/by_sql"))["owner"], "app");

    for log in std::fs::read_dir(platform.cluster.dir.join("logs")).unwrap().flatten() {
        let log = String::from_utf8_lossy(&std::fs::read(log.path()).unwrap_or_default()).into_owned();
        assert!([password, chosen, &platform.key, "SCRAM-SHA-256$"].iter().all(|secret| !log.contains(secret)));
    }
    platform.must("DELETE", &main.path, &NONE);
}

#[test]
fn names_with_quotes_and_separators_work_in_every_place() {
    let platform = Platform::shared();
    let odd = ["a\"; select '\\", "$(x) `y` %2F/?#&@:[ü]"];
    let main = platform.project_from(&json!({ "name": odd[0], "branch": odd[0], "role": odd[0], "database": odd[0] }));
    let other = platform.branch(&main, &json!({ "name": odd[1], "parent": odd[0] }));
    let path = format!("/v1/projects/{}/branches/{}", escaped(odd[0]), escaped(odd[1]));
    platform.must("POST", &format!("{path}/roles"), &json!({ "name": odd[1] }));
    platform.must("POST", &format!("{path}/databases"), &json!({ "name": "plain" }));
    platform.must("PATCH", &format!("{path}/databases/plain"), &json!({ "name": odd[1], "owner": odd[1] }));
    platform.must("PATCH", &format!("{path}/roles/{}", escaped(odd[1])), &json!({ "reset_password": true }));
    for name in odd {
        let found = connection(platform, &other, &format!("role={0}&database={0}", escaped(name)));
        for uri in [&found["uri"], &found["pooled_uri"]] {
            assert_eq!(platform.sql(text(uri), "select current_user, current_database()"), format!("{name}|{name}"));
        }
    }
    for list in ["databases", "roles"] {
        platform.must("DELETE", &format!("{path}/{list}/{}", escaped(odd[1])), &NONE);
        assert_eq!(names(platform, &path, list), [odd[0]]);
    }

    let (long, everywhere) = ("ä".repeat(32), ["a\0b", "a\nb", "\u{1b}[2J", "\u{202e}", ".."]);
    let places = [
        ("/v1/projects".to_string(), vec![" a", "pr-0123456789"]),
        (format!("{}/branches", main.path), vec!["a ", "br-0123456789"]),
        (format!("{path}/roles"), vec!["postgres", "pg_x", "public", "none", &long]),
        (format!("{path}/databases"), vec!["postgres", "template1", "user=a", "postgres://", &long]),
    ];
    for (place, names) in &places {
        for name in names.iter().chain(&everywhere) {
            let message = refused(platform, ("POST", place), &json!({ "name": name }), (422, "invalid"));
            assert!(!message.contains(char::is_control), "{message:?}");
        }
        refused(platform, ("GET", &format!("{place}/%00")), &NONE, (404, "not_found"));
        refused(platform, ("DELETE", &format!("{place}/%ff")), &NONE, (404, "not_found"));
    }
    for own in ["roles/postgres", "roles/pg_monitor", "databases/postgres", "databases/template1"] {
        refused(platform, ("DELETE", &format!("{path}/{own}")), &NONE, (404, "not_found"));
    }
    refused(platform, ("PATCH", &format!("{path}/roles/postgres")), &json!({ "reset_password": true }), (404, "not_found"));
    refused(platform, ("GET", &format!("{path}/connection?role=postgres")), &NONE, (404, "not_found"));
    refused(platform, ("POST", &format!("{path}/databases")), &json!({ "name": "x", "owner": "postgres" }), (404, "not_found"));
    platform.must("DELETE", &main.path, &NONE);
}
