//! How a cluster gets, keeps and changes its bucket.

use super::{MINUTE, Outside, assert_says, exits, restore, starting, up, wait_uploaded};
use crate::collection::files_in;
use ironpage_tests::s3::{Fault, Server, Verb};
use ironpage_tests::{Cluster, wait_until};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

fn refused_up(cluster: &Cluster, options: &[impl AsRef<str>]) -> String {
    exits(1, starting(cluster, &["up", "--detach"], options)).concat()
}

#[test]
fn a_cluster_moves_from_its_default_bucket_to_a_store() {
    let (store, cluster) = (Server::start(), Cluster::up("bucket-move"));
    let inside = cluster.dir.join("bucket");
    assert_eq!(inside.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    cluster.sql("create table t as select generate_series(1, 1000) i");
    wait_uploaded(&cluster);
    assert_says(&cluster.must(&["status"]), "pageserver-1, bucket would cost all data");
    assert_says(&refused_up(&cluster, &store.arguments()), "`ironpage down` first");
    cluster.must(&["down"]);

    store.inject(Fault::FlipAtRest.rule().on(Verb::Put).keys_containing("/manifests/"));
    assert_says(&refused_up(&cluster, &store.arguments()), "keeps differing");
    let other = Cluster::prepare("bucket-move-other");
    assert_says(&exits(1, starting(&other, &["restore"], &store.arguments())).concat(), "unfinished copy");
    store.heal();
    store.inject(Fault::FlipAtRest.rule().on(Verb::Put).keys_containing("/layers/").times(1));
    // Without the pageserver's directory, all data has to come from the copy.
    fs::remove_dir_all(cluster.dir.join("pageserver-1")).unwrap();
    assert_says(&up(&cluster, &store.arguments()), "has moved to s3://");
    assert_says(&exits(1, starting(&other, &["restore"], &["--bucket", inside.to_str().unwrap()])).concat(), "has moved from");
    fs::remove_dir_all(inside).unwrap();
    assert_eq!(cluster.sql("select sum(i) from t"), "500500");
    wait_uploaded(&cluster);
    assert_says(&cluster.must(&["status", "--check"]), "`ironpage restore` rebuilds the cluster");
}

#[test]
fn status_reports_a_safekeeper_that_lost_its_disk_and_a_start_that_ended_half_way() {
    let cluster = Cluster::up("half-there");
    let pageserver = cluster.nth("pageserver", 0).listen.remove(0);
    cluster.must(&["down"]);
    fs::remove_dir_all(cluster.dir.join("safekeeper-1")).unwrap();
    let taken = std::net::TcpListener::bind(pageserver).unwrap();
    assert_says(&refused_up(&cluster, &[] as &[&str]), "is taken");
    let [said, _] = exits(1, cluster.command(&["status", "--check"]));
    assert_says(&said, "pageserver-1: is stopped, while other processes run");
    drop(taken);
    cluster.start();
    let [said, _] = exits(1, cluster.command(&["status", "--check"]));
    assert_says(&said, "safekeeper-1: has lost its disk");
}

#[test]
fn a_cluster_starts_while_its_store_is_down_and_can_abandon_it_only_with_all_layers() {
    let (store, cluster) = (Server::start(), Cluster::prepare("bucket-down"));
    up(&cluster, &store.arguments());
    assert!(!exits(0, cluster.command(&["down"])).concat().contains("warning"));
    store.inject(Fault::Down);
    assert_says(&up(&cluster, &store.arguments()), "warning: uploads wait");
    cluster.sql("create table t as select 7 i");
    wait_until("status reports the store", MINUTE, || cluster.must(&["status"]).contains("! bucket: "));
    cluster.must(&["endpoint", "stop", "main", "--immediate"]);
    assert_says(&exits(0, cluster.command(&["down"])).concat(), "the bucket may lack commits");

    let inside = cluster.dir.join("bucket").display().to_string();
    assert_says(&refused_up(&cluster, &["--bucket", &inside]), "--abandon-bucket");
    let (abandon, files) = (["--bucket", &inside, "--abandon-bucket"], files_in(&cluster.dir.join("pageserver-1")));
    fs::remove_file(files.iter().find(|file| file.extension().is_some_and(|extension| extension == "layer")).unwrap()).unwrap();
    assert_says(&refused_up(&cluster, &abandon), "branch 'main' and all that read from it are incomplete");
    store.heal();
    assert_says(&up(&cluster, &abandon), "of evicted layers from s3://");
    wait_uploaded(&cluster);
    cluster.must(&["down"]);
    let new = Cluster::prepare("bucket-down-new");
    restore(&new, &["--bucket", &inside], &[]);
    assert_says(&exits(0, cluster.command(&["destroy"])).concat(), "another cluster has taken it over");
    assert_eq!(new.sql("select i from t"), "7");
    drop(new);
    fs::remove_dir_all(&cluster.dir).unwrap();
}

#[test]
fn an_outside_bucket_is_neither_shared_nor_destroyed() {
    let [cluster, other] = ["bucket-outside", "bucket-outside-other"].map(Cluster::prepare);
    let bucket = Outside::of(&cluster);
    up(&cluster, &bucket.arguments());
    wait_uploaded(&cluster);
    assert_says(&refused_up(&other, &bucket.arguments()), "ironpage restore --bucket");
    assert!(!other.dir.exists());
    assert_says(&cluster.must_fail(1, &["restore", "--bucket", &bucket.0]), "there is a cluster in");
    cluster.must(&["down"]);

    assert!(Command::new("cp").arg("-a").args([&cluster.dir, &other.dir]).status().unwrap().success());
    assert_says(&refused_up(&other, &[""; 0]), "cannot share the bucket");
    other.must(&["destroy"]);

    let delete_layers =
        |dir: &str| assert!(Command::new("find").args([dir, "-name", "*.layer", "-delete"]).status().unwrap().success());
    delete_layers(cluster.dir.to_str().unwrap());
    let checked =
        || serde_json::from_slice::<serde_json::Value>(&cluster.ironpage(&["layers", "--check", "--json"]).stdout).unwrap();
    assert!(checked()["only_in_bucket"].as_u64() > Some(0), "{}", checked());
    delete_layers(&bucket.0);
    assert_eq!(checked()["only_in_bucket"], 0);
    cluster.must_fail(1, &["layers", "--check"]);

    assert_says(&exits(0, cluster.command(&["destroy"])).concat(), "is left alone");
    assert!(!cluster.dir.exists() && fs::exists(format!("{}/tenants", bucket.0)).unwrap());
}

#[test]
fn bad_options_are_refused_and_leave_no_cluster() {
    let cluster = Cluster::prepare("bucket-bad");
    let empty = Outside::of(&cluster);
    fs::create_dir(&empty.0).unwrap();
    for (line, code, expected) in [
        ("up --detach --bucket s3:/name", 1, "write s3://NAME"),
        ("up --detach --bucket EMPTY --s3-region x", 1, "is a directory"),
        ("up --detach --s3-region x", 1, "is a directory"),
        ("up --detach --bucket EMPTY/unmounted/b", 1, "create the bucket's directory"),
        ("up --detach --bucket CLUSTER/logs", 1, "overlap"),
        ("up --detach --bucket-grace soon", 2, "like 1h"),
        ("up --detach --max-layer-size 5", 2, "with a unit"),
        ("restore --bucket EMPTY", 1, "no cluster in the bucket"),
        ("restore --bucket EMPTY/none", 1, "is mounted"),
        ("restore --bucket EMPTY --to EMPTY/", 1, "lies within"),
        ("restore --bucket EMPTY --to EMPTY-2 --take-over", 2, "cannot be used with"),
        ("restore --bucket EMPTY --at 0/1500028", 2, "is not a time"),
    ] {
        let words: Vec<_> = line
            .split(' ')
            .map(|word| word.replace("EMPTY", &empty.0).replace("CLUSTER", cluster.dir.to_str().unwrap()))
            .collect();
        assert_says(&exits(code, starting(&cluster, &[&words[0]], &words[1..])).concat(), expected);
        assert!(!cluster.dir.exists() && fs::read_dir(&empty.0).unwrap().next().is_none(), "{line}");
    }
}
