//! Several pageservers, and tenants that move between them (docs/operations/pageservers.md).

mod commands;
mod cut_off;
mod installed;
mod many;
mod map;
mod moves;
mod safekeeper_list;
mod secondaries;
mod site;
mod tiny;
mod usage;

use crate::bucket::items;
use ironpage_tests::etcd::Etcd;
use ironpage_tests::s3::Server;
use ironpage_tests::{Cluster, wait_until};
use serde_json::Value;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Starts a cluster with these options, and adds pageservers until it has `count`.
fn up(cluster: &Cluster, count: usize, options: &[String]) {
    let ports = cluster.port_base.to_string();
    let words = ["up", "--detach", "--no-restart", "--port-base", &ports].into_iter().chain(options.iter().map(String::as_str));
    cluster.must(&words.collect::<Vec<_>>());
    (1..count).for_each(|_| drop(cluster.must(&["pageserver", "add"])));
}

fn on_store(store: &Server) -> Vec<String> {
    [&store.arguments()[..], &["--bucket-grace".into(), "2s".into()]].concat()
}

fn with_etcd(etcd: &Etcd) -> Vec<String> {
    vec!["--etcd".into(), etcd.url()]
}

pub fn owner(cluster: &Cluster, tenant: &str) -> u64 {
    let all = cluster.json(&["tenant", "list"]);
    let found = items(&all).iter().find(|it| it["name"] == tenant).unwrap_or_else(|| panic!("no tenant {tenant} in {all}"));
    found["pageserver"].as_u64().unwrap()
}

pub fn move_to(cluster: &Cluster, tenant: &str, pageserver: u64) {
    cluster.must(&["tenant", "move", tenant, "--to", &pageserver.to_string()]);
    assert_eq!(owner(cluster, tenant), pageserver);
}

/// One field of each pageserver's row, like `/load/free_bytes`.
fn column(cluster: &Cluster, pointer: &str) -> Vec<Value> {
    let listing = cluster.json(&["pageserver", "list"]);
    items(&listing["pageservers"]).iter().map(|row| row.pointer(pointer).cloned().unwrap_or_default()).collect()
}

pub fn wait_for_problem(cluster: &Cluster, text: &str) {
    wait_until(&format!("status says '{text}'"), MINUTE, || cluster.must(&["status"]).contains(text));
    cluster.must_fail(1, &["status", "--check"]);
}

pub fn wait_healthy(cluster: &Cluster) {
    let began = std::time::Instant::now();
    wait_until("the cluster is healthy", 2 * MINUTE, || {
        let output = cluster.ironpage(&["status", "--check"]);
        assert!(began.elapsed() < MINUTE, "{}", String::from_utf8_lossy(&output.stdout));
        output.status.success()
    });
}
