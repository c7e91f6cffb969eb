//! Settings of Postgres that an endpoint overrides, or adds to.

use ironpage_tests::{Cluster, wait_until};
use std::time::Duration;

#[test]
fn no_setting_is_ignored_silently_and_a_reload_reports_only_real_changes() {
    let cluster = Cluster::up("endpoint-settings");
    for name in ["logging_collector", "full_page_writes", "fsync", "dynamic_library_path"] {
        let refused = cluster.try_sql(&format!("alter system set {name} = 'on'")).unwrap_err();
        assert!(refused.contains(&format!("\"{name}\" cannot be changed")), "{refused}");
        cluster.sql(&format!("alter system reset {name}"));
    }
    cluster.sql("alter system set fsync = false");
    let output = cluster.client("psql", "main").args(["-c", "alter system set port = 1"]).output().unwrap();
    assert!(output.status.success() && String::from_utf8_lossy(&output.stderr).contains("has no effect"), "{output:?}");
    cluster.sql("alter system reset port");

    // A stock server with 8 worker processes has 7 for a query, beside the launcher of subscription workers.
    cluster.sql("create table t with (parallel_workers = 8) as select generate_series(1, 1000) i");
    let parallel = "set max_parallel_workers_per_gather = 8; set parallel_setup_cost = 0; set parallel_tuple_cost = 0; \
                    explain analyze select count(*) from t";
    let launches = |count: u32| {
        let line = format!("Workers Launched: {count}");
        wait_until(&line, Duration::from_secs(20), || cluster.sql(parallel).contains(&line));
    };
    launches(7);
    cluster.sql("alter system set shared_preload_libraries = pg_stat_statements, auto_explain");
    cluster.set_and_restart(&[("max_worker_processes", "5")]);
    launches(4);

    let pending_after_reload = |work_mem: &str| {
        cluster.sql(&format!("alter system set work_mem = '{work_mem}'"));
        cluster.sql("select pg_reload_conf()");
        wait_until("the reload", Duration::from_secs(60), || cluster.sql("show work_mem") == work_mem);
        cluster.sql("select string_agg(name, ' ' order by name) from pg_settings where pending_restart")
    };
    assert_eq!(pending_after_reload("5MB"), "");
    let log = std::fs::read_to_string(cluster.dir.join("logs/postgres-main.log")).unwrap();
    assert!(!log.contains("contains errors"), "{log}");
    cluster.sql("alter system set shared_preload_libraries = pg_stat_statements");
    cluster.sql("alter system set max_worker_processes = 8");
    assert_eq!(pending_after_reload("6MB"), "max_worker_processes shared_preload_libraries");
}
