//! The usage of real endpoints, against this process's clock, the files on the disk, and the safekeepers' LSNs.

use super::{ORGANISATION, number, usage};
use crate::control::{MINUTE, parent_of};
use ironpage_tests::platform::text;
use ironpage_tests::{Cluster, Platform, Project, alive, signal, wait_until};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::time::{Duration, SystemTime};

pub const WRITE: &str =
    "create table if not exists t (v text); insert into t select md5(n::text) from generate_series(1, 5000) n";

/// The first and the last second in which something can have happened. They are the same unless the machine is busy.
#[derive(Clone, Copy)]
struct Between(u64, u64);

fn now() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap()
}

/// Does something early in the next second, after the supervisor has counted the last one.
fn timed(action: impl FnOnce()) -> Between {
    std::thread::sleep(Duration::from_millis(1200 - u64::from(now().subsec_millis())));
    let first = now().as_secs();
    action();
    Between(first, now().as_secs())
}

/// On a busy machine, the supervisor may be late with the last second.
fn wait_for_record(platform: &Platform, endpoint: &str) {
    let (second, runs) = (now().as_secs(), platform.cluster.dir.join("control/runs"));
    let is_up_to_date = |file: std::fs::DirEntry| {
        let run: Value = serde_json::from_slice(&std::fs::read(file.path()).unwrap_or_default()).unwrap_or_default();
        file.file_name().to_string_lossy().starts_with(endpoint)
            && run.is_object()
            && number(&run["started_at"]) + number(&run["seconds"]) >= second
    };
    wait_until("the run has the last second", MINUTE, || std::fs::read_dir(&runs).unwrap().flatten().any(is_up_to_date));
}

fn lsn(text: &str) -> u64 {
    let (high, low) = text.split_once('/').unwrap();
    u64::from_str_radix(high, 16).unwrap() << 32 | u64::from_str_radix(low, 16).unwrap()
}

/// The sum of a figure for each branch. For a size, that of the last period.
pub fn figure(platform: &Platform, name: &str) -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    for item in usage(platform, ORGANISATION, "step=month&from=2020-01-01T00:00:00Z") {
        let sum = sums.entry(text(&item["branch"]).into()).or_default();
        match name {
            "stored_bytes" => *sum = number(&item["data_bytes"]) + number(&item["history_bytes"]),
            _ => *sum += number(&item[name]),
        }
    }
    sums
}

/// The WAL of a branch's present timeline, whose endpoint must be suspended.
pub fn wal(platform: &Platform, project: &Project, name: &str) -> u64 {
    let (cluster, tenant) = (&platform.cluster, project.path.rsplit('/').next().unwrap());
    let all = cluster.json(&["--tenant", tenant, "branch", "list"]);
    let stored = all.as_array().unwrap().iter().find(|branch| branch["name"] == name).unwrap();
    let status = cluster.status().branches.into_iter().find(|branch| branch.tenant == tenant && branch.name == name).unwrap();
    lsn(&status.commit_lsn) - lsn(text(&stored["start_lsn"]))
}

