//! The data that branches descend from: imports that the bucket lacks, and deleted parents.

use super::damage::{COUNT, every_object, lose_pageserver, objects, try_up};
use super::{MINUTE, Outside, assert_says, exits, items, up, up_on, wait_confirmed, wait_for_problem};
use ironpage_tests::s3::{Fault, Server};
use ironpage_tests::stock::Stock;
use ironpage_tests::{Cluster, wait_until};
use std::fs;
use std::path::Path;
use std::time::Duration;

#[test]
fn a_new_tenant_takes_no_commit_before_the_bucket_has_its_data_and_gets_its_layers_back_after_a_recovery() {
    let store = Server::start();
    let cluster = up_on(&store, "new-tenant", Duration::from_secs(1));
    store.inject(Fault::Down);
    cluster.must(&["tenant", "create", "new"]);
    cluster.must(&["--tenant", "new", "branch", "create", "child"]);
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.must(&["--tenant", "new", "endpoint", "start", "new-child", "--branch", "child"]));
        wait_until("the start waits for the upload", MINUTE, || {
            let log = fs::read_to_string(cluster.dir.join("logs/postgres-new-child.log")).unwrap_or_default();
            log.contains("cannot be written before the bucket has its first data")
        });
        store.heal();
    });
    store.inject(Fault::Down);
    cluster.sql_on("new-child", "create table t as select 1");
    let dir = cluster.nth("pageserver", 0).data_dir;
    cluster.kill(&cluster.nth("pageserver", 0));
    lose_pageserver(&cluster);
    store.heal();
    cluster.start();
    wait_until("all layers are on the disk again", MINUTE, || !dir.join("refilling").exists());
    let status = cluster.json(&["status"]);
    let mut branches = items(&status["bucket"]["tenants"]).iter().flat_map(|tenant| items(&tenant["branches"]));
    assert!(branches.all(|branch| branch["evicted_bytes"] == 0), "{status}");
    cluster.must(&["endpoint", "start", "new-child"]);
    assert_eq!(cluster.sql_on("new-child", COUNT), "1");
}

#[test]
fn an_import_warns_and_takes_no_commit_before_the_bucket_has_its_data() {
    let (store, dir) = (Server::start(), Stock::scratch("import-without-store"));
    let source = Stock::init(&dir.join("data"), &[]);
    source.start();
    source.sql("create table t as select 1");
    source.stop();
    let cluster = up_on(&store, "import-without-store", Duration::from_secs(1));
    store.inject(Fault::Down);
    let import = cluster.command(&["import", dir.join("data").to_str().unwrap(), "--tenant", "new"]);
    assert_says(&exits(0, import).concat(), "keep the source");
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.must(&["--tenant", "new", "endpoint", "start", "imported", "--branch", "main"]));
        wait_until("the start waits for the upload", MINUTE, || {
            let log = fs::read_to_string(cluster.dir.join("logs/postgres-imported.log")).unwrap_or_default();
            log.contains("cannot be written before the bucket has its first data")
        });
        store.heal();
    });
    assert_eq!(cluster.sql_on("imported", COUNT), "1");
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn an_import_without_commits_is_not_given_up_when_its_manifests_are_missing() {
    let cluster = Cluster::up("damaged-import");
    cluster.must(&["tenant", "create", "new"]);
    let id = cluster.status().branches.into_iter().find(|branch| branch.tenant == "new").unwrap().id;
    wait_confirmed(&cluster);
    lose_pageserver(&cluster);
    let layers = objects(&cluster.dir.join("bucket"), &id, "layers");
    let others = every_object(layers[0].ancestors().nth(3).unwrap()).into_iter().filter(|path| !layers.contains(path));
    let removed: Vec<_> = others.map(|path| (fs::read(&path).unwrap(), path)).collect();
    removed.iter().for_each(|(_, path)| fs::remove_file(path).unwrap());

    assert_says(&try_up(1, &cluster), "ironpage tenant recover new");
    let folder = layers[0].ancestors().nth(2).unwrap().display();
    wait_for_problem(&cluster, &format!("its imported data in {folder}/ (if its first upload never finished"));
    assert_says(&cluster.must_fail(1, &["tenant", "recover", "new"]), "is not recovered");
    // Tenant main has an endpoint with the name of this branch, which the error must not recommend.
    assert_says(&cluster.must_fail(1, &["--tenant", "new", "connstr"]), "is not recovered");
    assert!(layers.iter().all(|layer| layer.exists()));

    removed.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    assert_says(&cluster.must(&["tenant", "recover", "new"]), "is served again");
    cluster.must(&["--tenant", "new", "endpoint", "start", "new", "--branch", "main"]);
    cluster.sql_on("new", "create table t ()");
}

