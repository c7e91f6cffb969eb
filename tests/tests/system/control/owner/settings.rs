//! Settings of Postgres and preloaded libraries, through the API.

use super::super::MINUTE;
use super::change_settings;
use ironpage_tests::{Platform, Project, wait_until};
use serde_json::{Value, json};

fn listed(platform: &Platform, project: &Project) -> Value {
    platform.get(&format!("{}/settings", project.branch_path))
}

#[test]
fn settings_apply_at_once_or_after_a_restart_and_a_new_branch_has_them() {
    let platform = Platform::shared();
    let project = platform.project("settings");
    let change = |set: &[(&str, &str)], reset: &[&str]| {
        let (status, answer) = change_settings(platform, &project, set, reset);
        assert_eq!(status, 200, "{answer}");
    };
    let shows = |project: &Project, name: &str, value: &str| {
        wait_until(&format!("{name} is {value}"), MINUTE, || platform.sql(&project.uri, &format!("show {name}")) == value);
    };
    let by_size = platform.sql(&project.uri, "show work_mem");
    change(&[("work_mem", "77MB"), ("TimeZone", "Japan")], &[]);
    let child = platform.branch(&project, &json!({ "name": "child" }));
    assert_eq!(
        platform.sql(&child.uri, "select current_setting('timezone'), current_setting('work_mem')"),
        format!("Japan|{by_size}")
    );
    shows(&project, "work_mem", "77MB");
    let settings = json!([{ "name": "timezone", "value": "Japan" }, { "name": "work_mem", "value": "77MB" }]);
    assert_eq!(listed(platform, &project), json!({ "settings": settings, "pending_restart": [] }));

    let libraries = [("shared_preload_libraries", "auto_explain"), ("auto_explain.log_min_duration", "1min")];
    change(&[&libraries[..], &[("max_locks_per_transaction", "200")]].concat(), &[]);
    let both = json!(["max_locks_per_transaction", "shared_preload_libraries"]);
    assert_eq!(listed(platform, &project)["pending_restart"], both);
    platform.suspend(&project);
    assert_eq!(listed(platform, &project)["pending_restart"], json!([]));
    let query = "select string_agg(setting, ' ' order by name) from pg_settings \
        where name in ('auto_explain.log_min_duration', 'max_locks_per_transaction', 'work_mem')";
    assert_eq!(platform.sql(&project.uri, query), "60000 200 78848");

    change(
        &[],
        &["shared_preload_libraries", "auto_explain.log_min_duration", "max_locks_per_transaction", "work_mem", "timezone"],
    );
    shows(&project, "work_mem", &by_size);
    assert_eq!(listed(platform, &project), json!({ "settings": [], "pending_restart": both }));
    [project, child].iter().for_each(|project| platform.suspend(project));
}

#[test]
fn no_allowed_setting_locks_the_api_out() {
    let platform = Platform::shared();
    let project = platform.project("harsh settings");
    let timeouts = ["statement_timeout", "lock_timeout", "idle_session_timeout", "idle_in_transaction_session_timeout"];
    let harsh = [&timeouts.map(|name| (name, "1ms"))[..], &[("work_mem", "64kB"), ("temp_file_limit", "0")]].concat();
    assert_eq!(change_settings(platform, &project, &harsh, &[]).0, 200);
    platform.suspend(&project);
    assert_eq!(listed(platform, &project)["settings"].as_array().unwrap().len(), harsh.len());
    let names: Vec<_> = harsh.iter().map(|(name, _)| *name).collect();
    assert_eq!(change_settings(platform, &project, &[], &names).0, 200);
    assert_eq!(listed(platform, &project)["settings"], json!([]));
    platform.suspend(&project);
}

#[test]
fn a_refused_setting_names_the_reason_and_leaves_all_others_unchanged() {
    let platform = Platform::shared();
    let project = platform.project("refused settings");
    assert_eq!(change_settings(platform, &project, &[("cpu_tuple_cost", "0.5")], &[]).0, 200);
    let before = listed(platform, &project);
    for (name, value, words) in [
        ("work_mem", "much", "invalid value"),
        ("log_statement", "some", "Available values"),
        ("work_mem", "1'; alter role app superuser; --", "invalid value"),
        ("enable_magic", "on", "has no setting"),
        ("search_path", "public", "ALTER DATABASE"),
        ("session_preload_libraries", "adminpack", "cannot choose"),
        ("cron.host", "elsewhere", "cannot choose"),
        ("shared_buffers", "1TB", "endpoint set"),
        ("max_locks_per_transaction", "99999999", "up to 1024"),
        ("shared_preload_libraries", "auto_explain, /tmp/mine", "not on this server's list"),
        ("shared_preload_libraries", "dblink", "CREATE EXTENSION is enough"),
        ("auto_explain.log_min_duration", "0", "no effect unless"),
        ("BYTEA_OUTPUT", "hex", "twice"),
    ] {
        let (status, answer) =
            change_settings(platform, &project, &[("bytea_output", "escape"), (name, value)], &["cpu_tuple_cost"]);
        assert!(status == 422 && answer.to_string().contains(words), "{name} = {value}: {status} {answer}");
        assert_eq!(listed(platform, &project), before, "{name} = {value}");
    }
    platform.suspend(&project);
}
