//! Only the pageserver that a majority of the safekeepers confirms may change a tenant in the bucket.

use super::writer::{Writer, check_rows};
use super::{MINUTE, assert_says, is_done, lose_and_restore, switch_wal, up_on, wait_for_problem, wait_uploaded};
use crate::branch_starts::start_again;
use crate::collection::{Load, set_history};
use ironpage_tests::s3::{Fault, Server, Verb};
use ironpage_tests::{Cluster, wait_until};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Starts a second pageserver with the settings of the cluster's own, but with another directory and other ports.
fn start_rival(cluster: &Cluster, dir: &Path) -> Load {
    let own = cluster.command_of(&cluster.nth("pageserver", 0));
    let address = |offset| format!("127.0.0.1:{}", cluster.port_base + offset).into();
    let mut arguments: Vec<_> = own.get_args().map(ToOwned::to_owned).collect();
    let log = cluster.dir.join("logs/rival.log");
    for (name, value) in [("--listen", address(6)), ("--http-listen", address(7)), ("--dir", dir.into()), ("--log", log.into())] {
        let at = arguments.iter().position(|argument| argument == name).unwrap();
        arguments[at + 1] = value;
    }
    Load(Command::new(own.get_program()).args(arguments).spawn().unwrap())
}

#[test]
fn two_pageservers_with_one_tenant_damage_nothing_in_a_store_that_ignores_conditions() {
    let store = Server::start();
    store.inject(Fault::IgnoresConditions);
    let cluster = up_on(&store, "bucket-rivals", Duration::from_secs(1));
    set_history(&cluster, "main", 0);
    let writer = Writer::start(&cluster, "main");

    // The first pageserver has been allowed a deletion and an inventory, which arrive only after the second one has taken over.
    let is_late = |verb| store.count(|request| request.verb == verb && request.faults.contains(&Fault::Late)) > 0;
    store.inject(Fault::Late.rule().on(Verb::Delete).times(1));
    wait_until("the store holds a deletion back", MINUTE, || is_late(Verb::Delete));
    let generation = cluster.json(&["status"])["bucket"]["tenants"][0]["generation"].as_u64().unwrap();
    let first_inventories = format!("/inventories/00000001-{generation:08x}-");
    store.inject(Fault::Late.rule().on(Verb::Put).keys_containing(&first_inventories));
    wait_until("the store holds an inventory back", MINUTE, || is_late(Verb::Put));
    let rival_dir = cluster.dir.join("rival");
    let rival = start_rival(&cluster, &rival_dir);
    switch_wal(&cluster);
    // The sequence in a layer's name begins with the generation of a recovery, or with zeros.
    let is_of_rival = |key: &String| key.ends_with(".layer") && !key.rsplit('-').nth(1).unwrap().starts_with("00000000");
    wait_until("the second pageserver uploads layers, and deletes the first one's inventories", MINUTE, || {
        let objects = store.objects();
        objects.keys().any(is_of_rival) && !objects.keys().any(|key| key.contains(&first_inventories))
    });
    store.heal();
    store.inject(Fault::IgnoresConditions);
    assert!(store.execute_late_writes() >= 2);

    wait_for_problem(&cluster, "another pageserver has claimed the tenant");
    assert_eq!(cluster.json(&["status"])["bucket"]["is_replaced"], true);
    // It serves the running primary, but would start no new one.
    let written = writer.stop();
    check_rows(&cluster, "main");

    // The cluster goes on with the second pageserver's directory, and then with the bucket alone.
    let first = cluster.nth("pageserver", 0);
    cluster.kill(&first);
    drop(rival);
    fs::remove_dir_all(&first.data_dir).unwrap();
    fs::rename(rival_dir, &first.data_dir).unwrap();
    cluster.start();
    written.check(&cluster);
    wait_uploaded(&cluster);
    lose_and_restore(&cluster, &store);
    written.check(&cluster);

    let mut contents = BTreeMap::new();
    for request in store.take_log().into_iter().filter(|request| request.verb == Verb::Put && request.key.starts_with("tenants/"))
    {
        let first = contents.entry(request.key.clone()).or_insert_with(|| request.digest.clone());
        assert_eq!(*first, request.digest, "{} was written with two contents", request.key);
    }
}

