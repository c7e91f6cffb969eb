//! `ironpage pageserver`, and the other commands in a cluster with several.

use super::{column, move_to, on_store, owner, up, wait_healthy};
use crate::bucket::writer::Writer;
use crate::bucket::{assert_says, items};
use ironpage_tests::s3::{Fault, Server};
use ironpage_tests::{Cluster, postgres, signal};
use serde_json::json;
use std::time::{Duration, Instant};

#[test]
fn pageservers_are_added_balanced_drained_and_removed() {
    let cluster = Cluster::up("pageservers-commands");
    let (must, refused) =
        (|line: &str| cluster.must(&words(line)), |line: &str, why| assert_says(&cluster.must_fail(1, &words(line)), why));
    let mut session = cluster.session();
    session.must("create table t as select 1 g");
    assert_says(&must("pageserver list"), "pageserver-1  active  1");
    refused("tenant move main", "`ironpage pageserver add`");
    ["a", "b", "c"].into_iter().for_each(|name| create(&cluster, name, 201));

    assert_eq!(cluster.json(&words("pageserver add")), json!({ "id": 2 }));
    assert_eq!(column(&cluster, "/tenants"), [4, 0]);
    must("tenant create d");
    assert_eq!(owner(&cluster, "d"), 2, "a new tenant goes to the pageserver with less load");
    ["a", "d"].into_iter().for_each(|name| create(&cluster, name, 409));
    assert_says(&must("pageserver rebalance --dry-run"), "would move from pageserver 1 to pageserver 2");
    assert_eq!(column(&cluster, "/tenants"), [4, 1]);
    must("pageserver rebalance");
    // Tenant main is awake, and weighs more than all others.
    let main = owner(&cluster, "main");
    assert_eq!(column(&cluster, "/tenants")[main as usize - 1], 1);
    assert_says(&must("pageserver rebalance"), "no move");

    refused("tenant move nobody", "there is no tenant 'nobody'");
    refused("tenant move main --to 7", "there is no pageserver 7");
    refused("pageserver remove 2", "`ironpage pageserver drain 2`");
    refused("pageserver remove 1", "cannot be removed");
    assert_says(&must(&format!("tenant move main --to {main}")), "is on pageserver");
    must("pageserver drain 1");
    assert_says(&must("pageserver drain pageserver-1"), "has no tenants");
    refused("tenant move main --to 1", "is draining");
    refused("pageserver drain 2", "no other pageserver");

    // The name of a deleted tenant is free at once, whichever pageserver had it.
    must("tenant delete d --recursive");
    must("tenant create d");
    must("--tenant d endpoint start d");
    assert_eq!(column(&cluster, "/tenants"), [0, 5]);
    for line in ["branch create dev", "branch reset dev", "layers main --check", "status --check", "pageserver drain 1 --cancel"]
    {
        must(line);
    }
    must("pageserver drain 2");
    must("pageserver remove 2");
    refused("pageserver remove 2", "there is no pageserver 2");
    assert!(!cluster.dir.join("pageserver-2").exists());
    refused("tenant move main", "the cluster has only one");
    assert_eq!(session.must("select g from t"), "1");
    assert_eq!(cluster.sql_on("d", "select 2"), "2");
    assert_eq!(cluster.json(&words("pageserver add")), json!({ "id": 3 }));
    wait_healthy(&cluster);
    must("destroy --yes");
    assert!(!cluster.dir.exists());
}

#[test]
fn a_pageserver_neither_lies_in_other_data_nor_takes_any_with_it() {
    let cluster = Cluster::prepare("pageservers-nested");
    up(&cluster, 2, &[]);
    let at = |name: &str| cluster.dir.join(name).to_str().unwrap().to_string();
    for outer in ["pageserver-2", "safekeeper-1", "bucket"] {
        assert_says(&cluster.must_fail(1, &["pageserver", "add", "--data-dir", &at(outer)]), "has other data of this cluster");
    }
    let disk = cluster.dir.with_extension("disk");
    std::fs::create_dir(&disk).unwrap();
    cluster.must(&["pageserver", "add", "--data-dir", disk.to_str().unwrap()]);
    cluster.must(&["safekeeper", "add", "--data-dir", disk.join("pageserver-3").to_str().unwrap()]);
    assert_says(&cluster.must_fail(1, &["pageserver", "remove", "3"]), "would also delete");
    cluster.must(&["destroy", "--yes"]);
    std::fs::remove_dir_all(disk).unwrap();
}

