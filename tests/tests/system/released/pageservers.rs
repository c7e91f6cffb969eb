//! Clusters of earlier releases with a cluster map. `tests/released/make-pageservers.sh` records the next one.

use super::clusters::unpack;
use crate::bucket::{items, restore};
use crate::pageservers::{move_to, owner};
use ironpage_tests::Cluster;
use std::fs;
use std::path::Path;

fn unpacked(name: &str) -> Cluster {
    let cluster = Cluster::prepare(name);
    unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join("released/pageservers-2027-01-01.tar.zst"), &cluster.dir);
    cluster
}

fn check(cluster: &Cluster) {
    cluster.must(&["endpoint", "start", "kept"]);
    assert_eq!(["main", "kept"].map(|endpoint| cluster.sql_on(endpoint, "select count(*) from t")), ["600", "1000"]);
}

#[test]
fn a_cluster_with_a_map_keeps_its_placements_and_its_clean_stops() {
    let cluster = unpacked("released-map");
    // The unlogged rows must come from the bucket.
    let (dir, old) = (cluster.dir.join("pageserver-2"), cluster.dir.join("old"));
    fs::rename(&dir, &old).and_then(|()| fs::create_dir(&dir)).unwrap();
    // Without its copy of the map, a pageserver at a new address takes itself for another one with the same id.
    fs::rename(old.join("map.json"), dir.join("map.json")).unwrap();
    cluster.start();
    assert_eq!([owner(&cluster, "main"), owner(&cluster, "other")], [2, 1]);
    assert_eq!(cluster.sql("select count(*) from scratch"), "1000");
    check(&cluster);
    move_to(&cluster, "other", 2);
}

#[test]
fn the_bucket_of_several_pageservers_is_enough_for_a_restore() {
    let (old, new) = (unpacked("released-map-old"), Cluster::prepare("released-map-new"));
    let report = restore(&new, &["--bucket", old.dir.join("bucket").to_str().unwrap()], &[]);
    assert!(report["had_stopped"] == true && items(&report["losses"]).is_empty(), "{report}");
    check(&new);
}
