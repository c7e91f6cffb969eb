//! Branches of a followed server equal the server.

use super::{Load, branch, follower, number, source, wait_level, wait_state};
use ironpage_tests::Cluster;
use ironpage_tests::stock::{Stock, amcheck, dump, must, tool};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Statements of a busy server's day; each may fail without harm.
const DAY: [&str; 14] = [
    "create table if not exists t(id serial primary key, a text, b int[])",
    "insert into t(a, b) select md5(i::text), array[i, i + 1] from generate_series(1, 2000) i",
    "create index if not exists t_b on t using gin(b)",
    "create index if not exists t_a on t using hash(a)",
    "update t set a = a || 'x' where id % 3 = 0",
    "delete from t where id % 5 = 0",
    "vacuum t",
    "alter table t add column if not exists c bigint default 7",
    "truncate pgbench_history",
    "drop table if exists gone",
    "create table gone as select i, repeat('y', 500) from generate_series(1, 1000) i",
    "vacuum full t",
    "reindex table t",
    "analyze",
];

fn busy_days(stock: &Stock, day: &str, rounds: usize) {
    for round in 0..rounds {
        for statement in DAY {
            let _ = stock
                .client("psql")
                .args(["-XAtq", "-d", "postgres", "-c", statement])
                .env("PGOPTIONS", "-c statement_timeout=20s")
                .output();
        }
        stock.sql(&format!("begin; insert into promised values ({round}); prepare transaction '{day} {round}'"));
        if round % 2 == 0 {
            stock.sql(&format!("commit prepared '{day} {round}'"));
        }
    }
}

fn page_lsn(page: &[u8]) -> u64 {
    let half = |at: usize| u64::from(u32::from_le_bytes(page[at..at + 4].try_into().unwrap()));
    half(0) << 32 | half(4)
}

/// Returns whether the WAL has changed only hint bits of a block since `lsn`. With checksums, Postgres logs an image for those. If a
/// checkpoint is just writing the page, the page keeps its old LSN there (MarkBufferDirtyHint), and gets the new one in redo.
fn has_only_hints_since(data: &Path, file: &Path, block: usize, lsn: u64) -> bool {
    let relation = match file.strip_prefix("base") {
        Ok(rest) => format!("1663/{}", rest.display()),
        Err(_) => format!("1664/0/{}", file.file_name().unwrap().display()),
    };
    let mut waldump = tool("pg_waldump");
    waldump.arg("--path").arg(data.join("pg_wal")).arg(format!("--start={:X}/{:X}", lsn >> 32, lsn as u32));
    // It always ends with an error, at the end of the WAL.
    let output = waldump.args(["--fork=main", "--relation", &relation, "--block", &block.to_string()]).output().unwrap();
    let records = String::from_utf8_lossy(&output.stdout);
    let records: Vec<_> = records.lines().filter(|line| line.starts_with("rmgr:")).collect();
    !records.is_empty() && records.iter().all(|record| record.contains("FPI_FOR_HINT"))
}

/// Compares every page that both directories have by its LSN and the ends of its parts, which hint bits do not change. Returns
/// how many pages that were.
fn compare_pages(ours: &Path, theirs: &Path) -> usize {
    let mut dirs = vec![PathBuf::from("global")];
    let bases = std::fs::read_dir(ours.join("base")).unwrap();
    dirs.extend(bases.map(|entry| Path::new("base").join(entry.unwrap().file_name())));
    let mut compared = 0;
    for dir in dirs {
        for entry in std::fs::read_dir(ours.join(&dir)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let stem = name.split('.').next().unwrap_or_default().trim_end_matches("_vm").trim_end_matches("_init");
            if stem.is_empty() || !stem.bytes().all(|byte| byte.is_ascii_digit()) {
                continue;
            }
            let read = |root: &Path| std::fs::read(root.join(&dir).join(&name)).unwrap_or_default();
            let (one, other) = (read(ours), read(theirs));
            // Some growth is not in the WAL: new pages of zeros, and pages of a map in which nobody has set a bit.
            let rest = one.get(other.len()..).unwrap_or_else(|| panic!("{}/{name} is longer here", dir.display()));
            let is_new = |page: &[u8]| page[24..].iter().all(|byte| *byte == 0);
            assert!(rest.chunks(8192).all(is_new), "{}/{name} has {} bytes here", dir.display(), other.len());
            for (block, (one, other)) in one.chunks(8192).zip(other.chunks(8192)).enumerate() {
                let (file, [old, new]) = (dir.join(&name), [one, other].map(page_lsn));
                assert_eq!(one[12..20], other[12..20], "block {block} of {}", file.display());
                let is_equal = old == new || old < new && has_only_hints_since(ours, &file, block, old);
                assert!(is_equal, "block {block} of {} has the LSNs {old:X} and {new:X}", file.display());
                compared += 1;
            }
        }
    }
    for slru in ["pg_xact", "pg_multixact/offsets", "pg_multixact/members"] {
        for entry in std::fs::read_dir(ours.join(slru)).unwrap() {
            let name = entry.unwrap().file_name();
            let read = |root: &Path| std::fs::read(root.join(slru).join(&name)).unwrap_or_default();
            assert!(read(ours) == read(theirs), "{slru}/{} differs", name.display());
        }
    }
    compared
}

fn client(cluster: &Cluster, program: &str, endpoint: &str) -> Command {
    cluster.client(program, endpoint)
}

