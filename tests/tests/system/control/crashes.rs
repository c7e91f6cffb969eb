//! Kills the control plane at its fault points, before and after each change that an operation makes.

use super::MINUTE;
use ironpage_tests::platform::text;
use ironpage_tests::{Platform, Project, eventually, skip_without_root};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::{Child, Command};

const NONE: Value = Value::Null;

/// A request, and a way to see its effect.
struct Case<'a> {
    method: &'static str,
    path: String,
    body: Value,
    /// Whether the effect is there. Panics if only a part of it is.
    has_happened: Box<dyn Fn() -> bool + 'a>,
}

fn case<'a>(method: &'static str, path: &str, body: Value, has_happened: impl Fn() -> bool + 'a) -> Case<'a> {
    Case { method, path: path.into(), body, has_happened: Box::new(has_happened) }
}

/// The short form's points: after the role is created, in the middle of an undo, and after the storage has switched.
const SHORT: [(&str, u64); 4] = [("create_project", 18), ("failing_branch", 20), ("reset_branch", 22), ("restore_branch", 16)];
const KINDS: [&str; 25] = [
    "create_project",
    "create_branch",
    "masked_branch",
    "failing_branch",
    "reset_branch",
    "restore_branch",
    "delete_branch",
    "update_project",
    "delete_project",
    "undelete_project",
    "purge_project",
    "delete_protected_branch",
    "undelete_branch",
    "update_branch",
    "create_endpoint",
    "update_endpoint",
    "delete_endpoint",
    "start_endpoint",
    "stop_endpoint",
    "create_role",
    "update_role",
    "delete_role",
    "create_database",
    "update_database",
    "delete_database",
];

#[test]
fn after_a_kill_at_any_step_an_object_is_whole_or_absent() {
    let platform = Platform::up("control-crashes", &[]);
    let process = platform.cluster.process("control", "control");
    let mut plane = Plane { platform: &platform, command: platform.cluster.command_of(&process), child: None };
    platform.cluster.kill(&process);
    plane.restart(None);
    let main = platform.project("base");
    platform.sql(&main.uri, "create table t as select 'parent' as v");
    // For example, IRONPAGE_KINDS=create_role,delete_role.
    let only = std::env::var("IRONPAGE_KINDS").ok();
    // Even points lie after a change, and odd ones before the next, which mostly leaves the same state. So the even ones come first.
    let all = [2, 1].into_iter().flat_map(|first| KINDS.map(|kind| (kind, first))).collect();
    for (kind, first) in crate::amount(SHORT.to_vec(), all) {
        // Only a superuser can make a branch fail that late.
        if (kind == "failing_branch" && skip_without_root()) || only.as_ref().is_some_and(|only| !only.contains(kind)) {
            continue;
        }
        let points = (first..).step_by(2).take(crate::amount(1, usize::MAX));
        let kills = points.take_while(|point| try_point(&mut plane, &main, kind, *point)).count();
        println!("{kind}: killed at {kills} points from {first} on");
        assert!(kills > 0, "{kind} passed no fault point: this test needs a build with debug assertions");
    }
}

/// Returns false if the operation has fewer fault points.
fn try_point(plane: &mut Plane<'_>, main: &Project, kind: &str, point: u64) -> bool {
    let (platform, name) = (plane.platform, format!("{kind}_{point}"));
    let case = prepare(platform, main, kind, &name);
    let send = || platform.call_with(case.method, &case.path, &[("Idempotency-Key", &name)], &case.body);
    let newest = || platform.get("/v1/operations?limit=1")["operations"][0].clone();
    let (before, fails) = (newest(), kind == "failing_branch");

    plane.restart(Some(point));
    let (status, _) = send();
    let was_killed = eventually("the process or its operation ends", MINUTE, || {
        let (status, page) = platform.call("GET", "/v1/operations?limit=1", &NONE);
        let has_ended = status == 200 && page["operations"][0]["finished_at"].is_string();
        (plane.has_died() || has_ended).then(|| plane.has_died())
    });
    plane.restart(None);
    let after = eventually("the operation ends", MINUTE, || Some(newest()).filter(|it| it["finished_at"].is_string()));
    let was_accepted = after["id"] != before["id"];
    assert!(was_accepted || status == 0, "{name}: the answer {status} was lost");
    if was_accepted {
        assert_eq!(after["state"], if fails { "failed" } else { "succeeded" }, "{name}: {after}");
    }
    assert_eq!((case.has_happened)(), was_accepted && !fails, "{name}: {after}");
    compare(platform, main, &name);

    // The client repeats its request.
    let (before, (_, answer)) = (newest(), send());
    let last = eventually("the operation ends", MINUTE, || Some(newest()).filter(|it| it["finished_at"].is_string()));
    assert_eq!(last["id"] == before["id"], was_accepted, "{name}: {answer}");
    assert!(fails || !was_accepted || answer["operation"] == after, "{name}: {answer}");
    assert_eq!((case.has_happened)(), !fails, "{name}: {answer}");
    clean_up(platform, main);
    compare(platform, main, &name);
    was_killed
}

