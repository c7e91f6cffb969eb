//! What a user does first.

use ironpage_tests::{Cluster, alive, signal, wait_until};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

#[test]
fn data_survives_without_its_data_directory() {
    let cluster = Cluster::up("first-steps");
    cluster.sql("create table t(id int primary key, word text)");
    let before = wal_and_writes(&cluster);
    cluster.sql("insert into t select g, md5(g::text) from generate_series(1, 10000) g");
    let after = wal_and_writes(&cluster);
    assert!(
        after.0 > before.0 && after.1 - before.1 >= after.0 - before.0,
        "WAL is written as another class: {before:?} {after:?}"
    );
    let pageserver = cluster.nth("pageserver", 0);
    let (layers, flushed) = (layer_bytes(&pageserver.data_dir), pageserver.counters.get("io_flush_bytes").copied().unwrap_or(0));
    assert!(layers > 0 && flushed >= layers, "layers are written as another class: {layers} bytes, {pageserver:?}");
    let postgres = cluster.process("postgres", "main");
    assert_eq!(postgres.state, "running");
    cluster.must(&["endpoint", "stop", "main"]);
    assert!(!alive(postgres.pid.unwrap()));
    if postgres.data_dir.exists() {
        std::fs::remove_dir_all(&postgres.data_dir).unwrap();
    }
    cluster.must(&["endpoint", "start", "main"]);
    let right = "select count(*), sum(id), bool_and(word = md5(id::text)) from t";
    assert_eq!(cluster.sql(right), "10000|50005000|t");
    cluster.sql("insert into t values (10001, 'after')");

    // After `down` and `up` everything comes back, on the same ports.
    cluster.must(&["down"]);
    assert!(cluster.status().processes.iter().all(|process| process.state == "dead"), "{:?}", cluster.status());
    cluster.start();
    assert_eq!(cluster.sql("select count(*) from t"), "10001");
}

/// How much WAL a safekeeper has made durable, and how many bytes it has written in the disk scheduler's class for WAL.
fn wal_and_writes(cluster: &Cluster) -> (u64, u64) {
    cluster.wait_safekeepers_level(Duration::from_secs(60));
    let counters = cluster.nth("safekeeper", 0).counters;
    (counters["flush_lsn:main"], counters["io_wal_bytes"])
}

fn layer_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).unwrap().flatten();
    entries
        .map(|entry| match entry.path() {
            path if path.is_dir() => layer_bytes(&path),
            path if path.extension().is_some_and(|extension| extension == "layer") => {
                entry.metadata().map_or(0, |file| file.len())
            }
            _ => 0,
        })
        .sum()
}

#[test]
fn daemons_know_a_disk_that_was_measured() {
    let cluster = Cluster::prepare("device-model");
    let doctor = || String::from_utf8(cluster.ironpage(&["doctor"]).stdout).unwrap();
    let model = cluster.dir.join("device-model.toml");
    let advice = format!("--model {}` measures", model.display());
    assert!(doctor().contains(&advice), "{}", doctor());
    std::fs::create_dir_all(&cluster.dir).unwrap();
    std::fs::write(&model, "junk").unwrap();
    assert!(doctor().contains("no daemon starts until you replace or delete this file"), "{}", doctor());
    std::fs::write(&model, DEVICE_MODEL).unwrap();
    assert!(!doctor().contains(&advice), "{}", doctor());
    cluster.start();
    for daemon in cluster.status().processes.iter().filter(|process| process.kind != "postgres") {
        let log = std::fs::read_to_string(&daemon.log).unwrap();
        assert!(log.contains("device-model.toml: /dev/test as measured by hand"), "{log}");
    }
}

const DEVICE_MODEL: &str = r#"
version = 1
device = "/dev/test"
path = "/"
measured = "by hand"
read_iops = 20000
write_iops = 20000
read_bytes_per_s = 800000000
write_bytes_per_s = 400000000
read_latency_us = [[1, 150, 500]]
page_reads_in_flight = 64
background_piece_bytes = 131072
background_in_flight_bytes_beside = 524288
background_in_flight_bytes = 2097152
background_share_beside = 300
background_share_min = 100
"#;

#[test]
fn two_clusters_live_side_by_side_and_up_is_idempotent() {
    let (one, other) = (Cluster::up("side-one"), Cluster::up("side-other"));
    one.sql("create table only_here(i int)");
    assert!(other.try_sql("select * from only_here").is_err());
    let before: Vec<_> = one.status().processes.iter().map(|process| process.pid).collect();
    one.start();
    let after: Vec<_> = one.status().processes.iter().map(|process| process.pid).collect();
    assert_eq!(before, after, "up leaves alone what runs");
    let pids: Vec<_> = one.status().processes.iter().filter_map(|process| process.pid).collect();
    one.must(&["destroy"]);
    assert!(!one.dir.exists());
    wait_until("all processes are gone", Duration::from_secs(10), || !pids.iter().any(|pid| alive(*pid)));
    other.sql("select 1");
}

