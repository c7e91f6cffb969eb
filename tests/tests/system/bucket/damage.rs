//! Recoveries that meet damaged and missing objects, and commits that the bucket could not bring back.

use super::trimming::wait_trimmed;
use super::{
    MINUTE, Outside, assert_says, exits, items, restore, starting, switch_wal, up, up_on, wait_confirmed, wait_for_problem,
    wait_uploaded,
};
use crate::collection::{NOISE, flush_early, set_history};
use ironpage_tests::s3::{Fault, Server};
use ironpage_tests::{Cluster, Platform, wait_until};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

pub(super) const COUNT: &str = "select count(*) from t";

/// The objects of one kind that a branch has in a bucket, in order.
pub(super) fn objects(bucket: &Path, timeline: &str, kind: &str) -> Vec<PathBuf> {
    let mut all: Vec<_> =
        every_object(bucket).into_iter().filter(|it| it.parent().unwrap().ends_with(format!("{timeline}/{kind}"))).collect();
    all.sort();
    all
}

pub(super) fn every_object(dir: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { every_object(&path) } else { BTreeSet::from([path]) }).collect()
}

/// Flips a bit near the end of a file, and returns its former bytes. The file is replaced, because it may be a hard link.
fn flip(path: &Path) -> Vec<u8> {
    let intact = fs::read(path).unwrap();
    let mut bytes = intact.clone();
    bytes[intact.len() - 12] ^= 4;
    fs::remove_file(path).unwrap();
    fs::write(path, bytes).unwrap();
    intact
}

/// How a recovery reports the loss of the object `FOLDER/SEGMENT.BEGIN-END.partial`.
fn gap_of(key: &str) -> String {
    let (folder, name) = key.rsplit_once('/').unwrap();
    let hex = |digits: &str| u64::from_str_radix(digits, 16).unwrap();
    let [begin, end] = [&name[25..31], &name[32..38]].map(|offset| (hex(&name[16..24]) << 24) + hex(offset));
    format!("{folder}/ is missing the WAL from 0/{begin:X} to 0/{end:X} (objects {}*)", &name[..24])
}

pub(super) fn lose_pageserver(cluster: &Cluster) {
    let dir = cluster.nth("pageserver", 0).data_dir;
    cluster.must(&["down"]);
    fs::remove_dir_all(dir).unwrap();
}

pub(super) fn try_up(code: i32, cluster: &Cluster) -> String {
    exits(code, starting(cluster, &["up", "--detach"], &[""; 0])).concat()
}

/// Commits a row, and waits until this field of the heartbeat covers it.
fn insert_and_wait_for_heartbeat(cluster: &Cluster, store: &Server, field: &str) {
    let heartbeat =
        || store.objects().into_keys().find(|key| key.contains("heartbeats/")).and_then(|key| store.get(&key)).unwrap();
    let end = cluster.sql("insert into t values (2); select pg_logical_emit_message(true, 'test', '')");
    wait_until("the heartbeat tells of the commit", MINUTE, || {
        let said: serde_json::Value = serde_json::from_slice(heartbeat().split(|byte| *byte == b'\n').next().unwrap()).unwrap();
        items(&said["heads"]).iter().any(|head| super::lsn(&head[field]) > super::lsn(&end.clone().into()))
    });
}

#[test]
fn a_tenant_with_a_damaged_manifest_waits_untouched_for_its_repair_while_the_others_run() {
    let cluster = Cluster::up("damaged-root");
    let (bucket, main) = (cluster.dir.join("bucket"), cluster.branch("main").id);
    cluster.sql("create table t as select generate_series(1, 100)");
    cluster.must(&["tenant", "create", "other"]);
    wait_confirmed(&cluster);
    lose_pageserver(&cluster);
    let damaged: Vec<_> = objects(&bucket, &main, "manifests").into_iter().map(|path| (flip(&path), path)).collect();
    let (name, tenant) = damaged.last().map(|(_, path)| (path.to_str().unwrap(), path.ancestors().nth(3).unwrap())).unwrap();
    let before = every_object(tenant);

    let said = try_up(1, &cluster);
    for expected in [&format!("{name} is damaged"), "branch 'main' is lost", "ironpage tenant recover main"] {
        assert_says(&said, expected);
    }
    wait_for_problem(&cluster, name);
    assert!(!cluster.must(&["status"]).contains("orphaned"), "the endpoint's branch is not gone");
    cluster.must(&["--tenant", "other", "endpoint", "start", "other", "--branch", "main"]);
    cluster.sql_on("other", "create table t ()");
    for command in [
        &["tenant", "create", "main"][..],
        &["endpoint", "start", "main"],
        &["tenant", "recover", "main"],
        &["layers", "main", "--check"],
    ] {
        assert_says(&cluster.must_fail(1, command), "is not recovered");
    }
    cluster.must(&["down"]);
    assert_says(&try_up(1, &cluster), name);
    assert_eq!(every_object(tenant), before);

    damaged.iter().for_each(|(intact, path)| fs::write(path, intact).unwrap());
    assert_says(&cluster.must(&["tenant", "recover", "main"]), "is served again");
    assert_says(&cluster.must(&["tenant", "recover", "main"]), "needs no recovery");
    cluster.start();
    assert_eq!(cluster.sql(&format!("insert into t values (0); {COUNT}")), "101");
    wait_confirmed(&cluster);
    cluster.must(&["status", "--check"]);
}