fn prepare<'a>(platform: &'a Platform, main: &'a Project, kind: &str, name: &'a str) -> Case<'a> {
    let exists = move |path: &str| match platform.call("GET", path, &NONE) {
        (200, _) => true,
        (404, _) => false,
        other => panic!("{path}: {other:?}"),
    };
    let query = move |branch: &str, choice: &str, sql: &str| {
        platform.sql(text(&platform.get(&format!("{branch}/connection?{choice}"))["uri"]), sql)
    };
    let (project, branches) = (format!("/v1/projects/{name}"), format!("{}/branches", main.path));
    let branch = format!("{branches}/{name}");
    let [roles, databases] = ["roles", "databases"].map(|list| format!("{}/{list}", main.branch_path));
    let (role, database, named) = (format!("{roles}/{name}"), format!("{databases}/{name}"), json!({ "name": name }));
    let quick_branch = || platform.branch(main, &json!({ "name": name, "keep_passwords": true }));
    let is_deleted = move |it: &Project, above: &str, list: &str| {
        let is_listed = platform.get(&format!("{above}/deleted-{list}"))[list][0]["name"] == name;
        assert_eq!([exists(&it.branch_path), platform.try_sql(&it.uri, "select").is_ok()], [!is_listed; 2]);
        is_listed
    };
    let state = move || platform.get(&main.endpoint_path())["state"].clone();
    match kind {
        "create_project" => case("POST", "/v1/projects", named, move || {
            exists(&project) && query(&format!("{project}/branches/main"), "", "create temp table t(); select 1") == "1"
        }),
        "update_project" => {
            let seconds = platform.get(&main.path)["history_seconds"].as_u64().unwrap() + 1;
            case("PATCH", &main.path, json!({ "history_seconds": seconds }), move || {
                platform.get(&main.path)["history_seconds"] == seconds
            })
        }
        "delete_project" => {
            let doomed = platform.project(name);
            platform.branch(&doomed, &json!({ "name": "child", "keep_passwords": true }));
            case("DELETE", &project.clone(), NONE, move || is_deleted(&doomed, "/v1", "projects"))
        }
        "undelete_project" | "purge_project" => {
            let doomed = platform.project(name);
            platform.must("DELETE", &project, &NONE);
            let path = format!("/v1/deleted-projects/{name}");
            match kind {
                "undelete_project" => case("POST", &(path + "/undelete"), NONE, move || !is_deleted(&doomed, "/v1", "projects")),
                _ => case("DELETE", &path, NONE, move || platform.get("/v1/deleted-projects")["projects"] == json!([])),
            }
        }
        "delete_protected_branch" | "undelete_branch" => {
            let own = platform.branch(main, &json!({ "name": name, "keep_passwords": true, "protected": true }));
            platform.must("PATCH", &branch, &json!({ "protected": false }));
            if kind == "undelete_branch" {
                platform.must("DELETE", &branch, &NONE);
                let path = format!("{}/deleted-branches/{name}/undelete", main.path);
                return case("POST", &path, NONE, move || !is_deleted(&own, &main.path, "branches"));
            }
            let child = platform.branch(main, &json!({ "name": "child", "parent": name, "keep_passwords": true }));
            case("DELETE", &format!("{branch}?recursive=true"), NONE, move || {
                assert_eq!(exists(&child.branch_path), exists(&branch));
                is_deleted(&own, &main.path, "branches")
            })
        }
        "create_branch" => case("POST", &branches, named, move || exists(&branch) && query(&branch, "", "table t") == "parent"),
        "masked_branch" => {
            platform.sql(&platform.project(name).uri, "create table t as select 'secret' as v");
            let rules = json!({ "set": [{ "target": { "table": "t", "column": "v" }, "mask": "value", "value": "masked" }] });
            platform.call("PATCH", &format!("{project}/branches/main/masking-rules"), &rules);
            let (branches, branch) = (format!("{project}/branches"), format!("{project}/branches/{name}"));
            case("POST", &branches, named, move || exists(&branch) && query(&branch, "", "table t") == "masked")
        }
        "failing_branch" => {
            // The control plane cannot set the new branch's passwords, which is its last step.
            let parent = platform.project_from(&json!({ "name": name, "superuser": true }));
            platform.sql(&parent.uri, "alter database postgres allow_connections false");
            case("POST", &format!("{project}/branches"), named, move || exists(&format!("{project}/branches/{name}")))
        }
        "update_branch" => {
            quick_branch();
            case("PATCH", &branch.clone(), json!({ "name": "renamed" }), move || !exists(&branch))
        }
        "delete_branch" => {
            quick_branch();
            let child = platform.branch(main, &json!({ "name": "child", "parent": name }));
            case("DELETE", &format!("{branch}?recursive=true"), NONE, move || {
                assert_eq!(platform.try_sql(&child.uri, "select").is_ok(), exists(&branch));
                !exists(&child.branch_path)
            })
        }
        "reset_branch" => {
            let own = platform.branch(main, &named);
            platform.sql(&own.uri, "update t set v = 'own'");
            let child = platform.branch(main, &json!({ "name": "child", "parent": name, "keep_passwords": true }));
            case("POST", &format!("{branch}/reset"), json!({ "recursive": true }), move || {
                let is_reset = platform.sql(&own.uri, "table t") == "parent";
                assert_eq!(exists(&child.branch_path), !is_reset);
                is_reset
            })
        }
        "restore_branch" => {
            let own = platform.branch(main, &named);
            platform.sql(&own.uri, "update t set v = 'own'");
            let start = platform.get(&branch)["storage"]["start_lsn"].clone();
            case("POST", &format!("{branch}/restore"), json!({ "at_lsn": start, "backup_name": "backup" }), move || {
                let (is_restored, backup) = (platform.sql(&own.uri, "table t") == "parent", format!("{branches}/backup"));
                assert_eq!(exists(&backup), is_restored);
                if is_restored {
                    platform.call("POST", &format!("{backup}/endpoints?wait=true"), &NONE);
                    assert_eq!(query(&backup, "", "table t"), "own");
                }
                is_restored
            })
        }
        "create_endpoint" => {
            platform.must("POST", &branches, &json!({ "name": name, "no_endpoint": true }));
            case("POST", &format!("{branch}/endpoints"), NONE, move || {
                platform.get(&branch)["endpoint_id"].is_string() && query(&branch, "", "table t") == "parent"
            })
        }
        "update_endpoint" => {
            let own = quick_branch();
            case("PATCH", &own.endpoint_path(), json!({ "allowed_ips": ["192.0.2.1"] }), move || {
                platform.try_sql(&own.uri, "select").is_err()
            })
        }
        "delete_endpoint" => {
            let own = quick_branch();
            case("DELETE", &own.endpoint_path(), NONE, move || {
                assert_eq!(platform.try_sql(&own.uri, "select").is_ok(), exists(&own.endpoint_path()));
                !exists(&own.endpoint_path())
            })
        }
        "start_endpoint" => {
            platform.suspend(main);
            case("POST", &format!("{}/start", main.endpoint_path()), NONE, move || state() == "running")
        }
        "stop_endpoint" => {
            platform.sql(&main.uri, "select");
            case("POST", &format!("{}/stop", main.endpoint_path()), NONE, move || state() == "suspended")
        }
        "create_role" => case("POST", &roles, named, move || {
            exists(&role) && query(&main.branch_path, &format!("role={name}"), "select current_user") == name
        }),
        "update_role" => {
            let old = platform.must("POST", &roles, &named)["password"].clone();
            case("PATCH", &role, json!({ "reset_password": true }), move || {
                query(&main.branch_path, &format!("role={name}"), "select");
                platform.get(&format!("{}/connection?role={name}", main.branch_path))["password"] != old
            })
        }
        "delete_role" => {
            platform.must("POST", &roles, &named);
            case("DELETE", &role.clone(), NONE, move || !exists(&role))
        }
        "create_database" => case("POST", &databases, named, move || {
            exists(&database) && query(&main.branch_path, &format!("database={name}"), "select current_database()") == name
        }),
        "update_database" => {
            platform.must("POST", &roles, &named);
            platform.must("POST", &databases, &json!({ "name": "old" }));
            case("PATCH", &format!("{databases}/old"), json!({ "name": name, "owner": name }), move || {
                let (path, owner) =
                    if exists(&database) { (database.clone(), name) } else { (format!("{databases}/old"), "app") };
                assert_eq!(platform.get(&path)["owner"], owner);
                owner == name
            })
        }
        "delete_database" => {
            platform.must("POST", &databases, &named);
            case("DELETE", &database.clone(), NONE, move || !exists(&database))
        }
        _ => panic!("there is no case {kind}"),
    }
}

