//! The CPU and memory of endpoints.

use super::MINUTE;
use ironpage_tests::{Outcome, Platform, Project, skip_without_root, wait_until};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const SETTINGS: &str = "select string_agg(current_setting(name), ' ') from unnest(array['shared_buffers', 'effective_cache_size', \
    'maintenance_work_mem', 'work_mem']) name";

fn resize(platform: &Platform, project: &Project, settings: Value) {
    platform.must("PATCH", &project.endpoint_path(), &settings);
}

/// How much CPU time the process has had.
fn cpu_time(pid: &str) -> Duration {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let ticks = text.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap());
    Duration::from_millis(ticks.sum::<u64>() * 10)
}

#[test]
fn an_endpoint_grows_with_its_load_up_to_its_size_without_a_restart() {
    let platform = Platform::shared();
    let size = json!({ "min_cpu": 0.5, "max_cpu": 0.5, "min_memory_mib": 256, "max_memory_mib": 1024 });
    let project = platform.project_from(&json!({ "name": "sized", "endpoint_defaults": size }));
    assert_eq!(platform.sql(&project.uri, SETTINGS), "64MB 768MB 64MB 4MB");
    if !skip_without_root() {
        grows(platform, &project);
    }
    resize(platform, &project, json!({ "min_cpu": 1, "min_memory_mib": 1024, "max_memory_mib": 4096 }));
    assert_eq!(platform.sql(&project.uri, SETTINGS), "64MB 768MB 64MB 4MB");
    platform.suspend(&project);
    assert_eq!(platform.sql(&project.uri, SETTINGS), "256MB 3GB 256MB 16MB");
    platform.suspend(&project);
}

fn grows(platform: &Platform, project: &Project) {
    let present = |name: &str| platform.get(&project.endpoint_path())[name].as_f64().unwrap_or_default();
    let mut session = platform.session(&project.uri);
    let mut ask = |sql: &str| {
        session.send(sql);
        let answer = session.answer(MINUTE);
        let Outcome::Success(rows) = answer else { panic!("{sql}: {answer:?}") };
        rows
    };
    assert_eq!(present("memory_mib"), 256.0);
    // A setting keeps its value in the session's memory.
    let pid = ask("select pg_backend_pid() where length(set_config('my.ballast', repeat('x', 150 << 20), false)) > 0");
    wait_until("the memory has grown", MINUTE, || present("memory_mib") > 256.0);

    resize(platform, project, json!({ "min_cpu": 0.1, "max_cpu": 0.1 }));
    wait_until("the new limit applies", MINUTE, || present("cpu") == 0.1);
    session.send("do $$ begin loop end loop; end $$");
    let (began, before) = (Instant::now(), cpu_time(&pid));
    std::thread::sleep(Duration::from_secs(2));
    let share = (cpu_time(&pid) - before).as_secs_f64() / began.elapsed().as_secs_f64();
    assert!(share > 0.0 && share < 0.15, "{share}");
    resize(platform, project, json!({ "max_cpu": 0.35 }));
    wait_until("the CPU has grown", MINUTE, || present("cpu") == 0.35);
    assert_eq!(session.answer(Duration::ZERO), Outcome::Waiting, "the query has run all the time");
    platform.sql(&project.uri, &format!("select pg_terminate_backend({pid})"));
}

#[test]
fn an_endpoint_that_passes_its_memory_is_restarted_and_keeps_its_commits() {
    if skip_without_root() {
        return;
    }
    let platform = Platform::shared();
    let project = platform.project_from(&json!({ "name": "greedy", "endpoint_defaults": { "max_memory_mib": 256 } }));
    platform.sql(&project.uri, "create table t as select 1");
    let error = platform.try_sql(&project.uri, "select length(repeat('x', 900 << 20))").unwrap_err();
    assert!(error.contains("connection"), "{error}");
    assert_eq!(platform.sql(&project.uri, "select * from t"), "1");
    let warnings = || platform.get(&project.endpoint_path())["warnings"].to_string();
    wait_until("the endpoint says why", MINUTE, || warnings().contains("needed more than its 256 MiB"));
    platform.suspend(&project);
}

#[test]
fn no_endpoint_is_larger_than_its_organisation_allows() {
    let platform = Platform::shared();
    let (organisation, administrator) = (platform.organisation("largest"), platform.caller(&platform.key));
    let defaults = json!({ "min_memory_mib": 2048, "max_memory_mib": 4096, "max_cpu": 4 });
    let project = platform.project_from(&json!({ "name": "large", "organisation": "largest", "endpoint_defaults": defaults }));
    let buffers = || {
        platform.suspend(&project);
        platform.sql(&project.uri, "select setting from pg_settings where name = 'shared_buffers'").parse::<u32>().unwrap()
    };
    let size = |project: &ironpage_tests::Project| {
        let settings = &platform.get(&project.endpoint_path())["settings"];
        json!([settings["max_cpu"], settings["min_memory_mib"], settings["max_memory_mib"]])
    };
    let (quotas, large) = (format!("{organisation}/quotas"), buffers());

    administrator.must("PATCH", &quotas, json!({ "max_cpu": 1.5, "max_memory_mib": 512 }));
    assert!(buffers() < large);
    assert_eq!(platform.get(&format!("{}/quotas", project.path))["max_cpu"], 1.5);
    let branch = platform.branch(&project, &json!({ "name": "new" }));
    assert_eq!([size(&project), size(&branch)], [json!([1.5, 512, 512]), json!([1.5, 512, 512])]);
    for (method, path, body) in [
        ("PATCH", project.endpoint_path(), json!({ "max_cpu": 2 })),
        ("PATCH", project.path.clone(), json!({ "endpoint_defaults": { "min_memory_mib": 513 } })),
        ("POST", format!("{}/branches", project.path), json!({ "name": "big", "endpoint": { "min_cpu": 2 } })),
        ("POST", format!("{}/endpoints", project.branch_path), json!({ "kind": "read_only", "settings": { "max_cpu": 2 } })),
        ("POST", "/v1/projects".into(), json!({ "name": "big", "organisation": "largest", "endpoint_defaults": defaults })),
    ] {
        administrator.is_refused(method, &path, body, (409, "at most"));
    }
    administrator.is_refused(
        "PATCH",
        &format!("{}/quotas", project.path),
        json!({ "max_cpu": 9 }),
        (422, "only an organisation"),
    );

    administrator.must("PATCH", &quotas, json!({ "max_cpu": null, "max_memory_mib": null }));
    assert_eq!((size(&project), buffers()), (json!([4.0, 2048, 4096]), large));
}
