//! Directories that are lost, outdated, or on other disks.

use super::{MINUTE, assert_settled, dir_of, kill, replace, safekeeper, said, wipe};
use crate::bucket::writer::{Writer, check_rows};
use crate::bucket::{assert_says, items, wait_uploaded};
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, Outcome, eventually, wait_until};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const UP: [&str; 3] = ["up", "--detach", "--no-restart"];

/// A directory beside the cluster's, which stands for another disk. It is removed when dropped.
struct Elsewhere(PathBuf);

impl Elsewhere {
    fn of(cluster: &Cluster) -> Elsewhere {
        let dir = cluster.dir.with_extension("disk");
        fs::create_dir(&dir).unwrap();
        Elsewhere(dir)
    }
}

impl Drop for Elsewhere {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn copy(from: &Path, to: &Path) {
    must(Command::new("cp").arg("-a").args([from, to]));
}

#[test]
fn an_outdated_copy_of_a_directory_is_refused_with_instructions() {
    let cluster = Cluster::up("outdated-copy");
    let (dir, snapshot) = (dir_of(&cluster, 2), cluster.dir.join("snapshot"));
    cluster.must(&["down"]);
    copy(&dir, &snapshot);
    cluster.start();
    let written = Writer::start(&cluster, "main").stop();
    cluster.must(&["down"]);
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&snapshot, &dir).unwrap();

    cluster.start();
    let status = eventually("the safekeeper has refused its directory", MINUTE, || {
        Some(cluster.must(&["status"])).filter(|status| status.contains("safekeeper-2: refuses to run"))
    });
    assert_says(&status, "`ironpage safekeeper replace 2`");
    cluster.must(&["down"]);
    assert_says(&said(&cluster, &UP), "WARNING: safekeeper-2 refuses to run");
    assert_eq!(safekeeper(&cluster, 2).pid, None);
    assert_eq!(replace(&cluster, 2), 4);
    assert_settled(&cluster, &[1, 3, 4], 3);
    assert_eq!(safekeeper(&cluster, 4).listen, [format!("127.0.0.1:{}", cluster.port_base + 2)]);
    kill(&cluster, 1);
    written.check(&cluster);
}

#[test]
fn safekeepers_on_other_disks_are_replaced_there_and_never_shared_with_a_copy() {
    let cluster = Cluster::up("other-disks");
    let disk = Elsewhere::of(&cluster);
    let (link, by_hand, parent) = (dir_of(&cluster, 1), disk.0.join("by-hand"), disk.0.to_str().unwrap());
    let written = Writer::start(&cluster, "main").stop();
    cluster.must(&["down"]);
    fs::rename(&link, &by_hand).unwrap();

    // A disk that is not mounted leaves an empty directory or a link that leads nowhere. Neither is filled.
    fs::create_dir(&link).unwrap();
    assert_says(&said(&cluster, &UP), "has none of its data. If the disk is only not mounted");
    fs::remove_dir(&link).unwrap();
    std::os::unix::fs::symlink(disk.0.join("unmounted"), &link).unwrap();
    assert_says(&said(&cluster, &UP), "`ironpage safekeeper replace 1 --data-dir DIR`");
    assert!(!disk.0.join("unmounted").exists());
    fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(&by_hand, &link).unwrap();
    cluster.start();
    assert_settled(&cluster, &[1, 2, 3], 3);

    assert_says(&cluster.must_fail(1, &["safekeeper", "replace", "1"]), "has a disk of its own");
    assert_says(&said(&cluster, &["safekeeper", "replace", "1", "--data-dir", parent]), "by-hand, which is left alone");
    assert!(by_hand.exists() && disk.0.join("safekeeper-4/identity").exists());
    let inside = disk.0.join("safekeeper-4");
    let nested = cluster.must_fail(1, &["safekeeper", "replace", "4", "--data-dir", inside.to_str().unwrap()]);
    assert_says(&nested, "it would be deleted with the safekeeper in");
    cluster.must(&["safekeeper", "replace", "4", "--data-dir", parent]);
    assert_settled(&cluster, &[2, 3, 5], 3);
    assert!(!disk.0.join("safekeeper-4").exists());

    cluster.must(&["down"]);
    let other = Cluster::prepare("other-disks-copy");
    copy(&cluster.dir, &other.dir);
    assert_says(&other.must_fail(1, &UP), "leads to a safekeeper of the original");
    other.must(&["destroy"]);
    cluster.start();
    kill(&cluster, 2);
    written.check(&cluster);
    cluster.must(&["destroy"]);
    assert!(!disk.0.join("safekeeper-5").exists() && !cluster.dir.exists());
}

