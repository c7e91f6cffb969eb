//! Neon's API (docs/guides/move-from-neon.md). `clients.rs` runs Neon's own tools against it.

use ironpage_tests::Platform;
use ironpage_tests::people::Caller;
use ironpage_tests::platform::text;
use serde_json::{Value, json};

const NONE: Value = Value::Null;

#[track_caller]
fn is_refused(caller: &Caller<'_>, line: &str, body: Value, (status, words): (u16, &str)) {
    let (method, path) = line.split_once(' ').unwrap();
    let (found, answer) = caller.call(method, path, body);
    assert!(found == status && text(&answer["message"]).contains(words), "{line}: {found} {answer}");
}

/// Returns the path of a new project, that of its branch, and its connection string.
fn project(caller: &Caller<'_>) -> [String; 3] {
    let made = caller.must("POST", "/api/v2/projects", json!({ "project": { "name": "shop" } }));
    let path = format!("/api/v2/projects/{}", text(&made["project"]["id"]));
    let branch = format!("{path}/branches/{}", text(&made["branch"]["id"]));
    [path, branch, text(&made["connection_uris"][0]["connection_uri"]).into()]
}

#[test]
fn it_has_the_same_keys_roles_and_audit_log() {
    let platform = Platform::shared();
    let organisation = platform.organisation("neon-roles");
    let [admin, developer, viewer] =
        ["admin", "developer", "viewer"].map(|role| platform.person(&organisation, &format!("{role}@neon.test"), role));
    let [path, main, uri] = project(&admin.key(&organisation, json!({ "name": "ci" })));
    let stranger = platform.person(&platform.organisation("neon-other"), "other@neon.test", "owner");
    let password = format!("{main}/roles/neondb_owner/reveal_password");
    for route in ["/api/v2/regions", "/api/v2/projects/shared", &path] {
        is_refused(&platform.caller(""), &format!("GET {route}"), NONE, (401, ""));
    }
    is_refused(&stranger, &format!("DELETE {main}"), NONE, (404, "no project"));
    is_refused(&viewer, &format!("GET {password}"), NONE, (403, "role developer"));
    is_refused(&viewer, &format!("GET {main}/schema?db_name=neondb"), NONE, (403, "role developer"));
    assert!(uri.contains(text(&developer.get(&password)["password"])));

    admin.must("PATCH", &main, json!({ "branch": { "protected": true } }));
    is_refused(&developer, &format!("GET {password}"), NONE, (403, "role admin"));
    let child = developer.must("POST", &format!("{path}/branches"), json!({ "endpoints": [{ "type": "read_write" }] }));
    assert!(!uri.contains(text(&child["connection_uris"][0]["connection_parameters"]["password"])));
    assert!(text(&developer.get(&format!("{main}/schema?db_name=neondb"))["sql"]).contains("database dump complete"));
    assert_eq!(viewer.get(&format!("{path}/branches/count"))["count"], 2);

    let log = admin.get(&format!("{organisation}/audit?project=shop"))["entries"].clone();
    let line = |it: &Value| format!("{} {} {}", text(&it["actor"]), text(&it["action"]), it["status"]);
    let lines = Vec::from_iter(log.as_array().unwrap().iter().map(line));
    for expected in ["key ci of admin@neon.test create_project 201", "viewer@neon.test get_connection 403"] {
        assert!(lines.iter().any(|line| line == expected), "{lines:?}");
    }
    assert_eq!(log[0]["address"], "127.0.0.1");
}

#[test]
fn it_refuses_unsupported_fields_by_name_and_changes_nothing() {
    let platform = Platform::shared();
    let caller = platform.person(&platform.organisation("neon-fields"), "fields@neon.test", "admin");
    let [path, main, _] = project(&caller);
    let (create, writer) = (format!("POST {path}/branches"), json!({ "type": "read_write" }));
    for (line, body, words) in [
        (&create, json!({ "branch": { "name": "b", "colour": 1 } }), "'branch.colour'"),
        (&create, json!({ "branch": { "name": 5 } }), "branch.name cannot be used"),
        (&create, json!({ "branch": { "archived": true } }), "branch.archived only as false"),
        (&create, json!({ "branch": { "parent_lsn": "" } }), "branch.parent_lsn is empty"),
        (&create, json!({ "annotation_value": { "ref": "x" } }), "'annotation_value.ref'"),
        (&create, json!({ "endpoints": [writer, writer] }), "at most one"),
        (&create, json!({ "endpoints": [{}] }), "needs endpoints[0].type"),
        (&create, json!({ "endpoints": [{ "type": "read_only", "settings": { "pg_settings": { "a": "b" } } }] }), "setting set"),
        (&create, json!({ "endpoints": [{ "type": "read_write", "autoscaling_limit_min_cu": -1 }] }), "min_cu must be from"),
        (&create, json!({ "endpoints": [{ "type": "read_only", "suspend_timeout_seconds": 400_000_000 }] }), "at most"),
        (&create, json!([1]), "no JSON object"),
        (&format!("PATCH {path}"), json!({ "project": { "name": "x", "settings": { "hipaa": true } } }), "hipaa"),
        (&format!("GET {path}/branches?include_deleted=true"), NONE, "include_deleted"),
        (&format!("GET {path}/branches?limit=0"), NONE, "limit"),
        (&format!("GET {path}/branches?cursor=x"), NONE, "cursor"),
        (&format!("GET {main}/schema?db_name=neondb&format=json"), NONE, "format only as sql"),
        (&format!("GET {main}/schema?db_name=neondb&lsn="), NONE, "lsn is empty"),
        (&format!("POST {main}/restore"), json!({ "source_branch_id": "" }), "needs source_branch_id"),
        (&format!("POST {main}/restore"), json!({ "source_branch_id": "main", "preserve_under_name": "" }), "name is empty"),
        (&format!("DELETE {main}?force=true"), NONE, "'force'"),
    ] {
        is_refused(&caller, line, body, (400, words));
    }
    is_refused(&caller, &format!("POST {path}/snapshots"), NONE, (404, "does not support 'POST /api/v2/projects/"));
    is_refused(&caller, &format!("PUT {path}"), NONE, (405, "does not support"));
    assert_eq!(caller.get(&format!("{path}/branches/count"))["count"], 1);
    assert_eq!(caller.get(&path)["project"]["name"], "shop");
}

