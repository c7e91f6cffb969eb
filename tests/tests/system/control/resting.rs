//! Sleeping branches use no processes and no open files. The daemons take a minute to let go, so these tests are long.

use super::MINUTE;
use ironpage_tests::stock::Stock;
use ironpage_tests::{Cluster, Platform, wait_until};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

/// The open files of each process that works in the cluster's directory, or has it in its arguments.
fn open_files(cluster: &Cluster) -> BTreeMap<i32, (String, Vec<String>)> {
    let pids = || fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let arguments =
        |pid: i32| String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default()).replace('\0', " ");
    let is_inside = |pid: i32| fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd.starts_with(&cluster.dir));
    let own = pids().filter(|pid| is_inside(*pid) || arguments(*pid).contains(cluster.dir.to_str().unwrap()));
    let files = |pid: i32| {
        let targets = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().filter_map(|fd| fs::read_link(fd.path()).ok());
        Some((pid, (arguments(pid), targets.map(|path| path.display().to_string()).collect())))
    };
    own.filter_map(files).collect()
}

/// The numbers of processes and open files, without the Postgres of the control plane and of endpoint main, whose backends and
/// files come and go.
fn usage(cluster: &Cluster) -> (usize, usize) {
    let all = open_files(cluster);
    let awake: Vec<_> = ["main", "control"].map(|name| cluster.process("postgres", name).pid.unwrap()).into();
    let is_awake = |pid: &i32| awake.contains(pid) || awake.contains(&parent(*pid));
    let counted = all.iter().filter(|(pid, _)| !is_awake(pid));
    counted.fold((0, 0), |(processes, files), (_, (_, open))| (processes + 1, files + open.len()))
}

fn parent(pid: i32) -> i32 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(1)?.parse().ok()).unwrap_or(0)
}

#[test]
#[ignore = "waits for the daemons to close files: about three minutes"]
fn sleeping_branches_use_no_processes_and_no_open_files() {
    let platform = Platform::up("resting", &[]);
    let (cluster, count) = (&platform.cluster, crate::amount(12, 200));
    let project = platform.project("resting");
    platform.sql(&project.uri, "create table t(n int)");
    platform.suspend(&project);
    // What is open once the first branch rests. Short-lived connections only ever add to it.
    let begun = Instant::now();
    let mut before = usage(cluster);
    wait_until("the first branch has had the time to rest", 3 * MINUTE, || {
        std::thread::sleep(Duration::from_secs(1));
        let now = usage(cluster);
        before = (before.0.min(now.0), before.1.min(now.1));
        begun.elapsed() > Duration::from_secs(80)
    });

    let write = |number: usize| {
        let branch = platform.branch(&project, &json!({ "name": format!("b{number}"), "keep_passwords": true }));
        platform.sql(
            if number.is_multiple_of(4) { &branch.pooled_uri } else { &branch.uri },
            &format!("insert into t values ({number})"),
        );
        platform.suspend(&branch);
        branch
    };
    let branches: Vec<_> = (0..count).map(write).collect();
    let (just_after, begun) = (usage(cluster), Instant::now());
    assert!(just_after.1 > before.1, "the count does not see the files of branches");
    // The pools of connections to the control plane's database, and the layers of that database, vary by a few files.
    let is_rested = |now: (usize, usize)| now.0 <= before.0 && now.1 <= before.1 + 8;
    let mut after = just_after;
    while !is_rested(after) {
        assert!(begun.elapsed() < 4 * MINUTE, "{before:?} before, {after:?} after: {:#?}", open_files(cluster));
        std::thread::sleep(Duration::from_secs(1));
        after = usage(cluster);
    }
    let seconds = begun.elapsed().as_secs();
    eprintln!(
        "(processes, open files): {before:?} before {count} branches, {just_after:?} just after, {after:?} {seconds} s later"
    );

    for number in [0, count - 1] {
        assert_eq!(
            platform.sql(&branches[number].uri, "insert into t values (1); select sum(n) from t"),
            (number + 1).to_string()
        );
    }
    assert_eq!(platform.get("/v1/check")["differences"], Value::Array(Vec::new()));
}

/// A follower commits at the safekeepers without a connection to the pageserver.
#[test]
#[ignore = "waits for the pageserver's receiver to park: about a minute"]
fn commits_after_a_long_pause_are_ingested_although_nobody_asks_for_them() {
    let cluster = Cluster::up("parked");
    let source = Stock::init(&Stock::scratch("parked-source").join("data"), &[]);
    source.start();
    cluster.must(&["follow", &source.url(), "--tenant", "copy"]);
    let ingested = || {
        let branch: Value = serde_json::from_str(&cluster.http("GET", "/v1/tenants/copy/branches/main", "").body).unwrap();
        branch["last_record_lsn"].as_str().unwrap_or("0/0").to_string()
    };
    let streams = || fs::read_to_string(cluster.nth("pageserver", 0).log).unwrap().matches("comes from safekeeper").count();
    let (mut last, mut since) = (ingested(), Instant::now());
    wait_until("no WAL has come for longer than a receiver waits", 3 * MINUTE, || {
        std::thread::sleep(Duration::from_secs(1));
        if std::mem::replace(&mut last, ingested()) != last {
            since = Instant::now();
        }
        since.elapsed() > Duration::from_secs(27)
    });
    let before = streams();
    source.sql("create table t()");
    let end = source.sql("select pg_current_wal_flush_lsn()");
    let is_ingested = || source.sql(&format!("select '{}'::pg_lsn >= '{end}'", ingested())) == "t";
    wait_until("the commit is ingested", Duration::from_secs(30), is_ingested);
    assert!(streams() > before, "the receiver had not parked");
}

/// The pageserver has ingested nothing since its start, and its next question for news would come too late.
#[test]
#[ignore = "waits for the pageserver's receiver to park: about a minute"]
fn a_stop_uploads_the_last_commit_of_a_parked_branch() {
    let cluster = Cluster::up("parked-stop");
    let source = Stock::init(&Stock::scratch("parked-stop-source").join("data"), &[]);
    source.start();
    cluster.must(&["follow", &source.url(), "--tenant", "copy"]);
    let committed = || cluster.json(&["status"])["followers"][0]["committed_lsn"].as_str().unwrap().to_string();
    let commit = |sql: &str| {
        source.sql(sql);
        let end = source.sql("select pg_current_wal_flush_lsn()");
        wait_until("the follower has it", MINUTE, || source.sql(&format!("select '{}'::pg_lsn >= '{end}'", committed())) == "t");
        end
    };
    commit("select");
    // The source logs its running transactions once more, within 15 seconds.
    std::thread::sleep(Duration::from_secs(17));
    cluster.must(&["down"]);
    cluster.start();
    std::thread::sleep(Duration::from_secs(25));
    let end = commit("create table t()");
    cluster.must(&["down"]);

    let restored = Cluster::prepare("parked-stop-restored");
    let bucket = restored.dir.join("bucket");
    fs::create_dir(&restored.dir).unwrap();
    fs::rename(cluster.dir.join("bucket"), &bucket).unwrap();
    crate::bucket::restore(&restored, &["--bucket", bucket.to_str().unwrap()], &[]);
    restored.must(&["--tenant", "copy", "endpoint", "start", "copy", "--branch", "main"]);
    assert_eq!(restored.sql_on("copy", "select count(*) from t"), "0", "the commit at {end}");
}
