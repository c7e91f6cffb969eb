//! What a customer cannot reach, even as a superuser with a shell.

use super::{MINUTE, processes_of, shell, state};
use crate::amount;
use crate::bad_input::frames::{ADMIN, HELLO_REPLY, PAGE_READER, PROPOSER, WAL_READER};
use crate::secure::listeners::{self, Protocol, call, denial, hello, identity_in};
use ironpage_tests::platform::{as_role, text};
use ironpage_tests::{Cluster, Platform, Project, skip_without_root, tls, wait_until};
use serde_json::json;
use std::path::Path;
use std::time::Instant;

#[test]
fn a_customer_is_no_superuser_and_cannot_become_one() {
    let platform = Platform::shared();
    let project = platform.project("plain customer");
    assert_eq!(platform.sql(&project.uri, "show is_superuser"), "off");
    for sql in [
        "copy (select 1) to program 'true'",
        "select pg_read_file('postgresql.conf')",
        "grant pg_execute_server_program to app",
        "create role second superuser",
        "set role postgres",
        "alter system set work_mem = '1GB'",
        "select * from pg_authid",
    ] {
        let error = platform.try_sql(&project.uri, sql).unwrap_err();
        assert!(error.contains("permission denied") || error.contains("must"), "{sql}: {error}");
    }
    for uri in [&project.uri, &project.pooled_uri] {
        platform.try_sql(&as_role(uri, "postgres", "x"), "select 1").unwrap_err();
        platform.try_sql(&uri.replace(&project.endpoint, "control"), "select 1").unwrap_err();
    }
    platform.suspend(&project);
}

#[test]
fn a_superuser_with_a_shell_reaches_nothing_of_other_endpoints() {
    if skip_without_root() {
        let (status, answer) = Platform::shared().call("POST", "/v1/projects", &json!({ "name": "root", "superuser": true }));
        return assert!((400..500).contains(&status), "without isolation there must be no superuser: {answer}");
    }
    let platform = Platform::shared();
    let victim = platform.project_from(&json!({ "name": "break-out", "superuser": true }));
    // This is the nearest neighbour: it has the victim's roles, and even its passwords.
    let intruder = platform.branch(&victim, &json!({ "name": "intruder", "keep_passwords": true }));
    platform.sql(&victim.pooled_uri, "create table secret as select 'row of the ' || 'victim' as t; checkpoint");
    let run = |command: &str| shell(platform, &intruder, command);
    let (user, victims_user) = (run("id -u"), shell(platform, &victim, "id -u"));
    assert!(user != victims_user && user.parse::<u32>().unwrap() > 65_535, "{user} {victims_user}");
    assert_eq!(run("id -G; grep NoNewPrivs /proc/self/status | tr -d '\\t'"), format!("{user}\nNoNewPrivs:1"));
    assert!(!run("env").contains("IRONPAGE") && !run("env").contains("CARGO"), "{}", run("env"));

    let cluster = &platform.cluster;
    let victims = cluster.process("postgres", &victim.endpoint);
    let compute_dir = victims.data_dir.ancestors().nth(3).unwrap();
    check_files(&run, [&cluster.dir, compute_dir], &intruder);
    let pid = victims.pid.unwrap();
    let of_process =
        run(&format!("kill -0 {pid}; cat /proc/{pid}/environ; ls /proc/{pid}/cwd/ /proc/{pid}/fd/; head -c1 /proc/{pid}/mem"));
    assert!(
        of_process.lines().all(|line| line.is_empty() || line.contains("denied") || line.contains("not permitted")),
        "{of_process}"
    );

    let psql = |host: &str, port| {
        run(&format!("{} -w -U postgres -h {host} -p {port} -c 'select 1'", ironpage_tests::postgres::program("psql").display()))
    };
    for (endpoint, port) in [(&*victim.endpoint, 5432), (&victim.endpoint, 1), ("control", 5432), ("main", cluster.port_base)] {
        let said = psql(&format!("{}/endpoints/{endpoint}/socket", compute_dir.display()), port);
        assert!(said.contains("Permission denied"), "{endpoint}: {said}");
    }
    assert!(psql("127.0.0.1", cluster.port_base).contains("no password supplied"));
    let token = run(&format!("cat {}/access/{}/token", compute_dir.display(), intruder.endpoint));
    check_token(platform, &token, &intruder, &victim);

    // The agent follows no link, so the intruder's password does not get it into the victim.
    let socket = |project: &Project| format!("{}/endpoints/{}/socket/.s.PGSQL.5432", compute_dir.display(), project.endpoint);
    run(&format!("setsid sleep 1000 >/dev/null 2>&1 & ln -sf {} {}", socket(&victim), socket(&intruder)));
    let through_link = platform.try_sql(&format!("{}&connect_timeout=2", intruder.uri), "select * from secret");
    assert!(through_link.as_ref().is_err_and(|error| !error.contains("secret")), "{through_link:?}");

    let user = user.parse().unwrap();
    assert!(!processes_of(user).is_empty());
    platform.suspend(&intruder);
    wait_until("no process of the intruder outlives the suspension", MINUTE, || processes_of(user).is_empty());
    assert_eq!(platform.sql(&victim.uri, "select * from secret"), "row of the victim");
    assert_eq!(state(platform, &intruder), "suspended");
    platform.suspend(&victim);
}