#[test]
fn a_branch_without_its_manifest_is_rebuilt_from_wal_or_goes_back_only_if_the_operator_accepts_that() {
    let cluster = Cluster::up("damaged-branch");
    let bucket = cluster.dir.join("bucket");
    cluster.sql("create table t as select generate_series(1, 100)");
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    let dev = cluster.branch("dev").id;
    cluster.sql_on("dev", "insert into t values (0)");
    let lose_manifests = || {
        wait_confirmed(&cluster);
        lose_pageserver(&cluster);
        objects(&bucket, &dev, "manifests").iter().for_each(|path| fs::remove_file(path).unwrap());
    };
    lose_manifests();
    assert_says(&try_up(0, &cluster), &format!("{dev}/manifests/"));
    cluster.must(&["endpoint", "start", "dev"]);
    assert_eq!(cluster.sql_on("dev", COUNT), "101");

    set_history(&cluster, "main", 0);
    let segment = cluster.sql_on("dev", "select pg_walfile_name(pg_switch_wal())");
    cluster.sql_on("dev", "insert into t values (0)");
    (0..3).for_each(|safekeeper| wait_trimmed(&cluster, safekeeper, "dev", &segment));
    lose_manifests();
    objects(&bucket, &dev, "wal")
        .iter()
        .filter(|it| it.to_str().unwrap().contains(&segment))
        .for_each(|it| fs::remove_file(it).unwrap());
    let said = try_up(1, &cluster);
    assert_says(&said, &format!("{dev}/wal/{segment} is missing"));
    assert_says(&said, "branch 'dev' goes back to");
    assert!(!objects(&bucket, &dev, "layers").is_empty());
    assert_says(&cluster.must(&["tenant", "recover", "main", "--accept-loss"]), "branch 'dev' goes back to");
    cluster.start();
    cluster.must(&["endpoint", "start", "dev"]);
    assert_eq!([cluster.sql(COUNT), cluster.sql_on("dev", &format!("insert into t values (0); {COUNT}"))], ["100", "101"]);
}

#[test]
fn an_orphan_without_its_manifest_goes_back_to_a_state_of_its_living_ancestor() {
    let [old, new] = ["orphan-old", "orphan-new"].map(Cluster::prepare);
    let bucket = Outside::of(&old);
    up(&old, &bucket.arguments());
    // Each statement writes more WAL than lies between two ingest checkpoints.
    old.sql("create table t as select generate_series(1, 20000) i");
    old.sql("create table filler as select generate_series(1, 20000)");
    for (name, parent) in [("gone", "main"), ("orphan", "gone")] {
        old.must(&["branch", "create", name, "--from", parent]);
        old.must(&["endpoint", "start", name]);
        old.sql_on(name, "insert into t values (0)");
    }
    old.sql("delete from t where i > 1");
    let [gone, orphan] = ["gone", "orphan"].map(|name| old.branch(name).id);
    old.must(&["endpoint", "stop", "gone"]);
    old.must(&["branch", "delete", "gone", "--keep-children"]);
    wait_until("the parent is gone", MINUTE, || objects(Path::new(&bucket.0), &gone, "manifests").is_empty());
    wait_confirmed(&old);
    old.must(&["destroy"]);
    objects(Path::new(&bucket.0), &orphan, "manifests").iter().for_each(|path| fs::remove_file(path).unwrap());

    assert_says(&exits(1, starting(&new, &["restore"], &bucket.arguments())).concat(), "branch 'orphan' ends at");
    new.must(&["tenant", "recover", "main", "--accept-loss"]);
    new.start();
    new.must(&["endpoint", "start", "orphan"]);
    assert_eq!([new.sql(COUNT), new.sql_on("orphan", COUNT)], ["1", "20000"]);
}

