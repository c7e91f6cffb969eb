//! Histories never mix: a server that does not continue the followed one is refused, and the user is told why.

use super::{LONG, follower, number, source, wait_level, wait_refused, wait_state};
use ironpage_tests::stock::{Stock, dump};
use ironpage_tests::{Tenant, eventually};
use std::path::Path;
use std::process::Command;

fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("running cp");
    assert!(status.success());
}

#[test]
fn another_history_is_refused() {
    let stock = source("follow-histories", &[]);
    let tenant = Tenant::named("follow-histories");
    let cluster = tenant.cluster;
    cluster.must(&["follow", &stock.url(), "--tenant", tenant.name]);
    wait_state(cluster, tenant.name, "streaming");
    stock.stop();
    let (data, older, other, newest) = (
        stock.dir.clone(),
        stock.dir.with_extension("older"),
        stock.dir.with_extension("other"),
        stock.dir.with_extension("newest"),
    );
    copy(&data, &older);
    stock.start();
    stock.sql("create table newer as select generate_series(1, 20000) i");
    wait_level(cluster, &stock, tenant.name);
    let right = dump(stock.client("pg_dumpall"));
    stock.stop();
    std::fs::rename(&data, &newest).unwrap();

    // A copy of an earlier day takes the place of the source.
    std::fs::rename(&older, &data).unwrap();
    stock.start();
    let said = wait_refused(cluster, tenant.name).message;
    assert!(said.contains("restored to an earlier state") && said.contains("follow it anew"), "{said}");
    // The same copy, after it has written more than was received.
    stock.sql("create table others as select repeat('z', 900), generate_series(1, 60000)");
    let output = cluster.ironpage(&["follow", "--tenant", tenant.name]);
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    let said = wait_refused(cluster, tenant.name).message + &told;
    assert!(said.contains("restored or replaced") || said.contains("does not continue"), "{said}");
    stock.stop();
    std::fs::remove_dir_all(&data).unwrap();

    // Another cluster takes the place of the source.
    let stranger = Stock::init(&other, &[]);
    drop(stranger);
    std::fs::rename(&other, &data).unwrap();
    stock.start();
    let _ = cluster.ironpage(&["follow", "--tenant", tenant.name]);
    let said = wait_refused(cluster, tenant.name).message;
    assert!(said.contains("another cluster"), "{said}");
    // The slot is not at this server. If the follower forgot the slot, the right server would keep its WAL for good.
    let said = cluster.must_fail(1, &["follow", "--stop", tenant.name, "--drop-slot"]);
    assert!(said.contains("another server than the one that was followed"), "{said}");
    stock.stop();
    std::fs::remove_dir_all(&data).unwrap();

    // The right server is back, and nothing is lost.
    std::fs::rename(&newest, &data).unwrap();
    stock.start();
    cluster.must(&["follow", "--tenant", tenant.name]);
    wait_state(cluster, tenant.name, "streaming");
    tenant.must(&["branch", "create", "right"]);
    assert_eq!(dump(cluster.client("pg_dumpall", &tenant.start("right"))), right);

    // After its promotion the server continues on another timeline, and is followed there.
    stock.stop();
    std::fs::write(stock.dir.join("standby.signal"), "").unwrap();
    stock.start();
    stock.sql("select pg_promote()");
    stock.sql("create table promoted as select 1 i");
    wait_level(cluster, &stock, tenant.name);
    tenant.must(&["branch", "create", "still"]);
    assert_eq!(cluster.sql_on(&tenant.start("still"), "select count(*) from newer, promoted"), "20000");
}

#[test]
fn wal_that_the_source_has_removed_is_not_waited_for() {
    let stock = source("follow-removed", &[]);
    let tenant = Tenant::named("follow-removed");
    let cluster = tenant.cluster;
    cluster.must(&["follow", &stock.url(), "--tenant", tenant.name]);
    wait_state(cluster, tenant.name, "streaming");
    cluster.must(&["follow", "--stop", tenant.name]);
    stock.sql("alter system set max_slot_wal_keep_size = '16MB'");
    stock.sql("select pg_reload_conf()");
    eventually("the source gives up its slot", LONG, || {
        stock.sql("create table if not exists filler(t text)");
        stock.sql("insert into filler select repeat('x', 900) from generate_series(1, 20000)");
        stock.sql("checkpoint");
        (stock.sql("select wal_status from pg_replication_slots") == "lost").then_some(())
    });
    let _ = cluster.ironpage(&["follow", "--tenant", tenant.name]);
    let said = wait_refused(cluster, tenant.name).message;
    assert!(said.contains("has removed WAL") && said.contains("follow it anew"), "{said}");
}