#[test]
fn usage_equals_the_clock_the_files_and_the_lsns_whichever_process_is_killed() {
    let platform = &Platform::up("usage-processes", &[]);
    let (cluster, main) = (&platform.cluster, &platform.project("shop"));
    platform.suspend(main);
    let before = figure(platform, "compute_seconds")["main"];

    // The control plane is down from the first start on. The first run ends while no agent runs, and the second outlives an agent.
    let kill = |kind| cluster.kill(&cluster.process(kind, kind));
    kill("control");
    let first_start = timed(|| drop(platform.sql(&main.uri, "select")));
    platform.sql(&main.uri, WRITE);
    let postmaster = cluster.process("postgres", &main.endpoint).pid.unwrap();
    kill("agent");
    cluster.kill(&cluster.nth("pageserver", 0));
    let first_end = timed(|| {
        wait_for_record(platform, &main.endpoint);
        signal(parent_of(postmaster), libc::SIGKILL);
    });
    platform.start();
    wait_until("Postgres has ended with its supervisor", MINUTE, || !alive(postmaster));
    let second_start = timed(|| drop(platform.sql(&main.uri, "select")));
    platform.sql(&main.uri, WRITE);
    kill("agent");
    kill("control");
    platform.start();
    let so_far = figure(platform, "compute_seconds")["main"];
    let second_end = timed(|| platform.suspend(main));
    let runs = [(first_start, first_end), (second_start, second_end)];
    let least: u64 = runs.iter().map(|(start, end)| end.0 - start.1).sum();
    let most: u64 = runs.iter().map(|(start, end)| end.1 - start.0).sum();
    let counted = figure(platform, "compute_seconds")["main"] - before;
    println!("{counted} compute seconds, and the clock allows {least} to {most}");
    assert!((least..=most).contains(&counted), "{counted} seconds are not between {least} and {most}");
    assert!((first_end.0 - first_start.1..counted).contains(&(so_far - before)), "{so_far} while it ran");

    // A branch is written, reset, written and deleted. Another is restored.
    let dev = platform.branch(main, &json!({ "name": "dev", "keep_passwords": true }));
    let (dev_id, mut dev_wal) = (dev.branch_path.rsplit('/').next().unwrap(), 0);
    for (method, path) in [("POST", format!("{}/reset", dev.branch_path)), ("DELETE", dev.branch_path.clone())] {
        platform.sql(&dev.uri, WRITE);
        platform.suspend(&dev);
        dev_wal += wal(platform, main, dev_id);
        platform.must(method, &path, &Value::Null);
    }
    let at_lsn = platform.sql(&main.uri, "select pg_current_wal_flush_lsn()");
    platform.sql(&main.uri, WRITE);
    platform.suspend(main);
    let mut main_wal = wal(platform, main, "main");
    let restored =
        platform.must("POST", &format!("{}/restore", main.branch_path), &json!({ "at_lsn": at_lsn, "backup_name": "backup" }));
    platform.sql(&main.uri, WRITE);
    platform.suspend(main);
    main_wal += wal(platform, main, "main");
    cluster.kill(&cluster.nth("pageserver", 0));
    platform.start();
    let wanted = |amounts: [u64; 3]| BTreeMap::from_iter(["backup", "dev", "main"].map(String::from).into_iter().zip(amounts));
    assert_eq!(figure(platform, "wal_bytes"), wanted([0, dev_wal, main_wal]));

    let tenant = main.path.rsplit('/').next().unwrap();
    let (branches, data_dir) = (cluster.status().branches, cluster.nth("pageserver", 0).data_dir);
    let on_disk = |name: &str| -> u64 {
        let id = &branches.iter().find(|branch| branch.tenant == tenant && branch.name == name).unwrap().id;
        let dirs = fs::read_dir(&data_dir).unwrap().map(|tenant| tenant.unwrap().path().join(id).join("layers"));
        dirs.flat_map(fs::read_dir).flatten().map(|file| file.unwrap().metadata().map_or(0, |it| it.len())).sum()
    };
    let backup = text(&restored["backup"]["id"]);
    let is_equal = || figure(platform, "stored_bytes") == wanted([on_disk(backup), 0, on_disk("main")]);
    wait_until("the stored bytes are those of the files", MINUTE, is_equal);
    assert!(on_disk(backup) > 10 * on_disk("main"), "shared layers count once");

    // A read-only endpoint counts for its branch, and its snapshot stores nothing.
    let (stored, before) = (figure(platform, "stored_bytes"), figure(platform, "compute_seconds")["main"]);
    let reader = platform.must("POST", &format!("{}/endpoints", main.branch_path), &json!({ "kind": "read_only" }));
    platform.must("POST", &format!("{}/endpoints/{}/start", main.path, text(&reader["endpoint"]["id"])), &Value::Null);
    wait_until("the reader's seconds count", MINUTE, || figure(platform, "compute_seconds")["main"] > before);
    assert_eq!(figure(platform, "stored_bytes").keys().collect::<Vec<_>>(), stored.keys().collect::<Vec<_>>());
}

#[test]
fn a_deletion_counts_the_wal_that_the_pageserver_had_not_received() {
    let cluster = Cluster::up("usage-last-wal");
    assert_eq!(cluster.http("POST", "/v1/usage", "").status, 200);
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    let (mut session, start) = (cluster.session_on("dev"), lsn(&cluster.branch("dev").parent_lsn.unwrap()));
    let mut write = |bytes: u32| {
        session.must(&format!("select pg_logical_emit_message(true, '', repeat('x', {bytes}));"));
        lsn(session.must("select pg_current_wal_flush_lsn();").trim())
    };
    // Afterwards the session needs no more pages.
    write(1);
    let pageserver = cluster.nth("pageserver", 0);
    let mut restart = cluster.command_of(&pageserver);
    cluster.kill(&pageserver);
    let end = write(20 << 20);
    cluster.must(&["endpoint", "stop", "dev", "--immediate"]);

    let mut child = restart.spawn().unwrap();
    wait_until("the pageserver listens", MINUTE, || pageserver.listen.iter().all(|address| TcpStream::connect(address).is_ok()));
    let deleted = cluster.http("DELETE", "/v1/tenants/main/branches/dev", "");
    let (mut last, mut page) = (Value::Null, json!({ "has_more": true }));
    while page["has_more"] == true {
        page = serde_json::from_str(&cluster.http("POST", "/v1/usage", &json!({ "after": page["cursor"] }).to_string()).body)
            .unwrap();
        last = page["readings"].as_array().unwrap().iter().rfind(|it| it["branch"] == "dev").cloned().unwrap_or(last);
    }
    let _ = (child.kill(), child.wait());
    assert!(deleted.status < 300 && last["data_bytes"] == 0, "{}: {last}", deleted.body);
    // Postgres may have logged its running transactions after the last commit.
    assert!((end - start..end - start + 8192).contains(&number(&last["wal_bytes"])), "{last} instead of {}", end - start);
}
