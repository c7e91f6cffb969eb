//! Branches that are deleted while others still read them.

use super::{Ledger, UPKEEP, assert_ledger, assert_says, start, stop};
use ironpage_tests::{Cluster, wait_until};
use serde_json::json;
use std::path::Path;

/// Number of daemons of this kind that have a directory for the branch with this id.
fn holders(cluster: &Cluster, kind: &str, id: &str) -> usize {
    fn has(dir: &Path, id: &str) -> bool {
        let mut entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().contains(id) || has(&entry.path(), id))
    }
    (1..=3).filter(|number| has(&cluster.dir.join(format!("{kind}-{number}")), id)).count()
}

fn wait_removed(cluster: &Cluster, id: &str) {
    wait_until("the record is gone", UPKEEP, || {
        cluster.http("GET", &format!("/v1/tenants/main/branches/{id}"), "").status == 404
    });
    assert_eq!((holders(cluster, "pageserver", id), holders(cluster, "safekeeper", id)), (0, 0));
    assert_eq!(cluster.json(&["status"])["deleted_branches"], json!([]));
}

fn restart(cluster: &Cluster) {
    cluster.must(&["down"]);
    cluster.start();
}

#[test]
fn a_deleted_backup_frees_its_files_and_wal_before_and_after_the_first_start() {
    let cluster = Cluster::up("deleted-backup");
    let mut ledger = Ledger::on(&cluster, "main");
    ledger.commits(3);
    let restore =
        |at: &str| cluster.json(&["branch", "restore", "main", "--at", at])["backup"]["id"].as_str().unwrap().to_string();
    stop(&cluster, "main");
    let backup = restore(&ledger.commits[1].lsn);
    assert_eq!(holders(&cluster, "pageserver", &backup), 1);
    assert_says(
        &cluster.must(&["branch", "delete", &backup]),
        &["not the history before", "until an endpoint has written to 'main'"],
    );
    wait_until("the backup's files are gone", UPKEEP, || holders(&cluster, "pageserver", &backup) == 0);
    assert_eq!(holders(&cluster, "safekeeper", &backup), 3);
    restart(&cluster);
    assert_ledger(&cluster, "main", 2);
    cluster.sql("insert into ledger values (3)");
    wait_removed(&cluster, &backup);
    let said = cluster.must_fail(1, &["branch", "create", "early", "--at", &ledger.commits[0].lsn]);
    assert_says(&said, &["reaches from", "a branch that was deleted"]);

    let at = cluster.sql("select pg_current_wal_flush_lsn()");
    cluster.sql("delete from ledger");
    let backup = restore(&at);
    let mut session = cluster.session();
    session.must("insert into ledger values (4)");
    cluster.must(&["branch", "delete", &backup]);
    wait_removed(&cluster, &backup);
    session.must("insert into ledger values (5)");
    restart(&cluster);
    assert_ledger(&cluster, "main", 5);
    assert_eq!(cluster.json(&["layers", "main"])["reads_from"], json!([]));
}

#[test]
fn kept_children_share_their_deleted_parent_whose_name_is_free() {
    let cluster = Cluster::up("deleted-parent");
    cluster.must(&["branch", "create", "base"]);
    start(&cluster, "base");
    Ledger::on(&cluster, "base").commits(2);
    stop(&cluster, "base");
    let id = cluster.branch("base").id;
    for name in ["a", "b"] {
        cluster.must(&["branch", "create", name, "--from", "base"]);
    }
    start(&cluster, "a");
    let mut session = cluster.session_on("a");
    assert_says(&cluster.must_fail(1, &["branch", "delete", "base"]), &["--keep-children"]);
    cluster.must_fail(2, &["branch", "delete", "base", "--keep-children", "--recursive"]);
    assert_eq!(cluster.http("DELETE", "/v1/tenants/main/branches/base?keep_children=true&recursive=true", "").status, 400);
    assert_says(&cluster.must(&["branch", "delete", "base", "--keep-children"]), &["'a'", "'b'", "several branches share"]);
    session.must("insert into ledger values (3)");
    assert!(!cluster.must(&["branch", "list"]).contains("base"));
    assert_says(&cluster.must_fail(1, &["branch", "reset", "b"]), &["no parent"]);
    cluster.must(&["branch", "create", "base"]);
    wait_until("the shared data is in files", UPKEEP, || {
        cluster.json(&["status"])["deleted_branches"][0]["disk_size"].as_u64() > Some(0)
    });

    cluster.must(&["down"]);
    assert_eq!(cluster.status().branches.iter().map(|branch| &branch.name).collect::<Vec<_>>(), ["main", "a", "b", "base"]);
    cluster.start();
    assert_says(&cluster.must(&["status", "--check"]), &["note: deleted branch 'base' still holds", "has written to 'b'"]);
    assert_says(&cluster.must(&["branch", "list", "--tree"]), &["base (deleted)"]);
    assert_eq!(cluster.json(&["layers", "b"])["reads_from"][0]["branch"], json!({ "name": "base", "id": id, "deleted": true }));
    let diff = cluster.ironpage(&["branch", "diff", "main", "b"]);
    assert!(String::from_utf8_lossy(&diff.stdout).contains("+CREATE TABLE public.ledger"), "{diff:?}");
    start(&cluster, "b");
    cluster.sql_on("b", "insert into ledger values (3), (4)");
    cluster.must(&["branch", "delete", "a"]);
    wait_removed(&cluster, &id);
    assert_ledger(&cluster, "b", 4);
}
