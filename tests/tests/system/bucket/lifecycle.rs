//! Buckets with versioning, and objects in an archive storage class.

use super::{MINUTE, assert_says, exits, starting, up, up_on, wait_confirmed, wait_for_problem};
use ironpage_tests::s3::{Fault, Server, Verb};
use ironpage_tests::{Cluster, eventually, wait_until};
use std::time::Duration;

fn spare_heartbeats(store: &Server) -> usize {
    store.objects().keys().filter(|key| key.starts_with("heartbeats/") && key.contains('.')).count()
}

#[test]
fn a_cluster_whose_heartbeat_is_refused_is_not_taken_over() {
    let store = Server::start();
    store.inject(Fault::Versioning);
    let [old, new] = ["versions-old", "versions-new"].map(Cluster::prepare);
    assert_says(&up(&old, &store.arguments()), "warning: the bucket has versioning");
    let key =
        eventually("there is a heartbeat", MINUTE, || store.objects().into_keys().find(|key| key.starts_with("heartbeats/")));
    // The last heartbeat now says that the cluster has stopped.
    old.must(&["down"]);
    assert!(store.count(|request| request.verb == Verb::Put && request.key == key) > 1);
    assert_eq!(store.versions(&key), 1);

    store.inject(Fault::TooManyVersions.rule().keys_containing(&format!("{key}$")));
    old.start();
    wait_for_problem(&old, "MaxVersionsExceeded");
    assert_says(&exits(1, starting(&new, &["restore"], &store.arguments())).concat(), "still writes");
    assert!((1..=2).contains(&spare_heartbeats(&store)), "{:?}", store.objects());
    store.heal();
    wait_until("the spare heartbeat is deleted", MINUTE, || spare_heartbeats(&store) == 0);
}

#[test]
fn archived_objects_are_reported_and_stop_evictions_and_restores() {
    let store = Server::start();
    let (old, new) = (up_on(&store, "archived-old", Duration::ZERO), Cluster::prepare("archived-new"));
    wait_confirmed(&old);
    old.must(&["down"]);
    let layers: Vec<_> = store.objects().into_keys().filter(|key| key.contains("/layers/")).collect();
    layers.iter().for_each(|key| store.archive(key));

    store.take_log();
    assert_says(&exits(1, starting(&new, &["restore"], &store.arguments())).concat(), "archive storage class");
    assert_eq!(store.count(|request| request.verb == Verb::Put), 0);

    up(&old, &["--max-layer-size", "0"]);
    wait_for_problem(&old, "archive storage class");
    old.sql("create table t as select 1");
    wait_confirmed(&old);
    let evicted = || old.json(&["status"])["bucket"]["tenants"][0]["branches"][0]["evicted_bytes"].as_u64().unwrap();
    assert_eq!(evicted(), 0);

    old.must(&["down"]);
    store.empty_archive();
    old.start();
    wait_until("layers are evicted", MINUTE, || evicted() > 0);
    old.must(&["status", "--check"]);
}
