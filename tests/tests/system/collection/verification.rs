//! `verify` compares pages as of the source's last checkpoint, which a short window does not keep.

use super::{LONG, Load, set_history, wait_collected};
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, Stock, wait_until};
use serde_json::Value;
use std::os::unix::fs::FileExt;
use std::process::Stdio;

#[test]
fn verify_finds_exactly_the_damaged_pages_without_a_window() {
    let scratch = Stock::scratch("collection-source");
    let stock = Stock::init(&scratch.join("data"), &[]);
    // With few buffers, the files get pages that are newer than the checkpoint.
    std::fs::write(stock.dir.join("postgresql.auto.conf"), "shared_buffers = 1MB\nautovacuum = off\nfsync = off\n").unwrap();
    stock.start();
    must(stock.client("pgbench").args(["-i", "-q", "postgres"]));
    let cluster = Cluster::up("collection-verify");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_until("the follower streams", LONG, || cluster.json(&["status"])["followers"][0]["state"] == "streaming");
    set_history(&cluster, "prod", 0);
    stock.sql("create table early as select repeat('x', 500)");
    stock.sql("checkpoint");
    stock.sql("create table late as select repeat('x', 500)");
    let lsn = stock.sql("select pg_current_wal_insert_lsn()");
    let mut pgbench = stock.client("pgbench");
    let load = Load(pgbench.args(["-n", "-R", "200", "-T", "600", "postgres"]).stdout(Stdio::null()).spawn().unwrap());
    wait_collected(&cluster, "prod", &lsn);

    for table in ["early", "late"] {
        let path = stock.dir.join(stock.sql(&format!("select pg_relation_filepath('{table}')")));
        wait_until("the row is on disk", LONG, || std::fs::read(&path).unwrap()[8000] == b'x');
        std::fs::File::options().write(true).open(path).unwrap().write_all_at(b"y", 8000).unwrap();
    }
    // At this rate, the cutoff moves during the comparison.
    let output = cluster.ironpage(&["verify", "--tenant", "prod", "--database", "postgres", "--rate", "600", "--json"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let damaged: Vec<_> = report["differences"].as_array().unwrap().iter().map(|page| &page["relation"]).collect();
    assert_eq!(damaged, ["public.early", "public.late"], "{report}");
    let count = |name: &str| report[name].as_u64().unwrap();
    assert!(report["complete"] == true && count("pages") > 2000 && count("pages_unsettled") < 300, "{report}");
    drop((load, cluster, stock));
    std::fs::remove_dir_all(scratch).unwrap();
}
