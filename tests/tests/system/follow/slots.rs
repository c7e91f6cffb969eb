//! The slot at the source is never left behind, where it would fill the disk, and a slot of somebody else is never taken for
//! ours.

use super::proxy::{Moment, Proxy};
use super::{LONG, branch, follower, number, source, wait_level, wait_refused, wait_state};
use crate::bucket::{assert_says, up_on};
use ironpage_tests::s3::{Fault, Server};
use ironpage_tests::stock::Stock;
use ironpage_tests::{Cluster, Tenant, signal, wait_until};
use std::process::{Command, Stdio};
use std::time::Duration;

const CREATE: &str = "CREATE_REPLICATION_SLOT";
const DROP: &str = "DROP_REPLICATION_SLOT";

fn slots(stock: &Stock) -> String {
    stock.sql("select count(*) from pg_replication_slots")
}

/// Begins to follow, and kills the follower while it makes the slot.
fn killed_while_it_makes_the_slot(cluster: &Cluster, proxy: &Proxy, moment: Moment, tenant: &str, more: &[&str]) {
    proxy.arm(CREATE, moment);
    let mut command = Command::new(Cluster::program("ironpage"));
    command.arg("--dir").arg(&cluster.dir).args(["follow", &proxy.url(), "--tenant", tenant]).args(more);
    let mut begun = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    proxy.wait_held();
    signal(follower(cluster, tenant).pid.expect("a follower runs"), libc::SIGKILL);
    assert!(!begun.wait().unwrap().success());
    wait_state(cluster, tenant, "stopped");
    proxy.cut();
}

#[test]
fn a_slot_of_our_own_name_is_known_again_after_a_crash() {
    let stock = source("slots-own", &[]);
    let proxy = Proxy::before(&stock, "slots-own-proxy");
    let cluster = Cluster::up("slots-own");

    // The slot was made, but the follower never heard of it. It is dropped all the same.
    killed_while_it_makes_the_slot(&cluster, &proxy, Moment::After, "given-up", &[]);
    assert_eq!(slots(&stock), "1");
    cluster.must(&["follow", "--stop", "given-up", "--drop-slot"]);
    assert_eq!(slots(&stock), "0");

    for (tenant, moment, there) in [("made", Moment::After, "1"), ("unmade", Moment::Before, "0")] {
        killed_while_it_makes_the_slot(&cluster, &proxy, moment, tenant, &[]);
        assert_eq!(slots(&stock), there, "{tenant}");
        cluster.must(&["follow", "--tenant", tenant]);
        wait_state(&cluster, tenant, "streaming");
        assert_eq!(slots(&stock), "1", "{tenant}");
        // The answer to the drop is lost. The next attempt finds the slot gone.
        proxy.arm(DROP, Moment::After);
        let stop = ["follow", "--stop", tenant, "--drop-slot"];
        std::thread::scope(|scope| {
            let lost = scope.spawn(|| cluster.must_fail(1, &stop));
            proxy.wait_held();
            proxy.cut();
            let said = lost.join().unwrap();
            assert!(said.contains("is not dropped"), "{said}");
        });
        cluster.must(&stop);
        assert_eq!(slots(&stock), "0", "{tenant}");
    }

    // A user who deletes the cluster, or a tenant, is told which slot stays.
    for (tenant, end) in [("deleted", &["tenant", "delete", "deleted", "--recursive"][..]), ("destroyed", &["destroy"])] {
        cluster.must(&["follow", &proxy.url(), "--tenant", tenant]);
        let slot = wait_state(&cluster, tenant, "streaming").slot;
        cluster.must(&["follow", "--stop", tenant]);
        let told = cluster.ironpage(end);
        let said = String::from_utf8_lossy(&told.stderr).into_owned();
        assert!(told.status.success() && said.contains(&format!("pg_drop_replication_slot('{slot}')")), "{said}");
        assert_eq!(slots(&stock), "1");
        wait_until("it is dropped", LONG, || {
            stock.sql("select pg_drop_replication_slot(slot_name) from pg_replication_slots where not active");
            slots(&stock) == "0"
        });
    }
}

