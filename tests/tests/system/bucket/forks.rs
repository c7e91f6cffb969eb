//! The bucket has commits that the safekeepers have forgotten, because all their disks were put back from copies.

use super::{MINUTE, Outside, assert_says, exits, starting, up, wait_confirmed, wait_for_problem, wait_uploaded};
use crate::collection::flush_early;
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, Outcome, eventually, wait_until};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const OUTDATED: &str = "a majority of their disks are outdated copies";
const UP: [&str; 3] = ["up", "--detach", "--no-restart"];

fn copy(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    must(Command::new("cp").arg("-a").args([from.as_ref(), to.as_ref()]));
}

fn keeper(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.dir.join(format!("safekeeper-{id}"))
}

/// Without this file, the pageserver's disk is like a copy from before the last commits.
fn noted_commits(cluster: &Cluster) -> PathBuf {
    cluster.dir.join("pageserver-1/commits.1")
}

fn with_a_table(name: &str) -> (Cluster, Outside) {
    let cluster = Cluster::prepare(name);
    let bucket = Outside::of(&cluster);
    up(&cluster, &bucket.arguments());
    cluster.sql("create table t(history text)");
    (cluster, bucket)
}

fn write(cluster: &Cluster, history: &str, rows: u32) {
    cluster.sql(&format!("insert into t select '{history}' from generate_series(1, {rows})"));
}

fn histories(cluster: &Cluster) -> String {
    cluster.sql("select string_agg(distinct history, ' ') from t")
}

/// Stops a cluster before its pageserver has flushed the last commits.
fn crash(cluster: &Cluster) {
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.must(&["down"]);
}

/// Stops the cluster, and copies its safekeepers' directories. The result puts the copies back.
fn copy_safekeepers(cluster: &Cluster) -> impl FnOnce() + use<> {
    cluster.must(&["down"]);
    let dirs = [1, 2, 3].map(|id| keeper(cluster, id));
    dirs.iter().for_each(|dir| copy(dir, dir.with_extension("snapshot")));
    move || {
        for dir in dirs {
            fs::remove_dir_all(&dir).unwrap();
            fs::rename(dir.with_extension("snapshot"), dir).unwrap();
        }
    }
}

/// A stopped cluster whose safekeepers lack the rows of the history `old`, and what `also` has done after those.
fn with_outdated_safekeepers(name: &str, also: impl Fn(&Cluster)) -> (Cluster, Outside) {
    let (cluster, bucket) = with_a_table(name);
    write(&cluster, "both", 1);
    let put_back = copy_safekeepers(&cluster);
    cluster.start();
    write(&cluster, "old", 5000);
    also(&cluster);
    cluster.must(&["endpoint", "stop", "main"]);
    wait_uploaded(&cluster);
    let end = cluster.status().processes.iter().filter_map(|it| it.counters.get("flush_lsn:main").copied()).max().unwrap();
    wait_until("the pageserver has noted the commits", MINUTE, || {
        fs::read_to_string(noted_commits(&cluster)).is_ok_and(|text| text.contains(&format!(" {end}\n")))
    });
    crash(&cluster);
    put_back();
    (cluster, bucket)
}

/// The tenants' objects whose paths contain `part`.
fn objects(bucket: &Outside, part: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let found = must(Command::new("find").arg(format!("{}/tenants", bucket.0)).args(["-type", "f"]));
    found.lines().filter(|path| path.contains(part)).map(|path| (path.into(), fs::read(path).unwrap())).collect()
}

fn while_away(bucket: &Outside, work: impl FnOnce()) {
    let away = Outside(format!("{}-away", bucket.0));
    fs::rename(&bucket.0, &away.0).unwrap();
    work();
    fs::rename(&away.0, &bucket.0).unwrap();
}

fn histories_in_a_copy_of(bucket: &Outside, name: &str, is_known_to_lack_commits: bool) -> String {
    let other = Cluster::prepare(name);
    let its_bucket = Outside::of(&other);
    copy(&bucket.0, &its_bucket.0);
    exits(is_known_to_lack_commits.into(), starting(&other, &["restore"], &its_bucket.arguments()));
    if is_known_to_lack_commits {
        other.must(&["tenant", "recover", "main", "--accept-loss"]);
        other.start();
    }
    histories(&other)
}