#[test]
fn outdated_safekeepers_give_no_replica_and_no_branch_that_lacks_commits_of_the_bucket() {
    let cluster = Cluster::up("outdated-readers");
    let snapshot = |id| cluster.dir.join(format!("snapshot-{id}"));
    cluster.must(&["down"]);
    (1..=3).for_each(|id| copy(&dir_of(&cluster, id), &snapshot(id)));
    cluster.start();
    cluster.sql("create table later()");
    cluster.must(&["endpoint", "stop", "main"]);
    wait_uploaded(&cluster);
    // It has not flushed that commit.
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.must(&["down"]);
    for id in 1..=3 {
        wipe(&cluster, id);
        fs::rename(snapshot(id), dir_of(&cluster, id)).unwrap();
    }
    cluster.ironpage(&UP);
    let cause = "a majority of their disks are outdated copies";
    assert_says(&cluster.must_fail(1, &["branch", "create", "kid"]), cause);
    let mut starting = cluster.command(&["endpoint", "start", "r", "--replica"]).spawn().unwrap();
    let log = cluster.dir.join("logs/postgres-r.log");
    wait_until("the start waits", MINUTE, || fs::read_to_string(&log).is_ok_and(|log| log.contains(cause)));
    starting.kill().unwrap();
    starting.wait().unwrap();
}

#[test]
fn no_primary_starts_on_copies_of_all_disks_that_lack_commits_of_the_bucket() {
    let cluster = Cluster::up("all-outdated");
    let snapshot = |id| cluster.dir.join(format!("snapshot-{id}"));
    cluster.must(&["down"]);
    (1..=3).for_each(|id| copy(&dir_of(&cluster, id), &snapshot(id)));
    cluster.start();
    let written = Writer::start(&cluster, "main").stop();
    wait_uploaded(&cluster);
    cluster.must(&["down"]);
    for id in 1..=3 {
        wipe(&cluster, id);
        fs::rename(snapshot(id), dir_of(&cluster, id)).unwrap();
    }
    assert_says(&cluster.must_fail(1, &UP), "a majority of their disks are outdated copies");
    cluster.must_fail(1, &["status", "--check"]);

    cluster.must(&["down"]);
    (1..=3).for_each(|id| wipe(&cluster, id));
    assert_says(&cluster.must_fail(1, &UP), "`ironpage safekeeper abandon 1 2 3`");
    cluster.must(&["safekeeper", "abandon", "1", "2", "3", "--yes"]);
    cluster.start();
    assert_settled(&cluster, &[4, 5, 6], 3);
    written.check(&cluster);
    cluster.sql("create table afterwards()");
    wait_uploaded(&cluster);
}

#[test]
fn a_safekeeper_with_damaged_files_is_named_and_does_not_keep_the_cluster_down() {
    let cluster = Cluster::up("damaged-keeper");
    let (written, timeline) = (Writer::start(&cluster, "main").stop(), cluster.branch("main").id);
    cluster.must(&["down"]);
    fs::write(dir_of(&cluster, 1).join("identity"), "damaged").unwrap();
    assert_says(
        &said(&cluster, &UP),
        "going on without safekeeper-1. If its disk is broken, run `ironpage safekeeper replace 1`",
    );
    written.check(&cluster);
    assert_eq!(replace(&cluster, 1), 4);

    cluster.must(&["down"]);
    let controls =
        fs::read_dir(dir_of(&cluster, 2)).unwrap().map(|tenant| tenant.unwrap().path().join(&timeline).join("control"));
    controls.filter(|control| control.exists()).for_each(|control| fs::write(control, [0; 512]).unwrap());
    cluster.start();
    cluster.must_fail(1, &["status", "--check"]);
    let status = cluster.must(&["status"]);
    assert!(status.contains("safekeeper-2: cannot keep branch 'main'") && status.contains("safekeeper replace 2`"), "{status}");
    assert_eq!(replace(&cluster, 2), 5);
    assert_settled(&cluster, &[3, 4, 5], 3);
    written.check(&cluster);
}