#[test]
fn a_strangers_slot_of_a_name_that_was_chosen_is_left_alone() {
    let stock = source("slots-strange", &[]);
    let proxy = Proxy::before(&stock, "slots-strange-proxy");
    let cluster = Cluster::up("slots-strange");
    let (go_on, stop) = (["follow", "--tenant", "prod"], ["follow", "--stop", "prod", "--drop-slot"]);
    let strangers = "select pg_create_physical_replication_slot('mine', true)";
    let refused = |arguments: &[&str]| {
        let said = cluster.must_fail(1, arguments);
        for part in ["may belong to somebody else", "'mine'", "pg_drop_replication_slot"] {
            assert!(said.contains(part), "no '{part}' in: {said}");
        }
        assert_eq!(slots(&stock), "1", "it is not touched");
    };

    // The slot was never made, and then somebody else made one with its name.
    killed_while_it_makes_the_slot(&cluster, &proxy, Moment::Before, "prod", &["--slot", "mine"]);
    assert_eq!(slots(&stock), "0");
    stock.sql(strangers);
    refused(&go_on);
    refused(&stop);
    stock.sql("select pg_drop_replication_slot('mine')");
    cluster.must(&go_on);
    wait_state(&cluster, "prod", "streaming");
    assert_eq!(slots(&stock), "1");

    // The same happens while the slot is about to be dropped.
    proxy.arm(DROP, Moment::Before);
    std::thread::scope(|scope| {
        let lost = scope.spawn(|| cluster.must_fail(1, &stop));
        proxy.wait_held();
        proxy.cut();
        let said = lost.join().unwrap();
        assert!(said.contains("is not dropped"), "{said}");
    });
    assert_eq!(slots(&stock), "1");
    stock.sql("select pg_drop_replication_slot('mine')");
    stock.sql(strangers);
    refused(&stop);
    stock.sql("select pg_drop_replication_slot('mine')");
    cluster.must(&stop);
    assert_eq!(slots(&stock), "0");
    let said = cluster.must_fail(1, &go_on);
    assert!(said.contains("does not follow a server yet"), "nothing is left of it: {said}");
}

#[test]
fn the_slot_holds_the_wal_until_the_bucket_has_the_first_copy() {
    let (stock, store) = (source("slots-store", &[]), Server::start());
    let cluster = up_on(&store, "slots-store", Duration::from_secs(1));
    store.inject(Fault::Down);
    let mut begun = cluster.command(&["follow", &stock.url(), "--tenant", "prod"]).spawn().unwrap();
    wait_until("the follower waits for the upload", LONG, || {
        cluster.must(&["status"]).contains("cannot be written before the bucket has its first data")
    });
    let before = stock.sql("select pg_current_wal_lsn()");
    stock.sql("create table t as select 1");
    let requests = store.count(|_| true);
    wait_until("the upload is tried again", LONG, || store.count(|_| true) > requests + 10);
    assert!(number(&follower(&cluster, "prod").committed_lsn) <= number(&before));
    assert_eq!(stock.sql(&format!("select restart_lsn <= '{before}' from pg_replication_slots")), "t");

    store.heal();
    begun.wait().unwrap();
    wait_level(&cluster, &stock, "prod");
    branch(&cluster, "copy", None);
    assert_eq!(cluster.sql_on("copy", "table t"), "1");
}

#[test]
fn a_slot_that_was_created_again_is_named_as_the_cause_of_removed_wal() {
    let (stock, tenant) = (source("slots-late", &[]), Tenant::named("slots-late"));
    let (cluster, go_on) = (tenant.cluster, ["follow", "--tenant", tenant.name]);
    cluster.must(&["follow", &stock.url(), "--tenant", tenant.name, "--slot", "mine"]);
    wait_state(cluster, tenant.name, "streaming");
    cluster.must(&["follow", "--stop", tenant.name]);
    stock.sql("select pg_drop_replication_slot('mine')");
    for _ in 0..3 {
        stock.sql("select pg_logical_emit_message(true, '', ''); select pg_switch_wal()");
        stock.sql("checkpoint");
    }
    let refusal = |reserves: bool| {
        stock.sql("select pg_drop_replication_slot(slot_name) from pg_replication_slots");
        stock.sql(&format!("select pg_create_physical_replication_slot('mine', {reserves})"));
        cluster.must_fail(1, &go_on);
        wait_refused(cluster, tenant.name).message
    };
    for (said, slot) in [(refusal(false), "reserves no WAL"), (refusal(true), "keeps WAL only from")] {
        for part in ["has removed WAL", "dropped and created again", slot, "follow it anew", "--drop-slot"] {
            assert_says(&said, part);
        }
        assert!(!said.contains("max_slot_wal_keep_size"), "{said}");
    }
    cluster.must(&["follow", "--stop", tenant.name, "--drop-slot"]);
    assert_eq!(slots(&stock), "0");
}