#[test]
fn a_restore_fails_if_archived_wal_is_damaged_or_missing() {
    let [old, new] = ["damaged-wal-old", "damaged-wal-new"].map(Cluster::prepare);
    let bucket = Outside::of(&old);
    up(&old, &bucket.arguments());
    let main = old.branch("main").id;
    for sql in ["create table t as select 1", "insert into t values (2)"] {
        old.sql(sql);
        wait_confirmed(&old);
    }
    old.must(&["destroy"]);
    let last = objects(Path::new(&bucket.0), &main, "wal").pop().unwrap();
    let intact = flip(&last);
    let said = exits(1, starting(&new, &["restore", "--allow-lag"], &bucket.arguments())).concat();
    assert_says(&said, &format!("{} is damaged", last.display()));
    assert_says(&said, "loses its commits up to");
    fs::remove_file(&last).unwrap();
    let said = new.must_fail(1, &["tenant", "recover", "main"]);
    assert_says(&said, "is missing");
    assert_says(&said, "either the bucket has lost that WAL, or it was never uploaded");
    fs::write(&last, intact).unwrap();
    assert!(items(&new.json(&["tenant", "recover", "main"])["losses"]).is_empty());
    new.start();
    assert_eq!(new.sql(COUNT), "2");
}

#[test]
fn an_accepted_loss_keeps_the_commits_before_the_cut_of_an_object_and_names_the_branch_that_cannot_go_back() {
    let [old, new] = ["cut-wal-old", "cut-wal-new"].map(Cluster::prepare);
    let bucket = Outside::of(&old);
    up(&old, &bucket.arguments());
    let main = old.branch("main").id;
    old.sql("create table t as select 1");
    let past = old.sql("select now()");
    old.sql("insert into t values (2)");
    let offset: u64 = old.sql("select file_offset from pg_walfile_name_offset(pg_current_wal_insert_lsn())").parse().unwrap();
    old.sql("insert into t values (3)");
    old.must(&["branch", "create", "late"]);
    let segment = switch_wal(&old);
    let pieces = || {
        Vec::from_iter(
            objects(Path::new(&bucket.0), &main, "wal").into_iter().filter(|it| it.to_string_lossy().contains(&segment)),
        )
    };
    wait_until("only the whole segment is left", MINUTE, || matches!(&pieces()[..], [whole] if whole.ends_with(&segment)));
    wait_uploaded(&old);
    old.must(&["destroy"]);
    fs::File::options().write(true).open(&pieces()[0]).unwrap().set_len(offset + 10).unwrap();

    exits(1, starting(&new, &["restore", "--allow-lag", "--at", &past], &bucket.arguments()));
    let [report, said] = exits(0, new.command(&["tenant", "recover", "main", "--accept-loss"]));
    assert!(report.contains("branch restore main") && !report.contains("branch restore late"), "{report}{said}");
    new.start();
    assert_eq!(new.sql(COUNT), "2");
}

#[test]
fn a_restore_fails_for_commits_that_the_old_cluster_could_not_upload() {
    let store = Server::start();
    let cluster = up_on(&store, "lagging", Duration::from_secs(1));
    cluster.sql("create table t as select 1");
    wait_confirmed(&cluster);
    store.inject(Fault::Down.rule().keys_containing("/wal/"));
    insert_and_wait_for_heartbeat(&cluster, &store, "lsn");
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.must(&["destroy"]);
    store.heal();
    let [_, said] = exits(1, starting(&cluster, &["restore", "--take-over"], &store.arguments()));
    assert_says(&said, "had not uploaded");
    // A restore that is killed while Postgres starts cannot be repeated, so it must have named the loss by then.
    assert_says(said.split_once("endpoint main").unwrap().0, "the bucket lacks the WAL of");
    assert_eq!(cluster.sql(COUNT), "1");
}

