//! Read replicas (docs/guides/replicas.md).

mod changes;
mod conflicts;
mod kills;
mod life;
mod starts;

use ironpage_tests::{Cluster, wait_until};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// With these, a replica drops nearly every page, and compares the others with the pageserver's.
pub const EVICTING: [(&str, &str); 3] = [("shared_buffers", "1MB"), ("ironpage.cache_size", "1MB"), ("ironpage.paranoid", "on")];

/// Starts replica r of branch main.
pub fn start(cluster: &Cluster) {
    cluster.must(&["endpoint", "start", "r", "--replica"]);
}

/// The same, with settings of its own.
pub fn start_with(cluster: &Cluster, settings: &[(&str, &str)]) {
    start(cluster);
    for (name, value) in settings {
        cluster.sql_on("r", &format!("alter system set {name} = '{value}'"));
    }
    cluster.must(&["endpoint", "stop", "r"]);
    start(cluster);
}

/// Waits until the replica has replayed all that the primary has written. It may restart meanwhile.
pub fn catch_up(cluster: &Cluster) {
    let end = cluster.sql("select pg_logical_emit_message(true, 'test', '')");
    wait_for(cluster, &format!("select pg_last_wal_replay_lsn() >= '{end}'"), "t");
}

fn wait_for(cluster: &Cluster, sql: &str, answer: &str) {
    let is_answered = || cluster.try_sql_on("r", "postgres", sql).is_ok_and(|said| said == answer);
    wait_until(&format!("the replica answers '{sql}' with '{answer}'"), 3 * MINUTE, is_answered);
}

/// Returns the answer, which must be the same on the primary and on the replica.
fn same(cluster: &Cluster, sql: &str) -> String {
    catch_up(cluster);
    let answer = cluster.sql(sql);
    assert_eq!(cluster.sql_on("r", sql), answer, "{sql}");
    answer
}

/// The primary must have declared the function, as [`Cluster::counter`] does.
pub fn counter(cluster: &Cluster, name: &str) -> i64 {
    cluster.sql_on("r", &format!("select value from ironpage_stats() where name = '{name}'")).parse().unwrap()
}

pub fn log(cluster: &Cluster) -> String {
    std::fs::read_to_string(cluster.process("postgres", "r").log).unwrap()
}

/// The replica's entry in the status.
fn reported(cluster: &Cluster) -> serde_json::Value {
    let status = cluster.json(&["status"]);
    let main = status["branches"].as_array().unwrap().iter().find(|branch| branch["name"] == "main").unwrap();
    main["replicas"][0].clone()
}
