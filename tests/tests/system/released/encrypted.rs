//! A cluster of an earlier release with an encrypted bucket. `tests/released/make-encrypted.sh` records the next one.

use super::clusters::unpack;
use crate::bucket::encryption::{Safe, wait_settled};
use crate::bucket::restore;
use ironpage_tests::Cluster;
use std::fs;
use std::path::Path;

#[test]
fn an_encrypted_bucket_fills_a_pageserver_and_is_enough_for_a_restore() {
    let (old, new) = (Cluster::prepare("released-encrypted"), Cluster::prepare("released-encrypted-new"));
    unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join("released/encrypted-2027-01-04.tar.zst"), &old.dir);
    let safe = Safe::of(&old);
    let (key, copy) = (safe.file("key"), safe.file("bucket"));
    fs::rename(old.dir.join("key"), &key).unwrap();
    restore(&new, &["--bucket", old.dir.join("bucket").to_str().unwrap(), "--to", &copy], &["--encryption-key", &key]);
    assert_eq!(new.sql("select count(*) from t"), "600");
    old.must(&["up", "--detach", "--no-restart", "--port-base", &old.port_base.to_string(), "--encryption-key", &key]);
    assert_eq!(old.sql("select count(*) from t"), "600");
    assert_eq!(wait_settled(&old)["tenants"][0]["encryption"]["data_keys"], 2);
}