/// Asks the checker, and compares the API's objects with the storage and the agent's files independently of it.
fn compare(platform: &Platform, main: &Project, name: &str) {
    assert_eq!(platform.get("/v1/check"), json!({ "differences": [], "skipped_projects": [] }), "{name}");
    // The lists below would lack what is kept for an undelete. The caller's next request may still need it, so it is not purged.
    if !deleted_paths(platform, main).is_empty() {
        return;
    }
    let cluster = &platform.cluster;
    let set = |list: &Value, field: &str| -> BTreeSet<String> {
        let present = list.as_array().unwrap().iter().filter(|item| item["state"] != "deleting" || field == "id");
        present.map(|item| text(&item[field]).to_string()).collect()
    };
    let projects = platform.get("/v1/projects")["projects"].clone();
    let own = BTreeSet::from(["main".to_string(), "control".to_string()]);
    assert_eq!(set(&cluster.json(&["tenant", "list"]), "name"), &set(&projects, "id") | &own, "{name}");
    let mut endpoints = BTreeSet::from(["control".to_string()]);
    for project in projects.as_array().unwrap() {
        let id = text(&project["id"]);
        let branches = platform.get(&format!("/v1/projects/{id}/branches"))["branches"].clone();
        assert!(project["state"] == "ready" && set(&branches, "state") == ["ready".to_string()].into(), "{name}: {branches}");
        let mut wanted = set(&branches, "id");
        wanted.remove(text(&project["default_branch_id"]));
        wanted.insert("main".into());
        assert_eq!(set(&cluster.json(&["--tenant", id, "branch", "list"]), "name"), wanted, "{name}");
        endpoints.extend(set(&platform.get(&format!("/v1/projects/{id}/endpoints"))["endpoints"], "id"));
    }
    let files = std::fs::read_dir(cluster.dir.join("control/endpoints")).unwrap().flatten();
    let defined = files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_string()));
    assert_eq!(defined.collect::<BTreeSet<_>>(), endpoints, "{name}");
}