/// Copies the directory of a cluster, with the owners of the files: Postgres may run as another user than root.
fn copy(from: &Cluster, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([&from.dir, to]).status().unwrap().success());
}

/// What the copied files say about processes and data directories is true of the original only.
#[test]
fn a_copy_of_a_cluster_is_a_cluster_of_its_own() {
    let (cluster, second) = (Cluster::up("copied"), Cluster::prepare("copied-too"));
    cluster.sql("create table t as select generate_series(1, 1000) i");
    // cp fails if a file is renamed while it reads the directory. So wait for the copy of Postgres that the supervisor saves
    // after a first start, and hold the daemons still.
    let is_saved = |entry: std::fs::DirEntry| entry.path().extension().is_none();
    wait_until("the server is saved", Duration::from_secs(60), || {
        std::fs::read_dir(cluster.saved_servers()).is_ok_and(|entries| entries.flatten().any(is_saved))
    });
    let daemons: Vec<i32> =
        cluster.status().processes.iter().filter(|one| one.kind != "postgres").filter_map(|one| one.pid).collect();
    daemons.iter().for_each(|pid| signal(*pid, libc::SIGSTOP));
    copy(&cluster, &second.dir);
    daemons.iter().for_each(|pid| signal(*pid, libc::SIGCONT));
    second.must(&["destroy"]);
    assert!(!second.dir.exists());
    assert_eq!(cluster.sql("select count(*) from t"), "1000");

    cluster.must(&["down"]);
    copy(&cluster, &second.dir);
    cluster.start();
    let said = second.must_fail(1, &["endpoint", "start", "main"]);
    assert!(said.contains("is a copy of the cluster in") && said.contains("up"), "{said}");
    second.start();
    second.sql("delete from t where i > 10");
    assert_eq!((cluster.sql("select count(*) from t"), second.sql("select count(*) from t")), ("1000".into(), "10".into()));

    // A copy takes the place of the original, which is a backup now. Nothing runs in the backup.
    let backup = Cluster::prepare("copied-backup");
    cluster.must(&["down"]);
    std::fs::rename(&cluster.dir, &backup.dir).unwrap();
    copy(&backup, &cluster.dir);
    cluster.start();
    assert!(backup.must_fail(1, &["branch", "list"]).contains("is a copy of the cluster in"));
    backup.must(&["destroy"]);
    assert_eq!(cluster.sql("select count(*) from t"), "1000");

    // This directory is moved, not copied.
    cluster.sql("alter system set work_mem = '7MB'");
    cluster.must(&["down"]);
    drop(second);
    let elsewhere = Cluster::prepare("copied-away");
    std::fs::rename(&cluster.dir, &elsewhere.dir).unwrap();
    elsewhere.start();
    assert_eq!((elsewhere.sql("select count(*) from t"), elsewhere.sql("show work_mem")), ("1000".into(), "7MB".into()));
}

#[test]
fn an_interrupted_up_leaves_alone_what_ran_before() {
    let cluster = Cluster::up("interrupted");
    cluster.kill(&cluster.nth("safekeeper", 2));
    // The safekeeper waits forever for its device model, which is a pipe.
    let model = cluster.dir.join("device-model.toml");
    assert!(Command::new("mkfifo").arg(&model).status().unwrap().success());
    let mut up = cluster.command(&["up", "--detach"]).stderr(Stdio::null()).spawn().unwrap();
    wait_until("the safekeeper begins", Duration::from_secs(10), || cluster.nth("safekeeper", 2).pid.is_some());
    signal(up.id() as i32, libc::SIGINT);
    assert!(!up.wait().unwrap().success());
    assert_eq!(cluster.sql("select 1"), "1");
    signal(cluster.nth("safekeeper", 2).pid.unwrap(), libc::SIGKILL);
    std::fs::remove_file(model).unwrap();
    cluster.start();
}