#[test]
fn a_refused_deletion_names_the_real_obstacle() {
    let platform = Platform::shared();
    let caller = platform.person(&platform.organisation("neon-obstacles"), "obstacles@neon.test", "admin");
    let [path, main, _] = project(&caller);
    for what in ["databases/postgres", "roles/postgres", "roles/pg_monitor"] {
        is_refused(&caller, &format!("DELETE {main}/{what}"), NONE, (400, "is reserved, and cannot be deleted"));
    }
    let create = |branch| caller.must("POST", &format!("{path}/branches"), json!({ "branch": branch }))["branch"].clone();
    let dev = create(json!({ "name": "dev" }));
    let child = create(json!({ "name": "child", "parent_id": dev["id"] }));
    let [dev_path, child_path] = [&dev, &child].map(|branch| format!("{path}/branches/{}", text(&branch["id"])));
    let reset = json!({ "source_branch_id": dev["parent_id"], "preserve_under_name": "kept" });
    caller.must("POST", &format!("{dev_path}/restore"), reset);
    let words = "'child'. Delete them first. Only a recursive deletion also takes its backups and their branches: 'kept'";
    is_refused(&caller, &format!("DELETE {dev_path}"), NONE, (409, words));
    caller.must("DELETE", &child_path, NONE);
    caller.must("DELETE", &dev_path, NONE);
    assert_eq!(caller.get(&format!("{path}/branches/count"))["count"], 2);
}

#[test]
fn a_branch_with_only_a_replica_is_made_by_one_operation() {
    let platform = Platform::shared();
    let caller = platform.person(&platform.organisation("neon-replica"), "replica@neon.test", "admin");
    let [path, _, uri] = project(&caller);
    platform.sql(&uri, "create table t as select 7 as n");
    let made = caller.must("POST", &format!("{path}/branches"), json!({ "endpoints": [{ "type": "read_only" }] }));
    assert!(made["operations"][1].is_null() && made["endpoints"][0]["type"] == "read_only", "{made}");
    assert_eq!(platform.sql(text(&made["connection_uris"][0]["connection_uri"]), "select n, pg_is_in_recovery() from t"), "7|t");
}

#[test]
fn a_schema_has_the_tables_of_all_roles_but_no_passwords() {
    let platform = Platform::shared();
    let project = platform.project("neon-schema");
    platform.sql(
        &project.uri,
        "create role other; grant other to app; create schema private authorization other; \
         create extension postgres_fdw; create server s foreign data wrapper postgres_fdw; \
         create user mapping for app server s options (password 'hush'); set role other; create table private.t(id int)",
    );
    platform.suspend(&project);
    let schema = platform.get(&format!("{}/schema", project.branch_path));
    assert!(text(&schema["sql"]).contains("CREATE TABLE private.t") && !text(&schema["sql"]).contains("hush"), "{schema}");
    assert_eq!(platform.get(&format!("{}/schema?database=app", project.branch_path)), schema);
    assert_eq!(platform.call("GET", &format!("{}/schema?database=postgres", project.branch_path), &NONE).0, 404);
}

#[test]
fn a_projects_allow_list_applies_to_its_existing_and_its_new_endpoints() {
    let platform = Platform::shared();
    let caller = platform.person(&platform.organisation("neon-allow"), "allow@neon.test", "admin");
    let [path, _, old] = project(&caller);
    let allow =
        |ips: &[&str]| caller.must("PATCH", &path, json!({ "project": { "settings": { "allowed_ips": { "ips": ips } } } }));
    allow(&["203.0.113.7"]);
    let branch = caller.must("POST", &format!("{path}/branches"), json!({ "endpoints": [{ "type": "read_write" }] }));
    let both = [&old, text(&branch["connection_uris"][0]["connection_uri"])];
    assert!(both.iter().all(|uri| platform.try_sql(uri, "select").is_err()));
    allow(&["127.0.0.0/8"]);
    assert_eq!(both.map(|uri| platform.sql(uri, "select 1")), ["1", "1"]);
}
