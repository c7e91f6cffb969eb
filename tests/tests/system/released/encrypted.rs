//! A cluster of an earlier release with an encrypted bucket. `tests/released/make-encrypted.sh` records the next one.

use super::clusters::unpack;
use crate::bucket::encryption::{Safe, wait_settled};
use crate::bucket::restore;
use crate::collection::files_in;
use ironpage_tests::Cluster;
use std::fs;
use std::path::{Path, PathBuf};

#[test]
fn an_encrypted_bucket_passes_the_scrub_and_can_be_restored() {
    let (old, new) = (Cluster::prepare("released-encrypted"), Cluster::prepare("released-encrypted-new"));
    unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join("released/encrypted-2027-01-04.tar.zst"), &old.dir);
    let (safe, bucket) = (Safe::of(&old), old.dir.join("bucket"));
    let (key, copy) = (safe.file("key"), safe.file("bucket"));
    fs::rename(old.dir.join("key"), &key).unwrap();
    let has_data = |file: &PathBuf| [".layer.enc", ".partial.enc"].iter().any(|end| file.to_string_lossy().ends_with(end));
    let objects: Vec<_> = files_in(&bucket).into_iter().filter(has_data).map(|file| (fs::read(&file).unwrap(), file)).collect();
    assert!(objects.len() > 1, "the archive has a layer and WAL");

    old.must(&["up", "--detach", "--no-restart", "--port-base", &old.port_base.to_string(), "--encryption-key", &key]);
    assert_eq!(old.sql("select count(*) from t"), "600");
    assert_eq!(wait_settled(&old)["tenants"][0]["encryption"]["data_keys"], 2);
    old.must(&["scrub"]);
    old.must(&["down"]);
    // A repair would have chosen other nonces.
    objects.iter().for_each(|(bytes, file)| assert!(fs::read(file).unwrap() == *bytes, "{}", file.display()));
    restore(&new, &["--bucket", bucket.to_str().unwrap(), "--to", &copy], &["--encryption-key", &key]);
    assert_eq!(new.sql("select count(*) from t"), "600");
}
