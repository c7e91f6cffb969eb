//! What the first copy may meet: a slow source, a source that breaks it off, and sources that cannot be followed at all.

use super::proxy::Proxy;
use super::{Follower, LONG, follower, source, wait_level, wait_refused, wait_state};
use ironpage_tests::stock::{Stock, resource_manager};
use ironpage_tests::{Cluster, Tenant, eventually};
use std::os::unix::fs::{FileExt, PermissionsExt};

const MEBIBYTE: u64 = 1 << 20;

/// A server that has only what initdb makes.
fn small(name: &str, initdb: &[&str]) -> Stock {
    let stock = Stock::init(&Stock::scratch(name).join("data"), initdb);
    stock.start();
    stock
}

#[test]
fn a_first_copy_may_take_longer_than_the_wal_sender_timeout() {
    let stock = small("follow-slow", &[]);
    stock.sql("alter system set wal_sender_timeout = '1s'");
    stock.sql("select pg_reload_conf()");
    // The follower reads WAL from the start of its segment.
    stock.sql("select pg_switch_wal()");
    stock.sql("select pg_logical_emit_message(false, '', repeat('x', 12000000))");
    let proxy = Proxy::with_pace(&stock, "follow-slow-proxy", 4 * MEBIBYTE);
    let cluster = Cluster::up("follow-slow");
    cluster.must(&["follow", &proxy.url(), "--tenant", "prod"]);
    wait_state(&cluster, "prod", "streaming");
    // More WAL than the follower may hold while it brings it to the safekeepers.
    stock.sql("create table much as select i, repeat('x', 900) from generate_series(1, 20000) i");
    wait_level(&cluster, &stock, "prod");
    let log = std::fs::read_to_string(cluster.dir.join("logs/follow-prod.log")).unwrap();
    let has_trouble = log.lines().any(|line| line.contains("WARN"));
    assert!(log.matches("base backup: redo at").count() == 1 && !has_trouble, "{log}");
}

#[test]
fn a_source_that_gives_up_the_copy_says_why() {
    let stock = small("follow-aborted", &[]);
    let tenant = Tenant::named("follow-aborted");
    let cluster = tenant.cluster;
    let unreadable = stock.dir.join("base/5/99999");
    std::fs::write(&unreadable, "").unwrap();
    std::fs::set_permissions(&unreadable, std::fs::Permissions::from_mode(0o0)).unwrap();
    let _ = cluster.ironpage(&["follow", &stock.url(), "--tenant", tenant.name]);
    let said = eventually("the reason is told", LONG, || {
        Some(follower(cluster, tenant.name).message).filter(|message| message.contains("the source says"))
    });
    assert!(said.contains("base/5/99999") && said.contains("Permission denied"), "{said}");
    std::fs::remove_file(&unreadable).unwrap();
    wait_state(cluster, tenant.name, "streaming");
}

