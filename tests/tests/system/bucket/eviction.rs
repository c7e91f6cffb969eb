//! Layers leave the pageserver's disk once the bucket has them, and are read from there.

use super::{items, up, up_on, wait_confirmed};
use crate::bad_input::disk::Disk;
use crate::collection::{LONG, NOISE, files_in, flush_early, set_history, wait_collected};
use ironpage_tests::s3::{Fault, Server, Verb};
use ironpage_tests::{Cluster, Outcome, skip, wait_until};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const MIB: u64 = 1 << 20;
const ALL_ROWS: &str = "select count(*), sum(hashtext(noise::text) # id) from t";

fn layer_files(cluster: &Cluster) -> Vec<PathBuf> {
    let files = files_in(&cluster.nth("pageserver", 0).data_dir).into_iter();
    files.filter(|file| file.extension().is_some_and(|extension| extension == "layer")).collect()
}

fn local_bytes(cluster: &Cluster) -> u64 {
    layer_files(cluster).iter().filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}

/// A column of the bucket's status, for branch main of a tenant.
fn of_main(cluster: &Cluster, tenant: &str, column: &str) -> u64 {
    let tenant = in_bucket(cluster, tenant);
    items(&tenant["branches"]).iter().find(|branch| branch["name"] == "main").unwrap()[column].as_u64().unwrap()
}

/// `ironpage status` does not ask a pageserver that a test has started.
fn ask(cluster: &Cluster, path: &str) -> Value {
    serde_json::from_str(&cluster.http("GET", path, "").body).unwrap()
}

fn in_bucket(cluster: &Cluster, tenant: &str) -> Value {
    items(&ask(cluster, "/v1/bucket")["tenants"]).iter().find(|shown| shown["name"] == tenant).unwrap().clone()
}

fn load(cluster: &Cluster, rows: u64) -> String {
    cluster.sql(&format!("create table t as select g id, {NOISE} from generate_series(1, {rows}) g"));
    cluster.sql(ALL_ROWS)
}

#[test]
fn layers_above_the_watermark_are_read_from_the_bucket_and_no_other_tenant_waits_for_that() {
    let (server, cluster) = (Server::start(), Cluster::prepare("eviction"));
    let options = ["--bucket-grace", "0", "--max-layer-size", "40MiB"].map(String::from);
    up(&cluster, &[&server.arguments()[..], &options].concat());
    let _pageserver = flush_early(&cluster);
    // The table is larger than the disk's share and the pageserver's cache of fetched chunks together.
    let expected = load(&cluster, 75_000);
    wait_until("layers are evicted", LONG, || {
        local_bytes(&cluster) <= 40 * MIB && of_main(&cluster, "main", "evicted_bytes") > 0
    });
    cluster.set_and_restart(&[]);
    assert_eq!(cluster.sql(ALL_ROWS), expected);
    assert!(ask(&cluster, "/v1/status")["counters"]["store_fetches"].as_u64() > Some(0));

    cluster.must(&["tenant", "create", "other"]);
    cluster.must(&["--tenant", "other", "endpoint", "start", "other", "--branch", "main"]);
    wait_until("the new tenant has displaced older layers", LONG, || local_bytes(&cluster) <= 40 * MIB);
    cluster.set_and_restart(&[]);
    let mut session = cluster.session();
    session.must("select from t limit 0");
    server.inject(Fault::Silent.rule().on(Verb::Get).keys_containing(in_bucket(&cluster, "main")["id"].as_str().unwrap()));
    session.send(ALL_ROWS);
    // Collection and compaction of the first tenant now wait for the bucket too.
    set_history(&cluster, "main", 0);
    set_history(&cluster, "other", 0);
    for table in ["a", "b"] {
        let end = cluster.sql_on("other", &format!("create table {table} as select 1; select pg_current_wal_insert_lsn()"));
        wait_collected(&cluster, "other", end.lines().last().unwrap());
    }
    assert_eq!(session.answer(Duration::ZERO), Outcome::Waiting);
    server.heal();
    assert_eq!(session.answer(LONG), Outcome::Success(expected));
}

#[test]
fn a_small_disk_holds_more_data_than_its_size_and_keeps_all_history() {
    let server = Server::start();
    let cluster = up_on(&server, "small-disk", Duration::ZERO);
    let dir = cluster.nth("pageserver", 0).data_dir;
    cluster.must(&["down"]);
    let disk = Disk::under(&dir, 96);
    if !disk.is_mounted() {
        return skip("needs root, to mount a small disk");
    }
    cluster.start();
    let pageserver = flush_early(&cluster);
    let expected = load(&cluster, 30_000);
    let before = cluster.sql("select pg_current_wal_insert_lsn()");
    for _ in 0..2 {
        cluster.sql("update t set noise = substr(noise, 2) || substr(noise, 1, 1)");
    }
    wait_until("the bucket has more layers than the disk could hold", LONG, || {
        of_main(&cluster, "main", "layer_bytes") > 96 * MIB
    });
    // A layer is larger than this disk's reserve, so the disk is full now and then until an upload ends.
    wait_until("there is room for a branch", LONG, || {
        let made = cluster.ironpage(&["branch", "create", "past", "--at", &before]);
        let said = String::from_utf8_lossy(&made.stderr);
        assert!(made.status.success() || said.contains("No space left on device"), "{said}");
        made.status.success()
    });
    cluster.must(&["endpoint", "start", "past", "--branch", "past"]);
    assert_eq!(cluster.sql_on("past", ALL_ROWS), expected);
    assert!(!ask(&cluster, "/v1/status")["notices"].to_string().contains("given up early"));
    drop(pageserver);
    cluster.must(&["down"]);
}

#[test]
fn a_recovery_fetches_layers_back_only_while_there_is_room() {
    let store = Server::start();
    let cluster = up_on(&store, "refill", Duration::ZERO);
    ["second", "third"].iter().for_each(|name| drop(cluster.must(&["tenant", "create", name])));
    let expected = load(&cluster, 100);
    wait_confirmed(&cluster);
    let (dir, limit) = (cluster.nth("pageserver", 0).data_dir, local_bytes(&cluster) * 5 / 6);
    cluster.must(&["down"]);
    fs::remove_dir_all(&dir).unwrap();
    up(&cluster, &["--max-layer-size", &format!("{}MiB", limit / MIB)]);
    wait_until("no more layers are fetched", LONG, || !dir.join("refilling").exists());
    assert!((1..=limit).contains(&local_bytes(&cluster)), "{} of {limit}", local_bytes(&cluster));
    assert_eq!(cluster.sql(ALL_ROWS), expected);
}