/// A source without vacuums and early checkpoints, so that its WAL can end with a segment.
fn quiet_source(name: &str) -> Stock {
    let stock = source(name, &[]);
    for sql in ["alter system set autovacuum = off", "alter system set max_wal_size = '1GB'", "select pg_reload_conf()"] {
        stock.sql(sql);
    }
    stock
}

/// Writes a segment that has one message, and returns where its last record ends.
fn write_segment(stock: &Stock, message: &str) -> u64 {
    let sql = format!("select pg_switch_wal(); select pg_logical_emit_message(false, '', '{message}'); select pg_switch_wal()");
    number(stock.sql(&sql).lines().last().unwrap())
}

/// The first new record links to the last received one, so only the bytes of the segment before it differ.
#[test]
fn another_history_with_records_of_the_same_lengths_is_refused() {
    check_refused_after_equal_segments("follow-same-lengths", 0);
}

#[test]
fn another_history_that_ends_with_the_same_segments_is_refused() {
    check_refused_after_equal_segments("follow-same-end", 3);
}

fn check_refused_after_equal_segments(name: &'static str, count: usize) {
    let stock = quiet_source(name);
    let tenant = Tenant::named(name);
    let write_history = |message| (0..count).fold(write_segment(&stock, message), |_, _| write_segment(&stock, "equal"));
    let cluster = tenant.cluster;
    cluster.must(&["follow", &stock.url(), "--tenant", tenant.name]);
    wait_state(cluster, tenant.name, "streaming");
    stock.stop();
    let older = stock.dir.with_extension("older");
    copy(&stock.dir, &older);
    stock.start();
    let end = write_history("first");
    eventually("the follower has the segment", LONG, || {
        (number(&follower(cluster, tenant.name).committed_lsn) > end).then_some(())
    });
    cluster.must(&["follow", "--stop", tenant.name]);
    stock.stop();
    copy(&older, &stock.dir);
    stock.start();
    write_history("other");
    stock.sql("create table others as select generate_series(1, 20000) i");
    let slot = || stock.sql("select restart_lsn from pg_replication_slots");
    let before = slot();
    for _ in 0..2 {
        let said = cluster.must_fail(1, &["follow", "--tenant", tenant.name]);
        assert!(said.contains("restored or replaced"), "{said}");
        assert_eq!(slot(), before);
    }
    let said =
        cluster.ironpage(&["verify", "--tenant", tenant.name, "--database", "postgres", "--relation", "pgbench_branches"]).stderr;
    let said = String::from_utf8_lossy(&said);
    assert!(said.contains("not the source's present state"), "{said}");
}

/// A crash takes the slot back to its position at the last checkpoint.
#[test]
fn following_continues_after_a_crash_has_moved_the_slot_back() {
    let stock = quiet_source("follow-slot-back");
    let tenant = Tenant::named("follow-slot-back");
    let cluster = tenant.cluster;
    cluster.must(&["follow", &stock.url(), "--tenant", tenant.name]);
    wait_state(cluster, tenant.name, "streaming");
    let [first, ..] = ["one", "two", "three"].map(|message| write_segment(&stock, message));
    wait_level(cluster, &stock, tenant.name);
    cluster.must(&["follow", "--stop", tenant.name]);
    stock.stop_in("immediate");
    stock.start();
    assert!(number(&stock.sql("select restart_lsn from pg_replication_slots")) < first);
    cluster.must(&["follow", "--tenant", tenant.name]);
    wait_level(cluster, &stock, tenant.name);
}

#[test]
fn following_continues_after_the_source_has_removed_the_last_received_segment() {
    let stock = quiet_source("follow-recycled");
    let tenant = Tenant::named("follow-recycled");
    let cluster = tenant.cluster;
    cluster.must(&["follow", &stock.url(), "--tenant", tenant.name]);
    wait_state(cluster, tenant.name, "streaming");
    let end = write_segment(&stock, "received");
    let slot = || number(&stock.sql("select restart_lsn from pg_replication_slots"));
    eventually("the slot has left the segment", LONG, || (slot() > end).then_some(()));
    cluster.must(&["follow", "--stop", tenant.name]);
    stock.sql("checkpoint; checkpoint");
    assert_eq!(stock.sql(&format!("select count(*) from pg_ls_waldir() where name = pg_walfile_name('0/{end:X}')")), "0");
    cluster.must(&["follow", "--tenant", tenant.name]);
    wait_level(cluster, &stock, tenant.name);
}