#[test]
fn a_repaired_tenant_fails_its_recovery_for_commits_that_the_old_cluster_could_not_upload() {
    let store = Server::start();
    let cluster = up_on(&store, "repaired-lag", Duration::from_secs(1));
    cluster.sql("create table t as select 1");
    wait_confirmed(&cluster);
    store.inject(Fault::Down.rule().keys_containing("/wal/"));
    insert_and_wait_for_heartbeat(&cluster, &store, "lsn");
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.must(&["destroy"]);
    store.heal();
    let manifests = store.objects().into_keys().filter(|key| key.contains("/manifests/"));
    let manifests: Vec<_> = manifests.map(|key| (store.get(&key).unwrap(), key)).collect();
    manifests.iter().for_each(|(_, key)| store.delete(key));
    assert_says(&exits(1, starting(&cluster, &["restore", "--take-over"], &store.arguments())).concat(), "is not recovered");

    manifests.into_iter().for_each(|(bytes, key)| store.put(&key, bytes));
    assert_says(&cluster.must_fail(1, &["tenant", "recover", "main"]), "had not uploaded");
    cluster.start();
    assert_eq!(cluster.sql(COUNT), "1");
}

#[test]
fn a_restore_names_a_missing_tenant_manifest_although_an_earlier_one_is_left() {
    let store = Server::start();
    let cluster = up_on(&store, "newest-manifest", Duration::from_secs(3600));
    cluster.sql("create table t as select 1");
    wait_uploaded(&cluster);
    let inventories = || store.objects().into_keys().filter(|key| key.contains("/inventories/")).collect::<BTreeSet<_>>();
    let earlier = inventories();
    cluster.must(&["tenant", "set", "main", "--history", "30d"]);
    cluster.must(&["down"]);
    cluster.must(&["destroy"]);
    let later = &inventories() - &earlier;
    later.iter().for_each(|key| store.delete(key));
    let damage = restore(&cluster, &store.arguments(), &[])["damage"].to_string();
    assert!(later.iter().any(|key| damage.contains(key)) && damage.contains("may be undone"), "{damage}");
    assert_eq!(cluster.sql(COUNT), "1");
}

#[test]
fn a_restore_after_a_crash_misses_unconfirmed_wal_that_the_store_had_taken_and_a_whole_tenant() {
    let store = Server::start();
    let cluster = up_on(&store, "holes", Duration::from_secs(3600));
    let other = cluster.json(&["tenant", "create", "other"])["id"].as_str().unwrap().to_string();
    cluster.sql("create table t as select 1");
    wait_uploaded(&cluster);
    let piece = store.objects().into_keys().rfind(|key| key.ends_with(".partial")).unwrap();
    insert_and_wait_for_heartbeat(&cluster, &store, "stored_lsn");
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.must(&["destroy"]);
    let removed = store.objects().into_keys().filter(|key| *key == piece || key.contains(&other));
    let removed: Vec<_> = removed.map(|key| (store.get(&key).unwrap(), key)).collect();
    removed.iter().for_each(|(_, key)| store.delete(key));

    let said = exits(1, starting(&cluster, &["restore", "--take-over", "--allow-lag"], &store.arguments())).concat();
    assert_says(&said, &gap_of(&piece));
    assert_says(&said, &format!("{other}/inventories/ is empty"));
    assert!(!said.contains("has not written to its bucket"), "{said}");
    assert_says(&cluster.must_fail(1, &["tenant", "recover", &other]), "all branches are lost");
    removed.into_iter().for_each(|(bytes, key)| store.put(&key, bytes));
    for tenant in ["main", &other] {
        assert!(items(&cluster.json(&["tenant", "recover", tenant])["losses"]).is_empty());
    }
    cluster.start();
    assert_eq!(cluster.sql(COUNT), "2");
    assert_says(&cluster.must(&["--tenant", "other", "branch", "list"]), "main");
}

