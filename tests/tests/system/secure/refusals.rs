//! Every listener gives a client without the right credentials an error, and nothing else. Nothing shows a secret.

use super::listeners::{self, Listener, Outcome, Protocol, exchange, hello, identity};
use super::{client, credential, foreign_credentials, log_of, scopes, token, token_of_endpoint};
use crate::bad_input::frames::{ADMIN, ERROR};
use ironpage_tests::{Cluster, secrets, tls};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

#[test]
fn only_the_right_token_opens_a_listener_and_no_secret_is_shown() {
    let cluster = Cluster::prepare("refusals");
    // Without a keeper, only the test renews tokens.
    let mut up = cluster.command(&["up", "--detach", "--no-restart", "--tls", "--port-base", &cluster.port_base.to_string()]);
    let output = up.envs(["SAFEKEEPER", "PAGESERVER"].map(|it| (format!("IRONPAGE_{it}_LOG_LEVEL"), "debug"))).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let (expired, issued) = (token(&cluster, &["--admin", "--ttl", "1s"]), Instant::now());
    let foreign = foreign_credentials(&cluster);
    let all = listeners::all(&cluster);
    assert_eq!(all.len(), 9, "{all:?}");

    for listener in &all {
        old_tls_and_other_protocols_are_refused(&cluster, listener);
    }
    postgres_wants_a_password_on_its_port(&cluster);
    scopes::check(&cluster);
    only_a_daemons_certificate_replaces_a_token(&cluster, &all, &foreign);
    std::thread::sleep(Duration::from_secs(1).saturating_sub(issued.elapsed()));
    let mut tokens = wrong_tokens_are_refused(&cluster, &all, expired, &foreign);
    assert_eq!(cluster.sql("insert into t values (0) returning 1"), "1");
    cluster.must(&["status", "--check"]);

    tokens.extend(["main", "kid"].map(|endpoint| token_of_endpoint(&cluster, endpoint)));
    no_secret_is_shown(&cluster, &tokens, String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into());
}

fn old_tls_and_other_protocols_are_refused(cluster: &Cluster, listener: &Listener) {
    // A fatal alert `protocol_version` (RFC 8446, 6).
    let answer = exchange(listener.connect(), &tls::hello_of_tls_1_2());
    assert!(matches!(answer[..], [21, 3, _, 0, 2, 2, 70]), "{listener} answers TLS 1.2 with {answer:?}");

    let nobody = crate::bad_input::frames::Identity { tenant: [0; 16], timeline: [0; 16], system_id: 0, postgres_version: 0 };
    let other = match listener.protocol {
        Protocol::Frames => b"GET /metrics HTTP/1.1\r\nHost: localhost".to_vec(),
        Protocol::Http => hello(nobody, ADMIN, ""),
    };
    let of_postgres = b"\0\0\0\x29\0\x03\0\0user\0postgres\0database\0postgres\0\0".to_vec();
    for mut request in [other, of_postgres, b"SSH-2.0-OpenSSH_9.2p1 Debian-2+deb12u3".to_vec()] {
        request.extend(b"\r\n\r\n");
        for answer in [exchange(listener.connect(), &request), exchange(listener.secured(&client(cluster)), &request)] {
            let text = String::from_utf8_lossy(&answer);
            let is_error = match listener.protocol {
                Protocol::Frames => answer.get(4..6) == Some(&ERROR.to_le_bytes()) && text.matches("IRPG\x03").count() == 1,
                Protocol::Http => text.starts_with("HTTP/1.1 4") && !text.contains("ironpage_"),
            };
            assert!(is_error, "{listener} answers {:?} with {text:?}", String::from_utf8_lossy(&request));
        }
    }
}

fn postgres_wants_a_password_on_its_port(cluster: &Cluster) {
    for database in ["dbname=postgres", "replication=true", "dbname=postgres replication=database"] {
        // The last `-h` counts.
        let mut psql = cluster.client("psql", "main");
        let output = psql.args(["-Xw", "-h", "127.0.0.1", "-d", database, "-c", "show port"]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains("no password supplied"), "{database}: {said}");
    }
    let mut psql = std::process::Command::new(ironpage_tests::postgres::program("psql"));
    psql.args(["-XAtw", "-c", "select 1", cluster.must(&["connstr"]).trim()]);
    assert_eq!(ironpage_tests::stock::must(&mut psql).trim(), "1");
}

