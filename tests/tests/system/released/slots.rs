//! A cluster of an earlier release with a logical replication slot. `tests/released/make-slots.sh` records the next one.

use super::clusters::unpack;
use crate::logical::inserted;
use ironpage_tests::Cluster;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

#[test]
fn a_slot_gives_the_changes_that_it_had_not_given_yet() {
    let cluster = Cluster::prepare("released-slots");
    unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join("released/slots-2027-01-04.tar.zst"), &cluster.dir);
    // A copy of a cluster has no slots, so this one must pass for the original.
    let (file, dir) = (cluster.dir.join("cluster.json"), fs::metadata(&cluster.dir).unwrap());
    let mut settings: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    settings["place"] = json!({ "dir": cluster.dir, "device": dir.dev(), "inode": dir.ino() });
    settings["compute_dir"] = json!(cluster.dir);
    settings.as_object_mut().unwrap().retain(|name, _| name != "revision" && name != "checksum");
    fs::write(&file, settings.to_string()).unwrap();
    for stale in ["cluster.spare.json", "run/endpoint-main.json"] {
        fs::remove_file(cluster.dir.join(stale)).unwrap();
    }
    cluster.start();
    cluster.sql("insert into t values (4)");
    assert_eq!(inserted(&cluster), "2 3 4");
}
