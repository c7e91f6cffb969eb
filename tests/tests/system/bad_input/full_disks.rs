//! Full disks below safekeepers, pageserver and Postgres. Nothing that was acknowledged is lost, and the log says what is wrong.
//! Once there is room again, the daemons go on by themselves, and Postgres goes on with its next start.

use super::disk::Disk;
use super::{MINUTE, assert_no_panic, commits_survive, log_of, wait_logged};
use crate::crash::{assert_all_there, commits_during};
use crate::durability::children;
use ironpage_tests::s3::Server;
use ironpage_tests::{Cluster, Outcome, Platform, Process, eventually, skip, wait_until};
use std::fs::OpenOptions;
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// SQL that writes this many MB of WAL and commits.
fn bulk(mb: u32) -> String {
    format!("insert into bulk select repeat(md5(g::text), 60) from generate_series(1, {}) g", mb * 500)
}

fn cluster(name: &str) -> Cluster {
    let cluster = Cluster::up(name);
    cluster.set_and_restart(&[("ironpage.fence_after_ms", "600000"), ("ironpage.cache_size", "16MB"), ("shared_buffers", "8MB")]);
    cluster.sql("create table acked(i bigint primary key)");
    cluster.sql("create table bulk(pad text)");
    cluster.sql("alter table bulk alter pad set storage external");
    cluster
}

fn pid(process: &Process) -> i32 {
    process.pid.unwrap_or_else(|| panic!("{process:?} has no pid"))
}

#[test]
fn doctor_reports_a_full_read_only_or_unmounted_disk_of_a_safekeeper() {
    let cluster = Cluster::up("doctor-space");
    cluster.must(&["down"]);
    let dir = cluster.nth("safekeeper", 1).data_dir;
    let disk = Disk::under(&dir, 200);
    let doctor = || String::from_utf8(cluster.ironpage(&["doctor"]).stdout).unwrap();
    let (said, is_mounted) = (doctor(), disk.is_mounted());
    let mentions = said.matches(&format!(" free in {}", cluster.dir.display())).count();
    assert_eq!(mentions, 1 + usize::from(is_mounted), "each file system appears once: {said}");
    assert_eq!(said.contains(&format!("MiB free in {}: free some space", dir.display())), is_mounted, "{said}");
    assert!(!said.contains("is not mounted"), "{said}");
    if is_mounted {
        assert!(Command::new("mount").arg("-oremount,ro").arg(&dir).status().unwrap().success());
        assert!(doctor().contains(&format!("{} is on a read-only file system", dir.display())), "{}", doctor());
    }

    drop(disk);
    for gone in [dir, cluster.dir.join("bucket")] {
        std::fs::rename(&gone, gone.with_extension("away")).unwrap();
    }
    let said = cluster.ironpage(&["doctor"]);
    assert_eq!(said.status.code(), Some(1));
    let said = String::from_utf8(said.stdout).unwrap();
    assert!(said.contains("safekeeper-2 has lost its disk") && said.contains("/bucket is missing"), "{said}");
}

#[test]
fn destroy_empties_directories_that_are_mount_points() {
    let cluster = Cluster::up("destroy-mounts");
    cluster.must(&["down"]);
    let dirs = [cluster.nth("safekeeper", 0).data_dir, cluster.nth("pageserver", 0).data_dir, cluster.dir.join("bucket")];
    let disks = dirs.each_ref().map(|dir| Disk::under(dir, 200));
    let said = cluster.must_fail(0, &["destroy"]);
    for (dir, disk) in dirs.iter().zip(&disks) {
        assert_eq!(said.contains(&format!("{} is a mount point", dir.display())), disk.is_mounted(), "{said}");
        let left = Vec::from_iter(std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().file_name()));
        assert!(left.iter().all(|name| name == "lost+found"), "{dir:?} still has {left:?}");
    }
    assert!(!cluster.dir.join("cluster.json").exists());
}

