//! The safekeepers of clusters that earlier releases made can be replaced.

use super::clusters::{check, start_endpoints, unpack};
use super::{read, releases};
use crate::bucket::assert_says;
use crate::safekeepers::{assert_settled, replace, said, wipe};
use ironpage_tests::Cluster;

#[test]
fn safekeepers_of_earlier_releases_are_replaced() {
    for (number, release) in releases().into_iter().enumerate() {
        println!("a cluster of {}", read(&release.join("made-by.txt")).trim());
        let cluster = Cluster::prepare("released-replace");
        unpack(&release.join("cluster.tar.zst"), &cluster.dir);
        if number % 2 == 0 {
            wipe(&cluster, 1);
            let up = said(&cluster, &["up", "--detach", "--no-restart", "--port-base", &cluster.port_base.to_string()]);
            assert_says(&up, "`ironpage safekeeper replace 1`");
        } else {
            cluster.start();
        }
        assert_says(&read(&cluster.dir.join("cluster.json")), "\"format\": 5");
        assert_eq!([1, 2].map(|id| replace(&cluster, id)), [4, 5]);
        assert_settled(&cluster, &[3, 4, 5], 3);

        // The new safekeepers alone have every branch.
        cluster.kill(&cluster.process("safekeeper", "safekeeper-3"));
        start_endpoints(&cluster);
        check(&cluster, &release);
        cluster.sql("commit prepared 'held'");
    }
}
