//! A branch inherits subscriptions, and does not take the publisher's changes away from the original.

use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, Stock, wait_until};
use std::fs::File;
use std::io::Write;
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const STATE: &str = "select subenabled, subslotname is null from pg_subscription";

fn has_rows(cluster: &Cluster, endpoint: &str, rows: &str) -> bool {
    cluster.sql_on(endpoint, "select count(*) from t") == rows
}

/// A subscription commits asynchronously, so its rows are visible before the safekeepers have them. A new branch may lack them
/// until a later commit has been acknowledged.
pub fn wait_for_durable_rows(cluster: &Cluster, rows: &str) {
    wait_until(&format!("main has {rows} rows"), MINUTE, || has_rows(cluster, "main", rows));
    cluster.sql("select pg_logical_emit_message(true, 'test', 'a synchronous commit')");
}

/// Starts a server that publishes table t with one row. Also returns the statement that subscribes to it.
pub fn publisher(name: &str) -> (Stock, String) {
    let dir = Stock::scratch(name).join("data");
    let publisher = Stock::init(&dir, &[]);
    let mut settings = File::options().append(true).open(dir.join("postgresql.conf")).unwrap();
    writeln!(settings, "wal_level = logical").unwrap();
    publisher.start();
    publisher.sql("create table t(i int primary key); insert into t values (1); create publication p for table t");
    let socket = dir.parent().unwrap().display();
    let source = format!("host={socket} port=5432 user=postgres dbname=postgres");
    (publisher, format!("create subscription s connection '{source}' publication p"))
}

/// Checks that the endpoint's subscription is disabled, and that dropping it leaves the original's slot at the publisher.
pub fn drop_inherited(cluster: &Cluster, endpoint: &str, publisher: &Stock) {
    wait_until(&format!("the subscription is disabled on {endpoint}"), MINUTE, || cluster.sql_on(endpoint, STATE) == "f|t");
    cluster.sql_on(endpoint, "drop subscription s");
    assert_eq!(publisher.sql("select count(*) from pg_replication_slots where slot_name = 's'"), "1", "{endpoint}");
}

#[test]
fn a_branch_leaves_the_subscription_of_its_original_alone() {
    let (publisher, subscribe) = publisher("publisher");
    let cluster = Cluster::up("subscriptions");
    cluster.sql("create table t(i int primary key)");
    cluster.sql(&subscribe);
    wait_for_durable_rows(&cluster, "1");

    // The branch could take the slot while main does not hold it.
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "dev"]);
    wait_until("it is disabled", MINUTE, || cluster.sql_on("dev", STATE) == "f|t");
    publisher.sql("insert into t values (2)");
    cluster.must(&["endpoint", "start", "main"]);
    wait_until("main gets the row", MINUTE, || has_rows(&cluster, "main", "2"));
    assert!(has_rows(&cluster, "dev", "1"));
    assert_eq!(cluster.sql(STATE), "t|f", "the original's own restart changes nothing");

    drop_inherited(&cluster, "dev", &publisher);
    // A reset inherits the subscription again.
    cluster.must(&["branch", "reset", "dev"]);
    drop_inherited(&cluster, "dev", &publisher);
    publisher.sql("insert into t values (3)");
    wait_for_durable_rows(&cluster, "3");

    // A subscription that a user enables in a branch stays enabled after a restart.
    cluster.must(&["branch", "create", "second"]);
    cluster.must(&["endpoint", "start", "second"]);
    cluster.sql_on("second", "alter subscription s set (slot_name = 'of_second')");
    publisher.sql("select pg_create_logical_replication_slot('of_second', 'pgoutput')");
    cluster.sql_on("second", "alter subscription s enable");
    cluster.must(&["endpoint", "stop", "second"]);
    publisher.sql("insert into t values (4)");
    cluster.must(&["endpoint", "start", "second"]);
    wait_until("the branch gets the row", MINUTE, || has_rows(&cluster, "second", "4"));
    wait_for_durable_rows(&cluster, "4");

    // A restored branch must not use the slot either: the slot has moved past rows that only the backup has.
    let before = cluster.sql("select pg_current_wal_flush_lsn()");
    publisher.sql("insert into t values (5)");
    wait_until("main gets the row", MINUTE, || has_rows(&cluster, "main", "5"));
    cluster.must(&["branch", "restore", "main", "--at", &before]);
    publisher.sql("insert into t values (6)");
    drop_inherited(&cluster, "main", &publisher);
    assert!(has_rows(&cluster, "main", "4"));
}

#[test]
fn a_subscription_that_is_made_right_after_the_first_start_survives_a_crash() {
    let cluster = Cluster::up("early-subscription");
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    let postgres = cluster.process("postgres", "dev");
    let subscribe = "create subscription s connection 'host=/nonexistent' publication p with (connect = false)";
    cluster.sql_on("dev", &format!("set client_min_messages = error; {subscribe}"));
    cluster.kill(&postgres);
    cluster.must(&["endpoint", "start", "dev"]);
    // This waits until inherited subscriptions have lost their slots.
    cluster.sql_on("dev", "alter subscription s set (binary = true)");
    assert_eq!(cluster.sql_on("dev", "select subslotname from pg_subscription"), "s");
}

