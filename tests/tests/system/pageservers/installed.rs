//! Pageservers join an installed cluster by their configuration files.

use super::site::{Site, edited, refusal, start};
use super::{MINUTE, column, move_to, wait_healthy};
use crate::bucket::assert_says;
use crate::bucket::writer::Writer;
use ironpage_tests::{signal, wait_until};

#[test]
fn an_installed_cluster_gains_a_pageserver_by_its_configuration_file() {
    let site = Site::new("pageservers-installed");
    let Site { cluster, store, with_map, .. } = &site;
    let configure = |name, id, offset, more: &str| site.configure(name, id, offset, more);
    site.up("");
    let writer = Writer::start(cluster, "main");
    assert_says(&cluster.must_fail(1, &["pageserver", "add"]), "the setting `etcd`");
    assert_says(&refusal(&configure("second", 2, 26, "etcd = ['http://192.0.2.1:2379']\n")), "needs TLS");

    // The new one comes too early, and waits.
    let second = start("pageserver", &edited(configure("second", 2, 26, with_map), "roster = 'roster'", ""));
    site.wait_for_log("second", "has no cluster map");
    let written = writer.stop();
    configure("first", 1, 4, with_map);
    cluster.must(&["restart"]);
    wait_until("it has joined", MINUTE, || column(cluster, "/tenants") == [1, 0]);
    assert_says(&refusal(&configure("twin", 2, 28, with_map)), "give this one another id");
    assert_says(&refusal(&configure("unedited", 1, 4, with_map)), "pageserver 1 runs already");
    let has_map =
        |key: &String| key.contains("heartbeats/") && String::from_utf8_lossy(&store.get(key).unwrap()).contains("has_map");
    wait_until("the first heartbeat names the map", MINUTE, || store.objects().keys().any(has_map));
    assert_says(&refusal(&configure("early", 3, 28, "")), "would take the tenants of the cluster's other pageservers");
    move_to(cluster, "main", 2);
    written.check(cluster);
    wait_healthy(cluster);

    // A new pageserver with a mistake in its file says so, and disturbs nothing.
    wait_until("it has a heartbeat", MINUTE, || store.objects().keys().any(|key| key.ends_with("7-2")));
    assert_says(&refusal(&configure("mapless", 3, 28, "")), "would take the tenants of the cluster's other pageservers");
    assert_says(&refusal(&configure("copied", 3, 26, with_map)), "has pageserver 2 at this one's address");
    for (name, right, wrong, said) in [
        ("prefix", store.url(), format!("{}-wrong", store.url()), "is not the cluster's bucket"),
        ("anonymous", site.identity.clone(), String::new(), "etcd_cert"),
        ("owner", "1-7".into(), "1-8".into(), "bucket_owner"),
    ] {
        let _third = start("pageserver", &edited(configure(name, 3, 28, with_map), &right, &wrong));
        site.wait_for_log(name, said);
    }
    let tell_majority = |what| site.safekeepers[..2].iter().for_each(|safekeeper| signal(safekeeper.0.id() as _, what));
    tell_majority(libc::SIGSTOP);
    let third = start("pageserver", &configure("minority", 3, 28, with_map));
    site.wait_for_log("minority", "does not join the cluster: no majority of the safekeepers");
    drop(third);
    tell_majority(libc::SIGCONT);
    assert_eq!(column(cluster, "/tenants"), [0, 1]);
    assert_says(&cluster.must_fail(1, &["layers", "main", "--check"]), "are on pageserver-2");
    assert_eq!(cluster.process("pageserver", "pageserver-2").state, "running");

    // A copy that starts while the original is frozen cannot be refused, so `status` reports it.
    let file = configure("late-twin", 2, 26, &format!("{with_map}advertise = '127.0.0.1'\n"));
    signal(second.0.id() as _, libc::SIGSTOP);
    let twin = start("pageserver", &edited(file, "listen = \"127.0.0.1", "listen = \"127.0.0.2"));
    site.wait_for_log("late-twin", "has generation");
    signal(second.0.id() as _, libc::SIGCONT);
    wait_until("status reports it", 3 * MINUTE, || cluster.must(&["status"]).contains("a second pageserver with id 2"));
    cluster.must_fail(1, &["status", "--check"]);

    drop((second, twin));
    assert_says(&refusal(&configure("second", 2, 26, "")), "has been part of a cluster with a map");
    assert_says(&refusal(&configure("second", 3, 26, with_map)), "this directory belongs to pageserver 2");
    let status = cluster.must(&["status"]);
    ["`systemctl status ironpage-pageserver`", "127.0.0.1 is the right `advertise`"]
        .iter()
        .for_each(|it| assert_says(&status, it));
    cluster.must(&["pageserver", "drain", "2", "--force"]);
    cluster.must(&["pageserver", "remove", "2"]);
    written.check(cluster);
    wait_healthy(cluster);
    cluster.must(&["down"]);
}