#[test]
fn a_follower_says_what_replaced_its_slot_and_continues_after_the_advised_repair() {
    let (stock, tenant) = (source("slots-again", &[]), Tenant::named("slots-again"));
    for sql in ["alter system set wal_level = logical", "alter system set wal_keep_size = '1GB'"] {
        stock.sql(sql);
    }
    stock.stop();
    stock.start();
    let (cluster, go_on) = (tenant.cluster, ["follow", "--tenant", tenant.name]);
    let [drop, repair] = ["pg_drop_replication_slot('mine')", "pg_create_physical_replication_slot('mine', true)"];
    let logical = "pg_create_logical_replication_slot('mine', 'pgoutput')";
    // The follower holds the slot for a moment whenever it moves it.
    let replace = |create: &str| {
        wait_until("the slot is dropped", LONG, || {
            stock.client("psql").args(["-d", "postgres", "-c", &format!("select {drop}")]).output().unwrap().status.success()
        });
        stock.sql(&format!("select {create}"));
    };
    let wait_for = |what: &str, is_it: &dyn Fn(&str) -> bool| {
        wait_until(what, LONG, || {
            stock.sql("select pg_logical_emit_message(true, '', ''); select txid_current()");
            is_it(&follower(cluster, tenant.name).message)
        });
    };
    cluster.must(&["follow", &stock.url(), "--tenant", tenant.name, "--slot", "mine"]);
    wait_state(cluster, tenant.name, "streaming");

    replace("pg_create_physical_replication_slot('mine')");
    wait_for("the slot without WAL is reported", &|said| said.contains("without reserving WAL") && said.contains(repair));
    replace(logical);
    let position = || stock.sql("select confirmed_flush_lsn from pg_replication_slots");
    let before = position();
    wait_for("the logical slot is reported", &|said| said.contains("a logical slot has its name"));
    assert_eq!(position(), before, "the follower has moved the slot of somebody else");

    cluster.must(&["follow", "--stop", tenant.name]);
    assert_says(&cluster.must_fail(1, &go_on), "a logical slot has its name");
    wait_refused(cluster, tenant.name);
    stock.sql(&format!("select {drop}"));
    let said = cluster.must_fail(1, &go_on);
    for part in ["was dropped at the source", repair, &format!("`ironpage {}`", go_on.join(" "))] {
        assert_says(&said, part);
    }
    wait_refused(cluster, tenant.name);
    stock.sql(&format!("select {repair}"));
    cluster.must(&go_on);
    wait_level(cluster, &stock, tenant.name);
    assert_eq!(follower(cluster, tenant.name).message, "");

    replace(logical);
    cluster.must(&["follow", "--stop", tenant.name, "--drop-slot"]);
    assert_eq!(slots(&stock), "1", "the logical slot stays");
}

#[test]
fn a_restore_warns_of_the_slot_that_the_old_follower_has_left() {
    let (stock, cluster) = (source("slot-restore", &[]), Cluster::up("slot-restore"));
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_level(&cluster, &stock, "prod");
    cluster.must(&["--tenant", "prod", "branch", "create", "child"]);
    cluster.must(&["down"]);

    let new = Cluster::prepare("slot-restored");
    let (bucket, port) = (format!("file://{}/bucket", cluster.dir.display()), new.port_base.to_string());
    let output = new.ironpage(&["restore", "--bucket", &bucket, "--port-base", &port, "--no-restart", "--json"]);
    assert!(output.status.success(), "{output:?}");
    let said = String::from_utf8_lossy(&output.stderr);
    let warnings: Vec<_> = said.lines().filter(|line| line.contains("pg_drop_replication_slot")).collect();
    assert!(matches!(warnings[..], [only] if only.contains("'main' of tenant 'prod'")), "{said}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let followed = report["restored"].as_array().unwrap().iter().filter(|branch| branch["was_followed"] == true);
    assert_eq!(followed.map(|branch| &branch["tenant"]).collect::<Vec<_>>(), ["prod"]);
    assert_eq!(stock.sql("select count(*) from pg_replication_slots where slot_name like 'ironpage\\_%'"), "1");
}

#[test]
fn refuses_the_slot_of_another_follower_without_advising_to_drop_it() {
    let (stock, cluster) = (source("slot-taken", &[]), Cluster::up("slot-taken"));
    cluster.must(&["follow", &stock.url(), "--tenant", "prod", "--slot", "mine"]);
    // The cluster knows its own follower by the address. Under another address, only the source knows the slot.
    let proxy = Proxy::before(&stock, "slot-taken-proxy");
    for (url, reason) in [(stock.url(), "the follower of tenant 'prod' uses slot"), (proxy.url(), "already has a slot 'mine'")] {
        let said = cluster.must_fail(1, &["follow", &url, "--tenant", "second", "--slot", "mine"]);
        assert!(said.contains(reason) && !said.contains("pg_drop_replication_slot"), "{said}");
    }
    cluster.must_fail(1, &["follow", &proxy.url(), "--tenant", "second", "--slot", "mine", "--foreground"]);
    let stopped = cluster.ironpage(&["follow", "--stop", "second", "--drop-slot"]);
    assert_says(&String::from_utf8_lossy(&stopped.stderr), "had made no slot");
    cluster.must_fail(1, &["follow", &proxy.url(), "--tenant", "second", "--slot", "mine", "--foreground"]);
    cluster.must(&["follow", &proxy.url(), "--tenant", "second", "--slot", "other"]);
    cluster.must(&["follow", "--stop", "second", "--drop-slot"]);
    wait_level(&cluster, &stock, "prod");
    assert_eq!(slots(&stock), "1");
}
