//! `ironpage restart` replaces the processes of a cluster one after the other, while clients write.

use crate::safekeepers::{assert_settled, replace};
use ironpage_tests::{Cluster, Outcome, Session, alive, postgres, wait_until};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// This release has no bucket, no roster and no TLS.
const FIRST_RELEASE: &str = "d86d249";
/// This one has all of them, and a control plane.
const LAST_RELEASE: &str = "9a0ac03";
const MINUTE: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_secs(10);

#[test]
fn a_restart_under_load_loses_no_commit() {
    let cluster = Cluster::prepare("rolling-restart");
    cluster.must(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    let main = cluster.must(&["connstr"]);
    let writers = [Writer::start(&main, "first"), Writer::start(&main, "second")];
    restart(&cluster, &writers);
    writers.into_iter().for_each(Writer::finish);
}

#[test]
#[ignore = "builds an earlier commit from git, which takes minutes: ./dev test --all rolling_upgrade"]
fn an_upgrade_under_load_loses_no_commit() {
    let (cluster, programs) = (Cluster::prepare("rolling-upgrade"), build(FIRST_RELEASE));
    let earlier = |arguments: &[&str]| ironpage(&programs, &cluster, arguments);
    earlier(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    earlier(&["branch", "create", "side"]);
    earlier(&["endpoint", "start", "side", "--branch", "side"]);
    let [main, side] = ["main", "side"].map(|endpoint| earlier(&["connstr", endpoint]));
    let writers = [Writer::start(&main, "first"), Writer::start(&main, "second"), Writer::start(&side, "third")];
    assert!(programs_of(&cluster).iter().any(|(_, program)| program.starts_with(&programs)));

    restart(&cluster, &writers);
    wait_until("the bucket has both branches", MINUTE, || {
        let bucket: serde_json::Value = serde_json::from_str(&cluster.http("GET", "/v1/bucket", "").body).unwrap();
        let branches = bucket["tenants"][0]["branches"].as_array();
        branches.is_some_and(|all| all.len() == 2 && all.iter().all(|it| it["has_base"] == true && it["uploaded_lsn"] != "0/0"))
    });
    let new = replace(&cluster, 1);
    assert_settled(&cluster, &[2, 3, new], 3);
    writers.into_iter().for_each(Writer::finish);
    cluster.must(&["status", "--check"]);
}

/// Follows docs/operations/going-back.md.
#[test]
#[ignore = "builds an earlier commit from git, which takes minutes: ./dev test --all rolling_upgrade"]
fn the_last_release_upgrades_under_load_and_comes_back_with_all_commits() {
    let (cluster, back, programs) = (Cluster::prepare("last-release"), Cluster::prepare("going-back"), build(LAST_RELEASE));
    let earlier = |cluster: &Cluster, line: &str| ironpage(&programs, cluster, &Vec::from_iter(line.split(' ')));
    earlier(&cluster, &format!("up --detach --control --port-base {}", cluster.port_base));
    earlier(&cluster, "project create shop");
    earlier(&cluster, "--project shop branch create dev");
    earlier(&cluster, "down");
    wait_until("the process monitor has ended too", MINUTE, || programs_of(&cluster).is_empty());
    fs::create_dir_all(&back.dir).unwrap();
    run(Command::new("cp").arg("-a").args([&cluster.dir.join("bucket"), &back.dir]));
    earlier(&cluster, "up --detach");
    let [main, dev] = ["connstr", "--project shop connstr dev"].map(|line| earlier(&cluster, line));
    let writers = [Writer::start(&main, "first"), Writer::start(&dev, "second")];

    restart(&cluster, &writers);
    cluster.must(&["--project", "shop", "branch", "create", "empty", "--from", "dev", "--schema-only"]);
    writers.into_iter().for_each(Writer::finish);

    let sum = |uri: &str, table: &str| connect(uri).must(&format!("select count(*), sum(number) from {table}"));
    let sums = [sum(&main, "first"), sum(&dev, "second")];
    let [export, dump] = ["export", "dump"].map(|name| cluster.dir.join(name).display().to_string());
    cluster.must(&["export", "main", &export]);
    run(Command::new(postgres::program("pg_dump")).args(["--format=custom", "--file", &dump, dev.trim()]));
    cluster.must(&["down"]);

    earlier(&back, &format!("restore --tls --bucket {} --port-base {}", back.dir.join("bucket").display(), back.port_base));
    earlier(&back, "up --detach --control");
    earlier(&back, &format!("import {export} --tenant saved"));
    earlier(&back, "--tenant saved endpoint start saved --branch main");
    let [main, dev] = ["--tenant saved connstr", "--project shop connstr dev"].map(|line| earlier(&back, line));
    run(Command::new(postgres::program("pg_restore")).args(["--clean", "--if-exists", "--dbname", dev.trim(), &dump]));
    assert_eq!([sum(&main, "first"), sum(&dev, "second")], sums);
    earlier(&back, "status --check");
}

/// Restarts the cluster, and checks that it is healthy and that only new processes of the build under test are left.
fn restart(cluster: &Cluster, writers: &[Writer]) {
    writers.iter().for_each(Writer::wait_for_commits);
    let before = programs_of(cluster);
    cluster.must(&["restart"]);
    writers.iter().for_each(Writer::wait_for_commits);
    cluster.must(&["status", "--check"]);

    // A dismissed keeper only notices that at its next look, which is up to half a second later.
    wait_until(&format!("all of {before:?} have ended"), Duration::from_secs(10), || before.iter().all(|(pid, _)| !alive(*pid)));
    let after = programs_of(cluster);
    assert_eq!(after.len(), before.len(), "before: {before:?}, after: {after:?}");
    for (pid, program) in &after {
        assert_is_todays(&PathBuf::from(format!("/proc/{pid}/exe")), program);
    }
    for process in cluster.status().processes {
        let pid = process.pid.unwrap_or_else(|| panic!("{process:?} does not run"));
        if process.kind == "postgres" {
            let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
            let extension = maps.split_whitespace().find(|word| word.ends_with("/ironpage.so")).expect("the extension is loaded");
            assert_is_todays(Path::new(extension), Path::new(&postgres::library("ironpage")));
        } else {
            assert!(after.iter().any(|(known, _)| *known == pid), "{process:?} is not among {after:?}");
        }
    }
}

/// Compares contents, because endpoints run copies.
fn assert_is_todays(file: &Path, program: &Path) {
    let todays = Cluster::program(program.file_name().unwrap().to_str().unwrap());
    assert!(fs::read(file).unwrap() == fs::read(&todays).unwrap(), "{program:?} runs, and differs from {todays:?}");
}

/// The pid and program of each daemon, supervisor and keeper. This reads /proc, because `status` would not show a forgotten one.
fn programs_of(cluster: &Cluster) -> Vec<(i32, PathBuf)> {
    let look = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let (program, line) = (fs::read_link(entry.path().join("exe")).ok()?, fs::read(entry.path().join("cmdline")).ok()?);
        let is_ours = ["ironpage", "ironpage-control", "ironpage-proxy", "safekeeper", "pageserver"]
            .iter()
            .any(|name| program.ends_with(name));
        let is_here = String::from_utf8_lossy(&line).split('\0').any(|word| Path::new(word).starts_with(&cluster.dir));
        (is_ours && is_here).then_some((pid, program))
    };
    fs::read_dir("/proc").unwrap().flatten().filter_map(look).collect()
}

/// Returns the directory with the programs of a commit.
fn build(commit: &str) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("released/build.sh");
    fs::canonicalize(run(Command::new(script).arg(commit)).trim()).unwrap()
}