#[test]
fn a_copy_of_a_cluster_leaves_the_subscription_of_its_original_alone() {
    let (publisher, subscribe) = publisher("publisher-of-copied");
    let (cluster, copy) = (Cluster::up("subscribed-original"), Cluster::prepare("subscribed-copy"));
    cluster.sql("create table t(i int primary key)");
    cluster.sql(&subscribe);
    wait_for_durable_rows(&cluster, "1");
    cluster.must(&["down"]);
    must(Command::new("cp").arg("-a").args([&cluster.dir, &copy.dir]));
    publisher.sql("insert into t values (2)");
    copy.start();
    drop_inherited(&copy, "main", &publisher);
    assert!(has_rows(&copy, "main", "1"));
    assert!(std::fs::read_to_string(copy.process("postgres", "main").log).unwrap().contains("Its slot_name was 's'"));
    cluster.start();
    wait_until("the original gets the row", MINUTE, || has_rows(&cluster, "main", "2"));

    // The copy keeps a subscription of its own through a restart.
    copy.sql(&format!("{subscribe} with (slot_name = 'of_copy', copy_data = false)"));
    copy.set_and_restart(&[]);
    publisher.sql("insert into t values (3)");
    wait_until("both get the row", MINUTE, || has_rows(&copy, "main", "2") && has_rows(&cluster, "main", "3"));
    publisher.stop_in("immediate");

    // A copy at the original's path cannot be told from a move to another disk, so it gets only a warning.
    copy.must(&["destroy"]);
    cluster.must(&["down"]);
    std::fs::rename(&cluster.dir, &copy.dir).unwrap();
    must(Command::new("cp").arg("-a").args([&copy.dir, &cluster.dir]));
    std::fs::remove_dir_all(&copy.dir).unwrap();
    let warns = || cluster.must_fail(0, &["up", "--detach", "--no-restart"]).contains("put back from a copy");
    assert_eq!([warns(), warns()], [true, false]);
}

#[test]
fn a_copy_of_a_cluster_does_not_drop_the_slot_of_the_originals_follower() {
    let (source, _) = publisher("source-of-copied");
    let (cluster, copy) = (Cluster::up("following-original"), Cluster::prepare("following-copy"));
    cluster.must(&["follow", &source.url(), "--tenant", "followed"]);
    wait_until("the follower streams", MINUTE, || cluster.json(&["status"])["followers"][0]["state"] == "streaming");
    cluster.must(&["down"]);
    must(Command::new("cp").arg("-a").args([&cluster.dir, &copy.dir]));
    copy.start();
    assert!(copy.must_fail(0, &["follow", "--tenant", "followed"]).contains("belongs to the cluster that this one was copied"));
    let slots_after_stop = |cluster: &Cluster| {
        cluster.start();
        cluster.must(&["follow", "--stop", "followed", "--drop-slot"]);
        source.sql("select count(*) from pg_replication_slots")
    };
    assert_eq!([slots_after_stop(&copy), slots_after_stop(&cluster)], ["1", "0"]);
    source.stop_in("immediate");
}

#[test]
fn imported_and_followed_copies_leave_the_subscription_of_their_source_alone() {
    let (publisher, subscribe) = publisher("publisher-of-source");
    let source = Stock::init(&Stock::scratch("subscribed-source").join("data"), &[]);
    source.start();
    source.sql("create table t(i int primary key)");
    source.sql(&subscribe);
    wait_until("the table is copied", MINUTE, || source.sql("select srsubstate in ('s', 'r') from pg_subscription_rel") == "t");
    let cluster = Cluster::up("copied-subscriptions");
    cluster.must(&["follow", &source.url(), "--tenant", "followed"]);
    // `follow` returns as soon as the first copy has begun.
    wait_until("the follower streams", MINUTE, || cluster.json(&["status"])["followers"][0]["state"] == "streaming");
    cluster.must(&["branch", "create", "copy", "--tenant", "followed"]);
    let backup = source.dir.with_file_name("backup");
    must(source.client("pg_basebackup").arg("-D").arg(&backup).args(["-c", "fast", "--no-sync"]));

    // The slot is free and has a row waiting while the import recovers the backup, and while the copies start.
    source.stop();
    publisher.sql("insert into t values (2)");
    cluster.must(&["import", &backup.to_string_lossy(), "--tenant", "imported"]);
    for (name, branch) in [("imported", "main"), ("followed", "copy")] {
        cluster.must(&["endpoint", "start", name, "--tenant", name, "--branch", branch]);
        drop_inherited(&cluster, name, &publisher);
        assert!(has_rows(&cluster, name, "1"), "{name}");
    }
    source.start();
    wait_until("the source gets the row", MINUTE, || source.sql("select count(*) from t") == "2");
    for server in [source, publisher] {
        server.stop_in("immediate");
        std::fs::remove_dir_all(server.dir.parent().unwrap()).unwrap();
    }
}
