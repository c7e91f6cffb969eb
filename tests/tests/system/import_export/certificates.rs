//! A server that asks for a certificate is imported by a user who has one at home, where Postgres's user may not look.

use ironpage_tests::stock::{must, tool};
use ironpage_tests::{Cluster, Stock};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

#[test]
fn certificates_are_found_at_home() {
    let dir = Stock::scratch("certificates");
    let stock = Stock::init(&dir.join("source"), &[]);
    let file = |name: &str| stock.dir.join(name);
    // One self-signed certificate serves for the server, for its user, and for the authority that vouches for both.
    let (certificate, key) = (file("server.crt"), file("server.key"));
    let mut openssl = tool("/usr/bin/openssl");
    openssl.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=postgres"]);
    must(openssl.arg("-out").arg(&certificate).arg("-keyout").arg(&key));
    let home = dir.join("home");
    std::fs::create_dir_all(home.join(".postgresql")).unwrap();
    std::fs::set_permissions(&home, std::fs::Permissions::from_mode(0o700)).unwrap();
    for (from, to) in [(&certificate, "postgresql.crt"), (&key, "postgresql.key"), (&certificate, "root.crt")] {
        std::fs::copy(from, home.join(".postgresql").join(to)).unwrap();
    }

    let asked = ["all", "replication"].map(|database| format!("hostssl {database} postgres 127.0.0.1/32 cert\n"));
    std::fs::write(file("pg_hba.conf"), asked.concat()).unwrap();
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let options = format!(
        "-c listen_addresses=127.0.0.1 -c unix_socket_directories='' -p {port} -c ssl=on -c ssl_ca_file=server.crt -c fsync=off"
    );
    must(tool("pg_ctl").arg("-D").arg(&stock.dir).arg("-l").arg(dir.join("log")).args(["start", "-w", "-o", &options]));

    let cluster = Cluster::up("import-certificates");
    let url = format!("postgres://postgres@127.0.0.1:{port}/postgres?sslmode=verify-ca");
    let output = cluster.command(&["import", &url, "--tenant", "shop"]).env("HOME", &home).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    stock.stop();
    drop(cluster);
    std::fs::remove_dir_all(dir).unwrap();
}
