//! A deputy in difficulty, and the return of the pageserver host.

use super::super::servers::{Servers, power_off, run};
use super::super::{MINUTE, host};
use super::rack::{Fault, Rack};
use super::with_table;
use crate::bucket::{assert_says, items};
use crate::pageservers::{wait_for_problem, wait_healthy};
use ironpage_tests::stock::must;
use ironpage_tests::{eventually, signal, skip_without_root, wait_until};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

#[test]
fn a_deputy_with_another_glibc_gives_itself_no_endpoint() {
    let Servers { platform, b, c, .. } = &Servers::up("f-glibc");
    platform.project("shop");
    let getconf = b.cluster.dir.join("run/getconf");
    fs::write(&getconf, "#!/bin/sh\necho glibc 9.9\n").unwrap();
    fs::set_permissions(&getconf, fs::Permissions::from_mode(0o755)).unwrap();
    b.kill("agent");
    must(b.cluster.command(&["up"]).env("PATH", format!("{}/run:{}", b.cluster.dir.display(), std::env::var("PATH").unwrap())));
    wait_for_problem(&platform.cluster, "machine b: has glibc 9.9");
    power_off(&platform.cluster);
    run(&c.cluster, "psql --project shop -- -c select");
    let status = run(&c.cluster, "status");
    ["machine b is the scheduler", "machine b: has glibc 9.9"].iter().for_each(|text| assert_says(&status, text));
    assert!(!run(&c.cluster, "machine list").contains("awake on b"));
}

#[test]
fn an_agent_completes_the_switch_of_its_api_server_after_a_crash() {
    let Servers { b, .. } = &Servers::up("f-switch");
    let (before, mark) = (b.pid("control").unwrap(), b.cluster.dir.join("run/switching"));
    b.kill("agent");
    fs::write(&mark, "").unwrap();
    run(&b.cluster, "up");
    wait_until("the API server has restarted", MINUTE, || !mark.exists() && b.pid("control").is_some_and(|pid| pid != before));
    run(&b.cluster, "project list");
}

#[test]
fn a_command_waits_for_an_agent_that_restarts_in_place() {
    let Servers { platform, .. } = &Servers::up("f-in-place");
    let socket = platform.cluster.dir.join("services/control/agent.sock");
    let aside = socket.with_extension("aside");
    fs::rename(&socket, &aside).unwrap();
    let mut command = platform.cluster.command(&["machine", "list"]).spawn().unwrap();
    // A restart takes about this long.
    std::thread::sleep(MINUTE / 60);
    fs::rename(&aside, &socket).unwrap();
    assert!(command.wait().unwrap().success());
}

/// Keeps a directory read-only until it is dropped.
struct ReadOnly(PathBuf);

impl ReadOnly {
    fn mount(dir: PathBuf) -> ReadOnly {
        fs::create_dir_all(&dir).unwrap();
        must(Command::new("mount").args(["-o", "bind,ro"]).args([&dir, &dir]));
        ReadOnly(dir)
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        must(Command::new("umount").arg("-l").arg(&self.0));
    }
}

#[test]
fn a_machine_with_a_read_only_disk_gets_no_endpoint_and_does_not_become_the_scheduler() {
    if skip_without_root() {
        return;
    }
    let rack = &Rack::up("f-read-only");
    let shop = with_table(rack, "shop");
    rack.place(&shop, 0, 0);
    let break_disk = |machine: usize| ReadOnly::mount(rack.machines[machine].cluster.dir.join("endpoints"));
    let of_deputy = break_disk(1);
    wait_until("status names the disk", MINUTE, || rack.run(0, "status").contains("machine b: cannot write in"));
    rack.strike(0, Fault::Cut);
    rack.run(2, "psql --project shop -- -c select");
    let of_host = break_disk(0);
    rack.heal(0, Fault::Cut);
    wait_until("the host is back", MINUTE, || rack.kinds_of_events(2).contains(&"machine_back".into()));
    rack.run(2, "endpoint stop main --project shop");
    rack.session(1, &shop).must("insert into t values (1)");
    assert_says(&rack.run(2, "machine list"), "machine c is the scheduler");
    assert!(!rack.run(0, "status").contains("working proxy"));
    drop((of_deputy, of_host));
    rack.wait_until_safe();
}

