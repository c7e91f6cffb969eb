//! Roles, memberships, the list of allowed extensions, and the deletion of databases, through the API.

use super::super::MINUTE;
use super::{in_database, is_refused};
use ironpage_tests::platform::as_role;
use ironpage_tests::stock::Stock;
use ironpage_tests::{Platform, wait_until};
use serde_json::{Value, json};

#[test]
fn the_api_makes_roles_without_login_and_grants_harmless_memberships() {
    let platform = Platform::shared();
    let project = platform.project("memberships");
    let roles = format!("{}/roles", project.branch_path);
    let readers =
        platform.must("POST", &roles, &json!({ "name": "readers", "can_login": false, "member_of": ["pg_read_all_data"] }));
    assert_eq!(readers["role"], platform.get(&format!("{roles}/readers")));
    assert_eq!((&readers["role"]["can_login"], &readers["password"]), (&json!(false), &Value::Null));
    platform.must("POST", &roles, &json!({ "name": "ada", "password": "adaadaadaada", "member_of": ["readers"] }));
    let (ada, path) = (as_role(&project.uri, "ada", "adaadaadaada"), format!("{roles}/ada"));
    platform.sql(&project.uri, "create table t as select 1");
    assert_eq!(platform.sql(&ada, "table t"), "1");
    platform.must("PATCH", &path, &json!({ "grant": ["ironpage_owner"], "revoke": ["readers"] }));
    is_refused(platform, &ada, "table t", "permission denied");
    platform.sql(&ada, "create role made_by_ada; grant ironpage_owner to made_by_ada");

    for (method, path, body, status) in [
        ("PATCH", &path, json!({ "grant": ["readers", "pg_execute_server_program"] }), 409),
        ("PATCH", &path, json!({ "grant": ["postgres"] }), 409),
        ("PATCH", &path, json!({ "revoke": ["ironpage_owner"] }), 409),
        ("PATCH", &path, json!({ "grant": ["nobody"] }), 404),
        ("PATCH", &path, json!({ "grant": ["readers"], "reset_password": true }), 422),
        ("POST", &roles, json!({ "name": "eve", "member_of": ["pg_read_server_files"] }), 409),
        ("POST", &roles, json!({ "name": "eve", "can_login": false, "password": "eveeveeveeve" }), 422),
        ("POST", &roles, json!({ "name": "readers", "can_login": false }), 409),
        ("POST", &roles, json!({ "name": "ironpage_owner" }), 422),
    ] {
        let (got, answer) = platform.call(method, &format!("{path}?wait=true"), &body);
        assert_eq!(got, status, "{body}: {answer}");
    }
    assert_eq!(platform.sql(&ada, "select pg_has_role('readers', 'member'), to_regrole('eve')"), "f|");
    platform.suspend(&project);
}

#[test]
fn a_change_of_the_allowed_extensions_applies_to_running_endpoints() {
    let platform = Platform::up("allowed-extensions", &[]);
    let project = platform.project("extensions");
    let allow = |names: Value| {
        let (status, settings) = platform.call("PATCH", "/v1/settings", &json!({ "allowed_extensions": names }));
        assert_eq!(status, 200, "{settings}");
        settings
    };
    let default = platform.get("/v1/settings")["allowed_extensions"].clone();
    is_refused(&platform, &project.uri, "create extension amcheck", "allowed_extensions");
    allow(json!(["amcheck", "earthdistance"]));
    platform.sql(&project.uri, "create extension amcheck; create extension earthdistance cascade; drop extension cube cascade");
    is_refused(&platform, &project.uri, "create extension dblink", "allowed_extensions");
    assert_eq!(platform.call("PATCH", "/v1/settings", &json!({ "allowed_extensions": ["a\nfile_fdw"] })).0, 422);
    platform.suspend(&project);
    assert_eq!(allow(Value::Null)["allowed_extensions"], default);
    platform.sql(&project.uri, "create extension dblink");
}

#[test]
fn an_owner_subscribes_and_the_api_deletes_any_database() {
    let platform = Platform::shared();
    let project = platform.project("subscriber");
    let dir = Stock::scratch("publisher-of-owner");
    let mut publisher = Stock::init(&dir.join("data"), &[]);
    std::fs::write(dir.join("data/postgresql.auto.conf"), "wal_level = logical\n").unwrap();
    std::fs::write(
        dir.join("data/pg_hba.conf"),
        "local all all trust\nhost all sender all scram-sha-256\nhost all all all trust\n",
    )
    .unwrap();
    let port = publisher.start_on_loopback();
    publisher.sql("create role sender superuser login password 'secret'; create table t as select 1 as id; create publication p for table t");
    let subscribe = |name: &str, role: &str| {
        format!(
            "create subscription {name} connection 'host=127.0.0.1 port={port} dbname=postgres user={role} password=secret' publication p"
        )
    };
    let databases = ["live", "disabled", "orphaned", "template", "prepared"];
    let [live, disabled, orphaned, template, prepared] = databases.map(|name| {
        platform.sql(&project.uri, &format!("create database {name}"));
        in_database(&project.uri, name)
    });
    for (uri, name) in [(&live, "live"), (&disabled, "disabled"), (&orphaned, "orphaned")] {
        platform.sql(uri, "create table t(id int)");
        platform.sql(uri, &subscribe(name, "sender"));
        wait_until("the table is copied", MINUTE, || {
            platform.sql(uri, "select srsubstate, id from pg_subscription_rel, t") == "r|1"
        });
        platform.sql(uri, &format!("alter subscription {name} {}", if name == "live" { "enable" } else { "disable" }));
    }
    is_refused(platform, &live, &subscribe("trusted", "postgres"), "password is required");
    platform.sql(&orphaned, "alter subscription orphaned connection 'host=127.0.0.1 port=1 password=x'");
    platform
        .sql(&template, "alter database template is_template true; alter database template set local_preload_libraries = 'none'");
    platform.sql(&prepared, "begin; create table t(); prepare transaction 'it''s open'");
    for name in databases {
        platform.must("DELETE", &format!("{}/databases/{name}", project.branch_path), &Value::Null);
    }
    assert_eq!(platform.sql(&project.uri, "select count(*) from pg_database"), "4");
    assert_eq!(publisher.sql("select slot_name from pg_replication_slots"), "orphaned");
    publisher.stop();
    platform.suspend(&project);
    std::fs::remove_dir_all(dir).unwrap();
}
