//! What `status` and the metrics say about the proxy, the agent and hosted endpoints.

use super::MINUTE;
use super::sleep::{agent_socket, ask_agent};
use crate::bad_input::disk::Disk;
use crate::durability::children;
use crate::moving::Frozen;
use crate::stopped_ingest::replace_pageserver;
use ironpage_tests::platform::{as_role, text};
use ironpage_tests::{Outcome, Platform, alive, signal, wait_until};
use serde_json::{Value, json};
use std::fs;

#[test]
fn the_status_names_an_endpoint_whose_data_directory_is_gone() {
    let cluster = ironpage_tests::Cluster::up("lost-data-directory");
    // Postgres would stop by itself if its lock file were gone too.
    fs::remove_dir_all(cluster.process("postgres", "main").data_dir.join("global")).unwrap();
    let checked = cluster.ironpage(&["status", "--check"]);
    let status = String::from_utf8(checked.stdout).unwrap();
    assert!(
        checked.status.code() == Some(1) && status.contains("! endpoint main: its data directory has lost files"),
        "{status}"
    );
}

#[test]
fn the_status_names_whatever_makes_logins_hang() {
    let platform = Platform::up("hanging", &[]);
    let cluster = &platform.cluster;
    let [frozen, unreachable, unknown] = ["frozen", "unreachable", "unknown"].map(|name| platform.project(name));
    [&frozen, &unreachable, &unknown].iter().for_each(|project| _ = platform.sql(&project.uri, "select"));
    let healthy = cluster.must(&["status", "--check"]);
    assert!(healthy.starts_with("the cluster is healthy\n") && healthy.contains(" of project 'frozen'\n"), "{healthy}");
    assert!(healthy.lines().any(|line| line.starts_with("pr-") && line.ends_with(" frozen")), "{healthy}");

    let stopped = [("postgres", frozen.endpoint.as_str()), ("postgres", "main"), ("proxy", "proxy")];
    let stopped = stopped.map(|(kind, name)| cluster.process(kind, name));
    let socket = cluster.process("postgres", &unreachable.endpoint).data_dir.with_file_name("socket").join(".s.PGSQL.5432");
    fs::remove_file(socket).unwrap();
    fs::remove_file(stopped[2].data_dir.join("agent.sock")).unwrap();
    // A supervisor that runs would write its state again.
    let state = cluster.dir.join(format!("run/endpoint-{}.json", unknown.endpoint));
    let supervisor = serde_json::from_slice::<Value>(&fs::read(&state).unwrap()).unwrap()["supervisor"]["pid"].as_i64().unwrap();
    signal(supervisor as i32, libc::SIGSTOP);
    fs::write(state, "junk").unwrap();
    fs::write(cluster.dir.join("control/endpoints/ep-0123456789.json"), "junk").unwrap();
    stopped.iter().for_each(|process| signal(process.pid.unwrap(), libc::SIGSTOP));
    let checked = cluster.ironpage(&["status", "--check"]);
    stopped.iter().for_each(|process| signal(process.pid.unwrap(), libc::SIGCONT));
    signal(supervisor as i32, libc::SIGCONT);
    let status = String::from_utf8(checked.stdout).unwrap();
    assert!(checked.status.code() == Some(1) && status.starts_with("the cluster has 7 problems\n"), "{status}");
    for (subject, words) in [
        ("endpoint main", "accepts no connections"),
        (&format!("endpoint {}", frozen.endpoint), "(no answer within 5 s) (project 'frozen')"),
        (&format!("endpoint {}", unreachable.endpoint), "socket of its Postgres is gone"),
        (&format!("endpoint {}", unknown.endpoint), "is damaged or missing (project 'unknown')"),
        ("endpoint ep-0123456789", "cannot use"),
        ("proxy", "no answer"),
        ("proxy", "cannot reach the agent"),
    ] {
        let is_it = |line: &str| line.starts_with(&format!("! {subject}: ")) && line.contains(words);
        assert!(status.lines().skip(1).take(7).any(is_it), "{subject}, {words}: {status}");
    }

    // The advice helps.
    for advice in status.split('`').filter(|part| part.starts_with("ironpage endpoint stop ep-")) {
        cluster.must(&advice.split(' ').skip(1).collect::<Vec<_>>());
    }
    fs::remove_file(cluster.dir.join("control/endpoints/ep-0123456789.json")).unwrap();
    cluster.must(&["restart"]);
    [&frozen, &unreachable, &unknown].iter().for_each(|project| _ = platform.sql(&project.uri, "select"));
    cluster.must(&["status", "--check"]);
}