/// Removes the segment with the end of a branch's WAL on safekeepers 1 and 2, and returns its name.
fn remove_last_segments(cluster: &Cluster, branch: &str) -> String {
    let timeline = cluster.branch(branch).id;
    let segment = cluster.sql_on(branch, "create table later(); select pg_walfile_name(pg_current_wal_insert_lsn())");
    for id in [1, 2] {
        let file = |tenant: std::io::Result<fs::DirEntry>| tenant.unwrap().path().join(&timeline).join(&segment);
        let find = || fs::read_dir(dir_of(cluster, id)).unwrap().map(file).find(|file| file.exists());
        fs::remove_file(eventually("the safekeeper has the segment", MINUTE, find)).unwrap();
    }
    segment
}

#[test]
fn a_branch_that_has_lost_its_last_segments_leaves_the_others_alone_and_can_be_deleted() {
    let cluster = Cluster::up("lost-segments-dev");
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    remove_last_segments(&cluster, "dev");
    wait_until("the status gives advice", MINUTE, || cluster.must(&["status"]).contains("delete the branch if nobody needs it"));
    let written = Writer::start(&cluster, "main").stop();
    cluster.must(&["endpoint", "stop", "dev", "--immediate"]);
    cluster.must(&["endpoint", "delete", "dev"]);
    cluster.must(&["branch", "delete", "dev"]);
    wait_until("the status is good again", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    written.check(&cluster);
}

#[test]
fn commits_stop_if_a_majority_of_running_safekeepers_loses_its_last_segment() {
    let cluster = Cluster::up("lost-segments");
    let (written, mut session) = (Writer::start(&cluster, "main").stop(), cluster.session());
    let segment = remove_last_segments(&cluster, "main");
    assert_eq!(session.run("insert into later default values", Duration::from_secs(2)), Outcome::Waiting);
    let status = eventually("both safekeepers have stopped", MINUTE, || {
        Some(cluster.must(&["status"])).filter(|status| status.matches(&format!("{segment} is missing")).count() == 2)
    });
    cluster.must_fail(1, &["status", "--check"]);
    let advice = "Put the original files of safekeeper-1, safekeeper-2 back";
    assert_says(&status, advice);
    assert_says(&cluster.must_fail(1, &["safekeeper", "replace", "1"]), advice);

    [1, 2].into_iter().for_each(|id| wipe(&cluster, id));
    cluster.must(&["safekeeper", "abandon", "1", "2", "--yes"]);
    assert_settled(&cluster, &[3, 4, 5], 3);
    written.check(&cluster);
}

#[test]
fn endpoints_and_branches_start_from_the_one_safekeeper_whose_last_wal_page_is_intact() {
    let cluster = Cluster::up("damaged-page");
    let (written, timeline) = (Writer::start(&cluster, "main").stop(), cluster.branch("main").id);
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.wait_safekeepers_level(MINUTE);
    cluster.must(&["branch", "create", "dev"]);
    wait_uploaded(&cluster);
    let status = cluster.json(&["status"]);
    let end = items(&status["processes"]).iter().filter_map(|it| it["counters"]["flush_lsn:main"].as_u64()).max().unwrap();
    let (segment, page) = (format!("0000000100000000{:08X}", (end - 1) >> 24), (end - 1) % (1 << 24) / 8192 * 8192);
    cluster.must(&["down"]);
    for id in [1, 2] {
        let mut files =
            fs::read_dir(dir_of(&cluster, id)).unwrap().map(|tenant| tenant.unwrap().path().join(&timeline).join(&segment));
        let file = files.find_map(|file| fs::OpenOptions::new().write(true).open(file).ok()).unwrap();
        file.write_all_at(&[0, 0], page).unwrap();
    }
    cluster.start();
    written.check(&cluster);
    cluster.must(&["endpoint", "start", "dev"]);
    check_rows(&cluster, "dev");
    // A start needs nothing of a page that is full.
    let log = fs::read_to_string(cluster.process("postgres", "main").log).unwrap();
    assert!(end % 8192 == 0 || log.contains("safekeeper-1 has a damaged WAL page"), "{log}");
}
