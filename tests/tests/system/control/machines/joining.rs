//! Tokens, certificates, and machines that leave.

use super::{Joined, MINUTE, list, machine, machine_of};
use crate::bucket::assert_says;
use crate::pageservers::{wait_for_problem, wait_healthy};
use ironpage_tests::stock::must;
use ironpage_tests::{Platform, tls, wait_until};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

fn refusal(output: std::process::Output) -> String {
    assert_eq!(output.status.code(), Some(1));
    String::from_utf8(output.stderr).unwrap()
}

fn id_of(machine: &Joined) -> Value {
    serde_json::from_slice::<Value>(&fs::read(machine.cluster.dir.join("control/settings.json")).unwrap()).unwrap()["id"].clone()
}

/// Sends one call with a machine's certificate.
fn call(platform: &Platform, from: &Joined, (port, id): (u16, &Value), call: &Value) -> String {
    let client = tls::Client::new(&platform.authority(), Some(&from.cluster.dir.join("control/credentials/identity.pem")));
    let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let (mut stream, mut answer) =
        (client.shake_hands(socket, &format!("m{id}.machine.ironpage.internal")).unwrap(), String::new());
    writeln!(stream, "{call}").unwrap();
    BufReader::new(stream).read_line(&mut answer).unwrap();
    answer
}

#[test]
fn a_token_works_once_and_a_certificate_only_for_its_roles_until_its_machine_is_removed() {
    let platform = Platform::up("m-join", &[]);
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    let [expired, token] = ["1s", "1h"].map(|ttl| cluster.must(&["machine", "invite", "--ttl", ttl]));
    let [mut a, mut b] = ["a", "b"].map(|name| Joined::prepare(&platform, name));
    assert_says(&refusal(a.try_join(&platform, &token[..300], "compute")), "no complete token");
    assert!(a.try_join(&platform, &token, "compute").status.success());
    let agent = a.pid("agent");
    assert!(a.try_join(&platform, &token, "compute").status.success(), "the same machine may repeat its join");
    assert_eq!(a.pid("agent"), agent, "a repetition stops nothing");
    assert_says(&refusal(a.try_join(&platform, &token, "compute,proxy")), "has been used");
    fs::create_dir_all(b.cluster.dir.join("control")).unwrap();
    fs::write(b.cluster.dir.join("machine.json"), "a file of the user").unwrap();
    assert_says(&refusal(b.try_join(&platform, &token, "proxy")), "has other files");
    fs::remove_dir_all(&b.cluster.dir).unwrap();
    std::thread::sleep(std::time::Duration::from_secs(2));
    for token in [token, expired] {
        assert_says(&refusal(b.try_join(&platform, &token, "proxy")), "has been used, or has expired");
    }
    // A refusal does not use up the token.
    let token = cluster.must(&["machine", "invite"]);
    b.name = "a".into();
    assert_says(&refusal(b.try_join(&platform, &token, "proxy")), "has a machine a");
    b.name = "b".into();
    a.name = "renamed".into();
    assert_says(&refusal(a.try_join(&platform, &token, "proxy")), "belongs to machine a already");
    a.name = "a".into();
    assert!(b.try_join(&platform, &token, "proxy").status.success());
    assert_eq!(platform.sql(&b.through(&platform, &project.uri), "select 1"), "1");

    let (host, relay) = ((cluster.port_base + 7, &json!(0)), (a.cluster.port_base, &id_of(&a)));
    let connect = json!({ "forward": { "connect": { "id": project.endpoint, "target": "postgres" } } });
    let stop = json!({ "forward": { "suspend": { "id": project.endpoint } } });
    for (from, to, caller, message, answer) in [
        (&b, relay, json!([0, "scheduler"]), &json!("survey"), "not for its machine"),
        (&b, relay, json!([id_of(&b), "proxy"]), &json!("survey"), "only the scheduler"),
        (&a, host, json!([id_of(&a), "proxy"]), &connect, "not for its machine"),
        (&b, host, json!([id_of(&b), "proxy"]), &stop, "only the control plane"),
    ] {
        assert_says(&call(&platform, from, to, &json!({ "caller": caller, "message": message })), answer);
    }
    let route = call(&platform, &b, host, &json!({ "caller": [id_of(&b), "proxy"], "message": connect }));
    let attach = json!({ "message": { "attach": serde_json::from_str::<Value>(&route).unwrap()["elsewhere"][1] } });
    assert_says(&call(&platform, &b, host, &attach), "connected");
    machine(&platform, "remove b");
    assert_says(&call(&platform, &b, host, &attach), "no longer valid");
    assert_says(&platform.try_sql(&b.through(&platform, &project.uri), "select").unwrap_err(), "has been removed");
    wait_until("its status points to the list", MINUTE, || {
        b.cluster.must(&["status", "--local"]).contains("there has this machine")
    });
    b.cluster.must(&["destroy"]);
    assert!(!b.cluster.dir.exists() && list(&platform).len() == 2);
    wait_healthy(cluster);
}

