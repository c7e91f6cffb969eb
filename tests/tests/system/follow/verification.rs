//! The pages on a followed server's disk are those that its WAL gives, and any other page is named.

use super::{LONG, Load, number, source, wait_level, wait_state};
use ironpage_tests::stock::Stock;
use ironpage_tests::{Cluster, Session, Tenant, wait_until};
use serde::Deserialize;
use serde_json::Value;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};

const PAGE: u64 = 8192;

/// What `verify --json` prints, as far as these tests need it.
#[derive(Deserialize, Debug)]
struct Report {
    differences: Vec<Difference>,
    complete: bool,
    pages: u64,
    pages_copied: u64,
    pages_unsettled: u64,
    free_space_pages: u64,
    relations_unlogged: u64,
    databases_closed: Vec<String>,
}

#[derive(Deserialize, Debug)]
struct Difference {
    database: String,
    relation: String,
    fork: String,
    block: u64,
    first_byte: Option<u64>,
    why: String,
}

/// Relations and indexes of every kind.
const KINDS: [&str; 10] = [
    "create table kinds (id serial primary key, word text, numbers int[], span int4range, place box, day date)",
    "insert into kinds (word, numbers, span, place, day) select repeat(md5(g::text), 1 + g % 100), array[g, g % 100], \
     int4range(g, g + 5), box(point(g, g), point(g + 9, g + 9)), date '2020-01-01' + g from generate_series(1, 5000) g",
    "create index on kinds using hash (word)",
    "create index on kinds using gin (numbers)",
    "create index on kinds using gist (span)",
    "create index on kinds using gist (place)",
    "create index on kinds using spgist (word text_ops) where length(word) < 1000",
    "create index on kinds using brin (day)",
    "create unlogged table passing as select g from generate_series(1, 1000) g",
    "create database copied strategy file_copy",
];

/// Statements that change files while these are compared. The data does not grow from round to round.
const MEANWHILE: [&str; 12] = [
    "update kinds set word = reverse(word), numbers = numbers[1:2] || (random() * 99)::int where id % 7 = 0",
    "insert into kinds (word, numbers, span, day) select g, array[g], int4range(g, g + 3), now() from generate_series(1, 900) g",
    "delete from kinds where id % 11 = 0 or id between 5001 and (select max(id) - 2000 from kinds)",
    "vacuum kinds",
    "create table brief as select g, repeat('y', 500) from generate_series(1, 3000) g",
    "create index on brief using gist (int4range(g, g + 1))",
    "vacuum full brief",
    "truncate brief",
    "insert into brief select g, 'again' from generate_series(1, 3000) g",
    "drop table brief",
    "reindex table kinds",
    "checkpoint",
];

fn verify(cluster: &Cluster, status: i32, more: &[&str]) -> Report {
    let output = cluster.ironpage(&[&["verify", "--tenant", "prod", "--json"], more].concat());
    let [said, told] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert_eq!(output.status.code(), Some(status), "{said}\n{told}");
    serde_json::from_str(&said).unwrap_or_else(|error| panic!("{error}: {said}\n{told}"))
}

/// Nothing slows a followed server down, and it can write WAL faster than the pageserver's default disk budget takes it.
/// Each comparison would then wait longer than the last.
fn wait_for_ingest(cluster: &Cluster, stock: &Stock) {
    let end = number(&stock.sql("select pg_current_wal_flush_lsn()"));
    wait_until("the pageserver has ingested the WAL", LONG, || {
        let branch: Value = serde_json::from_str(&cluster.http("GET", "/v1/tenants/prod/branches/main", "").body).unwrap();
        branch["last_record_lsn"].as_str().is_some_and(|ingested| number(ingested) + (16 << 20) >= end)
    });
}

/// The first file of a relation, for a test that damages it.
fn file_of(stock: &Stock, relation: &str) -> File {
    let path = stock.dir.join(stock.sql(&format!("select pg_relation_filepath('{relation}')")));
    File::options().read(true).write(true).open(path).unwrap()
}

fn read(file: &File, block: u64) -> Vec<u8> {
    let mut page = vec![0; PAGE as usize];
    file.read_exact_at(&mut page, block * PAGE).unwrap();
    page
}