#[test]
fn a_wrong_checksum_at_the_source_stops_the_follower_and_drops_its_slot() {
    let stock = small("follow-checksum", &["-k"]);
    stock.sql("create table t as select generate_series(1, 100)");
    let path = stock.dir.join(stock.sql("select pg_relation_filepath('t')"));
    stock.stop();
    let intact = std::fs::read(&path).unwrap();
    let write = |byte: u8| std::fs::File::options().write(true).open(&path).unwrap().write_all_at(&[byte], 8190).unwrap();
    write(!intact[8190]);
    stock.start();
    let tenant = Tenant::named("follow-checksum");
    let (cluster, follow) = (tenant.cluster, ["follow", &stock.url(), "--tenant", tenant.name]);
    // The command returns once the copy has begun, unless that has failed by then.
    let output = cluster.ironpage(&follow);
    let said = if output.status.success() {
        wait_refused(cluster, tenant.name).message
    } else {
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(said.contains("checksum verification failure") && said.contains("is dropped"), "{said}");
    assert_eq!(stock.sql("select count(*) from pg_replication_slots"), "0");
    let log = std::fs::read_to_string(stock.dir.with_extension("log")).unwrap();
    assert_eq!(log.matches("checksum verification failure during base backup").count(), 1, "{log}");
    write(intact[8190]);
    cluster.must(&follow);
    wait_state(cluster, tenant.name, "streaming");
}

#[test]
fn a_source_that_cannot_be_followed_is_refused_before_anything_is_copied() {
    let tenant = Tenant::named("follow-unsuitable");
    let cluster = tenant.cluster;
    let refused = |stock: &Stock, url: &str, parts: &[&str]| {
        let said = cluster.must_fail(1, &["follow", url, "--tenant", tenant.name]);
        for part in parts {
            assert!(said.contains(part), "no '{part}' in: {said}");
        }
        assert_eq!(stock.sql("select count(*) from pg_replication_slots"), "0");
        assert!(!cluster.dir.join("follow").join(tenant.name).exists());
    };
    let segments = small("follow-segments", &["--wal-segsize=64"]);
    refused(&segments, &segments.url(), &["initdb --wal-segsize", "64MB", "pg_resetwal --wal-segsize=16"]);
    segments.stop();

    let stock = small("follow-unsuited", &[]);
    // A database from a machine with more locales.
    stock.sql("create database foreign_one");
    stock.sql("update pg_database set datcollate = 'xx_XX.UTF-8', datctype = 'xx_XX.UTF-8' where datname = 'foreign_one'");
    refused(&stock, &stock.url(), &["xx_XX.UTF-8", "foreign_one", "locale-gen"]);
    stock.sql("drop database foreign_one");

    // A role that may only replicate, according to pg_hba.conf and its grants.
    stock.sql("create role \"Joe\" replication login");
    let joe = stock.url().replace("user=postgres", "user=Joe");
    stock.sql("revoke execute on function pg_replication_slot_advance from public");
    refused(&stock, &joe, &["GRANT EXECUTE ON FUNCTION pg_catalog.pg_replication_slot_advance(name, pg_lsn) TO \"Joe\""]);
    stock.sql("grant execute on function pg_replication_slot_advance to \"Joe\"");
    let path = stock.dir.join("pg_hba.conf");
    let hba = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, format!("local replication \"Joe\" trust\nlocal all \"Joe\" reject\n{hba}")).unwrap();
    stock.sql("select pg_reload_conf()");
    eventually("the setting is taken", LONG, || {
        let said = cluster.must_fail(1, &["follow", &joe, "--tenant", tenant.name]);
        said.contains("pg_hba.conf beside the one for replication").then_some(())
    });
    std::fs::write(&path, hba).unwrap();
    stock.sql("select pg_reload_conf()");

    // A server that sorts text differently is followed, and the user is told what to do.
    stock.sql("create database sorted");
    stock.sql("update pg_database set datcollversion = '2.1', datcollate = 'C.UTF-8' where datname = 'sorted'");
    let output = cluster.ironpage(&["follow", &joe, "--tenant", tenant.name]);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{said}");
    for part in ["WARNING", "database sorted", "glibc 2.1", "REINDEX DATABASE sorted", "REFRESH COLLATION VERSION"] {
        assert!(said.contains(part), "no '{part}' in: {said}");
    }
    wait_state(cluster, tenant.name, "streaming");
}

#[test]
fn a_source_with_an_extension_that_writes_its_own_wal_is_refused_or_told_when_it_comes_later() {
    let stock = source("follow-resource-managers", &[]);
    let cluster = Cluster::up("follow-resource-managers");
    cluster.must(&["follow", &stock.url(), "--tenant", "early"]);
    wait_state(&cluster, "early", "streaming");
    let library = resource_manager(&stock);
    stock.sql(&format!("alter system set shared_preload_libraries = '{}'", library.display()));
    stock.stop();
    stock.start();
    stock.sql(&format!("create function write_record() returns void language c as '{}'", library.display()));
    let last_commit = stock.sql("select date_trunc('minute', clock_timestamp())::text");
    stock.sql("begin; select write_record(); rollback");
    stock.sql("create table unseen as select generate_series(1, 10000) i");
    // The received WAL is safe, but no branch shows it. So the status must not say "streaming, lag 0".
    let stopped = eventually("the end of ingest is told", LONG, || {
        let is_told =
            |follower: &Follower| follower.message.contains("none of it has reached the branch") && follower.lag_bytes > 50_000;
        Some(follower(&cluster, "early")).filter(is_told)
    });
    assert!(stopped.state == "waiting" && stopped.message.contains("ingest stopped"), "{stopped:?}");
    assert!(stopped.message.contains(&last_commit[..14]), "since when: {last_commit} {}", stopped.message);

    let said = cluster.must_fail(1, &["follow", &stock.url(), "--tenant", "prod"]);
    for part in ["'of a test' (number 128)", "shared_preload_libraries", library.to_str().unwrap()] {
        assert!(said.contains(part), "no '{part}' in: {said}");
    }
}
