//! Vacuum on the primary removes no row under a query of a replica: the query is cancelled, or the row stays.

use super::{MINUTE, catch_up, reported, start, start_with};
use ironpage_tests::{Cluster, Outcome, wait_until};

const SUM: &str = "select sum(n) from t";
const XMIN: &str = "select xmin is not null from pg_replication_slots where slot_name = 'ironpage'";

fn up(name: &str, feedback: &str) -> Cluster {
    let cluster = Cluster::up(name);
    cluster.sql("create table t as select g id, 1 n from generate_series(1, 5000) g");
    start_with(&cluster, &[("max_standby_streaming_delay", "100ms"), ("hot_standby_feedback", feedback)]);
    cluster
}

fn change_and_vacuum(cluster: &Cluster) {
    cluster.sql("update t set n = n + 1");
    cluster.sql("vacuum (truncate off) t");
    catch_up(cluster);
}

#[test]
fn an_old_snapshot_is_cancelled_even_if_the_records_are_skipped() {
    let cluster = up("replica-conflict", "off");
    let mut reader = cluster.session_on("r");
    reader.must("begin isolation level repeatable read; select");
    change_and_vacuum(&cluster);
    let outcome = reader.run(SUM, MINUTE);
    assert!(matches!(&outcome, Outcome::Failed(why) if why.contains("conflict with recovery")), "{outcome:?}");
    assert_eq!((cluster.sql_on("r", SUM), cluster.sql(XMIN)), ("10000".into(), "f".into()));
}

#[test]
fn with_feedback_the_first_snapshot_outlasts_vacuums_and_restarts_of_primary_and_pageserver() {
    let cluster = up("replica-feedback", "on");
    cluster.must(&["endpoint", "stop", "r"]);
    wait_until("the primary holds no rows back", MINUTE, || cluster.sql(XMIN) == "f");
    start(&cluster);
    assert_eq!(cluster.sql(XMIN), "t");
    let mut reader = cluster.session_on("r");
    reader.must("begin isolation level repeatable read; select");
    change_and_vacuum(&cluster);
    cluster.set_and_restart(&[]);
    change_and_vacuum(&cluster);
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.start();
    change_and_vacuum(&cluster);
    assert_eq!(reader.must(SUM), "5000");

    let held = || reported(&cluster)["xmin"].as_u64();
    let old = ironpage_tests::eventually("the replica reports again", MINUTE, held);
    reader.must("commit");
    wait_until("the xmin moves on", MINUTE, || held() > Some(old));
    assert_eq!(reader.must(SUM), "20000");
}