/// Compares two dumps. Our sequences may be up to 32 values ahead, as after a crash, because the WAL has them like that.
fn assert_equal(what: &str, ours: &str, theirs: &str) {
    let at = |line: &str| line.strip_prefix("SELECT pg_catalog.setval('")?.split(", ").nth(1)?.parse::<i64>().ok();
    let same = |(one, other): &(&str, &str)| match (at(one), at(other)) {
        (Some(ours), Some(theirs)) => (theirs..=theirs + 32).contains(&ours),
        _ => one == other,
    };
    let differs = ours.lines().zip(theirs.lines()).find(|lines| !same(lines));
    if differs.is_some() || ours.lines().count() != theirs.lines().count() {
        panic!("{what}: {} and {} lines, first difference {differs:?}", ours.lines().count(), theirs.lines().count());
    }
}

fn branches_equal(name: &str, initdb: &[&str]) {
    let stock = source(name, initdb);
    // For has_only_hints_since.
    stock.sql("alter system set wal_keep_size = '1GB'");
    stock.sql("select pg_reload_conf()");
    stock.sql("create extension amcheck; create table promised(i bigint)");
    stock.sql("create table kept(i int)");
    stock.sql("insert into kept select generate_series(1, 100)");
    stock.sql("begin; delete from kept where i > 50; create table made(i int); prepare transaction 'early'");
    let cluster = Cluster::up(name);
    let load = Load::on(&stock, "4");
    std::thread::scope(|scope| {
        let day = scope.spawn(|| busy_days(&stock, "first", 2));
        cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
        wait_state(&cluster, "prod", "streaming");
        day.join().expect("a busy day");
    });
    busy_days(&stock, "second", 1);
    drop(load);
    // A database can be made in two ways: through the WAL, and by copying files.
    stock.sql("create database other");
    stock.sql("create database copied strategy file_copy");
    stock.sql_in("other", "create table there as select generate_series(1, 5000) i");

    // Only autovacuum still writes, so turn it off.
    stock.sql("alter system set autovacuum = off");
    stock.sql("select pg_reload_conf()");
    let past = wait_level(&cluster, &stock, "prod");
    let past_dump = dump(stock.client("pg_dumpall"));
    {
        let _load = Load::on(&stock, "2");
        stock.sql("update t set a = 'later'");
    }
    let end = wait_level(&cluster, &stock, "prod");
    assert!(number(&past) < number(&end));

    let copy = Stock::scratch(&format!("{name}-copy")).join("data");
    cluster.must(&["--tenant", "prod", "export", "main", &copy.display().to_string()]);
    stock.sql("checkpoint");
    let pages = compare_pages(&stock.dir, &copy);
    assert!(pages > 2000, "only {pages} pages were compared");

    branch(&cluster, "now", None);
    assert_equal("dumps at the head", &dump(client(&cluster, "pg_dumpall", "now")), &dump(stock.client("pg_dumpall")));
    amcheck(client(&cluster, "pg_amcheck", "now"));
    branch(&cluster, "past", Some(&past));
    assert_equal("dumps in the past", &dump(client(&cluster, "pg_dumpall", "past")), &past_dump);

    // The followed branch itself, read at a past moment.
    cluster.must(&["--tenant", "prod", "endpoint", "start", "reader", "--branch", "main", "--at", &past]);
    assert_equal("a read-only endpoint", &dump(client(&cluster, "pg_dumpall", "reader")), &past_dump);
    let refused = cluster.try_sql_on("reader", "postgres", "update t set a = 'x'").expect_err("a write");
    assert!(refused.contains("read-only transaction"), "{refused}");

    // From now on each side goes its own way. The transaction that was prepared before the base backup is there on both.
    let on_branch =
        |sql: &str| must(client(&cluster, "psql", "now").args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-d", "postgres", "-c", sql]));
    let prepared = "select string_agg(gid, ',' order by gid) from pg_prepared_xacts";
    assert_eq!(on_branch(prepared), stock.sql(prepared));
    on_branch("commit prepared 'early'");
    assert_eq!(on_branch("select count(*) from kept"), "50");
    stock.sql("rollback prepared 'early'");
    assert_eq!(stock.sql("select count(*) from kept"), "100");
    let follower = follower(&cluster, "prod");
    assert!(follower.state == "streaming" && follower.slot.starts_with("ironpage_prod_"), "{follower:?}");

    // Nobody but the follower may write to the followed branch.
    let refused = cluster.ironpage(&["--tenant", "prod", "endpoint", "start", "writer", "--branch", "main"]);
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && said.contains("branch create"), "{said}");

    // Until a later commit has come, an earlier one may still be on its way.
    let then = stock.sql("select clock_timestamp()");
    let said = cluster.must_fail(1, &["--tenant", "prod", "branch", "create", "then", "--from", "main", "--at", &then]);
    assert!(said.contains("come from the followed server"), "{said}");
    stock.sql("create table later as select 1 i");
    wait_level(&cluster, &stock, "prod");
    branch(&cluster, "then", Some(&then));
    assert_eq!(cluster.sql_on("then", "select to_regclass('t') is null, to_regclass('later') is null"), "f|t");
}

#[test]
fn branches_of_a_followed_server_equal_it() {
    branches_equal("follow-branches", &[]);
}

#[test]
fn a_followed_server_may_have_checksums() {
    branches_equal("follow-checksums", &["--data-checksums"]);
}