fn ironpage(programs: &Path, cluster: &Cluster, arguments: &[&str]) -> String {
    run(Command::new(programs.join("ironpage")).arg("--dir").arg(&cluster.dir).args(arguments))
}

fn run(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// A client that inserts numbers into its own table, one per commit, and connects again after a failure.
struct Writer {
    uri: String,
    table: &'static str,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    failures: AtomicU64,
    /// Each acknowledged number, and the time of its acknowledgement.
    acknowledged: Mutex<Vec<(u64, Instant)>>,
}

/// Connects without the command line, whose release may differ from the cluster's.
fn connect(uri: &str) -> Session {
    let mut psql = Command::new(postgres::program("psql"));
    psql.args(["-d", uri.trim()]);
    Session::start(psql)
}

impl Writer {
    fn start(uri: &str, table: &'static str) -> Writer {
        let (mut session, again) = (connect(uri), uri.to_string());
        session.must(&format!("create table {table} (number bigint primary key)"));
        let shared = Arc::new(Shared::default());
        let ours = shared.clone();
        let thread = std::thread::spawn(move || {
            for number in (0..).take_while(|_| !ours.stop.load(Ordering::Relaxed)) {
                if let Outcome::Success(_) = session.run(&format!("insert into {table} values ({number})"), MINUTE) {
                    ours.acknowledged.lock().unwrap().push((number, Instant::now()));
                } else {
                    ours.failures.fetch_add(1, Ordering::Relaxed);
                    std::thread::sleep(Duration::from_millis(20));
                    session = connect(&again);
                }
            }
        });
        Writer { uri: uri.into(), table, shared, thread: Some(thread) }
    }

    fn wait_for_commits(&self) {
        let count = || self.shared.acknowledged.lock().unwrap().len();
        let goal = count() + 50;
        wait_until("a writer commits", MINUTE, || count() >= goal);
    }

    /// Stops writing. Checks that every acknowledged commit is there, and that no pause was long.
    fn finish(mut self) {
        self.wait_for_commits();
        self.shared.stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap();
        let (table, acknowledged) = (self.table, self.shared.acknowledged.lock().unwrap());
        let rows = connect(&self.uri).must(&format!("select number from {table}"));
        let present: BTreeSet<u64> = rows.lines().map(|row| row.parse().unwrap()).collect();
        let lost: Vec<_> = acknowledged.iter().map(|(number, _)| number).filter(|number| !present.contains(number)).collect();
        assert!(lost.is_empty(), "table {table} has lost {lost:?}");
        let pause = acknowledged.windows(2).map(|pair| pair[1].1 - pair[0].1).max().unwrap();
        let failures = self.shared.failures.load(Ordering::Relaxed);
        println!("writer {table}: {} commits, {failures} failed attempts, longest pause {pause:.2?}", acknowledged.len());
        assert!(pause < PAUSE_MAX, "writer {table} paused for {pause:?}");
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}