#[test]
fn without_a_majority_of_safekeepers_a_restarted_pageserver_serves_reads_and_writes_nothing() {
    let store = Server::start();
    let cluster = up_on(&store, "bucket-no-majority", Duration::ZERO);
    // The pageserver will have WAL and metadata to upload.
    store.inject(Fault::Down);
    Writer::start(&cluster, "main").stop();
    cluster.must(&["endpoint", "start", "reader", "--branch", "main", "--at", &cluster.sql("select pg_current_wal_flush_lsn()")]);
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.wait_safekeepers_level(MINUTE);
    let (pageserver, safekeeper) = (cluster.nth("pageserver", 0), cluster.nth("safekeeper", 0));
    let [mut pageserver_command, mut safekeeper_command] = [&pageserver, &safekeeper].map(|process| cluster.command_of(process));
    [&pageserver, &safekeeper, &cluster.nth("safekeeper", 1)].into_iter().for_each(|process| cluster.kill(process));
    store.heal();
    store.take_log();

    let _pageserver = Load(start_again(&mut pageserver_command, &pageserver));
    check_rows(&cluster, "reader");
    let bucket = || cluster.http("GET", "/v1/bucket", "").body;
    wait_until("the pageserver says why it waits", MINUTE, || bucket().contains("no majority of the safekeepers"));
    assert_eq!(store.count(|request| !matches!(request.verb, Verb::Get | Verb::List)), 0, "{:?}", store.take_log());

    let _safekeeper = Load(start_again(&mut safekeeper_command, &safekeeper));
    wait_until("the pageserver uploads WAL", MINUTE, || store.count(|request| is_done(request, Verb::Put, "/wal/")) > 0);
}

#[test]
fn without_a_majority_of_safekeepers_branches_do_not_change_but_the_past_can_be_read() {
    let cluster = Cluster::up("bucket-no-changes");
    let past = cluster.sql("select pg_current_wal_flush_lsn()");
    cluster.must(&["branch", "create", "dev"]);
    let names = || cluster.status().branches.into_iter().map(|branch| branch.name).collect::<Vec<_>>();
    let before = names();
    (0..2).for_each(|number| cluster.kill(&cluster.nth("safekeeper", number)));
    for change in
        [&["branch", "create", "new", "--at", &past][..], &["branch", "rename", "dev", "other"], &["branch", "delete", "dev"]]
    {
        assert_says(&cluster.must_fail(1, change), "no majority of the safekeepers");
    }
    assert_eq!(names(), before);
    cluster.must(&["endpoint", "start", "reader", "--branch", "main", "--at", &past]);
    assert_eq!(cluster.sql_on("reader", "select 1"), "1");

    // A new tenant has no generation to confirm. The control plane sends an empty change when it finds its own one made.
    assert_says(&cluster.must_fail(1, &["tenant", "create", "late"]), "only the pageserver's disk has it");
    let secure = || cluster.http("PATCH", "/v1/tenants/late", "{}").status;
    assert_eq!(secure(), 503);
    cluster.start();
    wait_until("a majority has the tenant", MINUTE, || secure() == 200);
    cluster.must(&["tenant", "create", "late"]);
}

#[test]
fn a_deposed_pageserver_changes_no_branch_and_starts_no_primary() {
    let cluster = Cluster::up("bucket-deposed");
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "stop", "main"]);
    let _rival = start_rival(&cluster, &cluster.dir.join("rival"));
    // The first pageserver may not know yet.
    let log = cluster.dir.join("logs/rival.log");
    wait_until("the rival has the tenant", MINUTE, || fs::read_to_string(&log).is_ok_and(|log| log.contains("has generation")));
    for (method, path, body) in [
        ("GET", "/v1/tenants/main/branches/main/catalog", ""),
        ("POST", "/v1/tenants/main/branches", r#"{"name": "new", "from": "main"}"#),
        ("POST", "/v1/tenants/main/branches/dev/reset", ""),
        ("PATCH", "/v1/tenants/main", r#"{"history_seconds": 1}"#),
        ("DELETE", "/v1/tenants/main?recursive=true", ""),
    ] {
        let answer = cluster.http(method, path, body);
        assert!(answer.status == 503 && answer.body.contains("another pageserver"), "{method} {path}: {}", answer.body);
    }
    let start = cluster.command(&["endpoint", "start", "main"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let (_start, log) = (Load(start), cluster.dir.join("logs/postgres-main.log"));
    wait_until("the start is refused", MINUTE, || fs::read_to_string(&log).unwrap().contains("neither changed nor started"));
    assert!(cluster.try_sql("select 1").is_err());
}