#[test]
fn a_busy_server_has_what_its_wal_gives() {
    let stock = source("follow-verified", &[]);
    for statement in KINDS {
        stock.sql(statement);
    }
    let cluster = Cluster::up("follow-verified");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_state(&cluster, "prod", "streaming");
    let load = Load::on(&stock, "1");
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for statement in MEANWHILE.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
                // A statement may fail, for example because it waited for another one.
                let _ = stock.client("psql").args(["-XAtq", "-d", "postgres", "-c", statement]).output();
                if *statement == "checkpoint" {
                    wait_for_ingest(&cluster, &stock);
                }
            }
        });
        let verify = ["verify", "--tenant", "prod", "--database", "postgres", "--json"];
        let reports: Vec<_> = (0..crate::amount(3, 30)).map(|_| cluster.ironpage(&verify)).collect();
        is_over.store(true, Ordering::Relaxed);
        for output in reports {
            assert!(output.status.success(), "{output:?}");
            let report: Report = serde_json::from_slice(&output.stdout).unwrap();
            assert!(report.complete && report.differences.is_empty() && report.pages > 2000, "{report:?}");
        }
    });
    drop(load);

    // The visibility maps of this database come without their bits.
    stock.sql("create database later");
    // When the server is at rest, all of it is on disk.
    wait_level(&cluster, &stock, "prod");
    stock.sql("checkpoint");
    let report = verify(&cluster, 0, &[]);
    assert!(report.pages > report.pages_copied && report.pages_copied > 1000, "{report:?}");
    assert!(report.free_space_pages > 0 && report.relations_unlogged > 0, "{report:?}");
    assert!(report.pages_unsettled < 100, "{report:?}");
    assert_eq!(report.databases_closed, ["template0"]);

    a_locked_table_is_compared_without_waiting(&cluster, &stock);
}

fn a_locked_table_is_compared_without_waiting(cluster: &Cluster, stock: &Stock) {
    // A lock that is waited for fails the comparison, instead of hanging this test.
    stock.sql("alter role postgres set statement_timeout = '20s'");
    let mut psql = stock.client("psql");
    psql.args(["-d", "postgres"]);
    let mut session = Session::start(psql);
    session.must("begin; lock pgbench_accounts;");
    let free_space = session.must("select pg_relation_size('pgbench_accounts', 'fsm') / 8192;");
    let report = verify(cluster, 0, &["--database", "postgres", "--relation", "pgbench_accounts"]);
    assert!(report.pages > 3000 && report.free_space_pages >= free_space.trim().parse().unwrap(), "{report:?}");
}

#[test]
fn the_visibility_map_of_a_copied_database_may_wait_for_a_checkpoint() {
    let stock = Stock::init(&Stock::scratch("follow-copied-map").join("data"), &[]);
    std::fs::write(stock.dir.join("postgresql.auto.conf"), "autovacuum = off\nfsync = off\nbgwriter_lru_maxpages = 0\n").unwrap();
    stock.start();
    stock.sql_in("template1", "create table t as select g from generate_series(1, 1000) g");
    stock.sql_in("template1", "vacuum t");
    let tenant = Tenant::named("follow-copied-map");
    tenant.cluster.must(&["follow", &stock.url(), "--tenant", tenant.name]);
    wait_state(tenant.cluster, tenant.name, "streaming");
    stock.sql("create database copy");
    stock.sql("checkpoint");
    let path = stock.dir.join(stock.sql_in("copy", "select pg_relation_filepath('t')") + "_vm");
    let map = std::fs::read(&path).unwrap();
    // This clears a bit, which the file still has.
    stock.sql_in("copy", "delete from t where g = 1");
    wait_level(tenant.cluster, &stock, tenant.name);
    let verify = ["verify", "--database", "copy", "--relation", "t"];
    tenant.must(&verify);

    // After the checkpoint, the same file has lost a write.
    stock.sql("checkpoint");
    std::fs::write(&path, map).unwrap();
    let said = tenant.must_fail(1, &verify);
    assert!(said.contains("(fork vm), block 0"), "{said}");
}

#[test]
fn a_lock_on_a_catalog_that_keeps_sessions_out_is_named() {
    let stock = Stock::init(&Stock::scratch("follow-locked").join("data"), &[]);
    stock.start();
    let tenant = Tenant::named("follow-locked");
    tenant.cluster.must(&["follow", &(stock.url() + "&connect_timeout=2"), "--tenant", tenant.name]);
    wait_state(tenant.cluster, tenant.name, "streaming");
    let mut psql = stock.client("psql");
    psql.args(["-d", "postgres"]);
    let mut session = Session::start(psql);
    let pid = session.must("select pg_backend_pid();");
    session.must("begin; lock pg_class;");
    let said = tenant.must_fail(2, &["verify"]);
    assert!(said.contains(&format!("a catalog is locked: pg_class by process {}", pid.trim())), "{said}");
}

