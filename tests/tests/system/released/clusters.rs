//! Clusters that earlier releases made.

use super::{read, releases};
use crate::amount;
use crate::bucket::{restore, wait_uploaded};
use ironpage_tests::{Cluster, wait_until};
use ruzstd::decoding::StreamingDecoder;
use ruzstd::io::Read;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The releases that never deleted history.
pub const WITHOUT_WINDOW: [&str; 2] = ["0.1.0", "2026-12-22"];
/// The releases that had no bucket.
const WITHOUT_BUCKET: [&str; 3] = ["0.1.0", "2026-12-22", "2026-12-25"];

#[test]
fn clusters_of_earlier_releases_open_with_all_they_have() {
    // The number of cores for the first start, and for the second.
    let cores = [(7, 1), (1, 3), (2, 7), (3, 2)];
    for (release, (first, second)) in releases().into_iter().zip(cores.into_iter().cycle()) {
        println!("a cluster of {}", read(&release.join("made-by.txt")).trim());
        let cluster = Cluster::prepare("released");
        unpack(&release.join("cluster.tar.zst"), &cluster.dir);
        cluster.start_with_cores(first);
        assert_eq!(branches(&cluster), read(&release.join("branches.txt")));
        start_endpoints(&cluster);
        check(&cluster, &release);
        let notice = check_notice(&cluster, &release);

        // This build can write to all branches, and then reads both the new rows and the old ones.
        for endpoint in endpoints(&cluster) {
            cluster.sql_on(&endpoint, "create table written_since as select generate_series(1, 1000) i; checkpoint");
        }
        cluster.must(&["down"]);
        cluster.start_with_cores(second);
        start_endpoints(&cluster);
        check(&cluster, &release);
        for endpoint in endpoints(&cluster) {
            assert_eq!(cluster.sql_on(&endpoint, "select sum(i) from written_since"), "500500", "endpoint {endpoint}");
        }
        assert_eq!(check_notice(&cluster, &release), notice, "a restart must not move the date");
        cluster.sql("commit prepared 'held'");
        assert_eq!(cluster.sql("select t from shop.big where id = 1000"), "prepared");
    }
}

#[test]
fn clusters_from_before_the_bucket_get_one_and_can_be_restored_from_it() {
    for release in releases().iter().filter(|release| WITHOUT_BUCKET[..amount(1, 3)].iter().any(|name| release.ends_with(name))) {
        let cluster = Cluster::prepare("released-first-bucket");
        unpack(&release.join("cluster.tar.zst"), &cluster.dir);
        assert!(!cluster.dir.join("bucket").exists());
        cluster.start();
        cluster.sql("create table written_since as select generate_series(1, 1000) i");
        wait_uploaded(&cluster);
        cluster.must(&["down"]);
        let restored = restore_from_bucket(&cluster.dir, release);
        assert_eq!(restored.sql("select sum(i) from written_since"), "500500");
    }
}

#[test]
fn a_cluster_of_the_last_release_gains_a_pageserver() {
    let release = releases().into_iter().find(|release| release.ends_with("9a0ac03")).unwrap();
    let cluster = Cluster::prepare("released-pageservers");
    unpack(&release.join("cluster.tar.zst"), &cluster.dir);
    cluster.start();
    cluster.must(&["pageserver", "add"]);
    cluster.must(&["pageserver", "drain", "1"]);
    assert_eq!(crate::pageservers::owner(&cluster, "main"), 2);
    assert_eq!(branches(&cluster), read(&release.join("branches.txt")));
    start_endpoints(&cluster);
    check(&cluster, &release);
}

#[test]
fn buckets_of_earlier_releases_are_enough_for_a_restore() {
    let mut releases = releases();
    releases.retain(|release| !WITHOUT_BUCKET.iter().any(|name| release.ends_with(name)));
    assert!(!releases.is_empty());
    for release in releases {
        let cluster = Cluster::prepare("released-bucket");
        unpack(&release.join("cluster.tar.zst"), &cluster.dir);
        restore_from_bucket(&cluster.dir, &release);
    }
}

/// Deletes the stopped cluster in `dir` except for its bucket, restores a new cluster from that, and checks all branches.
fn restore_from_bucket(dir: &Path, release: &Path) -> Cluster {
    let cluster = Cluster::prepare(&format!("restored-{}", release.file_name().unwrap().display()));
    let bucket = cluster.dir.join("bucket");
    std::fs::create_dir(&cluster.dir).unwrap();
    std::fs::rename(dir.join("bucket"), &bucket).unwrap();
    std::fs::remove_dir_all(dir).unwrap();
    let report = restore(&cluster, &["--bucket", bucket.to_str().unwrap()], &[]);
    assert!(report["had_stopped"] == true && report["losses"] == serde_json::json!([]), "{report}");
    assert_eq!(branches(&cluster), read(&release.join("branches.txt")));
    start_endpoints(&cluster);
    check(&cluster, release);
    cluster.sql("commit prepared 'held'");
    assert_eq!(cluster.sql("select t from shop.big where id = 1000"), "prepared");
    cluster
}

