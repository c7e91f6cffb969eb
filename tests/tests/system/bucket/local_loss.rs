//! A pageserver that has lost part of its directory, or loses it while it runs.

use super::{MINUTE, Outside, assert_says, starting, up, wait_for_problem, wait_uploaded};
use ironpage_tests::{Cluster, alive, wait_until};
use std::fs;
use std::path::{Path, PathBuf};

/// The directory of a timeline below the directories of tenants.
fn timeline_dir(tenants: &Path, timeline: &str) -> Option<PathBuf> {
    fs::read_dir(tenants).unwrap().flatten().map(|tenant| tenant.path().join(timeline)).find(|dir| dir.exists())
}

fn has_objects(bucket: &Path, timeline: &str) -> bool {
    let kinds = timeline_dir(&bucket.join("tenants"), timeline).into_iter().flat_map(fs::read_dir).flatten().flatten();
    kinds.flat_map(|kind| fs::read_dir(kind.path())).flatten().next().is_some()
}

/// Returns the id of a new branch `work`, which has a table `acked`.
fn write_to_a_new_branch(cluster: &Cluster) -> String {
    cluster.must(&["branch", "create", "work"]);
    cluster.must(&["endpoint", "start", "work"]);
    cluster.sql_on("work", "create table acked as select 1");
    cluster.branch("work").id
}

#[test]
fn a_branch_that_an_old_journal_lacks_is_not_deleted_from_the_bucket() {
    let cluster = Cluster::up("old-journal");
    let dir = cluster.nth("pageserver", 0).data_dir;
    let old = fs::read(dir.join("metadata.journal")).unwrap();
    let work = write_to_a_new_branch(&cluster);
    cluster.must(&["endpoint", "stop", "work"]);
    cluster.must(&["down"]);
    fs::write(dir.join("metadata.journal"), old).unwrap();
    fs::remove_file(dir.join("metadata.witness")).unwrap();
    fs::remove_dir_all(timeline_dir(&dir, &work).unwrap()).unwrap();

    starting(&cluster, &["up", "--detach"], &[""; 0]).output().unwrap();
    wait_for_problem(&cluster, "nothing is uploaded or deleted");
    let status = cluster.must(&["status"]);
    assert!(!status.contains("endpoint delete"), "{status}");
    cluster.must(&["down"]);
    assert!(has_objects(&cluster.dir.join("bucket"), &work));
    fs::remove_dir_all(&dir).unwrap();
    cluster.start();
    cluster.must(&["endpoint", "start", "work"]);
    assert_eq!(cluster.sql_on("work", "table acked"), "1");
}

#[test]
fn a_deleted_branch_and_tenant_leave_the_bucket_after_a_restart() {
    let cluster = Cluster::prepare("purge-later");
    let outside = Outside::of(&cluster);
    up(&cluster, &[&outside.arguments()[..], &["--bucket-grace", "1h"]].concat());
    let work = write_to_a_new_branch(&cluster);
    cluster.must(&["tenant", "create", "other"]);
    let other = cluster.json(&["branch", "list", "--tenant", "other"])[0]["id"].as_str().unwrap().to_string();
    let have_objects = || [&work, &other].map(|timeline| has_objects(Path::new(&outside.0), timeline));
    wait_uploaded(&cluster);
    cluster.must(&["endpoint", "stop", "work"]);
    cluster.must(&["branch", "delete", "work"]);
    cluster.must(&["tenant", "delete", "other", "--recursive"]);
    cluster.must(&["down"]);
    assert_eq!(have_objects(), [true; 2]);

    up(&cluster, &["--bucket-grace", "1s"]);
    wait_until("their objects are deleted", MINUTE, || have_objects() == [false; 2]);
    cluster.must(&["status", "--check"]);
}

#[test]
fn a_pageserver_whose_directory_vanishes_exits_and_recovers_from_the_bucket() {
    let cluster = Cluster::prepare("vanishing");
    cluster.must(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    cluster.sql("create table acked as select 1");
    let pageserver = cluster.nth("pageserver", 0);
    fs::rename(&pageserver.data_dir, cluster.dir.join("moved")).unwrap();
    wait_until("the pageserver exits", MINUTE, || !alive(pageserver.pid.unwrap()));
    assert_says(&fs::read_to_string(&pageserver.log).unwrap(), "has lost its file metadata.journal");
    wait_until("the cluster is healthy", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    cluster.must(&["branch", "create", "after"]);
    cluster.must(&["endpoint", "start", "after"]);
    assert_eq!(cluster.sql_on("after", "table acked"), "1");
}

#[test]
fn the_bucket_replaces_the_lost_manifest_of_a_deleted_branch_that_others_read() {
    let cluster = Cluster::up("deleted-base");
    cluster.sql("create table t as select 1");
    let (old, dir) = (cluster.branch("main").id, cluster.nth("pageserver", 0).data_dir);
    // A single reader would copy what it reads within seconds, and the directory would go.
    cluster.must(&["branch", "create", "other"]);
    cluster.must(&["branch", "restore", "main", "--at", "now"]);
    cluster.must(&["branch", "delete", &old]);
    super::wait_confirmed(&cluster);
    cluster.must(&["down"]);
    fs::remove_file(timeline_dir(&dir, &old).unwrap().join("manifest")).unwrap();
    cluster.start();
    assert_eq!(cluster.sql("table t"), "1");
}