#[test]
fn a_restore_without_a_heartbeat_does_not_take_damaged_wal_for_a_late_upload() {
    let store = Server::start();
    let cluster = up_on(&store, "unheard-wal", Duration::from_secs(3600));
    let pieces = ["create table t as select 1", "insert into t values (2)"].map(|sql| {
        cluster.sql(sql);
        wait_uploaded(&cluster);
        let key = store.objects().into_keys().rfind(|key| key.ends_with(".partial")).unwrap();
        (store.get(&key).unwrap(), key)
    });
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.must(&["destroy"]);
    store.damage(&store.objects().into_keys().find(|key| key.contains("heartbeats/")).unwrap());
    let [(first, first_key), (last, last_key)] = pieces;
    store.put(&last_key, &last[..8]);
    let said = exits(1, starting(&cluster, &["restore", "--take-over", "--allow-lag"], &store.arguments())).concat();
    assert_says(&said, &last_key);
    store.put(&last_key, last);
    store.delete(&first_key);
    assert_says(&cluster.must_fail(1, &["tenant", "recover", "main"]), &gap_of(&first_key));
    store.put(&first_key, first);
    cluster.must(&["tenant", "recover", "main"]);
    cluster.start();
    assert_eq!(cluster.sql(COUNT), "2");
}

#[test]
fn a_restore_without_a_heartbeat_says_that_absent_wal_may_never_have_been_uploaded() {
    let store = Server::start();
    let cluster = up_on(&store, "never-uploaded", Duration::from_secs(1));
    cluster.sql("create table t as select 1");
    wait_confirmed(&cluster);
    // The piece that ends this segment never arrives, but those of the next segment do.
    let segment = cluster.sql("select pg_walfile_name(pg_current_wal_insert_lsn())");
    store.inject(Fault::Down.rule().keys_containing(&format!("/wal/{segment}")));
    cluster.sql("insert into t values (2)");
    super::switch_wal(&cluster);
    let is_later = |key: &String| key.contains("/wal/") && key.rsplit('/').next().unwrap()[..24] > *segment;
    wait_until("later WAL is uploaded", MINUTE, || store.objects().keys().any(is_later));
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.must(&["destroy"]);
    store.heal();
    store.damage(&store.objects().into_keys().find(|key| key.contains("heartbeats/")).unwrap());
    let said = exits(1, starting(&cluster, &["restore", "--take-over"], &store.arguments())).concat();
    assert_says(&said, "either the bucket has lost that WAL, or it was never uploaded");
    assert!(!said.contains("up --control"), "{said}");
    cluster.must(&["tenant", "recover", "main", "--accept-loss"]);
    cluster.start();
    assert_eq!(cluster.sql(COUNT), "1");
}

#[test]
fn the_layer_check_reads_the_present_bucket_before_it_gives_advice() {
    let cluster = Cluster::up("check-moved");
    let (bucket, main) = (Outside::of(&cluster), cluster.branch("main").id);
    cluster.sql("create table t as select generate_series(1, 100)");
    wait_confirmed(&cluster);
    cluster.must(&["down"]);
    up(&cluster, &bucket.arguments());
    cluster.must(&["down"]);
    let is_linked = |path: &PathBuf| path.metadata().unwrap().nlink() > 1;
    let in_old_bucket = objects(&cluster.dir.join("bucket"), &main, "layers").into_iter().find(is_linked).unwrap();
    let copy = Path::new(&bucket.0).join(in_old_bucket.strip_prefix(cluster.dir.join("bucket")).unwrap());
    // This also changes the pageserver's file.
    fs::OpenOptions::new().write(true).open(&in_old_bucket).unwrap().write_all_at(&[0xA5; 64], 0).unwrap();
    let check = || exits(1, cluster.command(&["layers", "--check"])).concat();

    let unmounted = cluster.dir.join("unmounted");
    fs::rename(&bucket.0, &unmounted).unwrap();
    let said = check();
    assert!(said.contains("copy cannot be checked") && !said.contains("delete"), "{said}");
    fs::rename(&unmounted, &bucket.0).unwrap();

    let intact = fs::read(&copy).unwrap();
    fs::write(&copy, &intact[..intact.len() / 2]).unwrap();
    let said = check();
    assert!(said.contains("the bucket has no intact copy") && said.contains("from a backup"), "{said}");
    fs::write(&copy, intact).unwrap();

    let said = check();
    assert!(said.contains("the bucket has an intact copy") && !said.contains("delete"), "{said}");
    assert_says(&said, "overwrite each file with the object that is named above");
    let line = said.lines().find(|line| line.contains("an intact copy: ")).unwrap();
    fs::copy(line.rsplit_once(": ").unwrap().1, line.split_once(": ").unwrap().0).unwrap();
    cluster.start();
    assert_eq!(cluster.sql(COUNT), "100");
    cluster.must(&["layers", "--check"]);
}