/// Checks that the status and the log say when the history of a release without a window will be deleted. Returns the notice.
fn check_notice(cluster: &Cluster, release: &Path) -> Option<String> {
    let status = cluster.must(&["status"]);
    let notice = status.find("tenant 'main' has history from an earlier release").and_then(|at| status[at..].lines().next());
    assert_eq!(notice.is_some(), WITHOUT_WINDOW.iter().any(|name| release.ends_with(name)), "{status}");
    let notice = notice?;
    assert!(notice.contains("ironpage tenant set main --history"), "{notice}");
    let (_, rest) = notice.split_once("will be deleted at ").expect(notice);
    let (time, _) = rest.split_once(';').expect(notice);
    assert_eq!(cluster.sql(&format!("select round(extract(epoch from '{time}' - now()) / 3600)")), "168", "{notice}");
    let log = cluster.nth("pageserver", 0).log;
    wait_until("the log has the notice", Duration::from_secs(60), || read(&log).contains(notice));
    Some(notice.to_string())
}

/// Unpacks `archive`, which holds a directory `cluster` or `c`, as `dir`.
pub fn unpack(archive: &Path, dir: &Path) {
    std::fs::create_dir(dir).unwrap();
    let mut command = Command::new("tar");
    let mut tar = command.args(["-xf", "-", "--strip-components=1", "-C"]).arg(dir).stdin(Stdio::piped()).spawn().unwrap();
    let packed = std::fs::read(archive).unwrap_or_else(|error| panic!("{}: {error}", archive.display()));
    let mut decoder = StreamingDecoder::new(packed.as_slice()).expect("a zstd frame");
    let mut pipe = tar.stdin.take().unwrap();
    let mut piece = vec![0; 1 << 20];
    loop {
        let length = decoder.read(&mut piece).expect("the archive is whole");
        if length == 0 {
            break;
        }
        pipe.write_all(&piece[..length]).unwrap();
    }
    drop(pipe);
    assert!(tar.wait().unwrap().success());
}

/// All branches by the names that `status` shows, with their parents: a line for each, sorted.
pub fn branches(cluster: &Cluster) -> String {
    let label = |tenant: &str, name: &str| if tenant == "main" { name.to_string() } else { format!("{tenant}/{name}") };
    let status = cluster.status();
    let line = |branch: &ironpage_tests::Branch| {
        format!("{} {}\n", label(&branch.tenant, &branch.name), branch.parent.as_deref().unwrap_or("-"))
    };
    let mut lines: Vec<_> = status.branches.iter().map(line).collect();
    lines.sort();
    lines.concat()
}

fn endpoints(cluster: &Cluster) -> Vec<String> {
    let processes = cluster.status().processes.into_iter();
    processes.filter(|process| process.kind == "postgres").map(|process| process.name).collect()
}

/// Starts the endpoints that the cluster knows, and one on each branch that has none.
pub fn start_endpoints(cluster: &Cluster) {
    for endpoint in endpoints(cluster) {
        cluster.must(&["endpoint", "start", &endpoint]);
    }
    for branch in cluster.status().branches.iter().filter(|branch| branch.endpoint.is_none()) {
        let name = format!("{}-{}", branch.tenant, branch.name);
        cluster.must(&["--tenant", &branch.tenant, "endpoint", "start", &name, "--branch", &branch.name]);
    }
}

/// Checks that each branch gives the same answers as when the release was recorded.
pub fn check(cluster: &Cluster, release: &Path) {
    let sql = release.join("check.sql");
    let mut checked = 0;
    for branch in cluster.status().branches {
        let expected = release.join(format!("expected-{}.txt", branch.name));
        if branch.tenant != "main" || !expected.exists() {
            continue;
        }
        let endpoint = branch.endpoint.unwrap_or_else(|| panic!("branch {} has no endpoint", branch.name));
        let output = cluster.client("psql", &endpoint).args(["-XAtF", " ", "-f"]).arg(&sql).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && errors.is_empty(), "branch {}: {errors}\n{}", branch.name, cluster.log_ends());
        assert_eq!(String::from_utf8_lossy(&output.stdout), read(&expected), "branch {}", branch.name);
        checked += 1;
    }
    let all = std::fs::read_dir(release).unwrap().flatten();
    let all = all.filter(|file| file.file_name().to_string_lossy().starts_with("expected-")).count();
    assert!(checked == all && all > 0, "{checked} of {all} branches were there to check");
}
