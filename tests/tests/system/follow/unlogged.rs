//! A followed server keeps some things out of its WAL: values of sequences, and the init forks of some indexes.

use super::{wait_level, wait_state};
use crate::init_forks::{assert_usable_in, create};
use ironpage_tests::{Stock, Tenant};

/// Sequences whose pages were logged with values to spare, their databases, and whether they count up.
const SEQUENCES: [(&str, &str, bool); 6] = [
    ("copy", "kept", true),
    ("postgres", "made_logged_id_seq", true),
    ("postgres", "started", true),
    ("postgres", "down", false),
    ("postgres", "bounded", true),
    ("postgres", "pending", true),
];

/// Leaves each of the sequences five values ahead of its WAL.
fn use_values_without_wal(stock: &Stock) {
    stock.sql("create database copy template original");
    stock.sql("create unlogged table made_logged(id serial primary key); insert into made_logged default values");
    stock.sql("alter table made_logged set logged");
    stock.sql("alter role postgres set allow_in_place_tablespaces = on");
    stock.sql("create tablespace other location ''");
    stock.sql("set default_tablespace = other; create sequence started increment 1000");
    stock.sql("create sequence down increment -7; create sequence bounded start 9223372036854775800; create sequence pending");
    stock.sql("select nextval('started'), nextval('down'), nextval('bounded'), nextval('pending')");
    stock.sql("alter sequence started start 5; alter sequence down start -5; alter sequence bounded start 5");
    for (database, name, _) in &SEQUENCES[..5] {
        stock.sql_in(database, &format!("select nextval('{name}') from generate_series(1, 5)"));
    }
    stock.sql(
        "begin; alter sequence pending start 5; select nextval('pending') from generate_series(1, 5); prepare transaction 'p'",
    );
}

#[test]
fn branches_repeat_no_value_of_a_sequence_and_can_use_every_unlogged_index() {
    let scratch = Stock::scratch("follow-unlogged");
    let stock = Stock::init(&scratch.join("data"), &["-k"]);
    std::fs::write(stock.dir.join("postgresql.auto.conf"), "max_prepared_transactions = 5\nfsync = off\n").unwrap();
    stock.start();
    stock.sql("create database original");
    stock.sql_in("original", "create sequence kept; select nextval('kept')");
    let tenant = Tenant::named("follow-unlogged");
    let cluster = tenant.cluster;
    cluster.must(&["follow", &stock.url(), "--tenant", tenant.name]);
    wait_state(cluster, tenant.name, "streaming");
    stock.sql_in("original", &format!("create extension bloom; {}", create("passing", "unlogged")));
    use_values_without_wal(&stock);
    let end = wait_level(cluster, &stock, tenant.name);
    stock.sql("commit prepared 'p'");
    let last_values = |sql_in: &dyn Fn(&str, &str) -> String| {
        SEQUENCES.map(|(database, name, _)| sql_in(database, &format!("select last_value from {name}")).parse::<i64>().unwrap())
    };
    let on = |endpoint: &str| last_values(&|database, sql| cluster.try_sql_on(endpoint, database, sql).unwrap());
    let used = last_values(&|database, sql| stock.sql_in(database, sql));

    // This branch begins while the transaction is still prepared.
    tenant.must(&["branch", "create", "dev", "--from", "main", "--at", &end]);
    let endpoint = tenant.start("dev");
    cluster.sql_on(&endpoint, "commit prepared 'p'");
    let advanced = on(&endpoint);
    for (((_, name, is_ascending), ours), theirs) in SEQUENCES.into_iter().zip(advanced).zip(used) {
        assert!(if is_ascending { ours >= theirs } else { ours <= theirs }, "{name} is at {ours}, and {theirs} is used");
    }
    for database in ["original", "copy"] {
        assert_usable_in(cluster, &endpoint, database, "passing");
    }
    // The work is in the branch's WAL, and is not done twice.
    tenant.must(&["branch", "create", "second", "--from", "dev"]);
    let second = tenant.start("second");
    assert_eq!(on(&second), advanced);
    assert_usable_in(cluster, &second, "copy", "passing");

    let end = wait_level(cluster, &stock, tenant.name);
    let reader = tenant.endpoint("reader");
    tenant.must(&["endpoint", "start", &reader, "--branch", "main", "--at", &end]);
    assert_eq!(on(&reader), advanced, "a read-only endpoint");
    let exported = Stock::on(&Stock::scratch("follow-unlogged-export").join("data"));
    let export = tenant.ironpage(&["export", "main", &exported.dir.display().to_string()]);
    let said = String::from_utf8_lossy(&export.stderr);
    assert!(export.status.success(), "{said}");
    assert_eq!(said.contains("REINDEX the unlogged index 'passing"), ironpage_tests::postgres::major() >= 16, "{said}");
    exported.start();
    assert_eq!(last_values(&|database, sql| exported.sql_in(database, sql)), advanced, "an export");

    stock.sql("checkpoint");
    tenant.must(&["verify", "--database", "original", "--relation", "passing"]);
}