#[test]
fn another_history_behind_a_segment_switch_is_refused() {
    let stock = source("follow-switched", &[]);
    let tenant = Tenant::named("follow-switched");
    let cluster = tenant.cluster;
    cluster.must(&["follow", &stock.url(), "--tenant", tenant.name]);
    wait_state(cluster, tenant.name, "streaming");
    stock.stop();
    let older = stock.dir.with_extension("older");
    copy(&stock.dir, &older);
    stock.start();
    stock.sql("create table newer as select generate_series(1, 20000) i");
    stock.sql("alter system set autovacuum = off");
    stock.sql("select pg_reload_conf()");
    let received = eventually("the follower has a whole segment", LONG, || {
        // Now and then the source writes something by itself. Then another segment has to do.
        stock.sql("select pg_switch_wal()");
        let committed = number(&follower(cluster, tenant.name).committed_lsn);
        (committed > 0 && committed.is_multiple_of(16 << 20)).then_some(committed)
    });
    cluster.must(&["follow", "--stop", tenant.name]);
    stock.stop();
    std::fs::remove_dir_all(&stock.dir).unwrap();

    // A copy of an earlier day takes the place of the source. It writes other segments up to the same position, and more behind
    // it.
    std::fs::rename(&older, &stock.dir).unwrap();
    stock.start();
    while number(&stock.sql("select pg_current_wal_insert_lsn()")) < received {
        stock.sql("select pg_logical_emit_message(true, 'other', 'history')");
        stock.sql("select pg_switch_wal()");
    }
    stock.sql("create table others as select generate_series(1, 20000) i");
    let output = cluster.ironpage(&["follow", "--tenant", tenant.name]);
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    let said = wait_refused(cluster, tenant.name).message + &told;
    assert!(said.contains("restored or replaced") || said.contains("does not continue"), "{said}");
}

#[test]
fn what_cannot_be_followed_is_refused_at_once() {
    let stock = source("follow-refusals", &[]);
    let tenant = Tenant::named("follow-refusals");
    let cluster = tenant.cluster;
    let refuse = |arguments: &[&str], wanted: &str| {
        let output = cluster.ironpage(arguments);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && said.contains(wanted), "{arguments:?}: {said}");
    };
    let url = stock.url();
    refuse(&["follow", &url, "--tenant", "main"], "choose another tenant");
    refuse(&["follow", "--tenant", tenant.name], "does not follow a server yet");
    refuse(&["follow"], "name the server to follow");
    refuse(&["follow", &url, "--tenant", "pr/od"], "cannot be a name");
    refuse(&["follow", &url, "--tenant", tenant.name, "--slot", "Slot"], "cannot be a slot");
    refuse(&["follow", "host=/nowhere", "--tenant", tenant.name], "/nowhere");
    refuse(&["follow", "what is this", "--tenant", tenant.name], "connection string");
    stock.sql("select pg_create_physical_replication_slot('taken')");
    refuse(&["follow", &url, "--tenant", tenant.name, "--slot", "taken"], "--slot");
    // The attempts that failed have left nothing behind.
    cluster.must(&["follow", &url, "--tenant", tenant.name, "--slot", "mine"]);
    wait_state(cluster, tenant.name, "streaming");
    refuse(&["follow", &url, "--tenant", tenant.name], "already");
    cluster.must(&["follow", "--stop", tenant.name]);
    refuse(&["follow", "--tenant", tenant.name, "--slot", "other"], "mine");
    assert_eq!(stock.sql("select count(*) from pg_replication_slots"), "2");

    // Without --tenant, a known source goes on in its tenant, and the tenant of a new source is named after its host.
    cluster.must(&["follow", &url]);
    wait_state(cluster, tenant.name, "streaming");
    cluster.must(&["follow", "--stop", tenant.name]);
    let again = format!("{url}&application_name=again");
    cluster.must(&["follow", &again]);
    wait_state(cluster, "localhost", "streaming");
    refuse(&["follow", &format!("{again}2")], "--tenant localhost");
    cluster.must(&["follow", "--stop", "localhost", "--drop-slot"]);
    refuse(&["follow", &again], "--tenant");

    // If the slot is gone, the message says so.
    stock.sql("select pg_drop_replication_slot('mine')");
    let _ = cluster.ironpage(&["follow", "--tenant", tenant.name]);
    let said = wait_state(cluster, tenant.name, "refused").message;
    assert!(said.contains("dropped"), "{said}");
}
