//! SQL that the control plane runs for a caller, and an endpoint's metrics.

use super::super::{MINUTE, state};
use super::*;
use ironpage_tests::wait_until;

#[test]
fn a_script_runs_as_the_projects_role_within_its_limits() {
    let platform = Platform::shared();
    let (project, caller) = (platform.project("scripts"), platform.caller(&platform.key));
    let (path, metrics) = (format!("{}/sql", project.branch_path), format!("{}/metrics", project.endpoint_path()));
    let run = |sql: &str| caller.must("POST", &path, json!({ "sql": sql }));
    platform.suspend(&project);
    assert_eq!((&platform.get(&metrics)["postgres"], state(platform, &project).as_str()), (&NONE, "suspended"));

    let answer = run("create table t as select generate_series(1, 1500) n; do $$begin raise notice 'hi'; end$$; \
        reset role; select session_user, null as nothing; table t");
    assert_eq!(answer["results"][0]["row_count"], 1500);
    assert_eq!(answer["results"][3], json!({ "columns": ["session_user", "nothing"], "rows": [["app", null]], "row_count": 1 }));
    assert_eq!(
        (answer["results"][4]["rows"].as_array().unwrap().len(), &answer["results"][4]["row_count"]),
        (1000, &json!(1500))
    );
    assert_eq!(answer["notices"], json!(["NOTICE: hi"]));
    assert!(platform.get(&metrics)["postgres"]["commits"].is_u64());

    assert_eq!(run("show client_connection_check_interval")["results"][0]["rows"][0][0], "500ms");
    let failed = run("delete from t; select nonsense");
    assert_eq!([&failed["error"]["code"], &failed["error"]["position"]], [&json!("42703"), &json!(23)]);
    assert!(text(&run("begin; delete from t")["notices"][0]).contains("rolled back"));
    for endless in
        ["copy t from stdin", "select repeat('x', 100000000)", "select generate_series(1, 1e9::int), repeat('x', 10000)"]
    {
        assert_eq!(run(endless)["error"]["code"], "08006", "{endless}");
    }
    let others = "select count(*) from pg_stat_activity where application_name = 'ironpage-console'";
    wait_until("the scripts have ended", MINUTE, || platform.sql(&project.uri, others) == "0");
    assert_eq!(platform.sql(&project.uri, "select count(*) from t"), "1500");

    caller.is_refused("POST", &path, json!({ "sql": "select", "role": "postgres", "password": "x" }), (422, "reserved"));
    platform.must("POST", &format!("{}/roles", project.branch_path), &json!({ "name": "own", "password": "chosen by me" }));
    caller.is_refused("POST", &path, json!({ "sql": "select", "role": "own" }), (422, "no password of role"));
    caller.is_refused(
        "POST",
        &path,
        json!({ "sql": "select", "role": "own", "password": "guess" }),
        (409, "authentication failed"),
    );
    caller.must("POST", &path, json!({ "sql": "select", "role": "own", "password": "chosen by me" }));
    platform.must("PATCH", &project.endpoint_path(), &json!({ "allowed_ips": ["10.0.0.0/8"] }));
    caller.is_refused("POST", &path, json!({ "sql": "select" }), (403, "allow list"));
}