#[test]
fn the_process_monitor_starts_a_pageserver_only_once_its_disk_is_back() {
    let cluster = Cluster::prepare("pageservers-unmounted");
    cluster.must(&["up", "--detach", "--port-base", &cluster.port_base.to_string()]);
    let (disk, away) = (cluster.dir.with_extension("disk"), cluster.dir.with_extension("away"));
    std::fs::create_dir(&disk).unwrap();
    cluster.must(&["pageserver", "add", "--data-dir", disk.to_str().unwrap()]);
    move_to(&cluster, "main", 2);
    let second = cluster.nth("pageserver", 1);
    signal(second.pid.unwrap(), libc::SIGSTOP);
    std::fs::rename(&disk, &away).unwrap();
    cluster.kill(&second);
    let log = || std::fs::read_to_string(cluster.dir.join("logs/keeper.log")).unwrap();
    ironpage_tests::wait_until("the process monitor has seen it", super::MINUTE, || log().contains("It stays down"));
    assert_says(&cluster.must(&["status"]), "has lost its disk");
    assert!(!disk.exists());
    // A pageserver of an earlier release may have made this before it noticed the loss.
    std::fs::create_dir_all(disk.join("pageserver-2/attachments")).unwrap();
    ironpage_tests::wait_until("the process monitor has seen that", super::MINUTE, || log().contains("has none of its data"));
    assert_says(&cluster.must_fail(1, &["restart"]), "pageserver-2 has lost its disk");
    std::fs::remove_dir_all(&disk).unwrap();
    std::fs::rename(&away, &disk).unwrap();
    wait_healthy(&cluster);
    cluster.must(&["destroy", "--yes"]);
    std::fs::remove_dir_all(disk).unwrap();
}

#[test]
fn a_pageserver_whose_disk_vanishes_during_changes_serves_again_once_it_is_back() {
    let cluster = Cluster::prepare("pageservers-vanished");
    up(&cluster, 2, &[]);
    move_to(&cluster, "main", 2);
    let (dir, away) = (cluster.dir.join("pageserver-2"), cluster.dir.join("away"));
    cluster.must(&["branch", "create", "dev"]);
    std::fs::rename(&dir, &away).unwrap();
    let mut seconds = 100_000..;
    ironpage_tests::wait_until("the pageserver has ended", super::MINUTE, || {
        cluster.http("PATCH", "/v1/tenants/main", &json!({ "history_seconds": seconds.next() }).to_string());
        cluster.nth("pageserver", 1).pid.is_none()
    });
    assert!(!dir.exists(), "it has made its directory again");
    std::fs::rename(&away, &dir).unwrap();
    cluster.start();
    cluster.must(&["endpoint", "start", "dev"]);
    wait_healthy(&cluster);
}

#[test]
fn a_drain_redirects_the_moves_of_another_drain_and_names_those_that_it_calls_off() {
    let (store, cluster) = (Server::start(), Cluster::prepare("pageservers-two-drains"));
    up(&cluster, 3, &on_store(&store));
    let must = |line: &str| cluster.must(&words(line));
    // No move ends while this commit cannot be uploaded.
    store.inject(Fault::Busy.rule().keys_containing("tenants/"));
    cluster.sql("create table t as select 1 g");
    must("tenant move main --to 2 --no-wait");
    assert_says(&must("pageserver drain 2"), "tenant 'main' no longer moves from pageserver 1 to pageserver 2");
    must("pageserver drain 2 --cancel");

    must("pageserver drain 1 --no-wait");
    must("tenant move main --to 1");
    assert_says(&must("status"), "pageserver-1 is draining, but keeps some tenants");
    must("tenant move main --to 2 --no-wait");
    assert_says(&must("pageserver drain 2 --force --no-wait"), "tenant 'main' is moving from pageserver 1 to pageserver 3");
    assert_eq!(owner(&cluster, "main"), 1, "the force was not meant for this pageserver");
    store.heal();
    ironpage_tests::wait_until("the first drain has ended", super::MINUTE, || column(&cluster, "/tenants") == [0, 0, 1]);
}

