//! SQL clients on other machines. Two other addresses of loopback stand for the server's and the client's.

use super::listeners::exchange;
use super::{MINUTE, crash, credential, start_branch, up, wait_for};
use ironpage_tests::{Cluster, Session, tls};
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

const SERVER: &str = "127.0.0.9";
const CLIENT: &str = "127.0.0.10";
/// As Notepad saves it.
const RULES: &str = "\u{feff}hostssl all app 127.0.0.0/8 scram-sha-256\r\n# the application\r\n";

#[test]
fn a_remote_client_needs_tls_and_its_password_and_keeps_its_address() {
    let cluster = up("remote");
    cluster.sql("create role app login password 'right'; create role other login password 'right'");
    let (file, port) = (cluster.dir.join("rules"), cluster.port_base + 39);
    let (listen, hba) = (format!("{SERVER}:{port}"), file.to_str().unwrap());
    let set = ["endpoint", "set", "main", "--listen", &listen, "--host", "localhost", "--hba", hba, "--restart"];
    unusable_rules_are_refused(&cluster, &set, hba);
    fs::write(&file, RULES).unwrap();
    assert!(cluster.must_fail(1, &set[..set.len() - 1]).contains("add --restart"));
    let url = cluster.must(&set).trim().to_string();
    assert_eq!(url, format!("postgresql://localhost:{port}/postgres?sslmode=verify-full"));
    fs::remove_file(&file).unwrap();

    let check = || {
        assert_eq!(cluster.must(&["connstr", "--remote"]).trim(), url);
        let secured = "select version || ' ' || host(inet_server_addr()) from pg_stat_ssl where pid = pg_backend_pid()";
        assert_eq!(Session::start(psql(&cluster, &url, "right")).must(secured), format!("TLSv1.3 {SERVER}"));
        let output = psql(&cluster, &url, "wrong").args(["-c", "select 1"]).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("password authentication failed"), "{output:?}");
        assert!(greeting(from_afar(port), "app").contains("no pg_hba.conf entry"));
        assert!(greeting(secured_from_afar(&cluster, port), "app").contains("SCRAM-SHA-256"));
        for role in ["other", "postgres"] {
            assert!(greeting(secured_from_afar(&cluster, port), role).contains("no pg_hba.conf entry"));
        }
    };
    check();
    let mut old_client = Session::start(psql(&cluster, &format!("{url}&ssl_max_protocol_version=TLSv1.2"), "right"));
    assert_eq!(old_client.must("select version from pg_stat_ssl where pid = pg_backend_pid()"), "TLSv1.2");
    drop(old_client);
    assert_eq!(cluster.sql("show ssl_min_protocol_version"), "TLSv1.2");
    cluster.sql("alter system set ssl_min_protocol_version = 'TLSv1.3'");
    cluster.sql("select pg_reload_conf()");
    wait_for("the setting is taken", || cluster.sql("show ssl_min_protocol_version") == "TLSv1.3");
    let answer = exchange(asks_for_tls(port), &tls::hello_of_tls_1_2());
    assert!(matches!(answer[..], [21, 3, _, 0, 2, 2, 70]), "TLS 1.2 gets {answer:?}");
    crash(&cluster, "postgres", "main");
    check();
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    check();
    cluster.must(&["down"]);
    cluster.must(&["up", "--detach"]);
    check();

    let mut session = Session::start(psql(&cluster, &url, "right"));
    session.must("select 1");
    cluster.must(&["certs", "renew"]);
    let is_renewed = || tls::shows(&secured_from_afar(&cluster, port), &credential(&cluster, "postgres.pem"));
    wait_for("Postgres shows its new certificate", is_renewed);
    fs::write(&file, "hostssl all other 127.0.0.0/8 scram-sha-256").unwrap();
    cluster.must(&["endpoint", "set", "main", "--hba", hba]);
    wait_for("the new rules apply", || greeting(secured_from_afar(&cluster, port), "other").contains("SCRAM"));
    assert!(greeting(secured_from_afar(&cluster, port), "app").contains("no pg_hba.conf entry"));
    assert_eq!(session.must("select current_user"), "app");

    start_branch(&cluster, "kid", "main");
    let open = "select current_setting('listen_addresses'), count(*) from pg_hba_file_rules where type = 'hostssl'";
    assert_eq!(cluster.sql_on("kid", open), "127.0.0.1|0");
    assert!(cluster.must_fail(1, &["connstr", "kid", "--remote"]).contains("serves only this machine"));
    cluster.must(&["endpoint", "set", "main", "--local", "--restart"]);
    assert_eq!(cluster.sql(open), "127.0.0.1|0");
}