fn clean_up(platform: &Platform, main: &Project) {
    let lists = [("/v1", "projects", "base"), (&main.path, "branches", "main"), (&main.branch_path, "databases", "app")];
    for (path, list, kept) in lists {
        for item in platform.get(&format!("{path}/{list}"))[list].as_array().unwrap().iter().rev() {
            let path = format!("{path}/{list}/{}", text(&item["name"]));
            if item["protected"] == true {
                platform.must("PATCH", &path, &json!({ "protected": false }));
            }
            if item["name"] != kept {
                platform.must("DELETE", &path, &NONE);
            }
        }
    }
    deleted_paths(platform, main).iter().for_each(|path| drop(platform.must("DELETE", path, &NONE)));
}

fn deleted_paths(platform: &Platform, main: &Project) -> Vec<String> {
    let paths = |(above, list): (&str, &str)| {
        let path = format!("{above}/deleted-{list}");
        Vec::from_iter(platform.get(&path)[list].as_array().unwrap().iter().map(|item| format!("{path}/{}", text(&item["id"]))))
    };
    [("/v1", "projects"), (&main.path, "branches")].into_iter().flat_map(paths).collect()
}

/// The control plane's process, which is killed when this is dropped.
struct Plane<'a> {
    platform: &'a Platform,
    command: Command,
    child: Option<Child>,
}

impl Plane<'_> {
    fn restart(&mut self, point: Option<u64>) {
        self.kill();
        self.child = Some(self.command.env("IRONPAGE_FAULT", point.unwrap_or(0).to_string()).spawn().unwrap());
        self.platform.wait_healthy();
    }

    fn has_died(&mut self) -> bool {
        self.child.as_mut().unwrap().try_wait().unwrap().is_some()
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = (child.kill(), child.wait());
        }
    }
}

impl Drop for Plane<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}