#[test]
fn a_cluster_does_not_go_back_to_a_bucket_that_it_has_left() {
    let cluster = Cluster::up("left-bucket");
    let (bucket, files) = (Outside::of(&cluster), ["cluster.json", "cluster.spare.json"].map(|name| cluster.dir.join(name)));
    let put_back = |bytes: &[u8]| files.iter().for_each(|file| fs::write(file, bytes).unwrap());
    cluster.must(&["down"]);
    let earlier = fs::read(&files[0]).unwrap();
    up(&cluster, &bucket.arguments());
    let current = fs::read(&files[0]).unwrap();
    put_back(&earlier);
    let said =
        [&["restart"][..], &["up", "--detach"]].map(|command| String::from_utf8(cluster.ironpage(command).stderr).unwrap());
    put_back(&current);
    said.iter().for_each(|said| assert_says(said, &format!("from which the cluster has moved to {}", bucket.0)));
}

#[test]
fn the_layer_check_finds_damage_in_a_layer_that_only_the_bucket_has() {
    let cluster = Cluster::prepare("check-evicted");
    let bucket = Outside::of(&cluster);
    up(&cluster, &bucket.arguments());
    let (main, dir) = (cluster.branch("main").id, cluster.nth("pageserver", 0).data_dir);
    wait_confirmed(&cluster);
    cluster.must(&["down"]);
    assert!(Command::new("find").arg(dir).args(["-name", "*.layer", "-delete"]).status().unwrap().success());
    let intact = cluster.json(&["layers", "--check"]);
    assert!(intact["files"].as_u64() > Some(0) && intact["files"] == intact["only_in_bucket"], "{intact}");

    let object =
        objects(Path::new(&bucket.0), &main, "layers").into_iter().max_by_key(|it| it.metadata().unwrap().len()).unwrap();
    let middle = object.metadata().unwrap().len() / 2;
    fs::OpenOptions::new().write(true).open(&object).unwrap().write_all_at(&[0xA5; 64], middle).unwrap();
    let said = exits(1, cluster.command(&["layers", "--check"])).concat();
    assert_says(&said, object.to_str().unwrap());
    assert!(said.contains(": 1 damaged") && !said.contains("nothing is lost"), "{said}");
}

#[test]
fn a_restore_says_how_to_start_the_control_plane_of_the_old_cluster() {
    let old = Platform::up("next-step-old", &[]);
    old.project("shop");
    wait_uploaded(&old.cluster);
    old.cluster.must(&["down"]);
    let (new, bucket) = (Cluster::prepare("next-step-new"), old.cluster.dir.join("bucket"));
    let [report, said] = exits(0, starting(&new, &["restore", "--json"], &["--bucket", bucket.to_str().unwrap()]));
    serde_json::from_str::<serde_json::Value>(&report).unwrap();
    let ironpage = format!("ironpage --dir '{}'", new.dir.display());
    assert_says(&said, &format!("Run `{ironpage} down`, and then `{ironpage} up --control`"));
    assert_says(&said, &format!("from your backup into {}/authority/secret-keys", new.dir.display()));
    new.must(&["down"]);
    let new = Platform::on(new, &[]);
    assert_says(&new.cluster.must(&["project", "list"]), "shop");
}

#[test]
fn a_restore_names_a_damaged_heartbeat() {
    let cluster = Cluster::prepare("damaged-heartbeat");
    let bucket = Outside::of(&cluster);
    up(&cluster, &bucket.arguments());
    cluster.must(&["destroy"]);
    let heartbeat = every_object(&Path::new(&bucket.0).join("heartbeats")).pop_first().unwrap();
    flip(&heartbeat);
    let report = restore(&cluster, &bucket.arguments(), &["--take-over"]);
    assert_says(&report["damage"].to_string(), &format!("{} is missing or damaged", heartbeat.display()));

    cluster.must(&["destroy"]);
    every_object(&Path::new(&bucket.0).join("heartbeats")).iter().for_each(|heartbeat| std::fs::remove_file(heartbeat).unwrap());
    let [table, _] = exits(0, starting(&cluster, &["restore", "--take-over"], &bucket.arguments()));
    assert!(table.lines().any(|line| line.starts_with("main ") && line.ends_with("unknown")), "{table}");
}