#[test]
fn a_restart_does_not_hide_a_lost_layer_that_only_the_bucket_had() {
    const PROBLEM: &str = "a layer is missing or damaged in the bucket";
    let cluster = Cluster::up("lost-layer-restart");
    cluster.must(&["tenant", "create", "new"]);
    let id = cluster.status().branches.into_iter().find(|branch| branch.tenant == "new").unwrap().id;
    let dir = cluster.nth("pageserver", 0).data_dir;
    wait_confirmed(&cluster);
    cluster.must(&["down"]);
    let largest = |root| objects(root, &id, "layers").into_iter().max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap();
    let bucket = cluster.dir.join("bucket");
    let object = largest(&bucket);
    fs::remove_file(largest(&dir)).unwrap();
    // The length stays, so that no listing shows the damage.
    let intact = fs::read(&object).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.len() / 2..][..4096].fill(0x55);
    fs::write(&object, damaged).unwrap();
    cluster.start();
    let exported = Outside::of(&cluster);
    cluster.must_fail(1, &["--tenant", "new", "export", "main", &exported.0]);
    wait_until("the damage is listed", MINUTE, || dir.join("damaged-layers").exists());

    cluster.must(&["down"]);
    cluster.start();
    assert_says(&cluster.must(&["status"]), PROBLEM);
    cluster.must_fail(1, &["status", "--check"]);
    cluster.must(&["down"]);
    fs::write(&object, intact).unwrap();
    cluster.start();
    wait_until("the repair is noticed", MINUTE, || !cluster.must(&["status"]).contains(PROBLEM));
}

#[test]
fn a_branch_whose_parent_is_gone_is_not_rebuilt_from_the_commits_of_its_grandparent() {
    let cluster = Cluster::up("damaged-orphan");
    cluster.sql("create table t (word text) with (autovacuum_enabled = off)");
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["branch", "create", "dev"]);
    // Both write the same records at the same LSNs, with different words.
    for (branch, word) in [("main", "a"), ("dev", "b")] {
        cluster.must(&["endpoint", "start", branch]);
        cluster.sql_on(branch, &format!("insert into t values ('{word}')"));
        cluster.must(&["endpoint", "stop", branch]);
    }
    cluster.must(&["branch", "create", "kid", "--from", "dev"]);
    // A deleted parent stays until its child has WAL of its own.
    cluster.must(&["endpoint", "start", "kid"]);
    cluster.sql_on("kid", "insert into t values ('c')");
    let [dev, kid] = ["dev", "kid"].map(|name| cluster.branch(name).id);
    cluster.must(&["branch", "delete", "dev", "--keep-children"]);
    let log = cluster.dir.join("logs/pageserver-1.log");
    wait_until("the parent is gone", MINUTE, || fs::read_to_string(&log).unwrap().contains(&format!("({dev}) is gone")));
    wait_confirmed(&cluster);
    lose_pageserver(&cluster);
    objects(&cluster.dir.join("bucket"), &kid, "manifests").iter().for_each(|path| fs::remove_file(path).unwrap());
    assert_says(&try_up(1, &cluster), "branch 'kid' is lost");
}

#[test]
fn a_restart_does_not_miss_the_wal_of_a_deleted_branch_that_others_read() {
    let store = Server::start();
    let cluster = up_on(&store, "deleted-parent", Duration::from_secs(1));
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    cluster.sql_on("dev", "create table t as select 1");
    cluster.must(&["endpoint", "stop", "dev"]);
    for kid in ["one", "two"] {
        cluster.must(&["branch", "create", kid, "--from", "dev"]);
        cluster.must(&["endpoint", "start", kid]);
        cluster.sql_on(kid, "insert into t values (2)");
    }
    let dev = cluster.branch("dev").id;
    cluster.must(&["branch", "delete", "dev", "--keep-children"]);
    let has_wal = |dir: &Path| every_object(dir).iter().any(|path| path.to_string_lossy().contains(&dev));
    let safekeepers = [0, 1, 2].map(|nth| cluster.nth("safekeeper", nth).data_dir);
    wait_until("the safekeepers have deleted its WAL", MINUTE, || !safekeepers.iter().any(|dir| has_wal(dir)));
    wait_confirmed(&cluster);

    // The manifests of the last run count until the grace period ends. A stop waits for all uploads that they need.
    cluster.must(&["down"]);
    up(&cluster, &["--bucket-grace", "1h"]);
    cluster.must(&["endpoint", "start", "two"]);
    assert_eq!(cluster.sql_on("two", COUNT), "2");
    let said = exits(0, cluster.command(&["down"])).concat();
    assert!(!said.to_lowercase().contains("warning"), "{said}");
}
