//! The control plane while its database, the agent or the pageserver is down, and when they disagree with its tables.

use super::*;
use crate::durability::children;
use ironpage_tests::{Cluster, signal, wait_until};

fn wait_refused(platform: &Platform, why: &str) {
    wait_until(&format!("the API says: {why}"), MINUTE, || {
        let answer = platform.request("GET", "/v1/health", &[], "");
        answer.status == 503 && answer.body.contains(why) && answer.head.contains("retry-after")
    });
}

/// The tables are in endpoint main, which the control plane reaches over TLS like any server outside the cluster.
#[test]
fn the_control_plane_outlasts_outages_and_refuses_tables_that_are_not_its_own() {
    let cluster = Cluster::prepare("api-outages");
    let port = cluster.port_base.to_string();
    cluster.must(&["up", "--detach", "--no-restart", "--tls", "--port-base", &port]);
    let (listen, file) = (format!("127.0.0.1:{port}"), cluster.dir.join("given"));
    std::fs::write(&file, "hostssl plane plane 127.0.0.1/32 scram-sha-256\n").unwrap();
    let rules = file.to_str().unwrap();
    cluster.must(&["endpoint", "set", "main", "--listen", &listen, "--host", "localhost", "--hba", rules, "--restart"]);
    cluster.sql("create role plane login password 'p@ss'");
    cluster.sql("create database plane owner plane");
    let authority = cluster.dir.join("services/control/ca.crt");
    let url = format!("postgresql://plane:p%40ss@localhost:{port}/plane?sslmode=verify-full&sslrootcert={}", authority.display());
    std::fs::write(&file, url).unwrap();
    let platform = &Platform::on(cluster, &["--control-database", file.to_str().unwrap()]);
    std::fs::remove_file(file).unwrap();
    let cluster = &platform.cluster;
    let main = platform.project("shop");
    let tenant = main.path.rsplit('/').next().unwrap();
    assert_eq!(
        cluster.sql("select bool_and(ssl) from pg_stat_ssl join pg_stat_activity using (pid) where usename = 'plane'"),
        "t"
    );

    let sql = |sql: &str| cluster.try_sql_in("plane", &format!("set search_path = ironpage_control; {sql}")).unwrap();
    let disconnect = "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'plane'";
    let mut rival = cluster.session();
    rival.must("\\connect plane\nselect 1");
    rival.must(&format!("alter role plane nologin; {disconnect}; select pg_advisory_lock(x'69726f6e70616765'::bigint)"));
    wait_refused(platform, "not permitted to log in");
    assert_eq!(platform.call("GET", "/v1/projects", &NONE).0, 503);
    sql("alter role plane login; update about set version = version + 1");
    wait_refused(platform, "another control plane");
    drop(rival);
    wait_refused(platform, "Install the newer release");
    sql("update about set version = version - 1, cluster = reverse(cluster)");
    wait_refused(platform, "another cluster");
    sql("update about set cluster = reverse(cluster); update operations set finished_at = now() - interval '8 days'");
    platform.wait_healthy();
    wait_until("old operations are pruned", MINUTE, || platform.get("/v1/operations")["operations"] == json!([]));

    // An operation waits for the agent, says why, and ends when the agent is back.
    cluster.kill(&cluster.process("agent", "agent"));
    let (status, made) = platform.call("POST", &format!("{}/branches", main.path), &json!({ "name": "dev" }));
    assert_eq!(status, 202, "{made}");
    let operation = format!("/v1/operations/{}", text(&made["operation"]["id"]));
    let waiting = eventually("the step is retried", MINUTE, || Some(platform.get(&operation)).filter(|it| it["retries"] != 0));
    assert!(text(&waiting["error"]["message"]).contains("agent") && waiting["state"] == "running", "{waiting}");
    assert_eq!(platform.get(&main.endpoint_path())["state"], "unknown");
    platform.start();
    let ended = platform.get(&format!("{operation}?wait=true"));
    assert_eq!(json!([ended["state"], ended["error"]]), json!(["succeeded", null]));

    // The checker finds differences in both directions. Only the lost definition is repaired.
    let (dev, dev_endpoint) = (text(&made["branch"]["id"]), text(&made["endpoint"]["id"]));
    platform.suspend(&main);
    sql(&format!("delete from branches where id = '{dev}'; update projects set history_seconds = 1"));
    sql(&format!(
        "insert into branches (id, project_id, name, storage_name, is_created) values ('br-x', '{tenant}', 'x', 'x', true)"
    ));
    cluster.kill(&cluster.process("agent", "agent"));
    std::fs::remove_file(cluster.dir.join(format!("control/endpoints/{}.json", main.endpoint))).unwrap();
    cluster.kill(&cluster.process("control", "control"));
    platform.start();
    assert_eq!(platform.sql(&main.uri, "select 1"), "1");
    let check = platform.get("/v1/check");
    let found: Vec<_> =
        check["differences"].as_array().unwrap().iter().map(|it| [text(&it["kind"]), text(&it["object"])]).collect();
    assert_eq!(found, [["differs", tenant], ["missing", "br-x"], ["unknown", dev], ["unknown", dev_endpoint]]);
    assert_eq!(platform.sql(text(&made["connection"]["uri"]), "select 1"), "1");
}

#[test]
fn a_step_waits_for_the_slow_statement_of_its_earlier_attempt() {
    let platform = &Platform::up("api-slow-statement", &[]);
    let main = platform.project("shop");
    let postmaster = platform.cluster.process("postgres", &main.endpoint).pid.unwrap();
    // CREATE DATABASE waits for a checkpoint before it commits.
    let checkpointer = children(postmaster, "checkpointer")[0];
    signal(checkpointer, libc::SIGSTOP);
    let (_, made) = platform.call("POST", &format!("{}/databases", main.branch_path), &json!({ "name": "slow" }));
    let operation = format!("/v1/operations/{}", text(&made["operation"]["id"]));
    let first = eventually("the statement runs", MINUTE, || children(postmaster, "CREATE DATABASE").pop());

    platform.cluster.kill(&platform.cluster.process("control", "control"));
    platform.start();
    let waiting =
        eventually("the next attempt ends", MINUTE, || Some(platform.get(&operation)).filter(|it| !it["error"].is_null()));
    signal(checkpointer, libc::SIGCONT);
    assert!(text(&waiting["error"]["message"]).contains(&format!("process {first} ")), "{waiting}");
    let ended = platform.get(&format!("{operation}?wait=true"));
    assert_eq!(json!([ended["state"], ended["error"]]), json!(["succeeded", null]));
    assert_eq!(names(platform, &main.branch_path, "databases"), ["app", "slow"]);
}
