//! After restores and resets: what a branch's name stands for at a time, and which branches read a backup.

use super::{Ledger, assert_ledger, start, stop};
use ironpage_tests::{Cluster, Stock, Tenant, alive};

/// The time by the clock that commits use, in RFC 3339 and UTC.
fn now(cluster: &Cluster, endpoint: &str) -> String {
    cluster.sql_on(endpoint, "select to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"')")
}

/// What an endpoint shows of the ledger: how many rows there are, and the first letters of row 2.
fn rows(cluster: &Cluster, endpoint: &str) -> String {
    cluster
        .sql_on(endpoint, "select count(*) || ' ' || coalesce(max(left(filler, 5)) filter (where number = 2), '-') from ledger")
}

fn backup_of(restored: &serde_json::Value) -> String {
    restored["backup"]["name"].as_str().unwrap_or_else(|| panic!("{restored}")).to_string()
}

#[test]
fn a_time_before_a_restore_shows_what_the_branch_was_then() {
    let dir = Stock::scratch("history");
    let cluster = Cluster::up("branch-history-restored");
    let mut ledger = Ledger::on(&cluster, "main");
    ledger.commits(3);
    let [one, _, three] = [0, 1, 2].map(|index| ledger.commits[index].time.clone());
    drop(ledger);
    let first = backup_of(&cluster.json(&["branch", "restore", "main", "--at", &one]));
    assert_ledger(&cluster, "main", 1);
    cluster.sql("insert into ledger values (2, 'again')");
    let again = now(&cluster, "main");

    // This moment is later than the one that main was restored to, and earlier than the restore itself.
    let second = backup_of(&cluster.json(&["branch", "restore", "main", "--at", &three]));
    assert_eq!(rows(&cluster, "main"), "3 xxxxx");
    // This moment is between the two restores. Main, as it is now, never had its rows.
    cluster.must(&["branch", "create", "between", "--at", &again]);
    start(&cluster, "between");
    assert_eq!(rows(&cluster, "between"), "2 again");
    stop(&cluster, "between");
    assert_eq!(cluster.branch("between").parent.as_deref(), Some("main"));
    cluster.must(&["endpoint", "start", "past", "--branch", "main", "--at", &again]);
    assert_eq!(rows(&cluster, "past"), "2 again");
    cluster.must(&["endpoint", "stop", "past"]);
    let out = dir.join("out");
    cluster.must(&["export", "main", &out.to_string_lossy(), "--at", &again]);
    let stock = Stock::on(&out);
    stock.start();
    assert_eq!(stock.sql("select count(*) from ledger where filler = 'again'"), "1");
    stock.stop();

    // LSNs are those of main as it is now. So a time has an LSN of main only if main's present history contains that time.
    cluster.must(&["lsn", "main", &one]);
    let said = cluster.must_fail(1, &["lsn", "main", &again]);
    assert!(said.contains(&format!("'{second}'")) && said.contains("no LSN of 'main'"), "{said}");
    cluster.must(&["lsn", &second, &again]);
    let us = cluster.sql(&format!("select (extract(epoch from '{again}'::timestamptz) * 1000000)::bigint"));
    let answer = cluster.http("GET", &format!("/v1/tenants/main/branches/main/lsn?timestamp_us={us}"), "");
    assert!(answer.status == 422 && answer.body.contains(&second), "{answer:?}");
    let answer = cluster.http("GET", &format!("/v1/tenants/main/branches/main/point?timestamp_us={us}"), "");
    assert!(answer.status == 200 && answer.body.contains(&second), "{answer:?}");
    cluster.sql("insert into ledger values (4, 'new')");
    let lsn = cluster.sql("select pg_current_wal_flush_lsn()");
    let said = cluster.must(&["branch", "create", "by-lsn", "--at", &lsn]);
    assert!(said.contains("since its last reset or restore"), "{said}");
    let said = cluster.must_fail(1, &["branch", "create", "beyond", "--at", "FFFF/0"]);
    assert!(said.contains(&format!("'{second}'")), "{said}");

    // The same works after a restart of the pageserver, and repeatedly.
    cluster.must(&["down"]);
    cluster.start();
    cluster.must(&["branch", "restore", "main", "--at", &again]);
    assert_eq!(rows(&cluster, "main"), "2 again");
    cluster.must(&["branch", "restore", "main", "--at", &three]);
    assert_eq!(rows(&cluster, "main"), "3 xxxxx");
    assert!(cluster.status().branches.iter().any(|branch| branch.name == first));
    drop(cluster);
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_time_whose_rows_are_deleted_or_another_branchs_is_refused() {
    let cluster = Cluster::up("branch-history-gone");
    let mut ledger = Ledger::on(&cluster, "main");
    let early = now(&cluster, "main");
    ledger.commits(3);
    let [one, two] = [0, 1].map(|index| ledger.commits[index].time.clone());
    cluster.must(&["branch", "create", "dev", "--at", &one]);
    // Main had two rows then, but dev was made from an earlier moment.
    let refused = |at: &str, words: &[&str]| {
        for arguments in [
            &["branch", "create", "no", "--from", "dev", "--at", at][..],
            &["branch", "restore", "dev", "--at", at],
            &["endpoint", "start", "no", "--branch", "dev", "--at", at],
            &["lsn", "dev", at],
        ] {
            let said = cluster.must_fail(1, arguments);
            assert!(words.iter().all(|word| said.contains(word)), "{arguments:?}: {said}");
        }
    };
    refused(&two, &["'dev' had no data of its own", "ask for 'main'"]);
    start(&cluster, "dev");
    assert_ledger(&cluster, "dev", 1);
    cluster.sql_on("dev", "insert into ledger values (2, 'dev')");
    let in_dev = now(&cluster, "dev");
    stop(&cluster, "dev");

    // Restore dev to a moment before it was made. No branch reads the backup then, so it may be deleted.
    let backup = backup_of(&cluster.json(&["branch", "restore", "dev", "--at", &early]));
    cluster.must(&["branch", "create", "there", "--from", "dev", "--at", &in_dev]);
    cluster.must(&["branch", "delete", "there"]);
    cluster.must(&["branch", "delete", &backup]);
    refused(&in_dev, &["does not exist any more", "left it as a backup branch, which was deleted"]);

    cluster.must(&["branch", "reset", "dev"]);
    refused(&in_dev, &["does not exist any more", "the branch was reset at"]);
    refused(&two, &["the branch was reset at"]);
    let after = now(&cluster, "main");
    cluster.must(&["branch", "create", "since", "--from", "dev", "--at", &after]);
    start(&cluster, "since");
    assert_ledger(&cluster, "since", 3);
}

#[test]
fn a_restore_to_a_moment_that_does_not_exist_stops_nothing() {
    let cluster = Cluster::up("branch-history-none");
    let mut ledger = Ledger::on(&cluster, "main");
    ledger.commits(2);
    let postmaster = cluster.process("postgres", "main").pid.unwrap();
    for (at, words) in [
        ("2001-01-01 00:00:00+00", "main begins at 20"),
        ("1 week ago", "main begins at 20"),
        ("2100-01-01 00:00:00+00", "main ends at the present"),
        ("0/28", "main reaches from 0/"),
        ("FFFF/0", "main reaches from 0/"),
    ] {
        let said = cluster.must_fail(1, &["branch", "restore", "main", "--at", at]);
        assert!(said.contains(words) && !said.contains("stopping"), "{at}: {said}");
    }
    assert_eq!(cluster.process("postgres", "main").pid, Some(postmaster));
    assert!(alive(postmaster));
    assert_eq!(ledger.session.must("select count(*) from ledger"), "2", "its sessions go on");

    std::thread::sleep(std::time::Duration::from_secs(8));
    ledger.commit();
    cluster.must(&["branch", "create", "earlier", "--at", "7 seconds ago"]);
    start(&cluster, "earlier");
    assert_ledger(&cluster, "earlier", 2);
}

#[test]
fn the_history_of_a_tenant_begins_with_its_creation_and_not_with_its_template() {
    let cluster = Tenant::named("newborn").cluster;
    // The cluster has made the template by now.
    std::thread::sleep(std::time::Duration::from_secs(2));
    let before = String::from_utf8(std::process::Command::new("date").arg("--rfc-3339=ns").output().unwrap().stdout).unwrap();
    std::thread::sleep(std::time::Duration::from_secs(1));
    let tenant = Tenant::create("newborn");
    let said = cluster.must_fail(1, &["--tenant", "newborn", "branch", "restore", "main", "--at", &before]);
    assert!(said.contains("begins at 20"), "{said}");
    tenant.must(&["branch", "create", "first", "--at", "now"]);
}

#[test]
fn deleting_a_backup_never_deletes_the_branches_that_read_it() {
    let cluster = Cluster::up("branch-history-backup");
    let mut ledger = Ledger::on(&cluster, "main");
    ledger.commits(3);
    cluster.must(&["branch", "create", "dev"]);
    let at = ledger.commits[1].time.clone();
    drop(ledger);
    stop(&cluster, "main");
    let backup = backup_of(&cluster.json(&["branch", "restore", "main", "--at", &at]));
    cluster.must(&["branch", "create", "later"]);
    let tree = cluster.must(&["branch", "list", "--tree"]);
    assert!(tree.lines().next().unwrap().contains("READS FROM"), "{tree}");
    for (name, reads) in [("main ", true), ("├─ dev ", true), ("└─ later ", false)] {
        let line = tree.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("{name}: {tree}"));
        assert_eq!(line.contains(&backup), reads, "{tree}");
    }
    assert_eq!(cluster.json(&["branch", "delete", &backup, "--recursive"])["deleted"], serde_json::json!([backup]));
    start(&cluster, "later");
    assert_ledger(&cluster, "later", 2);
    start(&cluster, "main");
    assert_ledger(&cluster, "main", 2);
    start(&cluster, "dev");
    assert_ledger(&cluster, "dev", 3);
}
