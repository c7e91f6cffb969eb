//! Several proxies, and a load balancer in front of them.

use super::{Joined, MINUTE, host, machine};
use crate::bucket::assert_says;
use ironpage_tests::network::Network;
use ironpage_tests::{Platform, signal, wait_until};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;

/// Passes one connection to each address, after that header. Returns its own port.
pub fn balancer(turns: Vec<((&'static str, u16), &'static str)>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let copy = |mut from: TcpStream, mut to: TcpStream| {
        std::thread::spawn(move || std::io::copy(&mut from, &mut to).map(drop).and(to.shutdown(Shutdown::Write)))
    };
    std::thread::spawn(move || {
        for (address, header) in turns {
            let (client, mut server) = (listener.accept().unwrap().0, TcpStream::connect(address).unwrap());
            server.write_all(header.as_bytes()).unwrap();
            copy(client.try_clone().unwrap(), server.try_clone().unwrap());
            copy(server, client);
        }
    });
    port
}

fn wait_for_health(port: u16, status: &str) {
    let ask = || {
        let (mut socket, mut answer) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
        socket.write_all(b"GET /health HTTP/1.0\r\n\r\n")?;
        socket.read_to_string(&mut answer).map(|_| answer)
    };
    wait_until(&format!("the health check says {status}"), MINUTE, || {
        ask().is_ok_and(|it| it.starts_with(&format!("HTTP/1.1 {status}")))
    });
}

#[test]
fn a_cancel_works_through_another_proxy_and_a_load_balancer_names_the_client() {
    let platform = Platform::up("m-cancel", &["--proxy-protocol-from", "127.0.0.1"]);
    let b = Joined::new(&platform, "b", "compute,proxy");
    let project = platform.project_from(&json!({ "name": "shop", "endpoint_defaults": { "allowed_ips": ["192.0.2.7"] } }));
    let (ports, allowed) = ([platform.proxy_port(), b.proxy_port()], "PROXY TCP4 192.0.2.7 192.0.2.1 1 2\r\n");
    let on_loopback = |(port, header)| (("127.0.0.1", port), header);
    let behind = |uri: &str, turns: Vec<_>| {
        uri.replace(&format!(":{}/", ports[0]), &format!(":{}/", balancer(turns.into_iter().map(on_loopback).collect())))
    };
    for port in ports {
        wait_for_health(port, "200");
        let stranger = behind(&project.uri, vec![(port, "PROXY TCP4 192.0.2.8 192.0.2.1 1 2\r\n")]);
        assert_says(&platform.try_sql(&stranger, "select").unwrap_err(), "192.0.2.8 is not on the allow list");
        platform.try_sql(&behind(&project.uri, vec![(port, "")]), "select").unwrap_err();
    }
    let mut observer = platform.session(&behind(&project.uri, vec![(ports[0], allowed)]));
    for (uri, order) in [(&project.uri, [0, 1]), (&project.pooled_uri, [1, 0])] {
        let mut session = platform.session(&behind(uri, order.map(|index| (ports[index], allowed)).into()));
        session.send("select pg_sleep(600)");
        wait_until("the query runs", MINUTE, || {
            observer.must("select count(*) from pg_stat_activity where wait_event = 'PgSleep'") == "1"
        });
        signal(session.client_pid(), libc::SIGINT);
        assert_says(&format!("{:?}", session.answer(MINUTE)), "canceling statement due to user request");
    }
}

#[test]
fn proxies_share_the_limits_and_one_that_is_cut_off_sends_clients_to_the_next() {
    let platform = Platform::up("m-limits", &[]);
    let b = Joined::new(&platform, "b", "proxy");
    let project = platform.project_from(&json!({ "name": "shop", "endpoint_defaults": { "max_connections": 5 } }));
    let there = b.through(&platform, &project.uri);
    let mut sessions = [(); 5].map(|()| platform.session(&project.uri));
    sessions.iter_mut().for_each(|session| _ = session.must("select"));
    wait_until("the other proxy refuses", MINUTE, || {
        platform.try_sql(&there, "select").is_err_and(|it| it.contains("allows 5 direct"))
    });
    drop(sessions);
    wait_until("it admits again", MINUTE, || platform.try_sql(&there, "select").is_ok());

    machine(&platform, "drain b");
    wait_for_health(b.proxy_port(), "503");
    machine(&platform, "drain b --cancel");
    wait_for_health(b.proxy_port(), "200");
    assert_says(&platform.cluster.must_fail(1, &["machine", "remove", &host(&platform)]), "is the pageserver host");

    platform.cluster.kill(&platform.cluster.nth("relay", 0));
    wait_for_health(b.proxy_port(), "503");
    assert_says(&platform.try_sql(&there, "select").unwrap_err(), "does not reach the pageserver host");
    let both = platform.cluster.must(&["connstr", "--project", "shop", "--all-proxies"]).trim().to_string();
    assert_says(&both, &format!("@127.0.0.1:{},127.0.0.1:{}/", b.proxy_port(), platform.proxy_port()));
    let output = platform.client("psql").env_remove("PGHOSTADDR").args(["-XAtc", "select 1", &both]).output().unwrap();
    assert_eq!(output.stdout, b"1\n", "{output:?}");
}

#[test]
fn reports_a_proxy_that_does_not_reach_a_compute_machine_and_stops_it_when_its_directory_is_deleted() {
    if ironpage_tests::skip_without_root() {
        return;
    }
    let network = Network::enter_new();
    let (platform, a) = super::with_compute("m-link");
    let b = Joined::new(&platform, "b", "proxy");
    // The firewall knows the sockets of that machine's agent by this group.
    b.kill("agent");
    ironpage_tests::stock::must(b.cluster.command(&["up"]).gid(4242));
    network.drop_packets(&format!("meta skgid 4242 tcp dport {}", a.cluster.port_base));
    crate::pageservers::wait_for_problem(&platform.cluster, "cannot connect to machine a");
    wait_for_health(b.proxy_port(), "503");
    network.pass_packets();
    wait_for_health(b.proxy_port(), "200");

    let pids = ["agent", "relay", "proxy"].map(|name| b.pid(name).unwrap());
    wait_until("the directory is gone", MINUTE, || std::fs::remove_dir_all(&b.cluster.dir).is_ok());
    wait_until("its processes end", MINUTE, || !pids.into_iter().any(ironpage_tests::alive));
}