#[test]
fn the_status_of_a_project_finds_frozen_processes_and_keeps_no_endpoint_awake() {
    let platform = Platform::up("project-status", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    let keys = format!("{}/keys", platform.organisation("others"));
    let [outsider, unused_key] = ["first", "second"].map(|name| {
        platform.caller(text(&platform.caller(&platform.key).must("POST", &keys, json!({ "name": name }))["secret"]))
    });
    let check = ["status", "--check", "--project", "shop"];
    let finds = |arguments: &[&str], lines: &[&str]| {
        let checked = cluster.ironpage(arguments);
        let status = String::from_utf8_lossy(&checked.stdout);
        assert!(checked.status.code() == Some(1) && lines.iter().all(|line| status.contains(line)), "{lines:?}: {checked:?}");
    };
    let pid = |kind: &str, name: &str| cluster.process(kind, name).pid.unwrap();
    platform.sql(&project.uri, "create table t ()");
    assert!(cluster.must(&check).starts_with("project shop is healthy\n"));

    let (id, postmaster) = (&project.endpoint, pid("postgres", &project.endpoint));
    let frozen = [pid("proxy", "proxy"), postmaster].map(|pid| Frozen::new(Some(pid)));
    finds(&check, &["the SQL proxy accepts no connections", &format!("endpoint {id}: its Postgres accepts no connections")]);
    drop(frozen);

    let frozen = Frozen::new(children(postmaster, "walproposer").first().copied());
    finds(&check, &["project shop has 1 problem\n", &format!("endpoint {id}: a signal has stopped a process")]);
    assert_eq!(outsider.must("GET", "/v1/outages", Value::Null), json!({ "outages": [] }));
    drop(frozen);

    platform.must("PATCH", &project.endpoint_path(), &json!({ "suspend_seconds": 5 }));
    let is_suspended = || cluster.json(&check)["endpoints"][0]["state"] == "suspended";
    wait_until("the endpoint is suspended in spite of the probes", 2 * MINUTE, is_suspended);

    let [first, second] = ["safekeeper-1", "safekeeper-2"].map(|name| Some(pid("safekeeper", name)));
    let _minority = Frozen::new(first);
    assert!(is_suspended());
    let _majority = Frozen::new(second);
    // The first use of a key is written to the control plane's database, which has no quorum either.
    unused_key.must("GET", "/v1/server", Value::Null);
    finds(&check, &[&format!("problem: commits have stopped at endpoint {id},")]);
    finds(&["status", "--check"], &["problems\n! quorum: commits have stopped on branch 'main'"]);
}

#[test]
fn the_status_of_a_project_fails_while_the_pageserver_takes_no_wal_of_its_branch() {
    let platform = Platform::up("project-ingest", &[]);
    let (cluster, [shop, _]) = (&platform.cluster, ["shop", "other"].map(|name| platform.project(name)));
    let check = |project: &str| cluster.ironpage(&["status", "--check", "--project", project]);
    replace_pageserver(cluster, "logical-message-unknown");
    platform.sql(&shop.uri, "select pg_logical_emit_message(true, 'test', 'of a later version')");
    let problem = format!("problem: the pageserver takes no more WAL of endpoint {},", shop.endpoint);
    wait_until("the status names the endpoint", MINUTE, || String::from_utf8_lossy(&check("shop").stdout).contains(&problem));
    assert_eq!([check("shop").status.code(), check("other").status.code()], [Some(1), Some(0)]);

    replace_pageserver(cluster, "");
    wait_until("the project is healthy again", MINUTE, || check("shop").status.success());
}

#[test]
fn a_waking_endpoint_is_a_problem_only_if_its_start_takes_long() {
    let platform = Platform::up("waking-status", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    platform.suspend(&project);
    let is_reported = || cluster.must(&["status"]).contains(&format!("! endpoint {}", project.endpoint));
    for number in 0..2 {
        cluster.kill(&cluster.nth("safekeeper", number));
    }
    // Without a quorum, the proxy cannot check a password, so a client would wake nothing.
    let _request = ask_agent(&agent_socket(&platform), "wake", &project.endpoint);
    let is_starting = || cluster.status().processes.iter().any(|it| it.name == project.endpoint && it.phase == "starting");
    wait_until("the endpoint starts", MINUTE, is_starting);
    assert!(!is_reported());
    wait_until("the start is reported", MINUTE, is_reported);
    let outages = platform.get("/v1/outages").to_string();
    assert!(outages.contains("takes long to start"), "{outages}");
}

#[test]
fn a_lost_record_of_an_endpoint_and_a_damaged_key_of_the_proxy_are_written_again() {
    let platform = Platform::up("lost-service-files", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("repaired"));
    let record = cluster.dir.join(format!("control/endpoints/{}.json", project.endpoint));
    for damage in [|file| fs::remove_file(file), |file| fs::write(file, "junk")] {
        platform.suspend(&project);
        damage(&record).unwrap();
        platform.sql(&project.uri, "select");
    }
    let proxy = cluster.process("proxy", "proxy");
    fs::write(proxy.data_dir.join("name.key"), "").unwrap();
    cluster.kill(&proxy);
    platform.start();
    platform.sql(&project.uri, "select");
}

#[test]
fn a_client_waits_until_the_damaged_record_of_its_endpoint_is_repaired() {
    let platform = Platform::up("damaged-record", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("repaired"));
    let mut session = platform.session(&project.pooled_uri);
    session.must("set work_mem = '5MB'");
    platform.suspend(&project);
    ["control", "agent"].iter().for_each(|name| cluster.kill(&cluster.process(name, name)));
    fs::write(cluster.dir.join(format!("control/endpoints/{}.json", project.endpoint)), "junk").unwrap();
    session.send("show work_mem");
    platform.start();
    assert_eq!(session.answer(2 * MINUTE), Outcome::Success("5MB".into()));
}

#[test]
fn a_client_waits_while_the_agent_has_a_repaired_record_but_not_yet_its_endpoint() {
    let platform = Platform::up("early-record", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("repaired"));
    let record = |id: &str| cluster.dir.join(format!("control/endpoints/{id}.json"));
    let copy = fs::read_to_string(record(&project.endpoint)).unwrap().replace(&project.endpoint, "ep-early");
    fs::write(record("ep-early"), copy).unwrap();
    let mut session = platform.session(&project.uri.replace(&project.endpoint, "ep-early"));
    assert_eq!(session.run("select", MINUTE / 20), Outcome::Waiting);
    fs::remove_file(record("ep-early")).unwrap();
    assert!(matches!(session.answer(MINUTE), Outcome::Failed(why) if why.contains("there is no endpoint")));
}

#[test]
fn a_suspension_that_loses_unlogged_tables_says_so() {
    let platform = Platform::up("unclean-suspension", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    let stop = || String::from_utf8(cluster.ironpage(&["--project", "shop", "endpoint", "stop", "main"]).stderr).unwrap();
    assert!(!stop().contains("warning"));
    platform.sql(&project.uri, "create unlogged table t as select 1");
    // Without this file, the last checkpoint fails.
    fs::remove_file(cluster.process("postgres", &project.endpoint).data_dir.join("global/pg_control")).unwrap();
    let said = stop();
    assert!(said.contains("its unlogged tables and statistics are lost"), "{said}");
    platform.sql(&project.uri, "select");
    let listed = cluster.must(&["--project", "shop", "endpoint", "list"]);
    assert!(listed.contains("statistics are lost"), "a wake-up hides the warning: {listed}");
    assert!(!stop().contains("warning"));
}

#[test]
fn processes_whose_pid_files_were_emptied_are_still_shown_and_stopped() {
    let platform = Platform::up("empty-pid-files", &[]);
    let cluster = &platform.cluster;
    let pids = || -> Vec<_> {
        cluster.status().processes.into_iter().filter(|it| it.kind != "postgres").map(|it| (it.name, it.pid.unwrap())).collect()
    };
    let before = pids();
    before.iter().for_each(|(name, _)| fs::write(cluster.dir.join(format!("run/{name}.pid")), "").unwrap());
    assert_eq!(pids(), before);
    // The supervisors that the agent has started outlive it, and must not be taken for it.
    cluster.kill(&cluster.process("agent", "agent"));
    assert_eq!(cluster.process("agent", "agent").pid, None);
    cluster.must(&["down"]);
    assert!(!before.iter().any(|(_, pid)| alive(*pid)));
}

#[test]
fn logins_and_restarts_go_on_while_cluster_json_is_damaged() {
    let platform = Platform::up("damaged-settings", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    // This leaves a process monitor behind.
    cluster.must(&["up", "--detach"]);
    platform.sql(&project.uri, "create table t as select 1");
    let victims = [cluster.nth("pageserver", 0), cluster.process("agent", "agent")];
    let [file, spare] = ["cluster.json", "cluster.spare.json"].map(|name| cluster.dir.join(name));
    fs::write(&file, "{").unwrap();
    assert_eq!(platform.sql(&project.uri, "table t"), "1");
    platform.suspend(&project);
    victims.iter().for_each(|process| cluster.kill(process));
    wait_until("the endpoint wakes", 2 * MINUTE, || platform.try_sql(&project.uri, "table t").is_ok_and(|rows| rows == "1"));
    for command in ["status", "doctor"] {
        let output = cluster.ironpage(&[command]);
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && said.contains("cluster.spare.json to it"), "{said}");
    }
    fs::copy(spare, file).unwrap();
    wait_until("all is well", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
}

#[test]
fn the_doctor_reports_a_damaged_spare_and_the_loss_of_both_copies_of_cluster_json() {
    let cluster = ironpage_tests::Cluster::up("lost-settings");
    let doctor = || String::from_utf8(cluster.ironpage(&["doctor"]).stdout).unwrap();
    let [file, spare] = ["cluster.json", "cluster.spare.json"].map(|name| cluster.dir.join(name));
    fs::write(&spare, "junk").unwrap();
    assert!(doctor().contains("cluster.spare.json is missing, damaged or outdated"), "{}", doctor());
    cluster.must(&["up", "--detach"]);
    assert!(!doctor().contains("spare"), "{}", doctor());

    let (saved, gone) = (fs::read(&file).unwrap(), "cluster.json and its spare are gone");
    [&file, &spare].map(fs::remove_file).into_iter().for_each(Result::unwrap);
    let log = || fs::read_to_string(cluster.dir.join("logs/keeper.log")).unwrap();
    wait_until("the process monitor says why it ends", MINUTE, || log().contains(gone));
    let said = [doctor(), String::from_utf8(cluster.ironpage(&["up", "--detach"]).stderr).unwrap()];
    fs::write(&file, saved).unwrap();
    assert!(said.iter().all(|said| said.contains("put a copy back")), "{said:?}");
    cluster.must(&["up", "--detach"]);
    cluster.must(&["status", "--check"]);
}

#[test]
fn the_control_plane_serves_the_metrics_of_the_proxy_and_the_agent() {
    let platform = Platform::up("service-metrics", &[]);
    let project = platform.project("counted");
    let value = |name: &str| {
        let (page, start) = (platform.get("/metrics"), format!("ironpage_{name} "));
        text(&page).lines().find_map(|line| line.strip_prefix(&start)?.parse::<f64>().ok())
    };
    platform.suspend(&project);
    let wakes = value("agent_wakes_total").unwrap();
    assert_eq!(value("agent_endpoints{state=\"suspended\"}"), Some(1.0));
    let mut session = platform.session(&project.uri);
    session.run("select", MINUTE);
    platform.try_sql(&as_role(&project.uri, "app", "wrong"), "select").unwrap_err();
    let of_proxy = || ["proxy_up", "proxy_open_connections", "proxy_refusals_total"].map(value);
    wait_until("the proxy has reported", MINUTE, || of_proxy() == [Some(1.0); 3]);
    assert!(value("proxy_connections_total") >= Some(2.0) && value("agent_wake_seconds_total") > Some(0.0));
    assert_eq!(["agent_up", "agent_wakes_total", "agent_failures_total"].map(value), [1.0, wakes + 1.0, 0.0].map(Some));

    platform.cluster.kill(&platform.cluster.process("agent", "agent"));
    assert_eq!(["agent_up", "proxy_up"].map(value), [Some(0.0), None]);
}

#[test]
fn the_status_of_a_project_reports_full_disks() {
    let platform = Platform::up("project-full", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    let endpoints = cluster.process("postgres", "main").data_dir.ancestors().nth(2).unwrap().to_path_buf();
    cluster.must(&["down"]);
    let disk = Disk::under(&endpoints, 1024);
    if !disk.is_mounted() {
        return ironpage_tests::skip("needs root, to mount a small disk");
    }
    platform.start();
    platform.sql(&project.uri, "select");
    let check = ["status", "--check", "--project", "shop"];
    cluster.must(&check);
    let reserve = endpoints.join("reserve");
    fs::write(&reserve, vec![1; 24 << 20]).unwrap();
    disk.fill(&[]);
    // That is room for a WAL segment, but not for a start.
    fs::remove_file(reserve).unwrap();
    let of_project_and_server = [cluster.ironpage(&check), cluster.ironpage(&["status", "--check"])];
    disk.free(&[]);
    cluster.must(&["down"]);
    for checked in of_project_and_server {
        assert!(checked.status.code() == Some(1) && String::from_utf8_lossy(&checked.stdout).contains("is full"), "{checked:?}");
    }
}
