//! Warm secondaries and the budget for the WAL to replay keep a takeover short.

use super::{MINUTE, column, move_to, on_store, owner, up, wait_healthy};
use ironpage_tests::s3::{Fault, Server, Verb};
use ironpage_tests::{Cluster, wait_until};
use std::collections::BTreeSet;
use std::path::Path;

const BUDGET: u64 = 128 << 20;

/// The names of all layer files below a directory.
fn layers(dir: &Path) -> BTreeSet<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let names = |entry: std::fs::DirEntry| layers(&entry.path()).into_iter().chain(entry.file_name().into_string());
    entries.flat_map(names).filter(|name| name.ends_with(".layer")).collect()
}

/// Writes so many MiB of WAL that changes no page.
fn write_wal(cluster: &Cluster, mib: u32) {
    cluster.sql(&format!("select count(pg_logical_emit_message(true, '', repeat('x', 1 << 20))) from generate_series(1, {mib})"));
}

#[test]
fn a_secondary_follows_the_owners_layers_and_a_takeover_downloads_none() {
    let (store, cluster) = (Server::start(), Cluster::prepare("secondaries-warm"));
    up(&cluster, 2, &on_store(&store));
    cluster.sql("create table t as select g, md5(g::text) from generate_series(1, 200000) g");
    // This also writes the table into layers.
    move_to(&cluster, "main", 2);
    cluster.sql("insert into t select * from t");
    write_wal(&cluster, 80);
    let [first, second] = [0, 1].map(|number| cluster.nth("pageserver", number));
    let of_owner = || {
        let tenants = std::fs::read_dir(&second.data_dir).unwrap().flatten().filter(|entry| entry.file_name().len() == 32);
        tenants.flat_map(|tenant| layers(&tenant.path())).collect::<BTreeSet<_>>()
    };
    wait_until("the secondary has the owner's layers", MINUTE, || {
        column(&cluster, "/load/replay_bytes")[1].as_u64() < Some(BUDGET / 2)
            && layers(&first.data_dir.join("secondary")) == of_owner()
    });
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.kill(&second);
    store.take_log();
    cluster.must(&["pageserver", "drain", "2", "--force"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(cluster.sql("select count(*) from t"), "400000");
    let counters = cluster.nth("pageserver", 0).counters;
    assert_eq!([counters["store_fetches"], counters["store_evicted_bytes"]], [0, 0]);
    assert!(layers(&first.data_dir.join("secondary")).is_empty());
}

#[test]
fn the_wal_to_replay_stays_within_its_budget_and_status_says_when_uploads_lag() {
    let (store, cluster) = (Server::start(), Cluster::prepare("secondaries-budget"));
    up(&cluster, 2, &on_store(&store));
    let to_replay = || column(&cluster, "/load/replay_bytes")[0].as_u64().unwrap();
    let is_noted = || cluster.must(&["status"]).contains("a takeover would have to replay");
    write_wal(&cluster, 150);
    wait_until("the WAL is in layers of the bucket", MINUTE, || to_replay() < BUDGET / 2 + BUDGET / 8);
    store.inject(Fault::Busy.rule().on(Verb::Put));
    write_wal(&cluster, 130);
    wait_until("status says that the budget is exceeded", MINUTE, is_noted);
    store.heal();
    wait_until("the uploads catch up", MINUTE, || !is_noted());
}

#[test]
fn a_damaged_object_stops_a_planned_move_while_the_owner_still_serves_and_has_a_copy() {
    let (store, cluster) = (Server::start(), Cluster::prepare("secondaries-damage"));
    up(&cluster, 1, &on_store(&store));
    // The owner itself would repair an object that it has not read back yet.
    let read_back =
        || store.take_log().into_iter().filter(|it| it.verb == Verb::Get && it.key.ends_with(".layer")).map(|it| it.key);
    let mut keys = Vec::new();
    wait_until("a layer is read back", MINUTE, || {
        keys.extend(read_back());
        !keys.is_empty()
    });
    let intact = store.get(&keys[0]).unwrap();
    // This byte is in the header. One in the middle may be padding, which has no checksum.
    let mut damaged = intact.clone();
    damaged[100] ^= 1;
    store.put(&keys[0], damaged);
    cluster.must(&["pageserver", "add"]);
    cluster.must(&["tenant", "move", "main", "--to", "2", "--no-wait"]);
    wait_until("status names the object", MINUTE, || cluster.must(&["status"]).contains("is damaged in the bucket"));
    assert_eq!(owner(&cluster, "main"), 1);
    cluster.must(&["branch", "list"]);

    let status = cluster.must(&["status"]);
    let file = status.split_once("like the file ").unwrap().1.split(' ').next().unwrap();
    assert!(std::fs::read(cluster.nth("pageserver", 0).data_dir.join(file)).unwrap() == intact);
    store.put(&keys[0], intact);
    move_to(&cluster, "main", 2);
    wait_healthy(&cluster);
}