#[test]
fn a_host_that_returns_without_its_pageserver_disturbs_nothing() {
    if skip_without_root() {
        return;
    }
    let rack = &Rack::up("f-lame");
    let (shop, pageserver) = (with_table(rack, "shop"), rack.pid(0, "pageserver"));
    let has_deputy = |name| rack.run(2, "status").contains(&format!("machine {name} is the scheduler"));
    rack.strike(0, Fault::Cut);
    wait_until("a deputy takes over", MINUTE, || has_deputy("b"));
    let file = rack.machines[0].cluster.dir.join("storage/pageserver.toml");
    let settings = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{settings}unknown = 1\n")).unwrap();
    signal(pageserver, libc::SIGKILL);
    rack.heal(0, Fault::Cut);
    wait_until("the host is back", MINUTE, || rack.kinds_of_events(2).contains(&"machine_back".into()));
    rack.run(2, "endpoint stop main --project shop");
    let mut session = rack.session(2, &shop);
    session.must("insert into t values (1)");

    signal(rack.pid(1, "control"), libc::SIGKILL);
    wait_until("the other deputy takes over", MINUTE, || has_deputy("c"));
    rack.run(2, "branch create dev --project shop");
    fs::write(&file, settings).unwrap();
    [0, 1].into_iter().for_each(|machine| drop(rack.run(machine, "up")));
    rack.wait_until_safe();
    assert_eq!(session.must("table t"), "1");
}

#[test]
fn a_drain_right_after_the_return_of_the_host_waits_for_its_endpoints() {
    if skip_without_root() {
        return;
    }
    let rack = &Rack::up("f-drain");
    let shop = with_table(rack, "shop");
    rack.place(&shop, 2, 1);
    rack.run(0, "pageserver drain 3");
    let mut session = rack.session(1, &shop);
    session.must("create unlogged table u as select 7");
    rack.strike(0, Fault::Cut);
    wait_until("a deputy takes over", MINUTE, || rack.kinds_of_events(2).contains(&"scheduler_changed".into()));
    rack.heal(0, Fault::Cut);
    wait_until("the host knows of the deputy", MINUTE, || {
        rack.kinds_of_events(0).len() > 1 || rack.run(0, "machine list").contains("has taken over")
    });
    rack.run(0, "machine drain c");
    let processes = rack.json(2, "status --local")["processes"].clone();
    assert!(items(&processes).iter().all(|it| it["kind"] != "postgres"), "{processes}");
    assert_eq!(rack.session(1, &shop).must("table u"), "7");
}

#[test]
fn a_command_ends_although_the_host_freezes_during_it() {
    if skip_without_root() {
        return;
    }
    let rack = &Rack::up("f-flight");
    with_table(rack, "shop");
    // The request waits at the host's control plane until the rest of the host freezes.
    signal(rack.pid(0, "control"), libc::SIGSTOP);
    let mut command = rack.machines[2].cluster.command(&["branch", "create", "dev", "--project", "shop"]);
    let mut child = rack.networks[2].run(|| command.spawn().unwrap());
    wait_until("the command has connected to the API", MINUTE, || {
        let sockets = rack.networks[2].run(|| Command::new("ss").args(["-Htnp", "dport = :25440"]).output().unwrap());
        String::from_utf8_lossy(&sockets.stdout).contains(&format!("pid={},", child.id()))
    });
    rack.strike(0, Fault::Freeze);
    assert!(eventually("the command ends", MINUTE, || child.try_wait().unwrap()).success());
    rack.heal(0, Fault::Freeze);
    rack.wait_until_safe();
    rack.run(0, "psql dev --project shop -- -c select");
    assert_eq!(rack.api(0, "/v1/check")["differences"], serde_json::json!([]));
}