#[test]
fn a_drain_goes_on_when_its_destination_fails() {
    let (store, cluster) = (Server::start(), Cluster::prepare("pageservers-drain-failure"));
    up(&cluster, 3, &on_store(&store));
    // No move ends while this commit is being uploaded.
    store.inject(Fault::Slow(Duration::from_secs(5)).rule().keys_containing("tenants/"));
    cluster.sql("create table t as select 1 g");
    for line in ["pageserver drain 1 --no-wait", "tenant move main --to 2 --no-wait"] {
        cluster.must(&words(line));
    }
    cluster.kill(&cluster.nth("pageserver", 1));
    assert_eq!(cluster.http("PUT", "/v1/pageservers/2/failure", "").status, 202);
    store.heal();
    ironpage_tests::wait_until("the drain has ended", super::MINUTE, || column(&cluster, "/tenants") == [0, 0, 1]);
}

#[test]
fn no_pageserver_is_added_without_a_majority_of_the_safekeepers() {
    let cluster = Cluster::up("pageservers-minority");
    (0..2).for_each(|number| cluster.kill(&cluster.nth("safekeeper", number)));
    assert_says(&cluster.must_fail(1, &["pageserver", "add"]), "no majority of the safekeepers answers");
    assert_eq!(items(&cluster.json(&["tenant", "list"])).len(), 1);
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn create(cluster: &Cluster, name: &str, status: u16) {
    let answer = cluster.http("POST", "/v1/tenants", &json!({ "name": name }).to_string());
    assert_eq!(answer.status, status, "{}", answer.body);
}

#[test]
fn of_several_requests_for_one_name_exactly_one_creates_a_tenant() {
    let cluster = Cluster::prepare("pageservers-names");
    up(&cluster, 3, &[]);
    let addresses = column(&cluster, "/http");
    for round in 0..5 {
        let create = |address: &serde_json::Value| {
            let mut curl = std::process::Command::new("curl");
            curl.args(["-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-H", "ironpage-forwarded: 0.0"]);
            curl.args(["-d", &format!(r#"{{"name": "t{round}"}}"#), &format!("http://{}/v1/tenants", address.as_str().unwrap())]);
            curl.stdout(std::process::Stdio::piped()).spawn().unwrap()
        };
        // The header keeps each pageserver from passing the request on, so all three try.
        let clients: Vec<_> = addresses.iter().map(create).collect();
        let statuses: Vec<_> =
            clients.into_iter().map(|it| String::from_utf8(it.wait_with_output().unwrap().stdout).unwrap()).collect();
        assert_eq!(statuses.iter().filter(|status| *status == "201").count(), 1, "{statuses:?}");
    }
    ironpage_tests::wait_until("the others are gone", super::MINUTE, || items(&cluster.json(&["tenant", "list"])).len() == 6);
}

#[test]
fn a_safekeeper_is_replaced_only_once_the_branches_of_all_pageservers_have_left_it() {
    let cluster = Cluster::prepare("pageservers-safekeeper");
    up(&cluster, 2, &[]);
    move_to(&cluster, "main", 2);
    let writer = Writer::start(&cluster, "main");
    let second = cluster.nth("pageserver", 1);
    cluster.kill(&second);
    assert_says(&cluster.must_fail(1, &["safekeeper", "replace", "1"]), "pageserver 2");
    cluster.start();
    cluster.must(&["safekeeper", "replace", "1"]);
    // Now nothing is committed without the new safekeeper.
    cluster.kill(&cluster.process("safekeeper", "safekeeper-2"));
    move_to(&cluster, "main", 1);
    writer.stop().check(&cluster);
}

#[test]
fn a_forwarded_request_has_only_the_rights_of_its_client() {
    let cluster = Cluster::prepare("pageservers-tokens");
    up(&cluster, 2, &["--tls".into()]);
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["tenant", "create", "other"]);
    ["main", "other"].into_iter().for_each(|tenant| move_to(&cluster, tenant, 2));
    let token = cluster.must(&["tokens", "issue", "--branch", "main"]);
    let status = |method: &str, path: &str, header: &str| {
        let mut curl = std::process::Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-X", method, "-H", header]);
        curl.args(["-H", &format!("Authorization: Bearer {}", token.trim())])
            .arg("--cacert")
            .arg(cluster.dir.join("credentials/ca.crt"));
        ironpage_tests::stock::must(curl.arg(format!("https://127.0.0.1:{}/v1/{path}", cluster.port_base + 5)))
    };
    assert_eq!(status("GET", "tenants/main/branches/main", "x: y"), "200");
    assert_eq!(status("GET", "tenants/main/branches/main", "ironpage-forwarded: 0.0"), "401", "only daemons may forward");
    for (method, path) in [
        ("DELETE", "tenants/main/branches/dev"),
        ("GET", "tenants/main/branches/dev"),
        ("GET", "tenants/other"),
        ("GET", "tenants/nobody"),
        ("GET", "tenants"),
        ("POST", "tenants/main/move"),
        ("GET", "pageservers/map"),
        ("POST", "pageservers/2/drain"),
    ] {
        assert_eq!(status(method, path, "x: y"), "403", "{method} {path}");
    }
    // Only the owner can check the token of a read-only endpoint.
    cluster.must(&["endpoint", "start", "past", "--branch", "main", "--at", "now"]);
    cluster.must(&["branch", "delete", "dev"]);
}

#[test]
fn a_frozen_pageserver_fails_the_commands_for_its_tenants_soon_and_holds_up_no_others() {
    let cluster = Cluster::prepare("pageservers-frozen");
    up(&cluster, 2, &[]);
    cluster.must(&["branch", "create", "dev"]);
    move_to(&cluster, "main", 2);
    let frozen = cluster.nth("pageserver", 1).pid.unwrap();
    signal(frozen, libc::SIGSTOP);
    let began = Instant::now();
    std::thread::scope(|scope| {
        let start = scope.spawn(|| cluster.must_fail(1, &words("endpoint start dev")));
        let change = cluster.http("POST", "/v1/tenants/main/branches", r#"{"name": "late", "from": "main"}"#);
        assert_eq!(change.status, 503);
        assert_says(&change.body, "may still make this change");
        assert_says(&start.join().unwrap(), "`ironpage pageserver drain 2 --force`");
    });
    assert!(began.elapsed() < Duration::from_secs(30), "the refusals took {:?}", began.elapsed());
    // Without PG_CONFIG, a new tenant gets the version of tenant main.
    let created = crate::versions::ironpage(&cluster, "tenant create other --json");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&created).unwrap()["postgres_versions"], json!([postgres::major()]));
    cluster.must(&words("--tenant other endpoint start other"));

    // A read goes on to the successor, if that is named before the probe of the frozen owner has failed.
    std::thread::scope(|scope| {
        let (began, read) = (Instant::now(), scope.spawn(|| cluster.http("GET", "/v1/tenants/main/branches/dev", "")));
        cluster.must(&words("pageserver drain 2 --force --no-wait"));
        let (is_in_time, read) = (began.elapsed() < Duration::from_secs(7), read.join().unwrap());
        assert!(read.status == 200 || !is_in_time, "{}", read.body);
    });
    cluster.must(&words("endpoint start dev"));
    signal(frozen, libc::SIGCONT);
    wait_healthy(&cluster);
}