#[test]
fn a_page_that_is_not_what_its_wal_gives_is_named() {
    for (name, initdb, why) in [("plain", &[][..], "differs in one byte"), ("sums", &["-k"][..], "checksum")] {
        let stock = source(&format!("follow-damaged-{name}"), initdb);
        // Nobody else may write to the files that this test changes.
        stock.sql("alter system set autovacuum = off");
        stock.sql("select pg_reload_conf()");
        let cluster = Cluster::up(&format!("follow-damaged-{name}"));
        cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
        wait_state(&cluster, "prod", "streaming");
        stock.sql("create table words as select g, md5(g::text) word from generate_series(1, 20000) g");
        // Reading does not change them either, because all hints are set.
        stock.sql("vacuum words");
        wait_level(&cluster, &stock, "prod");
        stock.sql("checkpoint");
        assert_eq!(verify(&cluster, 0, &["--database", "postgres", "--relation", "words"]).pages_copied, 0);

        // Change one byte of a word in the file.
        let file = file_of(&stock, "words");
        let word = stock.sql("select word from words where ctid = '(17,3)'");
        let whole = read(&file, 17);
        let at = whole.windows(word.len()).position(|bytes| bytes == word.as_bytes()).unwrap() as u64 + 5;
        file.write_all_at(&[whole[at as usize] ^ 0x01], 17 * PAGE + at).unwrap();
        let report = verify(&cluster, 1, &[]);
        let [found] = &report.differences[..] else { panic!("{report:?}") };
        assert_eq!((found.database.as_str(), found.relation.as_str(), found.fork.as_str()), ("postgres", "public.words", "main"));
        assert_eq!((found.block, found.first_byte), (17, Some(at)), "{found:?}");
        assert!(found.why.contains(why), "{found:?}");
        let said = cluster.must_fail(1, &["verify", "--tenant", "prod", "--database", "postgres", "--relation", "words"]);
        assert!(said.contains("public.words, block 17"), "{said}");
        assert_eq!(verify(&cluster, 0, &["--database", "template1"]).differences.len(), 0);
        file.write_all_at(&whole, 17 * PAGE).unwrap();
        verify(&cluster, 0, &["--database", "postgres"]);

        // A lost write: the file has the page as it was before, which is sound in itself.
        stock.sql("update words set word = 'new' where ctid = '(17,3)'");
        stock.sql("checkpoint");
        wait_level(&cluster, &stock, "prod");
        file.write_all_at(&whole, 17 * PAGE).unwrap();
        let report = verify(&cluster, 1, &["--database", "postgres"]);
        let [found] = &report.differences[..] else { panic!("{report:?}") };
        assert!(found.block == 17 && found.why.contains("redone from its WAL"), "{found:?}");

        // The whole file is lost.
        let path = stock.dir.join(stock.sql("select pg_relation_filepath('words')"));
        stock.stop();
        std::fs::rename(&path, path.with_extension("lost")).unwrap();
        stock.start();
        wait_level(&cluster, &stock, "prod");
        let report = verify(&cluster, 1, &["--database", "postgres", "--relation", "words"]);
        let [found] = &report.differences[..] else { panic!("{report:?}") };
        assert!(found.block == 0 && found.why.contains("the file ends before it"), "{found:?}");
        stock.stop();
    }
}

#[test]
fn whoever_may_not_read_the_files_is_told_who_may_allow_it() {
    let stock = source("follow-unverified", &[]);
    stock.sql("create role \"Joe\" replication login");
    let cluster = Cluster::up("follow-unverified");
    let said = cluster.must_fail(2, &["verify", "--tenant", "prod"]);
    assert!(said.contains("tenant 'prod' does not follow a server"), "{said}");
    // The connection string may ask for replication. The files are read by an ordinary client all the same.
    let url = stock.url().replace("user=postgres", "user=Joe") + "&replication=true";
    cluster.must(&["follow", &url, "--tenant", "prod"]);
    wait_state(&cluster, "prod", "streaming");
    let said = cluster.must_fail(2, &["verify", "--tenant", "prod"]);
    let grant = said.find("GRANT EXECUTE").unwrap_or_else(|| panic!("{said}"));
    stock.sql(said[grant..].trim());
    verify(&cluster, 0, &[]);

    stock.sql("revoke connect on database template1 from public");
    let said = cluster.must_fail(2, &["verify", "--tenant", "prod"]);
    assert!(said.contains("GRANT CONNECT ON DATABASE template1 TO \"Joe\""), "{said}");
    verify(&cluster, 0, &["--database", "postgres"]);
    let said = cluster.must_fail(2, &["verify", "--tenant", "prod", "--database", "nowhere"]);
    assert!(said.contains("no database 'nowhere'"), "{said}");
    let said = cluster.must_fail(2, &["verify", "--tenant", "prod", "--database", "template0"]);
    assert!(said.contains("takes no connections"), "{said}");
    let said = cluster.must_fail(2, &["verify", "--tenant", "prod", "--database", "postgres", "--relation", "nothing"]);
    assert!(said.contains("\"nothing\" does not exist"), "{said}");
    stock.stop();
    let said = cluster.must_fail(2, &["verify", "--tenant", "prod"]);
    assert!(said.contains("the source"), "{said}");
}

#[test]
fn new_pages_that_the_source_has_not_written_are_reported_as_not_compared() {
    let stock = source("follow-unwritten", &[]);
    let cluster = Cluster::up("follow-unwritten");
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    wait_state(&cluster, "prod", "streaming");
    // Neither the background writer nor a vacuum may write the new pages.
    stock.sql("alter system set bgwriter_lru_maxpages = 0");
    stock.sql("select pg_reload_conf()");
    stock.sql("checkpoint");
    stock.sql("create table fresh with (autovacuum_enabled = off) as select generate_series(1, 10000)");
    wait_level(&cluster, &stock, "prod");
    let report = verify(&cluster, 0, &["--database", "postgres", "--relation", "fresh"]);
    assert!(report.pages_copied == 0 && report.pages_unsettled > 0, "{report:?}");
}
