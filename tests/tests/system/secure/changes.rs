//! A cluster that gets TLS later, or that is restored with it, trusts loopback no more than one that always had it.

use super::listeners::{self, Protocol, exchange};
use super::{client, credential, token, up};
use ironpage_tests::Cluster;
use std::fs;
use std::io::Write;

fn wants_a_password(cluster: &Cluster) -> bool {
    let output = cluster.client("psql", "main").args(["-Xw", "-h", "127.0.0.1", "-c", "select"]).output().unwrap();
    String::from_utf8_lossy(&output.stderr).contains("no password supplied")
}

#[test]
fn a_damaged_record_ends_only_its_connection_and_a_restore_keeps_tls() {
    let old = up("tls-old");
    old.sql("create table t as select 7");
    let (all, token) = (listeners::all(&old), token(&old, &["--metrics"]));
    for listener in all.iter().filter(|listener| listener.protocol == Protocol::Http) {
        let mut stream = listener.secured(&client(&old));
        write!(stream, "GET /metrics HTTP/1.1\r\nAuthorization: Bearer {token}\r\nContent-Length: 10\r\n\r\n").unwrap();
        stream.flush().unwrap();
        // The server now waits for the body, and owes an answer.
        std::thread::sleep(std::time::Duration::from_millis(50));
        exchange(stream.sock, b"junk!");
    }
    let pids = |all: &[listeners::Listener]| all.iter().map(|listener| listener.pid).collect::<Vec<_>>();
    old.must(&["status", "--check"]);
    assert_eq!(pids(&listeners::all(&old)), pids(&all));

    old.must(&["down"]);
    let new = Cluster::prepare("tls-restored");
    let (bucket, port) = (old.dir.join("bucket"), new.port_base.to_string());
    new.must(&["restore", "--tls", "--bucket", bucket.to_str().unwrap(), "--port-base", &port]);
    assert_eq!(new.sql("table t"), "7");
    assert!(wants_a_password(&new) && listeners::all(&new).len() == all.len());
}

#[test]
fn an_endpoint_with_remote_clients_stops_trusting_loopback_when_the_cluster_gets_tls() {
    let cluster = Cluster::up("tls-later");
    let (authority, rules) = (cluster.dir.join("other"), cluster.dir.join("rules"));
    let authority = authority.to_str().unwrap();
    cluster.must(&["certs", "init", "--authority", authority]);
    let own = cluster.must(&["certs", "issue", "db", "--signer", "--authority", authority]).trim().to_string() + "/postgres.pem";
    fs::write(&rules, "hostssl all app 127.0.0.10/32 scram-sha-256\n").unwrap();
    let options = ["--listen", "127.0.0.9", "--hba", rules.to_str().unwrap(), "--tls-cert", &own, "--tls-key", &own, "--restart"];
    cluster.must(&[&["endpoint", "set", "main"], &options[..]].concat());
    assert!(!wants_a_password(&cluster));

    cluster.must(&["down"]);
    cluster.must(&["up", "--detach", "--tls"]);
    assert!(credential(&cluster, "ca.crt").exists() && wants_a_password(&cluster));
    assert_eq!(cluster.sql("select count(*) from pg_hba_file_rules where address = '127.0.0.10'"), "1");
}