#[test]
fn a_restore_names_the_missing_inventories_of_the_only_tenant() {
    let cluster = Cluster::prepare("missing-inventories");
    let bucket = Outside::of(&cluster);
    up(&cluster, &bucket.arguments());
    let tenant = fs::read_dir(Path::new(&bucket.0).join("tenants")).unwrap().next().unwrap().unwrap().path();
    // A deleted tenant leaves an intact inventory.
    cluster.must(&["tenant", "create", "deleted"]);
    wait_uploaded(&cluster);
    cluster.must(&["tenant", "delete", "deleted", "--recursive"]);
    cluster.must(&["down"]);
    cluster.must(&["destroy"]);
    for dir in ["inventories", "metadata"] {
        every_object(&tenant.join(dir)).iter().for_each(|object| fs::remove_file(object).unwrap());
    }
    let said = exits(1, starting(&cluster, &["restore"], &bucket.arguments())).concat();
    assert_says(&said, &format!("{}/inventories/ are missing or damaged", tenant.display()));
    assert_eq!(said.matches("/inventories/").count(), 1, "{said}");
}

#[test]
fn a_restore_names_a_missing_owner_object_and_works_once_it_is_created_again() {
    let cluster = Cluster::prepare("missing-owner");
    let bucket = Outside::of(&cluster);
    let remove_last = |dir: &str| {
        let last = every_object(&Path::new(&bucket.0).join(dir)).pop_last().unwrap();
        fs::remove_file(&last).map(|()| last).unwrap()
    };
    up(&cluster, &bucket.arguments());
    cluster.sql("create table t (i int)");
    // The only owner, and then the newer of two, which has lost its heartbeat too.
    for (rows, keeps_heartbeat) in [("1", true), ("2", false)] {
        cluster.sql("insert into t values (0)");
        wait_confirmed(&cluster);
        cluster.must(&["destroy"]);
        let mut owner = remove_last("owners");
        if !keeps_heartbeat {
            remove_last("heartbeats");
            owner.set_file_name(format!("00000002-{:032}", 0));
        }
        let before = every_object(Path::new(&bucket.0));
        let said = exits(1, starting(&cluster, &["restore"], &bucket.arguments())).concat();
        assert_says(&said, &format!("{} is missing", owner.display()));
        assert_eq!(every_object(Path::new(&bucket.0)), before);
        fs::write(owner, "").unwrap();
        restore(&cluster, &bucket.arguments(), &["--take-over"]);
        assert_eq!(cluster.sql(COUNT), rows);
    }
}

/// A restore has to read some layers, for itself and for a branch in the past.
#[test]
fn no_lost_layer_costs_more_than_the_refusal_says_or_deletes_the_tenant() {
    let old = Cluster::prepare("lost-layer-old");
    let (bucket, copy) = (Outside::of(&old), Outside(format!("{}-copy", old.dir.display())));
    up(&old, &bucket.arguments());
    let pageserver = flush_early(&old);
    old.sql(&format!("create table t as select {NOISE} from generate_series(1, 3000) g"));
    old.must(&["branch", "create", "past"]);
    old.must(&["endpoint", "start", "past"]);
    old.sql_on("past", "create table own ()");
    wait_until("main has a history layer", MINUTE, || {
        old.sql("update t set noise = noise || 'x'");
        old.sql("vacuum freeze t");
        items(&old.json(&["layers", "main"])["files"]).iter().any(|file| file["role"] == "history")
    });
    let (main, rows) = (old.branch("main").id, old.sql(COUNT));
    // The status only asks a pageserver that the cluster has started.
    drop(pageserver);
    old.start();
    wait_confirmed(&old);
    old.must(&["destroy"]);
    let (mut whole, mut warned) = (0, false);
    for layer in objects(Path::new(&bucket.0), &main, "layers") {
        let _ = fs::remove_dir_all(&copy.0);
        assert!(Command::new("cp").args(["-a", &bucket.0, &copy.0]).status().unwrap().success());
        fs::remove_file(Path::new(&copy.0).join(layer.strip_prefix(&bucket.0).unwrap())).unwrap();
        let new = Cluster::prepare("lost-layer-new");
        let said = starting(&new, &["restore", "--json"], &copy.arguments()).output().unwrap().stdout;
        let refusal = serde_json::from_slice::<serde_json::Value>(&said).unwrap()["unrecovered"][0]["reasons"].to_string();
        if refusal == "null" {
            assert_eq!(new.sql(COUNT), rows);
            continue;
        }
        assert_says(&refusal, layer.file_name().unwrap().to_str().unwrap());
        let report = new.json(&["tenant", "recover", "main", "--accept-loss"]);
        println!("{}: {refusal}", layer.display());
        for loss in items(&report["losses"]) {
            assert_says(&refusal, loss.as_str().unwrap().trim_start_matches("tenant 'main': "));
        }
        assert!(!refusal.contains("branch 'main' is lost"), "{refusal}");
        whole += usize::from(!refusal.contains("branch 'main' ends at"));
        warned |= report["losses"].to_string().contains("no endpoint can start");
        new.branch("main");
    }
    assert!(warned, "no report says that a lost layer may keep endpoints from starting");
    assert!(whole > 0, "even a history layer has cost main its last commits");
}

