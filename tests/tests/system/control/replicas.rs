//! Read replicas of a project's branch.

use super::sleep::wait_asleep;
use super::{MINUTE, state};
use ironpage_tests::platform::text;
use ironpage_tests::{Platform, Project, wait_until};
use serde_json::json;

fn add_replica(platform: &Platform, project: &Project) -> Project {
    let made = platform.must("POST", &format!("{}/endpoints", project.branch_path), &json!({ "kind": "replica" }));
    let [uri, pooled_uri] = ["uri", "pooled_uri"].map(|name| text(&made["connection"][name]).to_string());
    let (path, branch_path) = (project.path.clone(), project.branch_path.clone());
    Project { path, branch_path, endpoint: text(&made["endpoint"]["id"]).into(), uri, pooled_uri }
}

#[test]
fn a_replica_has_its_own_address_and_sleeps_and_wakes_without_its_primary() {
    let platform = Platform::shared();
    let project = platform.project_from(&json!({ "name": "replicated", "endpoint_defaults": { "suspend_seconds": 2 } }));
    platform.sql(&project.uri, "create table t as select 1 id");
    let then = platform.sql(&project.uri, "select pg_current_wal_lsn()");
    platform.suspend(&project);
    let replica = add_replica(platform, &project);
    let sum = |uri: &str| platform.sql(uri, "select sum(id) from t");
    assert_eq!((sum(&replica.uri), state(platform, &project)), ("1".into(), "suspended".into()));
    assert!(platform.try_sql(&replica.uri, "insert into t values (9)").unwrap_err().contains("read-only"));

    // A prepared transaction keeps only the primary awake.
    platform.sql(&project.uri, "insert into t values (2)");
    platform.sql(&project.uri, "begin; insert into t values (4); prepare transaction 'p'");
    wait_until("the replica follows, and shows its lag", MINUTE, || {
        sum(&replica.uri) == "3" && platform.get(&replica.endpoint_path())["lag"]["bytes"] == 0
    });
    let mut pooled = platform.session(&replica.pooled_uri);
    pooled.must("set application_name = 'kept'");
    wait_asleep(platform, &replica);
    let shown = platform.get(&replica.endpoint_path());
    assert!(shown["kind"] == "replica" && shown["lag"].is_null(), "{shown}");
    platform.sql(&project.uri, "commit prepared 'p'");
    assert_eq!(pooled.must("select sum(id), current_setting('application_name') from t"), "7|kept");

    // It stays with its branch, whose state a restore replaces.
    platform.must("POST", &format!("{}/restore", project.branch_path), &json!({ "at_lsn": then }));
    assert_eq!(sum(&replica.uri), "1");
    platform.sql(&project.uri, "insert into t values (10)");
    wait_until("the replica follows the restored branch", MINUTE, || sum(&replica.uri) == "11");
    let in_the_past = json!({ "kind": "replica", "at_lsn": then });
    assert_eq!(platform.call("POST", &format!("{}/endpoints", project.branch_path), &in_the_past).0, 422);
    platform.must("DELETE", &replica.endpoint_path(), &json!(null));
    platform.suspend(&project);
}