/// The longer history is also flushed, and outlasts a restart.
fn keeps_both_histories(name: &str, is_longer: bool) {
    let (cluster, bucket) = with_outdated_safekeepers(name, |_| ());
    fs::remove_file(noted_commits(&cluster)).unwrap();
    let before = objects(&bucket, "");
    while_away(&bucket, || {
        cluster.must(&UP);
        cluster.must(&["endpoint", "start", "main"]);
        write(&cluster, "new", if is_longer { 50_000 } else { 1 });
        if is_longer {
            cluster.must(&["down"]);
            cluster.must(&UP);
        }
    });
    let problem = "branch 'main' has two histories";
    wait_for_problem(&cluster, problem);
    cluster.must(&["branch", "create", "kid"]);
    wait_for_problem(&cluster, "First delete those of 'kid' that");
    assert_says(&exits(1, cluster.command(&["scrub"])).concat(), problem);
    let status = cluster.must(&["status"]);
    cluster.must(&["down"]);
    cluster.start();
    assert_eq!(histories(&cluster), "both new");
    wait_for_problem(&cluster, problem);
    cluster.must(&["down"]);
    assert!(objects(&bucket, "") == before, "the bucket has changed");
    assert_eq!(histories_in_a_copy_of(&bucket, &format!("{name}-old"), is_longer), "both old");

    let between = |left, right| status.split_once(left).and_then(|(_, rest)| rest.split_once(right)).unwrap().0;
    let first = Path::new(between("a later number out of ", ",")).join(between("whose names begin with ", " "));
    objects(&bucket, "/wal/").keys().filter(|path| **path >= first).for_each(|path| fs::remove_file(path).unwrap());
    cluster.start();
    wait_uploaded(&cluster);
    cluster.must(&["scrub"]);
    cluster.must(&["down"]);
    assert_eq!(histories_in_a_copy_of(&bucket, &format!("{name}-new"), false), "both new");
}

#[test]
fn nothing_starts_on_outdated_safekeepers_while_the_bucket_is_away() {
    let (cluster, bucket) = with_outdated_safekeepers("fork-noted", |_| ());
    let last_written = || fs::metadata(noted_commits(&cluster)).unwrap().modified().unwrap();
    while_away(&bucket, || {
        for _ in 0..2 {
            let before = last_written();
            cluster.ironpage(&UP);
            assert_says(&cluster.must_fail(1, &["endpoint", "start", "main"]), OUTDATED);
            assert_says(&cluster.must_fail(1, &["branch", "create", "kid"]), OUTDATED);
            wait_until("the new pageserver has rewritten its file", MINUTE, || last_written() != before);
            crash(&cluster);
        }
    });
    (1..=3).for_each(|id| fs::remove_dir_all(keeper(&cluster, id)).unwrap());
    objects(&bucket, "/wal/").keys().for_each(|path| fs::remove_file(path).unwrap());
    cluster.must_fail(1, &UP);
    wait_until("the status names the loss", MINUTE, || cluster.must(&["status"]).contains("certainly lost"));
}

#[test]
fn a_shorter_second_history_is_reported_and_stays_out_of_the_bucket() {
    keeps_both_histories("fork-short", false);
}

#[test]
fn a_longer_second_history_is_found_also_after_a_restart() {
    keeps_both_histories("fork-long", true);
}

#[test]
fn finds_two_histories_that_end_with_the_same_records() {
    let cluster = Cluster::prepare("fork-alike");
    let bucket = Outside::of(&cluster);
    up(&cluster, &bucket.arguments());
    cluster.sql("create table t(history text) with (autovacuum_enabled = off)");
    let put_back = copy_safekeepers(&cluster);
    let job = |history| {
        cluster.start();
        write(&cluster, history, 1);
        let mut session = cluster.session();
        let bulk = "begin; insert into t select repeat('x', 1000) from generate_series(1, 20000)";
        assert!(matches!(session.run(bulk, MINUTE), Outcome::Success(_)));
        session
    };
    let _open = job("old");
    wait_until("a whole segment is uploaded", MINUTE, || objects(&bucket, "/wal/").values().any(|it| it.len() == 16 << 20));
    crash(&cluster);
    put_back();
    let _ = fs::remove_file(noted_commits(&cluster));
    while_away(&bucket, || assert!(matches!(job("new").run("commit", MINUTE), Outcome::Success(_))));
    wait_for_problem(&cluster, "branch 'main' has two histories");
}