#[test]
fn the_changes_under_a_deputy_outlast_a_power_loss_of_all_machines() {
    if skip_without_root() {
        return;
    }
    let rack = &Rack::up("f-dark");
    let [jobs, idle] = ["jobs", "idle"].map(|name| with_table(rack, name));
    let runs =
        |machine, project| rack.json(machine, &format!("endpoint list --project {project}")).to_string().contains(r#""running""#);
    let wait_for_list = |count| {
        let file = rack.machines[2].cluster.dir.join("control/always-on.json");
        wait_until("the voters have the list", MINUTE, || {
            std::fs::read_to_string(&file).is_ok_and(|it| it.matches("ep-").count() == count)
        });
    };
    rack.run(0, "endpoint set main --project idle --suspend-after never");
    rack.run(0, "tenant move main --to 2");
    rack.place(&idle, 0, 0);
    rack.place(&jobs, 1, 2);
    wait_for_list(1);
    rack.strike(0, Fault::PowerOff);
    rack.run(2, "endpoint set main --project jobs --suspend-after never");
    wait_until("the deputy starts it without a client", MINUTE, || runs(2, "idle"));
    let mut session = rack.session(1, &jobs);
    session.must("select");
    // The host's records still have this endpoint, but it is the deputy's now.
    rack.heal(0, Fault::Cut);
    rack.run(0, "down");
    assert_says(&rack.run(0, "status"), "this machine: is stopped");
    session.must("select");
    wait_for_list(2);
    rack.run(2, "endpoint stop main --project idle");

    [1, 2].into_iter().for_each(|machine| rack.strike(machine, Fault::PowerOff));
    [2, 0].into_iter().for_each(|machine| rack.heal(machine, Fault::PowerOff));
    wait_until("the host starts it without a client", MINUTE, || runs(0, "jobs"));
    assert!(!runs(0, "idle"));
}

#[test]
fn a_deputy_that_has_missed_a_drain_leaves_the_takeover_to_another() {
    if skip_without_root() {
        return;
    }
    let rack = &Rack::up("f-stale");
    with_table(rack, "shop");
    rack.strike(1, Fault::Cut);
    rack.run(0, "machine drain b --force");
    rack.strike(0, Fault::PowerOff);
    rack.heal(1, Fault::Cut);
    wait_until("a deputy takes over", MINUTE, || rack.kinds_of_events(2).contains(&"scheduler_changed".into()));
    assert_says(&rack.run(2, "events"), "machine c is the scheduler");
    rack.run(2, "psql --project shop -- -c select");
    assert!(!rack.run(2, "machine list").contains("awake on b"));
}

#[test]
fn an_interrupted_start_of_the_host_stops_no_endpoint() {
    let Servers { platform, c, .. } = &Servers::up("f-sigterm");
    [host(platform).as_str(), "b"].iter().for_each(|name| drop(run(&platform.cluster, &format!("machine set {name} --cpus 0"))));
    let mut session = platform.session(&c.through(platform, &platform.project("shop").uri));
    session.must("select");
    // No deputy then protects the endpoint from the host's orders.
    run(&platform.cluster, "failover pause");
    power_off(&platform.cluster);
    wait_for_problem(&c.cluster, "because failover is paused");
    let pid_file = platform.cluster.dir.join("run/pageserver-1.pid");
    let before = fs::read(&pid_file).unwrap();
    let mut up = platform.cluster.command(&["up", "--detach", "--no-restart"]).spawn().unwrap();
    wait_until("the pageserver starts", MINUTE, || fs::read(&pid_file).is_ok_and(|now| now != before));
    signal(up.id().cast_signed(), libc::SIGTERM);
    assert!(!up.wait().unwrap().success());
    run(&platform.cluster, "up --detach --no-restart");
    session.must("select");
}

#[test]
fn a_host_that_starts_with_a_damaged_list_of_machines_disturbs_no_endpoint() {
    let Servers { platform, c, .. } = &Servers::up("f-no-list");
    let (cluster, start) = (&platform.cluster, ["up", "--detach", "--no-restart"]);
    [host(platform).as_str(), "b"].iter().for_each(|name| drop(run(cluster, &format!("machine set {name} --cpus 0"))));
    let uri = c.through(platform, &platform.project("shop").uri);
    let mut session = platform.session(&uri);
    session.must("create unlogged table u as select 7");
    let file = cluster.dir.join("storage/authority/machines.json");
    let list = fs::read(&file).unwrap();
    fs::write(&file, &list[..100]).unwrap();
    cluster.kill(&cluster.process("agent", "agent"));
    cluster.ironpage(&start);
    wait_for_problem(cluster, "machines.json");
    assert_eq!(platform.sql(&uri, "table u"), "7");

    power_off(cluster);
    let has_deputy = || run(&c.cluster, "status").contains("is the scheduler while");
    wait_until("a deputy takes over", MINUTE, has_deputy);
    assert_says(&cluster.must_fail(1, &start), "machines.json");
    wait_until("the host is back", MINUTE, || run(&c.cluster, "events").contains("machine_back"));
    assert_eq!((platform.sql(&uri, "table u"), has_deputy()), ("7".into(), true));
    fs::write(&file, list).unwrap();
    cluster.must(&start);
    wait_healthy(cluster);
    assert_eq!(session.must("table u"), "7");
}
