//! `ironpage restore`.

use super::{MINUTE, Outside, assert_says, exits, items, lsn, restore, starting, up, wait_uploaded};
use crate::amount;
use ironpage_tests::s3::{Fault, Server, Verb};
use ironpage_tests::{Cluster, Outcome, wait_until};
use serde_json::Value;
use std::process::Stdio;
use std::time::{Duration, Instant};

const WORDS: &str = "select string_agg(word, ' ' order by word) from t";

struct Commit {
    acknowledged: Instant,
    /// The commit's record ends here or earlier.
    lsn: u64,
}

/// Commits the rows 1, 2, ... of table `load` during `work`.
fn under_load<T: Send>(cluster: &Cluster, work: impl FnOnce() -> T + Send) -> (Vec<Commit>, T) {
    let (mut session, mut commits) = (cluster.session(), Vec::new());
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            let sql =
                format!("insert into load values ({}, repeat('x', 1000)); select pg_current_wal_insert_lsn()", commits.len() + 1);
            let Outcome::Success(end) = session.run(&sql, MINUTE) else { break };
            commits.push(Commit { acknowledged: Instant::now(), lsn: lsn(&end.trim().into()) });
            std::thread::sleep(Duration::from_millis(2));
        }
        (commits, work.join().unwrap())
    })
}

/// Checks that the restored rows have no gap and reach the reported LSN. Returns the commits that are missing.
fn missing<'a>(cluster: &Cluster, report: &Value, commits: &'a [Commit]) -> &'a [Commit] {
    let count: usize = cluster.sql("select count(*) from load having count(*) = max(i)").parse().unwrap();
    let missing = commits.get(count..).unwrap_or_default();
    assert!(
        missing.iter().all(|commit| commit.lsn > lsn(&of_branch(&report["restored"], "main")["lsn"])),
        "{count} rows: {report}"
    );
    missing
}

fn of_branch<'a>(list: &'a Value, name: &str) -> &'a Value {
    items(list)
        .iter()
        .find(|one| one["tenant"] == "main" && one["branch"] == name)
        .unwrap_or_else(|| panic!("no {name} in {list}"))
}

fn wait_for_uploaded_load(cluster: &Cluster) {
    wait_until("the load runs", MINUTE, || cluster.sql("select count(*) > 50 from load") == "t");
    wait_uploaded(cluster);
}

fn begin(cluster: &Cluster, bucket: &[impl AsRef<str>]) {
    up(cluster, bucket);
    cluster.sql("create table t as select 'a' word; create table load (i int primary key, filler text)");
}

#[test]
fn tenants_branches_and_history_come_back_from_the_bucket_alone() {
    let [old, new] = ["restore-all-old", "restore-all-new"].map(Cluster::prepare);
    let bucket = Outside::of(&old);
    begin(&old, &bucket.arguments());
    let past = old.sql("select now()");
    old.must(&["branch", "create", "dev"]);
    old.must(&["branch", "create", "unused", "--from", "dev"]);
    old.must(&["tenant", "create", "other"]);
    let branch_points = |cluster: &Cluster| -> Vec<String> {
        cluster
            .must(&["branch", "list"])
            .lines()
            .map(|row| row.split_whitespace().take(4).collect::<Vec<_>>().join(" "))
            .collect()
    };
    let points = branch_points(&old);
    let start_endpoints = |cluster: &Cluster| {
        cluster.must(&["endpoint", "start", "dev"]);
        cluster.must(&["endpoint", "start", "other", "--tenant", "other", "--branch", "main"]);
    };
    start_endpoints(&old);
    old.sql("insert into t values ('b')");
    old.sql_on("dev", "insert into t values ('dev')");
    old.sql_on("other", "create table t as select 'other' word");
    let (commits, lost_at) = under_load(&old, || {
        wait_for_uploaded_load(&old);
        // Only the long form has commits that are older than the promised 10 s without having been waited for.
        std::thread::sleep(Duration::from_secs(amount(0, 30)));
        let (pageserver, lost_at) = (old.nth("pageserver", 0), Instant::now());
        old.kill(&pageserver);
        old.must(&["destroy"]);
        lost_at
    });

    let report = restore(&new, &bucket.arguments(), amount(&["--take-over"][..], &[]));
    assert!(missing(&new, &report, &commits).iter().all(|commit| commit.acknowledged + Duration::from_secs(10) > lost_at));
    assert!(report["had_stopped"] == false && report["last_seen_us"].is_i64() && items(&report["losses"]).is_empty(), "{report}");
    let shown: Vec<_> = new.status().branches.iter().map(|one| format!("{}/{} {:?}", one.tenant, one.name, one.parent)).collect();
    assert_eq!(shown, ["main/main None", "main/dev Some(\"main\")", "main/unused Some(\"dev\")", "other/main None"]);
    assert!(!(new.must(&["branch", "list", "--tree"]) + &new.must(&["status", "--check"])).contains("archive"));
    wait_until("status counts the layers from before the restore", MINUTE, || {
        new.must(&["status"]).contains("MiB of layers from before a restore")
    });
    assert_eq!(branch_points(&new), points);
    start_endpoints(&new);
    new.must(&["endpoint", "start", "past", "--branch", "main", "--at", &past]);
    assert_eq!(["main", "dev", "other", "past"].map(|endpoint| new.sql_on(endpoint, WORDS)), ["a b", "a dev", "other", "a"]);
    assert_eq!(items(&new.json(&["tenant", "list"])).iter().map(|tenant| tenant["branches"].as_u64()).min(), Some(Some(1)));
}