#[test]
fn a_recovery_does_not_put_the_layers_of_one_history_under_the_wal_of_another() {
    let (cluster, bucket) = with_a_table("fork-layers");
    let pageserver = cluster.dir.join("pageserver-1");
    let aside = pageserver.with_extension("aside");
    let put_back = copy_safekeepers(&cluster);
    copy(&pageserver, &aside);
    cluster.start();
    let (flushing, layers) = (flush_early(&cluster), || objects(&bucket, "/layers/").len());
    let before = layers();
    write(&cluster, "old", 400_000);
    wait_until("a layer is uploaded", MINUTE, || layers() > before);
    drop(flushing);
    cluster.start();
    wait_confirmed(&cluster);
    cluster.must(&["down"]);
    put_back();
    let take_the_copy = || {
        fs::remove_dir_all(&pageserver).unwrap();
        fs::rename(&aside, &pageserver).unwrap();
    };
    take_the_copy();
    while_away(&bucket, || {
        cluster.start();
        write(&cluster, "new", 5000);
    });
    wait_for_problem(&cluster, "If they are old copies too, move nothing");
    cluster.must(&["down"]);

    fs::rename(&pageserver, &aside).unwrap();
    let problem = "branch 'main' has two histories";
    assert_says(&cluster.must_fail(1, &UP), problem);
    let refusal = cluster.must_fail(1, &["tenant", "recover", "main", "--accept-loss"]);
    assert!(refusal.contains(problem) && !refusal.contains("add --accept-loss"), "{refusal}");
    cluster.must(&["down"]);
    assert_eq!(histories_in_a_copy_of(&bucket, "fork-layers-old", false), "old");
    take_the_copy();
    let new = Outside(format!("{}-new", bucket.0));
    up(&cluster, &["--bucket", &new.0, "--abandon-bucket"]);
    assert_eq!(histories(&cluster), "new");
    wait_uploaded(&cluster);
}

#[test]
fn wal_objects_that_are_cut_short_still_expose_outdated_safekeepers() {
    let (cluster, bucket) = with_outdated_safekeepers("fork-cut", |_| ());
    fs::remove_file(noted_commits(&cluster)).unwrap();
    for (path, bytes) in objects(&bucket, "/wal/") {
        fs::write(path, &bytes[..bytes.len() - 1]).unwrap();
    }
    cluster.ironpage(&UP);
    wait_for_problem(&cluster, OUTDATED);
    assert_says(&cluster.must_fail(1, &["endpoint", "start", "main"]), OUTDATED);
    let refusal = cluster.must_fail(1, &["branch", "create", "kid"]);
    assert!(refusal.contains(OUTDATED) && !refusal.contains("try again"), "{refusal}");
    while_away(&bucket, || assert_says(&cluster.must_fail(1, &["endpoint", "start", "main"]), OUTDATED));
}

#[test]
fn no_primary_overwrites_the_wal_that_a_child_reads_while_the_bucket_is_away() {
    let (cluster, bucket) = with_outdated_safekeepers("fork-child", |cluster| drop(cluster.must(&["branch", "create", "kid"])));
    fs::write(noted_commits(&cluster), "damaged").unwrap();
    while_away(&bucket, || {
        cluster.ironpage(&UP);
        assert_says(&cluster.must_fail(1, &["endpoint", "start", "main"]), OUTDATED);
    });
}

#[test]
fn damage_in_the_newest_wal_object_is_no_second_history() {
    let (cluster, bucket) = with_a_table("fork-damage");
    write(&cluster, "old", 5000);
    wait_uploaded(&cluster);
    crash(&cluster);
    for (path, mut bytes) in objects(&bucket, "/wal/") {
        bytes.iter_mut().rev().step_by(501).for_each(|byte| *byte ^= 1);
        fs::write(path, bytes).unwrap();
    }
    cluster.start();
    write(&cluster, "new", 1);
    cluster.must(&["scrub"]);
    wait_uploaded(&cluster);
    cluster.must(&["down"]);
    assert_eq!(histories_in_a_copy_of(&bucket, "fork-damage-copy", false), "new old");
}

#[test]
fn abandon_names_a_damaged_wal_object_and_goes_on_without_it() {
    let (cluster, bucket) = with_outdated_safekeepers("fork-abandon", |_| ());
    (1..=3).for_each(|id| fs::remove_dir_all(keeper(&cluster, id)).unwrap());
    let is_old = |bytes: &[u8]| bytes.windows(4).filter(|text| text == b"\x09old").count() > 1000;
    let (path, mut bytes) = objects(&bucket, "/wal/").into_iter().find(|(_, bytes)| is_old(bytes)).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle..middle + 64].fill(b'X');
    fs::write(&path, bytes).unwrap();
    starting(&cluster, &["up", "--detach"], &bucket.arguments()).output().unwrap();
    let abandon = ["safekeeper", "abandon", "1", "2", "3", "--yes"];
    assert_says(&cluster.must_fail(1, &abandon), path.file_name().unwrap().to_str().unwrap());
    fs::remove_file(path).unwrap();
    eventually("the branch goes on", MINUTE, || cluster.ironpage(&abandon).status.success().then_some(()));
    cluster.start();
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(histories(&cluster), "both");
}