#[test]
fn up_waits_for_a_pageserver_that_a_killed_up_has_left_in_its_start() {
    let cluster = Cluster::up("killed-up");
    cluster.kill(&cluster.nth("pageserver", 0));
    // The pageserver waits for its device model, which is a pipe.
    let model = cluster.dir.join("device-model.toml");
    assert!(Command::new("mkfifo").arg(&model).status().unwrap().success());
    let up =
        || cluster.command(&["up", "--detach", "--no-restart"]).stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut first = up();
    wait_until("the pageserver begins", Duration::from_secs(60), || cluster.nth("pageserver", 0).pid.is_some());
    first.kill().unwrap();
    first.wait().unwrap();
    let mut second = up();
    let mut said = BufReader::new(second.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(said.any(|line| line.starts_with("waiting for the pageserver")), "up has not waited");
    // The pageserver reads the model twice, and finds a file the second time.
    let mut pipe = std::fs::File::options().write(true).open(&model).unwrap();
    std::fs::remove_file(&model).unwrap();
    std::fs::write(&model, DEVICE_MODEL).unwrap();
    pipe.write_all(DEVICE_MODEL.as_bytes()).unwrap();
    drop(pipe);
    assert!(second.wait().unwrap().success());
    assert_eq!(cluster.sql("select 1"), "1");
}

#[test]
fn an_up_that_is_refused_leaves_alone_what_ran_when_its_turn_came() {
    let cluster = Cluster::up("refused");
    cluster.must(&["down"]);
    let path = std::fs::canonicalize(cluster.dir.join("cluster.lock")).unwrap();
    let lock = std::fs::File::open(&path).unwrap();
    lock.lock().unwrap();
    let other_ports = (cluster.port_base + 100).to_string();
    let mut up = cluster.command(&["up", "--port-base", &other_ports]).stderr(Stdio::piped()).spawn().unwrap();
    let files = format!("/proc/{}/fd", up.id());
    wait_until("it waits for the lock", Duration::from_secs(60), || {
        std::fs::read_dir(&files).unwrap().flatten().any(|file| std::fs::read_link(file.path()).is_ok_and(|file| file == path))
    });
    signal(up.id() as i32, libc::SIGSTOP);
    let stat = format!("/proc/{}/stat", up.id());
    wait_until("it stands still", Duration::from_secs(60), || std::fs::read_to_string(&stat).unwrap().contains(") T "));
    drop(lock);
    cluster.start();
    signal(up.id() as i32, libc::SIGCONT);
    let mut said = String::new();
    up.stderr.take().unwrap().read_to_string(&mut said).unwrap();
    assert!(!up.wait().unwrap().success() && said.contains("`ironpage down` first"), "{said}");
    assert_eq!(cluster.sql("select 1"), "1");
}

#[test]
fn status_and_waiting_commands_name_a_frozen_command_that_has_the_lock() {
    let cluster = Cluster::up("frozen-command");
    let mut holder = Command::new("flock");
    holder.arg("--no-fork").arg(cluster.dir.join("cluster.lock")).args(["sh", "-c", "kill -STOP $$"]);
    let mut holder = holder.spawn().unwrap();
    let (advice, stat) = (format!("un `kill -CONT {}`", holder.id()), format!("/proc/{}/stat", holder.id()));
    wait_until("it stands still", Duration::from_secs(60), || std::fs::read_to_string(&stat).unwrap().contains(") T "));
    let status = cluster.ironpage(&["status", "--check"]);

    let mut up = cluster.command(&["up", "--detach"]).stderr(Stdio::piped()).spawn().unwrap();
    let said = BufReader::new(up.stderr.take().unwrap()).lines().next().unwrap().unwrap();
    // A shell's background job inherits an ignored SIGINT, and `up` treats both signals alike.
    signal(up.id() as i32, libc::SIGTERM);
    let interrupted = up.wait().unwrap();
    signal(holder.id() as i32, libc::SIGCONT);
    holder.wait().unwrap();

    assert!(!status.status.success() && String::from_utf8_lossy(&status.stdout).contains(&advice), "{status:?}");
    assert!(said.starts_with("waiting for another `ironpage` command") && said.contains(&advice), "{said}");
    assert_eq!(interrupted.signal(), Some(libc::SIGTERM));
    cluster.must(&["status", "--check"]);
}

#[test]
fn a_first_up_that_could_write_nothing_can_be_repeated() {
    let cluster = Cluster::prepare("nothing-written");
    let up = cluster.command(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    let mut full = Command::new("sh");
    full.args(["-c", "trap '' XFSZ; ulimit -f 0; exec \"$@\"", "sh"]).arg(up.get_program()).args(up.get_args());
    let output = full.stdin(Stdio::null()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("cannot write") && said.contains("cluster.json"), "{said}");
    cluster.start();
    assert_eq!(cluster.sql("select 1"), "1");
}

#[test]
fn a_strict_umask_is_in_nobodys_way() {
    let cluster = Cluster::prepare("umask");
    let up = cluster.command(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    let mut strict = Command::new("sh");
    strict.args(["-c", "umask 077; exec \"$@\"", "sh"]).arg(up.get_program()).args(up.get_args()).stdin(Stdio::null());
    let output = strict.output().unwrap();
    assert!(output.status.success(), "{}\n{}", String::from_utf8_lossy(&output.stderr), cluster.log_ends());
    assert_eq!(cluster.sql("select 1"), "1");
}

#[test]
fn a_busy_port_is_named_with_the_way_out() {
    let cluster = Cluster::prepare("busy-port");
    let _taken = std::net::TcpListener::bind(("127.0.0.1", cluster.port_base)).unwrap();
    let output = cluster.ironpage(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains(&cluster.port_base.to_string()) && said.contains("--port-base"), "{said}");
}

#[test]
fn wrong_usage_is_told_apart_from_failure() {
    let cluster = Cluster::prepare("usage");
    assert_eq!(cluster.ironpage(&["frobnicate"]).status.code(), Some(2));
    let output = cluster.ironpage(&["endpoint", "start", "main"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("ironpage up"), "{output:?}");
    assert_eq!(cluster.ironpage(&["status", "--json"]).status.code().map(|code| code < 2), Some(true));
}