#[test]
fn commands_for_projects_say_which_tenant_is_not_recovered_and_their_advice_works() {
    let platform = Platform::up("damaged-project", &[]);
    let cluster = &platform.cluster;
    let id = platform.project("shop").path.replace("/v1/projects/", "");
    let roots = cluster.status().branches.into_iter().filter(|branch| [&id, "control"].contains(&branch.tenant.as_str()));
    let roots: Vec<_> = roots.map(|branch| branch.id).collect();
    wait_confirmed(cluster);
    lose_pageserver(cluster);
    let manifests = roots.iter().flat_map(|root| objects(&cluster.dir.join("bucket"), root, "manifests"));
    let damaged: Vec<_> = manifests.map(|path| (flip(&path), path)).collect();
    try_up(1, cluster);
    damaged.iter().for_each(|(intact, path)| fs::write(path, intact).unwrap());

    let recover_control = "`ironpage tenant recover control`";
    assert_says(&cluster.must_fail(1, &["project", "list"]), recover_control);
    // After a restore, the control plane has no files yet.
    fs::remove_file(cluster.process("control", "control").data_dir.join("server.pem")).unwrap();
    assert_says(&cluster.must_fail(1, &["project", "list"]), recover_control);
    cluster.must(&["tenant", "recover", "control"]);
    assert_says(&cluster.must_fail(1, &["project", "list"]), "run `ironpage up` first");
    try_up(1, cluster);
    platform.wait_healthy();

    let check = ["status", "--project", "shop", "--check"];
    let said = exits(1, cluster.command(&check)).concat();
    assert_says(&said, "project 'shop' is not recovered");
    assert_says(&said, &format!("`ironpage tenant recover {id}` on the server"));
    refuses_work_at_once(cluster, "project 'shop' is not recovered");
    cluster.must(&["tenant", "recover", &id]);
    cluster.must(&check);
}

/// Checks that commands for the data of project `shop` fail with `reason`, and do not wait for an operation.
pub fn refuses_work_at_once(cluster: &Cluster, reason: &str) {
    for command in ["branch create dev", "endpoint start main", "role create web", "setting set work_mem=9MB", "connstr", "psql"]
    {
        let mut command = cluster.command(&Vec::from_iter(command.split(' ').chain(["--project", "shop"])));
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        wait_until(&format!("{command:?} ends"), MINUTE / 2, || child.try_wait().unwrap().is_some());
        let output = child.wait_with_output().unwrap();
        assert_says(&String::from_utf8_lossy(&output.stderr), reason);
        assert_eq!(output.status.code(), Some(1), "{command:?}");
    }
}

#[test]
fn an_accepted_loss_warns_that_a_branch_of_a_project_may_have_the_passwords_of_its_parent() {
    let cluster = Cluster::prepare("lost-passwords");
    let bucket = Outside::of(&cluster);
    let platform = Platform::on(cluster, &bucket.arguments());
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    platform.branch(&project, &serde_json::json!({ "name": "kid" }));
    let kid = cluster.status().branches.into_iter().find(|branch| branch.parent.is_some()).unwrap();
    wait_confirmed(cluster);
    cluster.must(&["destroy"]);
    for kind in ["manifests", "wal"] {
        objects(Path::new(&bucket.0), &kid.id, kind).iter().for_each(|path| fs::remove_file(path).unwrap());
    }
    exits(1, starting(cluster, &["restore"], &bucket.arguments()));
    let [_, said] = exits(0, cluster.command(&["tenant", "recover", &kid.tenant, "--accept-loss"]));
    assert_says(&said, "accepts its parent's passwords again");
}