fn unusable_rules_are_refused(cluster: &Cluster, set: &[&str], file: &str) {
    let postmaster = cluster.process("postgres", "main").pid;
    for (rules, why) in [
        ("host all all 0.0.0.0/0 scram-sha-256\n", "line 1 begins with 'host'"),
        ("\u{feff}hostnossl all all all md5\r\n", "line 1 begins with 'hostnossl'"),
        ("# all\r\nhostssl all all all trust\r\n", "line 2 checks no secret"),
        ("# all\rhostssl all all 10.0.0.0 255.0.0.0 trust\r", "line 2 checks no secret"),
        ("hostssl all all 10.0.0.1 md5", "needs a mask"),
        ("", "lets nobody in"),
        // Postgres would not start with these.
        ("hostssl all all all scram", "unknown method"),
        ("hostssl all all all md5 clientcrt=verify-ca", "option"),
        ("hostssl all all all md5 for the application", "option"),
        ("hostssl all all all ldap", "option"),
        ("hostssl all all 10.0.0.0 ffff:: md5", "mask"),
        ("hostssl all all 10.0.0.0/8,10.1.0.0/16 md5", "network"),
        ("hostssl all all web1,web2 md5", "one address"),
        ("hostssl all @admins all md5", "another file"),
    ] {
        fs::write(file, rules).unwrap();
        let said = cluster.must_fail(1, set);
        assert!(said.contains(file) && said.contains(why), "{rules:?}: {said}");
    }
    fs::write(file, RULES.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    assert!(cluster.must_fail(1, set).contains("not in UTF-8"));
    assert_eq!(cluster.process("postgres", "main").pid, postmaster);
}

fn psql(cluster: &Cluster, url: &str, password: &str) -> Command {
    let mut psql = Command::new(ironpage_tests::postgres::program("psql"));
    psql.args(["-Xw", "-U", "app", "-d", url]).env("PGHOSTADDR", SERVER).env("PGPASSWORD", password);
    psql.env("PGSSLROOTCERT", credential(cluster, "ca.crt"));
    psql
}

/// psql cannot choose its own address. It comes from 127.0.0.1, for which Postgres has rules of its own.
fn from_afar(port: u16) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::new(CLIENT.parse().unwrap(), 0).into()).unwrap();
    socket.connect(&SocketAddr::new(SERVER.parse().unwrap(), port).into()).unwrap();
    socket.set_read_timeout(Some(MINUTE)).unwrap();
    socket.into()
}

/// Sends an SSLRequest.
fn asks_for_tls(port: u16) -> TcpStream {
    let (mut socket, mut answer) = (from_afar(port), [0]);
    socket.write_all(&[8u32, 80_877_103].map(u32::to_be_bytes).concat()).unwrap();
    socket.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"S");
    socket
}

fn secured_from_afar(cluster: &Cluster, port: u16) -> tls::Stream {
    tls::Client::of_postgres(&credential(cluster, "ca.crt")).shake_hands(asks_for_tls(port), "localhost").unwrap()
}

/// Sends a StartupMessage. Returns the answer, which is an error or a request for a password.
fn greeting(mut stream: impl Read + Write, role: &str) -> String {
    let message = format!("\0\x03\0\0user\0{role}\0database\0postgres\0\0");
    stream.write_all(&[&(message.len() as u32 + 4).to_be_bytes()[..], message.as_bytes()].concat()).unwrap();
    let mut head = [0; 5];
    stream.read_exact(&mut head).unwrap();
    let mut answer = vec![0; u32::from_be_bytes(head[1..].try_into().unwrap()) as usize - 4];
    stream.read_exact(&mut answer).unwrap();
    String::from_utf8_lossy(&answer).into()
}