#[test]
fn safekeepers_without_space_acknowledge_nothing_and_go_on_by_themselves_once_there_is_room() {
    let cluster = cluster("full-safekeeper");
    cluster.must(&["down"]);
    let safekeepers = || [cluster.nth("safekeeper", 0), cluster.nth("safekeeper", 1)];
    let disks = safekeepers().map(|safekeeper| Disk::under(&safekeeper.data_dir, 200));
    cluster.start();
    let [one, other] = safekeepers();
    let mut told = commits_survive(&cluster, 1, || {
        disks[0].fill(&[pid(&one)]);
        cluster.sql(&bulk(48));
        wait_logged(&one, &["ERROR", "nothing more is acknowledged", disks[0].error()]);
    });
    let problem = format!("{}: {} since ", one.name, disks[0].trouble());
    wait_until(&format!("status --check exits with 1 and says '{problem}'"), MINUTE, || {
        let output = cluster.ironpage(&["status", "--check"]);
        output.status.code() == Some(1) && String::from_utf8_lossy(&output.stdout).contains(&problem)
    });
    // When the second disk is full, there is no quorum any more.
    let mut waiting = cluster.session();
    told.append(&mut commits_survive(&cluster, 2, || {}));
    disks[1].fill(&[pid(&other)]);
    waiting.send(&bulk(48));
    wait_logged(&other, &["ERROR", "nothing more is acknowledged", disks[1].error()]);
    assert_eq!(waiting.answer(Duration::from_secs(2)), Outcome::Waiting);
    let mut later = cluster.session();
    assert_eq!(later.run("insert into acked values (1)", Duration::from_secs(2)), Outcome::Waiting);
    assert_eq!([one.pid, other.pid], safekeepers().map(|safekeeper| safekeeper.pid), "they say what is wrong, and live");

    for (disk, safekeeper) in disks.iter().zip(safekeepers()) {
        disk.free(&[pid(&safekeeper)]);
    }
    assert_eq!(waiting.answer(MINUTE), Outcome::Success(String::new()));
    assert_eq!(later.answer(MINUTE), Outcome::Success(String::new()));
    cluster.wait_safekeepers_level(MINUTE);
    assert_eq!([one.pid, other.pid], safekeepers().map(|safekeeper| safekeeper.pid), "nobody restarted them");
    wait_until("status --check passes again", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    // The two safekeepers are a quorum by themselves, so they must have whatever only the third one had.
    cluster.kill(&cluster.nth("safekeeper", 2));
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_all_there(&cluster, &told);
    assert_eq!(cluster.sql("select count(*) from bulk"), (2 * 48 * 500).to_string());
    assert_no_panic(&cluster);
}

/// The pageserver as the cluster started it, but with little memory, so that it soon writes to its disk.
struct Small {
    child: Child,
}

impl Small {
    fn in_place_of(pageserver: &Process, cluster: &Cluster) -> Small {
        let arguments = std::fs::read(format!("/proc/{}/cmdline", pid(pageserver))).unwrap();
        let arguments = String::from_utf8(arguments).unwrap();
        let mut arguments = arguments.trim_end_matches('\0').split('\0');
        let mut command = Command::new(arguments.next().unwrap());
        command.args(arguments).args(["--memory-layer-mib", "8"]);
        cluster.kill(pageserver);
        let log = OpenOptions::new().append(true).open(&pageserver.log).unwrap();
        Small { child: command.stdin(Stdio::null()).stderr(log).spawn().unwrap() }
    }

    fn pid(&self) -> i32 {
        self.child.id() as i32
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_pageserver_without_space_serves_on_and_catches_up_without_a_restart() {
    let cluster = cluster("full-pageserver");
    cluster.must(&["down"]);
    let disk = Disk::under(&cluster.nth("pageserver", 0).data_dir, 300);
    cluster.start();
    let pageserver = cluster.nth("pageserver", 0);
    let small = Small::in_place_of(&pageserver, &cluster);
    cluster.sql(&bulk(40));
    assert!(log_of(&pageserver.log).matches("listening on").count() >= 2, "the second pageserver runs");
    let told = commits_survive(&cluster, 1, || {
        disk.fill(&[small.pid()]);
        cluster.sql(&bulk(40));
        wait_logged(&pageserver, &["ERROR", "free up space", disk.error()]);
    });
    // The pageserver serves the pages that it has, and the others are in the endpoint's cache.
    let fetched = cluster.counter("fetches");
    assert_eq!(cluster.sql("select count(*), count(md5(pad)) from bulk"), "40000|40000");
    assert!(cluster.counter("fetches") > fetched, "no read came from the pageserver");
    assert_all_there(&cluster, &told);

    disk.free(&[small.pid()]);
    wait_logged(&pageserver, &["flushed again"]);
    // The endpoint has a new data directory. So every page comes from the pageserver, which must have ingested everything by
    // then.
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_all_there(&cluster, &told);
    assert_eq!(cluster.sql("select count(*), count(md5(pad)) from bulk"), "40000|40000");
    cluster.must(&["branch", "create", "after"]);
    drop(small);
    cluster.start();
    assert_all_there(&cluster, &told);
    assert_no_panic(&cluster);
}

/// The postmaster and its child processes.
fn family(postmaster: i32) -> Vec<i32> {
    let children = std::fs::read_to_string(format!("/proc/{postmaster}/task/{postmaster}/children")).unwrap_or_default();
    std::iter::once(postmaster).chain(children.split_whitespace().map(|pid| pid.parse().unwrap())).collect()
}

#[test]
fn a_compute_without_space_loses_nothing_it_acknowledged() {
    let cluster = cluster("full-compute");
    let directory = cluster.process("postgres", "main").data_dir.parent().unwrap().to_path_buf();
    cluster.must(&["down"]);
    let disk = Disk::under(&directory, 300);
    cluster.start();
    let told = commits_during(&cluster, 1, || {
        cluster.sql(&bulk(1));
        let postgres = cluster.process("postgres", "main");
        disk.fill(&family(pid(&postgres)));
        let error = cluster.try_sql(&bulk(100)).expect_err("100 MB found no room");
        assert!(error.contains(disk.error()) || error.contains("connection"), "{error}");
        wait_logged(&postgres, &[disk.error()]);
    });
    disk.free(&[]);
    let back = || cluster.ironpage(&["endpoint", "start", "main"]).status.success() && cluster.try_sql("select 1").is_ok();
    eventually("the endpoint is back", MINUTE, || back().then_some(()));
    assert_all_there(&cluster, &told);
    assert_eq!(cluster.sql("select count(*) from bulk"), "500");
    commits_survive(&cluster, 2, || drop(cluster.sql(&bulk(20))));
    assert_no_panic(&cluster);
}

#[test]
fn status_names_each_full_disk_of_endpoints_and_a_stop_warns_if_one_costs_the_unlogged_tables() {
    let cluster = Cluster::up("full-stop");
    let stop = || String::from_utf8(cluster.ironpage(&["endpoint", "stop", "main"]).stderr).unwrap();
    let data_dir = cluster.process("postgres", "main").data_dir;
    assert!(!stop().contains("warning"));
    let disk = Disk::under(data_dir.parent().unwrap(), 200);
    cluster.must(&["endpoint", "start", "main"]);
    cluster.sql("create unlogged table t as select generate_series(1, 100000)");
    disk.fill(&children(pid(&cluster.process("postgres", "main")), "checkpointer"));
    if disk.is_mounted() {
        cluster.must(&["branch", "create", "dev"]);
        cluster.must(&["endpoint", "start", "dev"]);
        let dirs = [&data_dir, &cluster.process("postgres", "dev").data_dir].map(|dir| dir.parent().unwrap().to_path_buf());
        cluster.must(&["endpoint", "stop", "dev"]);
        let _small = Disk::under(&dirs[1], 60);
        let status = cluster.must(&["status"]);
        assert!(dirs.iter().all(|dir| status.contains(&format!("Free space on the disk of {}", dir.display()))), "{status}");
    }
    let said = stop();
    assert!(said.contains("its unlogged tables and statistics are lost"), "{said}");
}

#[test]
fn a_start_without_room_for_its_state_fails_and_leaves_no_supervisor() {
    let cluster = Cluster::up("full-run");
    cluster.must(&["down"]);
    let disk = Disk::under(&cluster.dir.join("run"), 8);
    if !disk.is_mounted() {
        return skip("needs to mount a file system");
    }
    cluster.start();
    cluster.must(&["endpoint", "stop", "main"]);
    disk.fill(&[]);
    let said = cluster.must_fail(1, &["endpoint", "start", "main"]);
    assert!(said.contains(disk.error()) && said.contains("Free space"), "{said}");
    let lock = std::fs::File::open(cluster.dir.join("run/endpoint-main.lock")).unwrap();
    assert!(lock.try_lock().is_ok(), "a supervisor runs, and no command can find it");
    drop(lock);

    disk.free(&[]);
    cluster.must(&["endpoint", "start", "main"]);
    cluster.must(&["down"]);
}

#[test]
fn a_supervisor_in_a_unit_keeps_trying_until_there_is_room_for_its_state() {
    let cluster = Cluster::up("full-run-unit");
    cluster.must(&["down"]);
    let disk = Disk::under(&cluster.dir.join("run"), 8);
    if !disk.is_mounted() {
        return skip("needs to mount a file system");
    }
    cluster.start();
    let endpoint = cluster.process("postgres", "main");
    cluster.must(&["endpoint", "stop", "main"]);
    disk.fill(&[]);
    let socket = cluster.dir.join("notify");
    let _systemd = UnixDatagram::bind(&socket).unwrap();
    let mut supervisor =
        cluster.command(&["endpoint", "supervise", "main", "--unit"]).env("NOTIFY_SOCKET", &socket).spawn().unwrap();
    wait_logged(&endpoint, &["cannot write the state of the endpoint", disk.error()]);

    disk.free(&[]);
    wait_until("the endpoint is shown as running", MINUTE, || cluster.process("postgres", "main").pid.is_some());
    assert_eq!(cluster.sql("select 1"), "1");
    cluster.must(&["down"]);
    assert!(supervisor.wait().unwrap().success());
}

#[test]
fn branch_create_names_the_full_disk_of_a_pageserver_that_is_behind() {
    // No layer is confirmed, so no eviction makes room.
    let store = Server::start();
    let options = [&store.arguments()[..], &["--bucket-grace".into(), "1h".into()]].concat();
    let platform = Platform::up("full-branch", &Vec::from_iter(options.iter().map(String::as_str)));
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    cluster.must(&["down"]);
    let disk = Disk::under(&cluster.nth("pageserver", 0).data_dir, 400);
    platform.start();
    let pageserver = cluster.nth("pageserver", 0);
    let small = Small::in_place_of(&pageserver, cluster);
    let table = "create table bulk(pad text); alter table bulk alter pad set storage external";
    platform.sql(&project.uri, table);
    cluster.sql(table);
    disk.fill(&[small.pid()]);
    platform.sql(&project.uri, &bulk(40));
    cluster.sql(&bulk(1));
    wait_logged(&pageserver, &["free up space", disk.error()]);

    let said = cluster.dir.join("run/said");
    let mut create = cluster.command(&["branch", "create", "dev", "--project", "shop"]);
    let mut create = create.stderr(std::fs::File::create(&said).unwrap()).spawn().unwrap();
    let names_disk = |text: &str| text.contains(disk.error()) || text.contains(disk.trouble());
    let began = std::time::Instant::now();
    while !names_disk(&log_of(&said)) {
        let ended = create.try_wait().unwrap();
        assert!(ended.is_none() && began.elapsed() < MINUTE * 2 / 3, "the disk is not named ({ended:?}): {}", log_of(&said));
        std::thread::sleep(MINUTE / 600);
    }
    let refused = cluster.must_fail(1, &["branch", "create", "dev"]);
    assert!(names_disk(&refused), "{refused}");
    disk.free(&[small.pid()]);
    assert!(create.wait().unwrap().success(), "{}", log_of(&said));
}

#[test]
fn the_agent_and_the_proxy_restart_without_room_for_their_pid_files() {
    let platform = Platform::up("full-run", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    cluster.must(&["down"]);
    let disk = Disk::under(&cluster.dir.join("run"), 8);
    cluster.must(&["up", "--detach"]);
    platform.sql(&project.uri, "select");
    for name in ["agent", "proxy"] {
        disk.fill(&[]);
        cluster.kill(&cluster.process(name, name));
        wait_until(&format!("the {name} runs again"), MINUTE, || cluster.process(name, name).state == "running");
        platform.sql(&project.pooled_uri, "select");
        disk.free(&[]);
    }
    cluster.must(&["down"]);
}
