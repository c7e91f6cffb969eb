//! A pageserver whose API answers, but whose other connections a firewall blocks.

use super::site::{Site, daemon};
use super::{MINUTE, column, move_to, owner, wait_for_problem, wait_healthy};
use crate::bucket::assert_says;
use crate::collection::Load;
use ironpage_tests::network::Network;
use ironpage_tests::{skip_without_root, wait_until};
use std::os::unix::process::CommandExt;
use std::process::Stdio;

/// The firewall knows the sockets of pageserver 2 by this group.
const GROUP: u32 = 4242;

#[test]
fn a_pageserver_gets_no_tenant_without_safekeepers_bucket_etcd_or_its_port_for_pages() {
    if skip_without_root() {
        return;
    }
    let network = Network::enter_new();
    let site = Site::new("cut-off");
    let (cluster, ports) = (&site.cluster, site.cluster.port_base);
    site.up(&site.with_map);
    let mut second = daemon("pageserver", &site.configure("second", 2, 26, &site.with_map));
    let _second = Load(second.gid(GROUP).stderr(Stdio::null()).spawn().unwrap());
    wait_until("the secondary is warm", MINUTE, || column(cluster, "/load/warm_secondaries") == [0, 1]);

    let cases = [
        ("pages", format!("tcp dport {}", ports + 26), "cannot connect to its port for pages"),
        ("wal", format!("meta skgid {GROUP} tcp dport {}-{}", ports + 1, ports + 2), "no majority of the safekeepers answers it"),
    ];
    for (name, packets, problem) in cases {
        network.drop_packets(&packets);
        wait_for_problem(cluster, problem);
        assert_says(&cluster.must_fail(1, &["tenant", "move", "main", "--to", "2"]), problem);
        assert_says(&cluster.must_fail(1, &["pageserver", "drain", "1"]), "cut off");
        cluster.must(&["tenant", "create", name]);
        cluster.must(&["pageserver", "rebalance"]);
        assert_eq!(column(cluster, "/tenants")[1], 0);
        network.pass_packets();
        wait_healthy(cluster);
    }

    // This order comes before the pageserver knows of its loss.
    network.drop_packets(&format!("meta skgid {GROUP} tcp dport {}", site.store.endpoint().rsplit(':').next().unwrap()));
    cluster.must(&["tenant", "move", "main", "--to", "2", "--no-wait"]);
    wait_for_problem(cluster, "it cannot use the bucket");
    assert_eq!(cluster.json(&["pageserver", "list"])["moves"][0]["step"], "downloading");
    cluster.must(&["branch", "create", "meanwhile"]);
    move_to(cluster, "main", 1);
    cluster.must(&["tenant", "create", "bucket"]);
    assert_eq!(cluster.json(&["pageserver", "rebalance", "--dry-run"])["moves"][0], serde_json::Value::Null);
    assert_eq!([owner(cluster, "main"), owner(cluster, "bucket")], [1, 1]);
    assert_says(&cluster.must_fail(1, &["tenant", "move", "main", "--to", "2", "--force"]), "cannot use the bucket");
    network.drop_packets(&format!("tcp dport {}", site.store.endpoint().rsplit(':').next().unwrap()));
    wait_until("both know of it", MINUTE, || {
        cluster.json(&["pageserver", "list"])["pageservers"].to_string().matches("it cannot use the bucket").count() == 2
    });
    assert_says(&cluster.must_fail(1, &["pageserver", "drain", "1", "--force"]), "repair the store first");
    network.pass_packets();
    wait_healthy(cluster);

    network.drop_packets(&format!("meta skgid {GROUP} tcp dport {}", site.etcd.url().rsplit(':').next().unwrap()));
    wait_for_problem(cluster, "the cluster map in etcd");
    cluster.must(&["tenant", "create", "map"]);
    assert_eq!(owner(cluster, "map"), 1);
    network.pass_packets();
    move_to(cluster, "main", 2);
    cluster.must(&["down"]);
}
