//! Sources whose indexes were sorted by another version of ICU.

use ironpage_tests::{Cluster, Stock, skip_without_icu};

#[test]
fn other_versions_of_icu_collations_are_named_with_the_reindex() {
    if skip_without_icu() {
        return;
    }
    let dir = Stock::scratch("follow-icu");
    let stock = Stock::init(&dir.join("data"), &[]);
    stock.start();
    for database in ["same", "old_default", "old_index"] {
        stock.sql(&format!("create database {database} template template0 locale_provider icu icu_locale 'de'"));
        stock.sql_in(database, "create table words(word text primary key, other text collate \"sv-x-icu\" unique)");
    }
    stock.sql("update pg_database set datcollversion = '153.1' where datname = 'old_default'");
    stock.sql_in("old_index", "update pg_collation set collversion = '153.2' where collname in ('sv-x-icu', 'fi-x-icu')");

    let cluster = Cluster::up("follow-icu");
    let output = cluster.ironpage(&["follow", &stock.url(), "--tenant", "prod"]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    for part in [
        "database old_default: text was sorted by ICU collations 153.1, and this machine has",
        "REINDEX DATABASE old_default; ALTER DATABASE old_default REFRESH COLLATION VERSION",
        "database old_index: text was sorted by ICU collations 153.2, and this machine has",
        "REINDEX DATABASE old_index; ALTER COLLATION pg_catalog.\"sv-x-icu\" REFRESH VERSION",
    ] {
        assert!(said.contains(part), "no '{part}' in: {said}");
    }
    assert!(!said.contains("database same") && !said.contains("fi-x-icu"), "{said}");
    drop((cluster, stock));
    std::fs::remove_dir_all(dir).unwrap();
}