fn only_a_daemons_certificate_replaces_a_token(cluster: &Cluster, all: &[Listener], foreign: &Path) {
    let (main, admin) = (identity(cluster, "main"), token(cluster, &["--admin"]));
    let showing = |file: &Path| tls::Client::new(&credential(cluster, "ca.crt"), Some(file));
    for listener in all {
        let knock = |file: &Path, token: &str| listener.knock(listener.secured(&showing(file)), main, token);
        assert_eq!(knock(&credential(cluster, "identity.pem"), ""), Outcome::Served, "{listener}");
        assert_eq!(knock(&foreign.join("identity.pem"), ""), Outcome::Closed, "{listener}");
        assert_eq!(knock(&foreign.join("identity.pem"), &admin), Outcome::Closed, "{listener}");
        // Every endpoint can read this one.
        assert_eq!(knock(&credential(cluster, "postgres.pem"), ""), Outcome::Closed, "{listener}");
    }
}

/// Returns the tokens that it has sent.
fn wrong_tokens_are_refused(cluster: &Cluster, all: &[Listener], expired: String, foreign: &Path) -> Vec<String> {
    let own_key = fs::read(credential(cluster, "token.key")).unwrap();
    fs::copy(foreign.join("token.key"), credential(cluster, "token.key")).unwrap();
    let forged = token(cluster, &["--admin"]);
    fs::write(credential(cluster, "token.key"), own_key).unwrap();
    let [admin, metrics] = ["--admin", "--metrics"].map(|purpose| token(cluster, &[purpose]));
    let [own, others] = ["main", "kid"].map(|endpoint| token_of_endpoint(cluster, endpoint));
    let (main, client) = (identity(cluster, "main"), client(cluster));
    for listener in all {
        let (right, of_other_purpose) = if listener.protocol == Protocol::Frames { (&own, &metrics) } else { (&metrics, &own) };
        let knock = |token: &str| listener.knock(listener.secured(&client), main, token);
        assert_eq!([knock(right), knock(&admin)], [Outcome::Served, Outcome::Served], "{listener}");
        for (outcome, why) in [
            (listener.knock(listener.connect(), main, &admin), "only takes TLS"),
            (knock(""), "a token is needed"),
            (knock(&expired), "the token expired at"),
            (knock(&forged), "signed with a key that is not in"),
            (knock(&admin[..admin.len() - 4]), "the token is damaged"),
            (knock(&others), "the token is for branch 'kid'"),
            (knock(of_other_purpose), "does not allow"),
        ] {
            assert!(matches!(&outcome, Outcome::Denied(said) if said.contains(why)), "{listener}: {outcome:?}, not '{why}'");
        }
    }
    vec![expired, forged, admin, metrics]
}

fn no_secret_is_shown(cluster: &Cluster, tokens: &[String], said_by_up: String) {
    // The end of a token is its signature.
    let mut secrets: Vec<_> = tokens.iter().map(|token| token[token.len() - 40..token.len() - 8].to_string()).collect();
    for file in ["authority/ca.key", "credentials/identity.pem", "credentials/postgres.pem"] {
        let pem = fs::read_to_string(cluster.dir.join(file)).unwrap();
        secrets.extend(pem.split_once("PRIVATE KEY-----\n").unwrap().1.lines().take(2).map(String::from));
    }
    secrets.push(fs::read_to_string(credential(cluster, "token.key")).unwrap()["k4.secret.".len()..][..32].into());
    secrets.extend(["v4.public.", "k4.secret.", "PRIVATE KEY"].map(String::from));

    let mut public = vec![said_by_up, cluster.must(&["status"]), cluster.must(&["status", "--json"])];
    public.push(fs::read_to_string(cluster.dir.join("cluster.json")).unwrap());
    public.push(cluster.sql("select name, setting from pg_settings"));
    public.extend(fs::read_dir(cluster.dir.join("logs")).unwrap().map(|log| fs::read_to_string(log.unwrap().path()).unwrap()));
    let (client, admin) = (client(cluster), token(cluster, &["--admin"]));
    for listener in listeners::all(cluster) {
        public.push(String::from_utf8_lossy(&fs::read(format!("/proc/{}/environ", listener.pid)).unwrap()).into());
        if listener.protocol == Protocol::Http {
            public.push(listener.http(&client, "GET /metrics", &admin, "").1);
        }
    }
    let name = cluster.dir.file_name().unwrap().to_str().unwrap();
    let arguments: Vec<_> = secrets::command_lines().into_iter().map(|(_, line)| line).filter(|it| it.contains(name)).collect();
    assert!(arguments.len() >= 8, "four daemons, two supervisors and their servers: {arguments:?}");
    assert!(log_of(&cluster.nth("pageserver", 0)).contains("DEBUG"), "the most talkative log is checked");
    for text in public.iter().chain(&arguments) {
        let telling = text.lines().find(|line| secrets.iter().any(|secret| line.contains(secret)));
        assert_eq!(telling, None);
    }
}
