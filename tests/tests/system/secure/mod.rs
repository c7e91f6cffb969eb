//! Clusters with TLS and tokens: who is refused, what still works, floods, rotation, and SQL clients on other machines.

mod changes;
mod floods;
mod life;
pub mod listeners;
mod load;
mod refusals;
mod remote;
mod rotation;
pub mod scopes;

use ironpage_tests::{Cluster, Process, signal, tls, wait_until};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Waits for a condition, with long pauses: each look costs several handshakes.
fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    wait_until(what, MINUTE, || {
        let holds = condition();
        if !holds {
            std::thread::sleep(Duration::from_millis(250));
        }
        holds
    });
}

/// `ironpage up --tls`, with a keeper.
fn up(name: &str) -> Cluster {
    let cluster = Cluster::prepare(name);
    cluster.must(&["up", "--detach", "--tls", "--port-base", &cluster.port_base.to_string()]);
    cluster
}

fn credential(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.dir.join("credentials").join(name)
}

/// A client that trusts the cluster's authority, and has no certificate.
fn client(cluster: &Cluster) -> tls::Client {
    tls::Client::new(&credential(cluster, "ca.crt"), None)
}

fn token(cluster: &Cluster, options: &[&str]) -> String {
    cluster.must(&[&["tokens", "issue"], options].concat()).trim().into()
}

/// A file in the directory of an endpoint's credentials.
fn access_file(cluster: &Cluster, endpoint: &str, name: &str) -> PathBuf {
    let data_dir = cluster.process("postgres", endpoint).data_dir;
    data_dir.ancestors().nth(3).unwrap().join("access").join(endpoint).join(name)
}

fn token_of_endpoint(cluster: &Cluster, endpoint: &str) -> String {
    fs::read_to_string(access_file(cluster, endpoint, "token")).unwrap().trim().into()
}

/// Makes a second authority. Returns the directory of the credentials that it has issued for the same addresses.
fn foreign_credentials(cluster: &Cluster) -> PathBuf {
    let dir = cluster.dir.join("foreign").display().to_string();
    cluster.must(&["certs", "init", "--authority", &dir]);
    let issue = ["certs", "issue", "localhost", "--signer", "--address", "127.0.0.1", "--address", "127.0.0.2"];
    cluster.must(&[&issue[..], &["--authority", &dir]].concat()).trim().into()
}

/// Creates a branch, and starts an endpoint of the same name on it.
fn start_branch(cluster: &Cluster, name: &str, from: &str) {
    cluster.must(&["branch", "create", name, "--from", from]);
    cluster.must(&["endpoint", "start", name, "--branch", name]);
}

fn log_of(process: &Process) -> String {
    String::from_utf8_lossy(&fs::read(&process.log).unwrap()).into()
}

/// Waits until another process of the same kind and name runs.
fn wait_for_successor(cluster: &Cluster, old: &Process) {
    wait_for(&format!("{} is started again", old.name), || {
        let now = cluster.process(&old.kind, &old.name);
        now.pid.is_some() && now.pid != old.pid && now.state == "running"
    });
}

/// Kills a process, and waits for its successor.
fn crash(cluster: &Cluster, kind: &str, name: &str) {
    let old = cluster.process(kind, name);
    signal(old.pid.unwrap(), libc::SIGKILL);
    wait_for_successor(cluster, &old);
}

/// Waits until an endpoint gives this answer.
fn wait_for_answer(cluster: &Cluster, endpoint: &str, sql: &str, answer: &str) {
    let what = format!("{endpoint} answers '{sql}' with '{answer}'");
    wait_for(&what, || cluster.try_sql_on(endpoint, "postgres", sql).is_ok_and(|rows| rows == answer));
}