#[test]
fn a_killed_restore_to_a_time_continues_although_the_store_has_forgotten_its_new_owner() {
    let store = Server::start();
    let [old, new] = ["restore-at-old", "restore-at-new"].map(Cluster::prepare);
    begin(&old, &store.arguments());
    old.must(&["branch", "create", "early"]);
    let past = old.sql("select now()");
    old.sql("insert into t values ('b')");
    old.must(&["branch", "create", "late"]);
    wait_uploaded(&old);
    old.must(&["down"]);
    let (objects, restore_at) = (store.objects(), |time: &str| starting(&new, &["restore", "--at", time], &store.arguments()));
    for (time, expected) in [("2999-01-01T00:00:00Z", "in the future"), ("8 days ago", "before the history")] {
        assert_says(&exits(1, restore_at(time)).concat(), expected);
        assert!(store.objects() == objects && !new.dir.exists());
    }

    store.inject(Fault::Busy.rule().on(Verb::Get).keys_containing("/manifests/"));
    let mut first = restore_at(&past).stderr(Stdio::null()).spawn().unwrap();
    wait_until("the pageserver recovers", MINUTE, || {
        new.dir.join("pageserver-1/recovering").exists() && new.nth("pageserver", 0).pid.is_some()
    });
    first.kill().unwrap();
    first.wait().unwrap();
    assert_says(&new.must_fail(1, &["up", "--detach"]), "has not finished");
    assert_says(&new.must_fail(1, &["endpoint", "start", "main"]), "has not finished");
    new.kill(&new.nth("pageserver", 0));
    store.delete(store.objects().keys().find(|key| key.starts_with("owners/") && !objects.contains_key(*key)).unwrap());
    store.heal();
    let [report, _] = exits(0, restore_at(&past));
    for expected in ["stopped cleanly", "'main' is back at", "'early' is back at", "'late' did not exist then"] {
        assert_says(&report, expected);
    }
    assert_eq!(new.sql(WORDS), "a");
}

#[test]
fn a_tenant_that_is_recovered_after_a_restore_to_a_time_gets_a_free_name_and_the_commands_that_take_it_back() {
    let (store, cluster) = (Server::start(), Cluster::prepare("restore-at-later"));
    up(&cluster, &store.arguments());
    let id = cluster.json(&["tenant", "create", "shop"])["id"].as_str().unwrap().to_string();
    cluster.must(&["endpoint", "start", "shop", "--tenant", "shop", "--branch", "main"]);
    cluster.sql_on("shop", "create table t as select 'a' word");
    let past = cluster.sql("select now()");
    cluster.sql_on("shop", "insert into t values ('b')");
    cluster.must(&["branch", "create", "late", "--tenant", "shop"]);
    wait_uploaded(&cluster);
    cluster.must(&["down"]);
    cluster.must(&["destroy"]);
    let is_metadata = |key: &String| ["inventories", "metadata"].iter().any(|dir| key.contains(&format!("{id}/{dir}/")));
    let removed: Vec<_> = store.objects().into_keys().filter(is_metadata).map(|key| (store.get(&key).unwrap(), key)).collect();
    removed.iter().for_each(|(_, key)| store.delete(key));
    let said = exits(1, starting(&cluster, &["restore", "--at", &past], &store.arguments())).concat();
    assert_says(&said, "--at does not apply to a tenant that is recovered later");
    cluster.must(&["tenant", "create", "shop"]);

    removed.into_iter().for_each(|(bytes, key)| store.put(&key, bytes));
    let (said, name) = (cluster.must(&["tenant", "recover", &id]), format!("shop-recovered-{id:.16}"));
    assert_says(&said, &format!("tenant 'shop' is back as '{name}'"));
    assert_says(&said, "`restore --at` was not applied");
    let with_dir = format!("    ironpage --dir '{}' ", cluster.dir.display());
    let commands: Vec<_> = said.lines().filter_map(|line| line.strip_prefix(&with_dir)).collect();
    assert_eq!(commands.len(), 1, "{said}");
    cluster.must(&commands[0].split(' ').collect::<Vec<_>>());
    cluster.must(&["endpoint", "start", "shop", "--tenant", &name, "--branch", "main"]);
    assert_eq!(cluster.sql_on("shop", WORDS), "a");
}

