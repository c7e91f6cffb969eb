//! Pageservers that are started from configuration files, as on other machines, with an etcd that demands client certificates.

use super::{MINUTE, column, move_to, wait_healthy};
use crate::bucket::assert_says;
use crate::bucket::writer::Writer;
use crate::collection::Load;
use ironpage_tests::etcd::Etcd;
use ironpage_tests::s3::Server;
use ironpage_tests::{Cluster, signal, wait_until};
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

#[test]
fn an_installed_cluster_gains_a_pageserver_by_its_configuration_file() {
    let (store, cluster) = (Server::start(), Cluster::prepare("pageservers-installed"));
    let (etcd, certificate) = Etcd::secure(&cluster);
    let (address, at) = (|offset: u16| format!("127.0.0.1:{}", cluster.port_base + offset), |name: &str| etcd.dir.join(name));
    let daemon = |kind: &str, file: &PathBuf| {
        let mut command = Command::new(Cluster::program(kind));
        command.arg("--config").arg(file).stdin(Stdio::null());
        command
    };
    let lines: String = (1..=3).map(|id| format!("safekeeper {id} {}\n", address(id))).collect();
    fs::write(at("roster"), format!("serial 1\ncopies 3\n{lines}")).unwrap();
    let _safekeepers = [1, 2, 3].map(|id| {
        let file = at(&format!("safekeeper-{id}.toml"));
        let peers: Vec<_> = (1..=3).filter(|other| *other != id).map(|other| format!("{other}={}", address(other))).collect();
        let text =
            format!("id = {id}\nlisten = {:?}\npeers = {:?}\ndir = 'safekeeper-{id}'\ncores = 1\n", address(id), peers.join(","));
        fs::write(&file, text).unwrap();
        Load(daemon("safekeeper", &file).stderr(Stdio::null()).spawn().unwrap())
    });
    let with_map = format!(
        "etcd = ['https://{}', {:?}]\netcd_ca = {2:?}\netcd_cert = {2:?}\netcd_key = {3:?}\n",
        // This member is down.
        address(64),
        etcd.url(),
        certificate.file,
        certificate.key
    );
    let configure = |name: &str, id: u16, offset: u16, more: &str| {
        let text = format!(
            "id = {id}\nlisten = {:?}\nhttp_listen = {:?}\ndir = '{name}'\nroster = 'roster'\ncores = 1\nbucket = {:?}\n\
             bucket_owner = '1-{}'\ns3_endpoint = {:?}\ns3_credentials = {:?}\n{more}",
            address(offset),
            address(offset + 1),
            store.url(),
            "7".repeat(32),
            store.endpoint(),
            store.credentials()
        );
        fs::write(at(&format!("{name}.toml")), text).unwrap();
        at(&format!("{name}.toml"))
    };
    let refusal = |file: &PathBuf| String::from_utf8(daemon("pageserver", file).output().unwrap().stderr).unwrap();
    let (first, ports) = (configure("first", 1, 4, ""), cluster.port_base.to_string());
    wait_until("the cluster starts", MINUTE, || {
        cluster.ironpage(&["up", "--no-restart", "--config", first.to_str().unwrap(), "--port-base", &ports]).status.success()
    });
    let writer = Writer::start(&cluster, "main");
    assert_says(&cluster.must_fail(1, &["pageserver", "add"]), "the setting `etcd`");
    assert_says(&refusal(&configure("second", 2, 60, "etcd = ['http://192.0.2.1:2379']\n")), "needs TLS");

    // The new one comes too early, and waits.
    let second = Load(
        daemon("pageserver", &configure("second", 2, 60, &with_map))
            .stderr(fs::File::create(at("second.log")).unwrap())
            .spawn()
            .unwrap(),
    );
    wait_until("it waits for the map", MINUTE, || fs::read_to_string(at("second.log")).unwrap().contains("has no cluster map"));
    let written = writer.stop();
    configure("first", 1, 4, &with_map);
    cluster.must(&["restart"]);
    wait_until("it has joined", MINUTE, || column(&cluster, "/tenants") == [1, 0]);
    assert_says(&refusal(&configure("twin", 2, 62, &with_map)), "give this one another id");
    assert_says(&refusal(&configure("unedited", 1, 4, &with_map)), "pageserver 1 runs already");
    let has_map =
        |key: &String| key.contains("heartbeats/") && String::from_utf8_lossy(&store.get(key).unwrap()).contains("has_map");
    wait_until("the first heartbeat names the map", MINUTE, || store.objects().keys().any(has_map));
    assert_says(&refusal(&configure("early", 3, 62, "")), "would take the tenants of the cluster's other pageservers");
    move_to(&cluster, "main", 2);
    written.check(&cluster);
    wait_healthy(&cluster);

    // A new pageserver with a mistake in its file says so, and disturbs nothing.
    wait_until("it has a heartbeat", MINUTE, || store.objects().keys().any(|key| key.ends_with("7-2")));
    assert_says(&refusal(&configure("mapless", 3, 62, "")), "would take the tenants of the cluster's other pageservers");
    assert_says(&refusal(&configure("copied", 3, 60, &with_map)), "has pageserver 2 at this one's address");
    fs::write(at("wrong-roster"), fs::read_to_string(at("roster")).unwrap().replacen("127.0.0.1", "127.0.0.2", 2)).unwrap();
    let other = Cluster::up("pageservers-other");
    let other_roster = format!("{:?}", other.dir.join("run/roster"));
    for (name, right, wrong, said) in [
        ("short", "roster = 'roster'".into(), format!("safekeepers = [{:?}]", address(1)), "its list lacks safekeepers"),
        ("foreign", "'roster'".into(), other_roster, "know none of the cluster's tenants"),
        ("minority", "'roster'".into(), "'wrong-roster'".into(), "does not join the cluster: no majority of the safekeepers"),
        ("prefix", store.url(), format!("{}-wrong", store.url()), "is not the cluster's bucket"),
        (
            "anonymous",
            format!("etcd_cert = {:?}\netcd_key = {:?}", certificate.file, certificate.key),
            String::new(),
            "etcd_cert",
        ),
        ("owner", "1-7".into(), "1-8".into(), "bucket_owner"),
    ] {
        let (file, log) = (configure(name, 3, 62, &with_map), at(&format!("{name}.log")));
        fs::write(&file, fs::read_to_string(&file).unwrap().replace(&right, &wrong)).unwrap();
        let _third = Load(daemon("pageserver", &file).stderr(fs::File::create(&log).unwrap()).spawn().unwrap());
        wait_until(&format!("its log says '{said}'"), MINUTE, || fs::read_to_string(&log).unwrap().contains(said));
    }
    drop(other);
    assert_eq!(column(&cluster, "/tenants"), [0, 1]);
    assert_says(&cluster.must_fail(1, &["layers", "main", "--check"]), "are on pageserver-2");
    assert_eq!(cluster.process("pageserver", "pageserver-2").state, "running");

    // A copy that starts while the original is frozen cannot be refused, so `status` reports it.
    let file = configure("late-twin", 2, 60, &format!("{with_map}advertise = '127.0.0.1'\n"));
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("listen = \"127.0.0.1", "listen = \"127.0.0.2")).unwrap();
    signal(second.0.id() as _, libc::SIGSTOP);
    let twin = Load(daemon("pageserver", &file).stderr(fs::File::create(at("late-twin.log")).unwrap()).spawn().unwrap());
    wait_until("the copy has the tenant", MINUTE, || fs::read_to_string(at("late-twin.log")).unwrap().contains("has generation"));
    signal(second.0.id() as _, libc::SIGCONT);
    wait_until("status reports it", 3 * MINUTE, || cluster.must(&["status"]).contains("a second pageserver with id 2"));
    cluster.must_fail(1, &["status", "--check"]);

    drop((second, twin));
    assert_says(&refusal(&configure("second", 2, 60, "")), "has been part of a cluster with a map");
    assert_says(&refusal(&configure("second", 3, 60, &with_map)), "this directory belongs to pageserver 2");
    let status = cluster.must(&["status"]);
    ["`systemctl status ironpage-pageserver`", "127.0.0.1 is the right `advertise`"]
        .iter()
        .for_each(|it| assert_says(&status, it));
    cluster.must(&["pageserver", "drain", "2", "--force"]);
    cluster.must(&["pageserver", "remove", "2"]);
    written.check(&cluster);
    wait_healthy(&cluster);
    cluster.must(&["down"]);
}