/// The supervisor and the agent are root, and work in a directory that the superuser fills.
#[test]
fn traps_in_its_directory_keep_no_endpoint_from_being_suspended_and_deleted() {
    if skip_without_root() {
        return;
    }
    let platform = Platform::shared();
    let project = platform.project_from(&json!({ "name": "traps", "superuser": true }));
    platform.sql(&project.uri, "create table t as select 1");
    // `mkdir -p` needs no path of the whole depth.
    let deep = format!("mkdir -p base/$(printf 'd/%.0s' $(seq {}))", amount(2000, 50_000));
    let pipe =
        "setsid sh -c 'while test -e ../socket/.s.PGSQL.5432; do ln -sf ../pipe global/pg_control; done' >/dev/null 2>&1 &";
    assert_eq!(shell(platform, &project, &format!("{deep}; mkfifo pipe; {pipe} sleep 0.1")), "");
    let (began, process) = (Instant::now(), platform.cluster.process("postgres", &project.endpoint));
    platform.suspend(&project);
    assert!(began.elapsed() < MINUTE && !process.data_dir.join("base").exists());
    assert_eq!(platform.sql(&project.uri, "table t"), "1");
    platform.must("DELETE", &format!("{}?purge=true", project.path), &serde_json::Value::Null);
    assert!(!process.data_dir.parent().unwrap().exists());
}

fn check_files(run: &dyn Fn(&str) -> String, dirs: [&Path; 2], own: &Project) {
    let (dirs, own) = (format!("{} {} /dev/shm", dirs[0].display(), dirs[1].display()), &own.endpoint);
    let find = |test: &str| run(&format!("find {dirs} -mindepth 1 ! -type l ! -uid $(id -u) {test} 2>/dev/null"));
    assert_eq!(find("-writable"), "");
    // These say where things are and which processes run, or are programs.
    let is_public = |path: &&str| {
        ["/cluster.json", "/cluster.spare.json", "/ironpage.so", "/lib/ironpage.json"].iter().any(|name| path.ends_with(name))
            || ["/run/", "/servers/", &format!("/access/{own}/")].iter().any(|dir| path.contains(dir))
    };
    let readable = find("! -type d -readable");
    assert!(readable.contains(&format!("/access/{own}/token")), "{readable}");
    assert_eq!(readable.lines().filter(|path| !is_public(path) && !path.starts_with("/dev/shm/")).collect::<Vec<_>>(), [""; 0]);
    // Whoever can read a lock file can hold the lock.
    assert!(!readable.contains(".lock"), "{readable}");
    assert!(!readable.contains("/dev/shm/PostgreSQL"), "{readable}");
    let secrets = "'v4\\.public\\.|k4\\.secret|PRIVATE KEY|row of the victim'";
    let found = run(&format!("grep -rlsE {secrets} {dirs} --exclude='*.so' --exclude-dir=servers | sort -u"));
    assert!(found.ends_with(&format!("/access/{own}/token")) && found.lines().count() == 1, "{found}");
}

/// The daemons and both APIs refuse strangers on loopback, and let the endpoint's token read only its own branch.
fn check_token(platform: &Platform, token: &str, own: &Project, victim: &Project) {
    let cluster: &Cluster = &platform.cluster;
    let (client, tenant) = (tls::Client::new(&platform.authority(), None), own.path.rsplit('/').next().unwrap());
    let own_branch = identity_in(cluster, tenant, text(&platform.get(&own.branch_path)["id"]));
    let [safekeeper, pageserver] = ["safekeeper", "pageserver"].map(|kind| listeners::first(cluster, kind, Protocol::Frames));
    assert_eq!(call(&mut pageserver.secured(&client), &hello(own_branch, PAGE_READER, token)).unwrap().kind, HELLO_REPLY);
    for branch in [identity_in(cluster, "control", "main"), identity_in(cluster, tenant, "main")] {
        for (listener, role) in [(&pageserver, PAGE_READER), (&pageserver, ADMIN), (&safekeeper, ADMIN)] {
            for token in [token, ""] {
                let mut stream = listener.secured(&client);
                let reply = call(&mut stream, &hello(branch, role, token)).unwrap();
                denial(stream, &reply);
            }
        }
    }
    for role in [PROPOSER, WAL_READER] {
        let mut stream = safekeeper.secured(&client);
        let reply = call(&mut stream, &hello(identity_in(cluster, "control", "main"), role, token)).unwrap();
        denial(stream, &reply);
    }
    let (api, catalog) =
        (listeners::first(cluster, "pageserver", Protocol::Http), format!("GET /v1/tenants/{tenant}/branches/main/catalog"));
    assert_eq!([token, ""].map(|token| api.http(&client, &catalog, token, "").0), [403, 401]);
    let bearer = format!("Bearer {token}");
    for headers in [&[("Authorization", bearer.as_str())][..], &[]] {
        let status = platform.request("GET", &format!("{}/connection", victim.branch_path), headers, "").status;
        assert!([401, 403].contains(&status), "{status}");
    }
}