#[test]
fn refuses_a_compute_machine_with_another_icu() {
    let platform = Platform::up("m-icu", &[]);
    let (a, bin) = (Joined::prepare(&platform, "a"), tempfile::tempdir().unwrap());
    // The loader lists the libraries of the shell for this program, so it is a Postgres without ICU.
    let real = ironpage_tests::postgres::program("postgres");
    for (name, script) in
        [("postgres", format!("exec {} \"$@\"", real.display())), ("pg_config", format!("echo {}", bin.path().display()))]
    {
        fs::write(bin.path().join(name), format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(bin.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    fs::write(bin.path().join("token"), platform.cluster.must(&["machine", "invite"])).unwrap();
    let [host, own] = [platform.cluster.port_base + 7, a.cluster.port_base].map(|port| format!("127.0.0.1:{port}"));
    let mut join =
        a.cluster.command(&["join", &host, "--token-file", "-", "--roles", "compute", "--name", "a", "--listen", &own]);
    join.env("PG_CONFIG", bin.path().join("pg_config")).stdin(fs::File::open(bin.path().join("token")).unwrap());
    assert_says(&refusal(join.output().unwrap()), "has ICU none, and the pageserver host");
    assert_eq!(list(&platform).len(), 1);
}

#[test]
fn certificates_renew_by_themselves_and_damaged_files_stop_no_endpoint() {
    let (platform, a) = super::with_compute("m-renew");
    let (project, path) = (platform.project("shop"), platform.cluster.dir.join("authority/machines.json"));
    let mut session = platform.session(&project.uri);
    session.must("select");
    let (intact, shown) = (fs::read(&path).unwrap(), || fs::read(a.cluster.dir.join("services/relay/server.pem")).unwrap());
    fs::write(&path, &intact[..40]).unwrap();
    ["machine.json", "control/settings.json"].iter().for_each(|name| fs::write(a.cluster.dir.join(name), "{").unwrap());
    wait_for_problem(&platform.cluster, "machines.json");
    assert_eq!(platform.sql(&project.uri, "select 1"), "1");

    let (mut registry, before) = (serde_json::from_slice::<Value>(&intact).unwrap(), shown());
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-days", "20", "-subj", "/CN=a", "-key"]).arg(a.cluster.dir.join("control/machine.key"));
    let ending = must(&mut openssl);
    registry["machines"][0]["certificate"] = ending.clone().into();
    fs::write(&path, registry.to_string()).unwrap();
    wait_until("the machine has a new certificate", MINUTE, || shown() != before);
    assert!(!shown().starts_with(ending.trim().as_bytes()));
    fs::remove_file(a.cluster.dir.join("services/relay/agent.sock")).unwrap();
    wait_for_problem(&a.cluster, "`ironpage restart` makes the socket again");
    a.cluster.must(&["restart"]);
    wait_healthy(&platform.cluster);
    assert_eq!([platform.sql(&project.uri, "select 1"), machine_of(&platform, &project)], ["1", "a"]);
}
