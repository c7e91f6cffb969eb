//! Processes that die are restarted.

use crate::time_travel::beside::kill_supervisor;
use ironpage_tests::{Cluster, Process, eventually, signal, wait_until};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::process::{Child, Stdio};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

fn kill(process: &Process) {
    signal(process.pid.unwrap(), libc::SIGKILL);
}

/// Waits until another process of the same kind and name runs.
fn wait_for_successor(cluster: &Cluster, old: &Process) {
    eventually(&format!("{} is started again", old.name), MINUTE, || {
        let now = cluster.process(&old.kind, &old.name);
        (now.pid.is_some() && now.pid != old.pid && now.state == "running").then_some(())
    });
}

#[test]
fn a_detached_cluster_starts_again_what_dies() {
    let cluster = Cluster::prepare("keeper");
    cluster.must(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    cluster.sql("create table t as select 1 i");

    for (kind, name) in [("safekeeper", "safekeeper-2"), ("pageserver", "pageserver-1")] {
        let old = cluster.process(kind, name);
        kill(&old);
        wait_for_successor(&cluster, &old);
        cluster.sql("insert into t values (2)");
    }

    // If a supervisor is killed, its Postgres ends too.
    let state = std::fs::read_to_string(cluster.dir.join("run/endpoint-main.json")).unwrap();
    let state: serde_json::Value = serde_json::from_str(&state).unwrap();
    let old = cluster.process("postgres", "main");
    signal(state["supervisor"]["pid"].as_i64().unwrap() as i32, libc::SIGKILL);
    wait_for_successor(&cluster, &old);
    assert_eq!(cluster.sql("select count(*) from t"), "3");

    // If the keeper itself is killed, the status says so, and `up` starts another.
    cluster.must(&["status", "--check"]);
    let keeper = std::fs::read_to_string(cluster.dir.join("run/keeper.json")).unwrap();
    let keeper: serde_json::Value = serde_json::from_str(&keeper).unwrap();
    signal(keeper["pid"].as_i64().unwrap() as i32, libc::SIGKILL);
    eventually("the keeper is missed", MINUTE, || cluster.must(&["status"]).contains("nothing that dies").then_some(()));
    cluster.must_fail(1, &["status", "--check"]);
    cluster.must(&["up", "--detach"]);
    cluster.must(&["status", "--check"]);

    // A stopped endpoint stays down, and so does everything after `down`.
    cluster.must(&["endpoint", "stop", "main"]);
    let old = cluster.process("safekeeper", "safekeeper-1");
    kill(&old);
    wait_for_successor(&cluster, &old);
    assert_eq!(cluster.process("postgres", "main").pid, None);
    cluster.must(&["down"]);
    std::thread::sleep(Duration::from_secs(2));
    assert!(cluster.status().processes.iter().all(|process| process.pid.is_none()));
    cluster.must_fail(1, &["status", "--check"]);
    assert!(cluster.must_fail(1, &["endpoint", "start", "main"]).contains("run `ironpage up` first"));
}

#[test]
fn down_returns_after_the_process_monitor_has_exited() {
    let cluster = Cluster::prepare("keeper-exit");
    cluster.must(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    let keeper = std::fs::read_to_string(cluster.dir.join("run/keeper.json")).unwrap();
    let keeper = serde_json::from_str::<serde_json::Value>(&keeper).unwrap()["pid"].as_i64().unwrap() as i32;
    // A frozen process cannot exit by chance.
    signal(keeper, libc::SIGSTOP);
    cluster.must(&["down"]);
    assert!(std::fs::read_link(format!("/proc/{keeper}/fd/2")).is_err(), "it still has its log open");
}

#[test]
fn an_endpoint_that_is_stopped_after_it_died_stays_down() {
    let cluster = Cluster::prepare("keeper-stop");
    cluster.must(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    let keeper = std::fs::read_to_string(cluster.dir.join("run/keeper.json")).unwrap();
    let keeper = serde_json::from_str::<serde_json::Value>(&keeper).unwrap()["pid"].as_i64().unwrap() as i32;
    signal(keeper, libc::SIGSTOP);
    wait_until("the status names the frozen keeper", Duration::from_secs(60), || {
        String::from_utf8_lossy(&cluster.ironpage(&["status"]).stdout).contains(&format!("`kill -CONT {keeper}`"))
    });
    kill_supervisor(&cluster, "main");
    cluster.must(&["endpoint", "stop", "main"]);
    signal(keeper, libc::SIGCONT);

    // The keeper looks at the endpoints in each round, after the daemons.
    for name in ["safekeeper-1", "safekeeper-2"] {
        let old = cluster.process("safekeeper", name);
        kill(&old);
        wait_for_successor(&cluster, &old);
    }
    assert_eq!(cluster.process("postgres", "main").phase, "stopped");
    cluster.must(&["status", "--check"]);
    cluster.must(&["endpoint", "start", "main"]);
}

#[test]
fn daemons_are_started_again_while_a_command_holds_the_clusters_lock() {
    let cluster = Cluster::prepare("keeper-beside");
    cluster.must(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    cluster.sql("create table t as select 1 i");
    let moment = cluster.sql("select pg_current_wal_lsn()");
    cluster.sql("insert into t values (2)");

    let kill_daemons_during = |name: &str, command: &[&str]| {
        // The stop of a frozen Postgres takes long enough to freeze the command in the middle of it.
        let postgres = cluster.process("postgres", name).pid.unwrap();
        let daemons = [cluster.process("pageserver", "pageserver-1"), cluster.process("safekeeper", "safekeeper-2")];
        signal(postgres, libc::SIGSTOP);
        let mut rewind = cluster.command(command).spawn().unwrap();
        eventually("the command stops the endpoint", MINUTE, || {
            let state = std::fs::read_to_string(cluster.dir.join(format!("run/endpoint-{name}.json"))).unwrap();
            state.contains("stopping").then_some(())
        });
        signal(rewind.id() as i32, libc::SIGSTOP);
        daemons.iter().for_each(kill);
        daemons.iter().for_each(|old| wait_for_successor(&cluster, old));
        assert_eq!(rewind.try_wait().unwrap(), None);
        signal(rewind.id() as i32, libc::SIGCONT);
        assert!(rewind.wait().unwrap().success());
        assert_eq!(cluster.sql_on(name, "table t"), "1");
    };
    kill_daemons_during("main", &["branch", "restore", "main", "--at", &moment]);
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    cluster.sql_on("dev", "insert into t values (3)");
    kill_daemons_during("dev", &["branch", "reset", "dev"]);
}

#[test]
fn a_dismissed_process_monitor_creates_no_file_while_destroy_removes_them() {
    let cluster = Cluster::prepare("keeper-destroy");
    cluster.must(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    // The first steps of `destroy`, with time for several rounds of the process monitor after each.
    let lock = std::fs::File::open(cluster.dir.join("cluster.lock")).unwrap();
    lock.lock().unwrap();
    for file in ["run/keeper.json", "run/restarts.lock"].map(|name| cluster.dir.join(name)) {
        let _ = std::fs::remove_file(&file);
        std::thread::sleep(Duration::from_millis(1500));
        assert!(!file.exists(), "{file:?}");
    }
}

/// Kills a command with SIGKILL while it waits for endpoint `name` to stop. The stop goes on afterwards.
fn kill_during_stop(cluster: &Cluster, name: &str, command: &[&str]) {
    signal_during_stop(cluster, name, command, libc::SIGKILL).wait().unwrap();
}

fn signal_during_stop(cluster: &Cluster, name: &str, command: &[&str], number: i32) -> Child {
    // Postgres cannot shut down while a session's program waits for this lock.
    let path = cluster.dir.join("run/test.lock");
    let lock = std::fs::File::create(&path).unwrap();
    lock.lock().unwrap();
    let mut session = cluster.session_on(name);
    session.send(&format!("copy (select) to program $$trap '' INT TERM; flock {} true$$", path.display()));
    let inode = format!(":{} ", lock.metadata().unwrap().ino());
    wait_until("the program waits", MINUTE, || {
        std::fs::read_to_string("/proc/locks").unwrap().lines().any(|line| line.contains("->") && line.contains(&inode))
    });
    let command = cluster.command(command).stderr(Stdio::piped()).spawn().unwrap();
    wait_until("the command stops the endpoint", MINUTE, || cluster.process("postgres", name).phase == "stopping");
    signal(command.id() as i32, number);
    command
}

#[test]
fn a_restore_that_gets_no_answer_says_that_it_has_taken_effect() {
    let cluster = Cluster::up("unanswered");
    let moment = cluster.sql("select pg_current_wal_lsn()");
    cluster.sql("create table t()");
    let pageserver = cluster.nth("pageserver", 0).pid.unwrap();
    let mut restore = signal_during_stop(&cluster, "main", &["branch", "restore", "main", "--at", &moment], libc::SIGSTOP);
    wait_until("the endpoint has stopped", MINUTE, || cluster.process("postgres", "main").phase == "stopped");
    signal(pageserver, libc::SIGSTOP);
    signal(restore.id() as i32, libc::SIGCONT);
    let mut said = BufReader::new(restore.stderr.take().unwrap()).lines().map(Result::unwrap);
    // The request times out after two minutes. The command waits until the pageserver has read it.
    assert!(said.any(|line| line.contains("no answer in time")));
    signal(restore.id() as i32, libc::SIGSTOP);
    signal(pageserver, libc::SIGCONT);
    wait_until("the branch is restored", MINUTE, || cluster.must(&["branch", "list"]).contains("main-before-"));
    signal(restore.id() as i32, libc::SIGCONT);
    let said: String = said.collect();
    assert!(!restore.wait().unwrap().success() && said.contains("has its new state, so do not repeat"), "{said}");
    assert_eq!(cluster.sql("select to_regclass('t') is null"), "t");
}

#[test]
fn an_endpoint_comes_back_if_the_command_that_restarts_it_is_killed() {
    let cluster = Cluster::prepare("keeper-killed");
    cluster.must(&["up", "--detach", "--tls", "--port-base", &cluster.port_base.to_string()]);
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    cluster.sql_on("dev", "create table t as select 1 i");
    let moment = cluster.sql_on("dev", "select pg_current_wal_lsn()");
    cluster.sql_on("dev", "insert into t values (2); create unlogged table u as table t");
    let rules = cluster.dir.join("run/rules");
    std::fs::write(&rules, "hostssl all all 127.0.0.0/8 scram-sha-256\n").unwrap();
    for command in [
        &["branch", "restore", "dev", "--at", &moment][..],
        &["branch", "reset", "dev"],
        &["endpoint", "set", "dev", "--listen", "127.0.0.9", "--hba", rules.to_str().unwrap(), "--restart"],
        &["restart"],
    ] {
        let old = cluster.process("postgres", "dev");
        kill_during_stop(&cluster, "dev", command);
        wait_for_successor(&cluster, &old);
        assert_eq!(cluster.sql_on("dev", "select count(*) from t, u"), "4", "{command:?}");
        wait_until("the cluster is healthy", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    }

    // A restart that has finished does not undo a later stop.
    cluster.must(&["branch", "reset", "dev"]);
    cluster.must(&["endpoint", "stop", "dev"]);
    cluster.must(&["status", "--check"]);
}

#[test]
fn status_reports_an_interrupted_restart_until_the_endpoint_is_started_or_stopped() {
    let cluster = Cluster::up("keeper-interrupted");
    cluster.must(&["branch", "create", "dev"]);
    let interrupt = || {
        cluster.must(&["endpoint", "start", "dev"]);
        cluster.must(&["status", "--check"]);
        kill_during_stop(&cluster, "dev", &["branch", "reset", "dev"]);
        wait_until("the endpoint has stopped", MINUTE, || cluster.process("postgres", "dev").phase == "stopped");
        cluster.must_fail(1, &["status", "--check"]);
        let status = cluster.must(&["status"]);
        assert!(status.contains("did not finish. `ironpage endpoint start dev` starts it again"), "{status}");
    };
    interrupt();
    interrupt();
    cluster.must(&["endpoint", "stop", "dev"]);
    cluster.must(&["status", "--check"]);
    interrupt();
    cluster.must(&["branch", "create", "other"]);
    cluster.must(&["endpoint", "move", "dev", "other"]);
    cluster.must(&["status", "--check"]);
    cluster.must(&["endpoint", "move", "dev", "dev"]);
    interrupt();
    cluster.must(&["down"]);
    cluster.start();
    cluster.must(&["status", "--check"]);

    // The endpoint also comes back if the branch has another timeline by then.
    interrupt();
    let old = cluster.branch("dev").id;
    cluster.must(&["branch", "reset", "dev"]);
    assert_ne!(cluster.branch("dev").id, old);
    cluster.must(&["up", "--detach"]);
    eventually("the process monitor starts it", MINUTE, || cluster.try_sql_on("dev", "postgres", "create table t()").ok());
    cluster.must(&["status", "--check"]);
}

#[test]
fn an_up_that_fails_at_an_endpoint_gives_running_daemons_a_process_monitor() {
    let cluster = Cluster::up("keeper-failed-again");
    cluster.sql("alter system set shared_preload_libraries = 'missing'");
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must_fail(1, &["up", "--detach"]);
    let pageserver = cluster.nth("pageserver", 0);
    kill(&pageserver);
    wait_for_successor(&cluster, &pageserver);
}

#[test]
fn daemons_are_started_again_although_up_has_failed_at_an_endpoint() {
    let cluster = Cluster::up("keeper-failed-up");
    cluster.sql("alter system set shared_preload_libraries = 'missing'");
    cluster.must(&["down"]);
    cluster.must_fail(1, &["up", "--detach"]);
    cluster.must(&["endpoint", "start", "main", "--reset-setting", "shared_preload_libraries"]);
    let pageserver = cluster.nth("pageserver", 0);
    cluster.kill(&pageserver);
    wait_for_successor(&cluster, &pageserver);

    // A killed command leaves this file.
    std::fs::write(cluster.dir.join("cluster.json.1.tmp"), "").unwrap();
    cluster.must(&["destroy"]);
    assert!(!cluster.dir.exists());
}

#[test]
fn a_cluster_whose_pid_files_were_removed_still_counts_as_running() {
    let cluster = Cluster::up("no-pid-files");
    let pids = || [("postgres", 0), ("pageserver", 0), ("safekeeper", 2)].map(|(kind, number)| cluster.nth(kind, number).pid);
    let before = pids();
    // A rename is atomic, so the supervisor cannot create a file in the middle of the removal.
    std::fs::rename(cluster.dir.join("run"), cluster.dir.join("logs/removed")).unwrap();
    wait_until("status finds the processes", MINUTE, || pids() == before);
    cluster.start();
    assert_eq!(pids(), before);
    cluster.sql("create table t()");
    cluster.must(&["down"]);
    assert!(!before.iter().any(|pid| ironpage_tests::alive(pid.unwrap())));
}
