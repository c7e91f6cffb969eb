//! Safekeepers that refuse the WAL for good.

use super::{source, wait_level, wait_refused, wait_state};
use ironpage_tests::Cluster;
use ironpage_tests::stock::dump;

#[test]
fn a_quorum_that_refuses_for_good_stops_the_follower_with_its_reason() {
    let stock = source("follow-refusing", &[]);
    let cluster = Cluster::up("follow-refusing");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_state(&cluster, "prod", "streaming");
    let tenants = cluster.json(&["tenant", "list"]);
    let prod = tenants.as_array().unwrap().iter().find(|tenant| tenant["name"] == "prod").expect("tenant prod");
    let id = prod["id"].as_str().unwrap();

    // Two of three safekeepers lose the data of the tenant.
    let two = ["safekeeper-1", "safekeeper-2"].map(|name| cluster.process("safekeeper", name));
    let lost = two.each_ref().map(|safekeeper| (safekeeper.data_dir.join(id), safekeeper.data_dir.with_extension("lost")));
    two.iter().for_each(|safekeeper| cluster.kill(safekeeper));
    wait_state(&cluster, "prod", "waiting");
    lost.iter().for_each(|(here, there)| std::fs::rename(here, there).unwrap());
    cluster.start();
    let refused = wait_refused(&cluster, "prod");
    for part in ["safekeeper-1", "safekeeper-2", "2 of 3", "ironpage follow"] {
        assert!(refused.message.contains(part), "no '{part}' in: {}", refused.message);
    }
    assert!(!refused.message.contains("safekeeper-3"), "{}", refused.message);
    let log = std::fs::read_to_string(cluster.dir.join("logs/follow-prod.log")).unwrap();
    let tries = log.lines().filter(|line| line.contains("WARN safekeeper-1") && line.contains("says")).count();
    assert!(tries <= 5, "each reason is logged once, not each try: {tries}\n{log}");
    // The follower stays down when the cluster is started, until a user asks for it.
    cluster.start();
    assert_eq!(wait_state(&cluster, "prod", "refused").pid, None);

    // Put the lost data back.
    ["safekeeper-1", "safekeeper-2"].iter().for_each(|name| cluster.kill(&cluster.process("safekeeper", name)));
    for (here, there) in &lost {
        let _ = std::fs::remove_dir_all(here);
        std::fs::rename(there, here).unwrap();
    }
    cluster.start();
    stock.sql("create table meanwhile as select generate_series(1, 1000) i");
    cluster.must(&["follow", "--tenant", "prod"]);
    wait_state(&cluster, "prod", "streaming");
    wait_level(&cluster, &stock, "prod");
    super::branch(&cluster, "after", None);
    assert_eq!(dump(cluster.client("pg_dumpall", "after")), dump(stock.client("pg_dumpall")));
}
