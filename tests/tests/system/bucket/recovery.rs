//! A pageserver that has lost its disk fills it from the bucket and the safekeepers.

use super::trimming::wait_trimmed;
use super::writer::{Writer, check_rows};
use super::{MINUTE, items, lsn, switch_wal, up_on, wait_for_problem, wait_uploaded};
use crate::amount;
use crate::collection::set_history;
use ironpage_tests::s3::{Fault, Server};
use ironpage_tests::{Cluster, eventually, signal, wait_until};
use std::fs;
use std::time::Duration;

/// Takes the pageserver's directory away and kills the process. The cluster's keeper starts it again.
fn wipe_pageserver(cluster: &Cluster) {
    cluster.must(&["up", "--detach"]);
    let pageserver = cluster.nth("pageserver", 0);
    let (pid, aside) = (pageserver.pid.unwrap(), pageserver.data_dir.with_extension("lost"));
    signal(pid, libc::SIGSTOP);
    fs::rename(&pageserver.data_dir, &aside).unwrap();
    cluster.kill(&pageserver);
    fs::remove_dir_all(aside).unwrap();
}

fn wait_recovered(cluster: &Cluster) {
    let recovery = eventually("the pageserver has recovered", MINUTE, || {
        Some(cluster.json(&["status"])["bucket"]["recovery"].take()).filter(|recovery| recovery.is_object())
    });
    assert!(items(&recovery["losses"]).is_empty() && items(&recovery["restored"]).is_empty(), "{recovery}");
}

fn write_on_new_branch(cluster: &Cluster, name: &str, parent: &str) -> Writer {
    cluster.must(&["branch", "create", name, "--from", parent]);
    cluster.must(&["endpoint", "start", name]);
    Writer::start(cluster, name)
}

fn branches(cluster: &Cluster) -> Vec<String> {
    let all = cluster.status().branches.into_iter();
    all.map(|branch| format!("{} {} {:?} {:?}", branch.name, branch.id, branch.parent, branch.parent_lsn)).collect()
}

#[test]
fn a_pageserver_that_is_wiped_under_load_recovers_from_the_default_bucket() {
    let cluster = Cluster::up("wiped-directory");
    set_history(&cluster, "main", 0);
    let main = Writer::start(&cluster, "main");
    let dev = write_on_new_branch(&cluster, "dev", "main");
    for _ in 0..amount(1, 5) {
        // The first commits are then only in the bucket's layers.
        wait_trimmed(&cluster, 0, "main", &switch_wal(&cluster));
        wipe_pageserver(&cluster);
        wait_recovered(&cluster);
    }
    [main, dev].map(Writer::stop).iter().for_each(|written| written.check(&cluster));
    wait_uploaded(&cluster);
}

#[test]
fn a_wiped_pageserver_recovers_the_branches_that_were_made_while_the_store_was_down() {
    let store = Server::start();
    let cluster = up_on(&store, "wiped-outage", Duration::from_secs(1));
    let main = Writer::start(&cluster, "main");
    cluster.must(&["branch", "create", "deleted"]);
    wait_uploaded(&cluster);

    store.inject(Fault::Down);
    set_history(&cluster, "main", 0);
    cluster.must(&["branch", "delete", "deleted"]);
    let dev = write_on_new_branch(&cluster, "dev", "main");
    let kid = write_on_new_branch(&cluster, "kid", "dev");
    cluster.must(&["branch", "create", "unused", "--from", "kid"]);
    let switched = lsn(&cluster.sql("select pg_switch_wal()").into());
    wait_for_problem(&cluster, &store.endpoint());
    wait_until("only the pageserver's disk has the newest layers", 10 * MINUTE, || {
        let lag = cluster.json(&["status"])["bucket"]["tenants"][0]["branches"][0]["lag_seconds"].as_u64();
        lsn(&cluster.branch("main").disk_consistent_lsn.into()) > switched && lag >= Some(amount(0, 120))
    });
    let before = branches(&cluster);
    wipe_pageserver(&cluster);
    // Without an answer, the pageserver has no error to show for minutes.
    store.heal();
    store.inject(Fault::Silent);
    wait_until("status says that the pageserver waits for the store", MINUTE, || {
        cluster.must(&["status"]).lines().any(|line| line.contains("its directory is empty") && line.contains(&store.url()))
    });

    store.heal();
    wait_recovered(&cluster);
    assert_eq!(branches(&cluster), before);
    [main, dev, kid].map(Writer::stop).iter().for_each(|written| written.check(&cluster));
    cluster.must(&["endpoint", "start", "unused"]);
    check_rows(&cluster, "unused");
    wait_uploaded(&cluster);
}