#[test]
fn a_running_cluster_is_copied_or_taken_over_only_on_request() {
    let [old, trial, new] = ["restore-live-old", "restore-live-trial", "restore-live-new"].map(Cluster::prepare);
    let [bucket, copy] = [&old, &trial].map(Outside::of);
    begin(&old, &bucket.arguments());
    old.must(&["tenant", "set", "main", "--history", "0"]);
    let (commits, (begun, report)) = under_load(&old, || {
        wait_for_uploaded_load(&old);
        assert_says(&exits(1, starting(&new, &["restore"], &bucket.arguments())).concat(), "still writes");
        (Instant::now(), restore(&trial, &bucket.arguments(), &["--to", &copy.0]))
    });
    assert!(missing(&trial, &report, &commits).iter().all(|commit| commit.acknowledged + Duration::from_secs(10) > begun));
    trial.sql("insert into t values ('trial')");
    old.sql("insert into t values ('b')");
    wait_uploaded(&old);
    old.must(&["status", "--check"]);

    let report = restore(&new, &bucket.arguments(), &["--take-over"]);
    assert!(missing(&new, &report, &commits).is_empty());
    assert_eq!([&trial, &new].map(|cluster| cluster.sql(WORDS)), ["a trial", "a b"]);
    wait_until("the old cluster notices", MINUTE, || old.must(&["status"]).contains("has taken it over"));
}

#[test]
fn an_old_cluster_that_starts_again_changes_nothing_for_the_next_restore() {
    let store = Server::start();
    let [old, second, third] = ["restore-again-1", "restore-again-2", "restore-again-3"].map(Cluster::prepare);
    begin(&old, &store.arguments());
    old.must(&["branch", "create", "dev"]);
    let past = old.sql("select now()");
    old.sql("insert into t values ('b')");
    old.must(&["down"]);
    restore(&second, &store.arguments(), &[]);
    second.sql("insert into t values ('second')");
    second.must(&["down"]);

    store.take_log();
    assert_says(&up(&old, &store.arguments()), "WARNING: another cluster");
    old.sql("insert into t values ('mistake')");
    old.must(&["branch", "delete", "dev"]);
    old.must(&["tenant", "set", "main", "--history", "0"]);
    wait_until("the old cluster notices", MINUTE, || old.must(&["status"]).contains("has taken it over"));
    old.must(&["down"]);
    assert_eq!(store.count(|request| !matches!(request.verb, Verb::Get | Verb::List)), 0, "{:?}", store.take_log());

    let report = restore(&third, &store.arguments(), &[]);
    for restored in ["main", "dev"].map(|name| of_branch(&report["restored"], name)) {
        assert_eq!(restored["lsn"], restored["known_lsn"]);
    }
    assert_eq!(third.sql(WORDS), "a b second");
    third.must(&["branch", "restore", "main", "--at", &past]);
    assert_eq!(third.sql(WORDS), "a");
}

#[test]
fn destroy_warns_if_the_bucket_that_it_leaves_may_lack_commits() {
    let (cluster, elsewhere) = (Cluster::prepare("destroy-lag"), ironpage_tests::Stock::scratch("destroy-lag"));
    let bucket = ["--bucket", elsewhere.to_str().unwrap()];
    let warns = || exits(0, cluster.command(&["destroy"])).concat().contains("may lack commits");
    up(&cluster, &bucket);
    assert!(!warns());
    restore(&cluster, &bucket, &[]);
    cluster.kill(&cluster.nth("pageserver", 0));
    assert!(warns());
}

#[test]
fn down_and_restore_warn_of_commits_after_a_clean_stop_of_the_pageserver() {
    let (cluster, new) = (Cluster::up("early-stop"), Cluster::prepare("early-stop-new"));
    let warns = || exits(0, cluster.command(&["down"])).concat().contains("may lack commits");
    assert!(!warns() && !warns());
    cluster.start();
    ironpage_tests::signal(cluster.nth("pageserver", 0).pid.unwrap(), libc::SIGTERM);
    wait_until("the pageserver has stopped", MINUTE, || cluster.nth("pageserver", 0).pid.is_none());
    cluster.must(&["endpoint", "stop", "main", "--immediate"]);
    assert!(warns());
    let (bucket, port) = (format!("file://{}/bucket", cluster.dir.display()), new.port_base.to_string());
    let report = new.must(&["restore", "--bucket", &bucket, "--port-base", &port, "--no-restart"]);
    assert_says(&report, "any commits after that are missing");
}
