//! The safekeepers of clusters that earlier releases made can be replaced.

use super::clusters::{check, start_endpoints, unpack};
use super::{read, releases};
use crate::bucket::assert_says;
use crate::safekeepers::{assert_settled, kill, replace, said, wipe};
use ironpage_tests::Cluster;

/// The ids of the safekeepers that have a directory, in ascending order.
fn safekeepers_in(cluster: &Cluster) -> Vec<u64> {
    (1..10).filter(|id| cluster.dir.join(format!("safekeeper-{id}")).exists()).collect()
}

#[test]
fn safekeepers_of_earlier_releases_are_replaced() {
    for (number, release) in releases().into_iter().enumerate() {
        println!("a cluster of {}", read(&release.join("made-by.txt")).trim());
        let cluster = Cluster::prepare("released-replace");
        unpack(&release.join("cluster.tar.zst"), &cluster.dir);
        let before = safekeepers_in(&cluster);
        let first = before[0];
        if number % 2 == 0 {
            wipe(&cluster, first);
            let up = said(&cluster, &["up", "--detach", "--no-restart", "--port-base", &cluster.port_base.to_string()]);
            assert_says(&up, &format!("`ironpage safekeeper replace {first}`"));
        } else {
            cluster.start();
        }
        assert_says(&read(&cluster.dir.join("cluster.json")), "\"format\": 5");
        let (last, others) = before.split_last().unwrap();
        let after: Vec<_> = [*last].into_iter().chain(others.iter().map(|id| replace(&cluster, *id))).collect();
        assert_settled(&cluster, &after, 3);

        // The new safekeepers alone have every branch.
        kill(&cluster, *last);
        start_endpoints(&cluster);
        check(&cluster, &release);
        cluster.sql("commit prepared 'held'");
    }
}
